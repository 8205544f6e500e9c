"""Translates the directives of Caddy that change paths."""

import re
from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

from balancer.config.labels.replacements import regex_rewrite
from balancer.migration.caddy.blocks import Directive, inside
from balancer.migration.caddy.groups import with_groups
from balancer.migration.caddy.leftovers import leave_out
from balancer.migration.logins import UnsupportedLoginError
from balancer.migration.matching import apart, at_path, both, covers
from balancer.migration.path_changes import PathChange, note_lost_slash, uses_url
from balancer.migration.patterns import escaped, replaced_prefix
from balancer.migration.plan import Loss, Match, Plan, Rule
from balancer.migration.words import use

type Change = Callable[[Rule], None]
_PATH: Final = r"\{(?:http\.request\.)?(?:uri|path|uri\.path)\}"
_PREFIXES_ONLY: Final = "only prefixes of paths can be replaced"
LONGER_NAMES: Final = "Caddy also removes the prefix /api from longer names such as /apix. Here they stay as they are."


class WholePath(Struct, frozen=True):
    """Replaces every path by `new`."""

    new: str

    def __call__(self, rule: Rule) -> None:
        """Let the rule use the path `new`. Raises UnsupportedLoginError.

        A rule with files looks for the requested file below `new`, as if `new` were a folder. This always fails, so
        the rule sends its fallback file, which is `new`. Scripts then get the path of the client, as in Caddy.
        """
        later, files = rule.settings.pop("rewrite", {}), rule.action.get("files")
        if "to" in later or later.get("replace_prefix", "") == (files or {}).get("fallback_file"):
            raise UnsupportedLoginError(f"later lines use the new path, and then {_PREFIXES_ONLY}")
        new = later.get("replace_prefix", "") + self.new.removeprefix(later.get("strip_prefix", "").rstrip("/")) or "/"
        if not isinstance(files, dict) or new.endswith("/"):
            rule.settings |= {"rewrite": {"to": new}} if rule.action.keys() & {"pool", "files"} else {}
        # With PHP, /index.php needs no change: this script already gets all requests that match no file.
        elif "php" not in files or new != "/index.php":
            PathChange("/", new)(rule)
            files["fallback_file"] = new

    def divert(self, rules: list[Rule], when: Match) -> None:
        """Send the requests that meet `when` to the rules for the new path."""
        made = []
        for rule in rules:
            if (rest := at_path(rule.match, self.new) or at_path(rule.match, self.new.lower())) is not None:
                made.append(rule.copy(both(when, rest)))
                self(made[-1])
                if rest == Match() and not rule.needs_login:
                    break
        else:
            made.append(Rule(when, {"respond": {"status": 404}}))
        rules[:0] = made


class NewPath(Struct, frozen=True):
    """Builds the path from the groups of a pattern."""

    rewrite: dict[str, str]

    def __call__(self, rule: Rule) -> None:
        if "pool" in rule.action or "files" in rule.action:
            rule.settings["rewrite"] = dict(self.rewrite)

    def check(self, rules: list[Rule]) -> None:
        """Raise UnsupportedLoginError if the later `rules` use the new path. Ours would see that of the client."""
        if any(uses_url(rule) or "rewrite" in rule.settings for rule in rules):
            raise UnsupportedLoginError(f"later lines use the new path, and then {_PREFIXES_ONLY}")


def _by_pattern(each: Directive, args: list[str], where: Match, matchers: Iterable[Directive]) -> NewPath | None:
    """Translate `uri path_regexp`, or a `rewrite` with the groups of a pattern or with a text behind the path."""
    made, target = None, "".join(args[-1:])
    if each.name == "uri" and len(args) == 3 and args[0] == "path_regexp" and "?" not in args[2]:
        made = None if _prefixes(args) else regex_rewrite(args[1], args[2], partly=True)
    elif each.name == "rewrite" and (numbered := with_groups(target, where, matchers)) != target:
        to, mark, query = re.sub(r"\{\d+\}", r"$\g<0>", numbered).partition("?")
        rest = re.sub(r"(?:^|&)\{(?:http\.request\.uri\.)?query\}$", "", query)
        to += f"?{rest}" * bool(rest) + mark * (rest == query)  # a new query replaces that of the client
        made = regex_rewrite(f"^{where.path_regex}$", to)
    elif each.name == "rewrite" and re.fullmatch(r"[\w./-]*\{path\}[\w./-]+", target):
        made = regex_rewrite("^(/.*)$", target.replace("{path}", "${1}"))
    if made is not None:
        use(*(args if each.name == "uri" else args[-1:]))
    return None if made is None else NewPath(made)


def rewritten(
    each: Directive, args: list[str], where: Match, matchers: Iterable[Directive], plan: Plan
) -> Change | None:
    """Return the change of the path for requests that meet `where`, or None if the path does not change.

    Raises UnsupportedLoginError if the change cannot be translated. It is not safe to leave the change out: clients
    could then reach other paths at the backends, and these paths may be private.
    """
    if (new_path := _by_pattern(each, args, where, matchers)) is not None:
        return new_path
    to, mark, query = args[-1].partition("?") if args else ("", "", "")
    to = args[0] if each.name == "uri" and len(args) > 1 else to  # `uri` may replace a prefix by nothing
    is_same = re.fullmatch(_PATH, to) and not (each.name == "try_files" and len(args) > 1)
    if not to or is_same or args[0] in ("query", "strip_suffix"):
        leave_out(each, "backends get the path and the query of the client", plan, Loss.BROKEN)
        return None
    if each.name != "uri" and mark and not re.fullmatch(r"\{(?:http\.request\.uri\.)?query\}", query):
        plan.omit(each.place, "backends and scripts get the query of the client", Loss.BROKEN)
    if each.name == "try_files":
        return _tried(each, [use(arg).replace("http.request.uri.path", "path") for arg in args], plan)
    if (rewrite := _prefixes(args) if each.name == "uri" else _new_path(to, where)) is None:
        raise UnsupportedLoginError(_PREFIXES_ONLY)
    count = 2 if args[0] == "strip_prefix" else 3
    use(*(args[:count] if each.name == "uri" else args[-1:]))
    if args[0] == "replace" and args[3:] == ["1"]:  # the number of replacements
        use(args[3])
    if (
        isinstance(rewrite, PathChange)
        and each.name == "uri"
        and not covers(Match(path_prefix=[rewrite.prefix]), where)
    ):
        plan.remark(LONGER_NAMES)
    if args[0] == "replace" or (args[0] == "path_regexp" and not args[1].startswith("^")):
        plan.omit(each.place, "only the beginning of paths is replaced")
    return rewrite


def note_later_uses(each: Directive, where: Match, rules: list[Rule], plan: Plan) -> None:
    """Note where the later `rules` see the path of the client, although `each` changes it in Caddy."""
    later, page = [rule for rule in rules if not apart(where, rule.match)], "".join(each.args[-1:])
    if each.name == "try_files":
        if any("pool" in rule.action and "files" not in rule.action for rule in later):
            plan.omit(each.place, "it applies only to files; requests for backends keep their path", Loss.BROKEN)
        if page.startswith("/") and any(at_path(rule.match, page) not in (None, rule.match) for rule in later):
            plan.omit(each.place, f"later lines for {page} do not apply if it replaces a missing file")
    elif any(re.search(r"\{(?:path|target)\}", rule.action.get("redirect", {}).get("to", "")) for rule in later):
        plan.omit(each.place, "later redirects have the path of the client", Loss.BROKEN)


def note_bare_prefix(block: Directive, rules: list[Rule], plan: Plan) -> None:
    """Note that `rewrite /v2{uri}` in `block` ends with a slash if a removed prefix was the whole path."""
    for each in [each for each in inside(block.block) if each.name == "rewrite" and each.args]:
        found = re.fullmatch(r"(/.+)\{(?:http\.request\.)?uri\}", each.args[-1])
        for rule in rules:
            rewrite = rule.settings.get("rewrite", {})
            prefix, new = rewrite.get("strip_prefix", "/"), rewrite.get("replace_prefix", "")
            is_bare = not prefix.endswith("/") and at_path(rule.match, prefix) is not None
            if found is not None and "pool" in rule.action and new == found[1] and is_bare:
                note_lost_slash(prefix, new, each.place, plan)


def _tried(each: Directive, args: list[str], plan: Plan) -> Change:
    """Return the function that lets a rule search for the files of `try_files`."""
    last = args[-1].partition("?")[0]
    is_fixed = not last.startswith(("{", "=")) and "{" not in last
    extensions = [arg.removeprefix("{path}") for arg in args if re.fullmatch(r"\{path\}\.\w+", arg)]
    for arg in [arg.partition("?")[0] for arg in args[: len(args) - is_fixed]]:
        if not re.fullmatch(r"\{path\}(?:/(?:index\.(?:html|php))?)?|=404", arg) and arg[6:] not in extensions[:1]:
            plan.omit(each.place, f"{arg} is not tried", Loss.BROKEN)
    if not {"{path}", "{path}/"} & set(args) and not last.endswith(".php"):
        plan.omit(each.place, "the requested file is also sent if it exists")

    def change(rule: Rule) -> None:
        files = rule.action.get("files")
        if not isinstance(files, dict) or "php" in files:
            return
        if extensions:
            files.setdefault("default_extension", extensions[0])
        if is_fixed:
            files.setdefault("fallback_file", "/" + last.lstrip("/"))
        if (is_fixed or last == "=404") and not last.endswith(".php") and "{path}/" not in " ".join(args):
            files["index"] = []  # requests for folders get the same answer as for missing files
            files.pop("listing", None)

    return change


def _prefixes(args: list[str]) -> PathChange | None:
    """Translate the arguments of `uri` into a path change. Return None if they change more than a prefix."""
    kind, pattern, to = [*args, "", "", ""][:3]
    if kind not in ("strip_prefix", "replace", "path_regexp") or re.search(r"\{[a-z]", pattern):
        return None
    if kind == "strip_prefix":
        return PathChange("/" + pattern.strip("/"))
    pattern = escaped(pattern) if kind == "replace" else pattern
    found = replaced_prefix(pattern, re.sub(r"\$\{?(\d)\}?", r"\\\1", to), partly=True)
    return PathChange(*found) if found is not None and found[0].startswith("/") else None


def _new_path(to: str, where: Match) -> PathChange | WholePath | None:
    """Return the path change for a `rewrite` that has the target `to` and the condition `where`."""
    if not re.fullmatch(r"/[\w./-]*", to):
        return _prefixes(["path_regexp", "^(.*)$", re.sub(_PATH, "$1", to)])
    if len(where.path) == 1 and (to == "/" or where.path[0].endswith("/") == to.endswith("/")):
        return PathChange(where.path[0].rstrip("/"), to.rstrip("/"))
    return WholePath(to)
