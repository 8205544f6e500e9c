"""Converts the directives of one site of Caddy into rules.

Caddy sorts directives by kind, and directives of one kind by their paths. Some directives answer a request. Other
directives change the request, and all later directives see this change. So this module reads the directives backwards,
and applies each change to the rules of the later directives.
"""

import json
import re
from copy import deepcopy
from functools import partial
from typing import Final

from msgspec.structs import replace

from balancer.config.labels.draft import services_of
from balancer.migration.caddy import matchers
from balancer.migration.caddy.blocks import Directive, inside, note_fixed, size, use_all, with_values
from balancer.migration.caddy.directives import NESTING, SITE, note
from balancer.migration.caddy.edits import (
    LONGER_NAMES,
    Change,
    NewPath,
    WholePath,
    note_bare_prefix,
    note_later_uses,
    rewritten,
)
from balancer.migration.caddy.errors import error_pages
from balancer.migration.caddy.files import FOLDER, folder, join_with_files, served, with_scripts
from balancer.migration.caddy.groups import with_groups
from balancer.migration.caddy.headers import edited, field_lines
from balancer.migration.caddy.letters import guards_page
from balancer.migration.caddy.logins import (
    add_login,
    basic_auth,
    close_second_passwords,
    forward_auth,
    is_login,
    leads_to_login,
)
from balancer.migration.caddy.proxy import Proxies
from balancer.migration.caddy.rate_limits import limit_rates
from balancer.migration.caddy.second_root import branches, give_root, tested_root
from balancer.migration.logins import UnsupportedLoginError, refusal
from balancer.migration.matching import TOO_MANY_RULES, apart, both, change_when, covers, having
from balancer.migration.path_changes import PathChange
from balancer.migration.plan import Loss, Match, Place, Plan, Rule
from balancer.migration.units import byte_size
from balancer.migration.variables import filled
from balancer.migration.words import flag, use

type Scope = dict[str, Directive]  # the named matchers of a block, and the last `root` for all requests
type Rules = list[Rule]
_PROXIES: Final = ("reverse_proxy", "php_fastcgi")
_NOT_FOUND: Final = {"respond": {"status": 404}}
_UNLOGGED: Final = ("log_skip", "skip_log")
_ALGORITHMS: Final = ("zstd", "br", "gzip")
_SUBSTITUTES: Final = frozenset(("fallback_file", "php"))  # these keys of `files` answer for missing files
_OF_PATHS: Final = ("uri", "rewrite", "try_files")
_USUAL_FILES: Final = re.compile(r"not|file|try_files|\{(?:http\.request\.uri\.)?path\}(?:/(?:index\.html)?)?")


class Handlers:
    """Reads the directives of one site, either for http or for https."""

    def __init__(self, plan: Plan, proxies: Proxies, order: list[str], *, secure: bool) -> None:
        self._plan = plan
        self._order = order
        self._proxies = proxies
        self._secure = secure
        self._gaps: set[Place | None] = set()  # the `handle` blocks that leave requests unanswered

    def has_gaps(self, rules: Rules, match: Match) -> bool:
        """Whether no directive answers some requests of a site. `rules` are its rules, and `match` is its condition."""
        is_answered = any(covers(rule.match, match) for rule in rules)
        return not is_answered or any(rule.place in self._gaps and rule.action == _NOT_FOUND for rule in rules)

    def rules(
        self, block: list[Directive], outer: Match, scope: Scope, behind: Rules, *, ordered: bool = False
    ) -> list[Rule]:
        """Return the rules for `block`. If `block` does not answer a request, the rules in `behind` get it."""
        directives = [each for each in block if not each.name.startswith("@")]
        whole = [each for each in reversed(directives) if each.name == "root" and _split(each)[0] in ("", "*")]
        scope = {**scope, **{each.name: each for each in (*block, *whole) if each.name.startswith(("@", "root"))}}
        if not ordered:
            directives = _sorted(directives, scope, self._order)
            # If several `root` directives apply to a request, the first one counts. A rule keeps the first folder that
            # it gets. So `root` directives are read forwards, unlike all other directives.
            roots = [each for each in directives if each.name == "root"]
            directives = [*reversed(roots), *(each for each in directives if each.name != "root")]
        rules = [rule.copy(rule.match) for rule in behind]
        # The rules after all `handle` blocks. Each request enters at most one of these blocks.
        rest: Rules | None = None
        # Maps the matcher of the next `handle` block to the rules of that block. If the current block has the same
        # matcher, its unanswered requests go on to these rules.
        twins: dict[str, Rules] = {}
        unchanged: Rules | None = None  # the rules after a row of `rewrite`, of which only one applies to a request
        for each in reversed(directives):
            rest = list(rules) if rest is None and each.name in NESTING[:2] else rest
            matcher, args = _split(each)
            match, missing = self._match(use(matcher), scope)
            if match is None:
                continue
            if missing:
                # Two kinds of answers do not restrict access: a notice with a status such as 503, and the answer for
                # missing files. So the import need not block their requests.
                of_files = "`file`" in missing
                statuses = r"[45]\d\d"
                if of_files:
                    statuses = "" if _is_for_missing(scope[matcher]) else r"4\d\d"
                # Without this directive, a later backend would get requests that Caddy keeps away from it.
                has_backend = not of_files and any(line.name in _PROXIES for line in inside([each]))
                if has_backend or _protects(each, statuses) or each.refusal:
                    rules.insert(0, refusal(match, each.place, each.refusal or missing, self._plan))
                elif not of_files or not self._by_files(each, match, scope, rules, outer):
                    self._plan.omit(each.place, missing, Loss.DETAIL if each.name == "header" else Loss.BROKEN)
                continue
            each.is_reached = True
            later = twins.get(matcher, rest or []) if each.name in NESTING[:2] else rules
            made = self._final(
                each, args, both(outer, match) if each.name == "redir" and outer.path_regex else match, scope, later
            )
            twins = {matcher: made or []} if each.name == "handle" else {}
            for line in each.block if made and each.name in _PROXIES else ():
                if line.name == "rewrite" or (line.name == "handle_response" and not _replaces_errors(line, each)):
                    self._apply(line, match, made or [], outer, scope)
            unchanged = unchanged if each.name == "rewrite" else None
            if made is not None:
                rules = [*made, *rules]
            elif unchanged is not None:
                own = list(unchanged)
                self._apply(each, match, own, outer, scope)
                rules = [*_within(match, own), *rules]
            else:
                unchanged = list(rules) if each.name == "rewrite" else None
                self._apply(each, match, rules, outer, scope)
            if each.refusal:
                rules.insert(0, refusal(match, each.place, each.refusal, self._plan))
        reached: Rules = []
        for rule in rules:
            taken = any(covers(each.match, rule.match) for each in reached if not each.needs_login)
            reached += [] if taken or apart(outer, rule.match) else [rule]
        for rule in reached:
            rule.match = both(outer, rule.match)
        return reached

    def _by_files(self, each: Directive, match: Match, scope: Scope, rules: Rules, outer: Match) -> bool:
        """Translate a directive whose matcher tests whether a file exists. Returns False if this is impossible."""
        matcher, args = _split(each)
        tests = [line for line in inside([scope[matcher]]) if "file" in (line.name, *line.args)]
        words = [word for line in inside(tests) for word in (line.name, *line.args) if word != matcher]
        folders = any("}/" in word for word in words)
        if each.name == "rewrite":
            tried = replace(each, name="try_files", args=["{path}/" if folders else "{path}", *args])
            self._apply(tried, match, rules, outer, scope)
        elif each.name == "header":
            # Our errors get no Cache-Control, so a route that sends only the requested file needs no test for it.
            names = {line[0].lstrip("+?>").lower() for line in field_lines(each, args)}
            reached = [rule.action for rule in rules if not apart(match, rule.match) and "redirect" not in rule.action]
            is_plain = all(set(action) == {"files"} and _SUBSTITUTES.isdisjoint(action["files"]) for action in reached)
            if names != {"cache-control"} or _is_for_missing(scope[matcher]) or not is_plain:
                return False
            self._apply(each, match, rules, outer, scope)
        else:
            made = self._with_root(each, rules) if each.name == "root" else self._final(each, args, match, scope, rules)
            if made is None:
                return False
            if each.name == "root" or not join_with_files(made, rules, match, folders=folders):
                if_found, if_missing = (rules, made) if _is_for_missing(scope[matcher]) else (made, rules)
                joined = branches(if_found, if_missing, match, tested_root(scope[matcher]))
                if joined is None:
                    return False
                rules[:0] = joined
                roots = [word for line in inside(tests) if line.name == "root" for word in (line.name, *line.args)]
                words = [word for word in words if word not in roots]
        if others := [word for word in words if not _USUAL_FILES.fullmatch(word)]:
            advice = f"only the requested file is tested, without `{' '.join(others)}`"
            self._plan.omit(tests[0].place, advice, Loss.BROKEN)
        each.is_reached = True
        return True

    def _with_root(self, each: Directive, rules: Rules) -> Rules:
        """Return `rules` as they would be if the directive `root` applied to all requests."""
        made = [rule.copy(rule.match) for rule in rules]
        for rule in made:
            give_root(rule.action.get("files", {}), folder(each, self._plan))
        return made

    def _passing_on(self, rule: Rule, each: Directive, behind: Rules) -> Rules:
        """Return the rules for a `file_server` with `pass_thru`, whose missing files go to the rules `behind`."""
        later = list(behind)
        if join_with_files([rule], later, rule.match, folders=True):
            return _within(rule.match, later)
        tested = {key: value for key, value in rule.action["files"].items() if key == "root"}
        joined = branches([rule], behind, rule.match, tested)
        if joined is None and behind:
            self._plan.omit(each.place, "`pass_thru` is left out, so requests without a file get 404", Loss.BROKEN)
        return [*(joined or []), rule]

    def _apply(self, each: Directive, match: Match, rules: list[Rule], outer: Match, scope: Scope) -> None:
        """Apply the change of `each` to `rules`. `match` is the condition of `each`, and `outer` that of its block."""
        # Other modules with this name take arguments.
        if each.name == "rate_limit" and each.block and not _split(each)[1]:
            limit_rates(each, match, rules, self._plan, secure=self._secure)
            return
        page = "".join(each.args[-1:]).partition("?")[0] if each.name == "try_files" else ""
        if page.startswith("/") and any(guards_page(rule, page) for rule in rules):
            self._plan.omit(each.place, f"missing files get 404, because {page} is protected", Loss.BROKEN)
            each = replace(each, args=[*each.args[:-1], "=404"])
        try:
            args = _split(each)[1]
            change = self._change(each, args, both(outer, match), scope)
            close_second_passwords(rules, match, each, args, self._plan)
            if change is not None and each.name in _OF_PATHS:
                note_later_uses(each, both(outer, match), rules, self._plan)
            if isinstance(change, WholePath):
                change.divert(rules, match)
                return
            removed = [line[0][1:] for line in field_lines(each, args) if line[0].startswith("-")]
            for name in removed if each.name == "request_header" else ():
                for login in [one for rule in rules for one in services_of(rule.settings.get("forward_auth"))]:
                    # The login service must not get this field.
                    login["headers"] = {"remove": [name], **login.get("headers", {})}
                if any(re.search(rf"(?i)['.]{re.escape(name)}['}}]", str(rule.match)) for rule in rules):
                    reason = f"conditions behind it must not see {name} of clients"
                    rules.insert(0, refusal(both(match, having("headers", name, "*")), each.place, reason, self._plan))
            if isinstance(change, NewPath):
                change.check(rules)
            if isinstance(change, PathChange):
                match = both(match, Match(path_prefix=[change.prefix] * (change.prefix != "/")))
                change.move(rules, match)
            reason = "" if change is None or change_when(rules, match, change) else f"it {TOO_MANY_RULES}"
        except UnsupportedLoginError as error:
            reason = str(error)
        if reason and each.name in _UNLOGGED:
            self._plan.omit(each.place, "write these requests as `skip` of `access_log`")
        elif reason:
            use_all(each)
            rules.insert(0, refusal(match, each.place, reason, self._plan))

    def _match(self, matcher: str, scope: Scope) -> tuple[Match | None, str]:
        """Return the condition of a matcher, or None if it is never true.

        If a part of the condition cannot be translated, the second result is the reason. Otherwise it is "".
        """
        if filled(matcher).startswith("/"):
            note_fixed(matcher, self._plan)
            return matchers.path([filled(matcher)]), ""
        if matcher not in scope:
            return Match(), "" if matcher in ("", "*") else f"there is no matcher {matcher}"
        when, missing = matchers.named(scope[matcher], secure=self._secure)
        if isinstance(when, bool):
            return (Match() if when else None), missing
        return when, missing

    def _final(self, each: Directive, args: list[str], match: Match, scope: Scope, behind: list[Rule]) -> Rules | None:
        """Return the rules for a directive that answers requests, or else None. `behind` has the later rules."""
        name = each.name
        rule = Rule(match, {}, place=each.place)
        if name in NESTING:
            prefix = filled("".join(each.args[:1])).rstrip("/*") if name == "handle_path" else ""
            behind = [other for other in behind if prefix or not apart(match, other.match)]
            inner = self.rules(each.block, Match() if prefix else match, scope, behind, ordered=name == "route")
            if prefix:
                for made in inner:
                    PathChange(prefix).strip(made, match)
                    if "{1}" in made.action.get("redirect", {}).get("to", "") and each.args[0] == f"{prefix}*":
                        self._plan.omit(each.place, f"{prefix} itself is not redirected; add it", Loss.BROKEN)
                if each.args[0] == f"{prefix}*":
                    self._plan.remark(LONGER_NAMES)
            note_bare_prefix(each, inner, self._plan)
            lasting = [made.match for made in inner if not made.needs_login]
            missing = name != "route" and not any(covers(other, match) for other in lasting)
            self._gaps |= {each.place} if missing else set()
            return [*inner, *([Rule(match, deepcopy(_NOT_FOUND), place=each.place)] * missing)]
        if name in _PROXIES:
            return self._proxy(rule, each, args, behind, scope)
        if name == "file_server":
            rule.action = served(each, args, self._plan)
            if any(line.name == "pass_thru" for line in each.block):
                return self._passing_on(rule, each, behind)
        elif name == "redir":
            self._redirect(rule, each, args, scope)
        elif name in ("respond", "error", "abort"):
            self._respond(rule, each, args)
        else:
            return None
        return [rule]

    def _proxy(self, rule: Rule, each: Directive, args: list[str], behind: Rules, scope: Scope) -> Rules:
        transport = next((line for line in each.block if line.name == "transport" and "fastcgi" in line.args), None)
        if transport is None and each.name == "reverse_proxy":
            self._proxies.fill(rule, each, args)
            return [rule]
        lines = [*(transport or each).block, scope.get("root", each)]
        root = next((folder(line, self._plan) for line in lines if line.name == "root" and line.args), FOLDER)
        self._proxies.fill(rule, each, args, fastcgi=root)
        if "pool" not in rule.action:
            return [rule]
        if transport is not None and all(line.name != "split" for line in transport.block):
            _for_one_program(self._plan.pools[rule.action["pool"]].settings["fastcgi"])
        return with_scripts(rule, [] if transport else behind)

    def _redirect(self, rule: Rule, each: Directive, args: list[str], scope: Scope) -> None:
        to, code = [*args, "", ""][:2]
        status = 301 if code == "permanent" else 302
        if re.fullmatch("30[12378]", code):
            status = int(code)
        use(to, *[code] * (code in ("permanent", "temporary", str(status))))
        made, unknown = with_values(with_groups(to, rule.match, scope.values()))
        if unknown:
            self._plan.omit(each.place, f"{unknown[0]} is unknown; write a redirect for each value", Loss.BROKEN)
            rule.action = {"respond": {"status": 503}}
        elif made == "https://{host}{target}" and not self._secure and status in (301, 308):
            rule.to_https = True
            rule.action = {"redirect": {"status": status}}
        else:
            if not re.match(r"/|https?://|\{\D", filled(made)):
                if not made.startswith("{"):
                    self._plan.omit(each.place, "its target is no URL, so it becomes a path below /", Loss.BROKEN)
                made = f"/{made}"
            rule.action = {"redirect": {"to": made, "status": status}}

    def _respond(self, rule: Rule, each: Directive, args: list[str]) -> None:
        if each.name == "abort":
            self._plan.remark("`abort` closes the connection without an answer. Here clients get 403.")
            args = ["403"]
        numbers = [arg for arg in args if re.fullmatch(r"\d{3}", filled(arg))]
        texts = [arg for arg in args if arg not in numbers]
        for line in each.block:
            if flag([line.name], "body" if each.name == "respond" else "message"):
                texts += line.args[:1]
        use(*numbers[-1:], *texts[:1])  # Caddy only logs the text of an `error`
        note_fixed("".join(numbers[-1:]), self._plan)
        default = 500 if each.name == "error" else 200
        status = int(filled(numbers[-1])) if numbers else default
        body = {"body": texts[0]} if texts and each.name == "respond" else {}
        if re.search(r"\{[a-z]+[\w.]*\}", body.get("body", "")):
            self._plan.omit(each.place, "the body of an answer has no values of the request")
        if body:
            body["body"] = re.sub(r"\\([{}])", r"\1", body["body"])
            body |= {"content_type": "application/json"} if _is_json(filled(body["body"])) else {}
        rule.action = {"respond": {**({"status": status} if status != 200 or not texts else {}), **body}}

    def _log(self, each: Directive, args: list[str]) -> Change:
        use(*args[:1])  # the name of the logger
        output = next((line.args for line in each.block if line.name == "output"), [])
        kind = flag(output[:1], "discard", "stdout", "file")
        path = (use(*output[1:2]) if kind == "file" else kind.replace("discard", "off")) or "stdout"
        if any(line.name == "format" and line.args[:1] == ["filter"] for line in each.block):
            self._plan.omit(each.place, "its filter may hide secrets or addresses, so the log is off", Loss.TASK)
            path = "off"
        self._plan.remark("Access logs have the fields of the balancer, which differ from those of Caddy.")

        def change(rule: Rule) -> None:
            if rule.settings.setdefault("access_log", path) not in (path, "off"):
                self._plan.omit(each.place, "a route has one access log")

        return change

    def _change(self, each: Directive, args: list[str], where: Match, scope: Scope) -> Change | None:
        """Return how `each` changes requests for later directives. `where` includes the conditions of outer blocks."""
        name = each.name
        if name == "root" and args:
            root = folder(each, self._plan)
            return lambda rule: give_root(rule.action.get("files", {}), root)
        if name in ("header", "request_header"):
            return edited(each, args, self._plan)
        if name == "forward_auth":
            login = forward_auth(each, args, self._proxies, self._plan)
            return partial(add_login, {"forward_auth": login})
        if name in ("intercept", "handle_response") and any(map(_protects, each.block)):
            raise UnsupportedLoginError("responses of backends are not read")
        if is_login(name) and name != "handle_response":
            return partial(add_login, {"basic_auth": basic_auth(each, args)})
        if name == "encode":
            compress = _compression(each, args)
            return lambda rule: rule.settings.update(compress=compress) if "redirect" not in rule.action else None
        if name == "request_body":
            limit = _size(each, "max_size")
            return lambda rule: rule.settings.update(_smaller(limit, rule) if limit and "pool" in rule.action else {})
        if name in _UNLOGGED:
            return lambda rule: rule.settings.update(access_log="off")
        if name == "log":
            return self._log(each, args)
        if name in _OF_PATHS:
            return rewritten(each, args, where, scope.values(), self._plan)
        site = scope["root"].args[-1] if "root" in scope and scope["root"].args else FOLDER
        if name == "handle_errors" and (pages := error_pages(each, site)):
            return lambda rule: rule.settings.update(error_pages=rule.settings.get("error_pages", {}) | pages)
        note(SITE, each, self._plan)
        return None


def _for_one_program(fastcgi: object) -> None:
    """Without `split`, a program that `SCRIPT_FILENAME` names has no script name, and gets the whole path."""
    if isinstance(fastcgi, dict) and "SCRIPT_FILENAME" in fastcgi.get("params", ()):
        fastcgi["params"] = {"SCRIPT_NAME": "", "PATH_INFO": "{path}", **fastcgi["params"]}


def _within(match: Match, rules: Rules) -> Rules:
    reached = [rule for rule in rules if not apart(match, rule.match)]
    return [rule.copy(rule.match if covers(match, rule.match) else both(rule.match, match)) for rule in reached]


def _is_json(text: str) -> bool:
    try:
        return len(text) > 2 and isinstance(json.loads(text), dict | list)
    except ValueError, RecursionError:
        return False


def _compression(each: Directive, args: list[str]) -> dict[str, object] | str:
    """Return `compress` for the directive `encode`."""
    named = [name for name in (*args, *(line.name for line in each.block)) if flag([name], *_ALGORITHMS)]
    least = _size(each, "minimum_length")
    made: dict[str, object] = {"algorithms": list(dict.fromkeys(named))} if named else {}
    return made | ({"min_size": byte_size(least)} if least else {}) or "on"


def _smaller(limit: int, rule: Rule) -> dict[str, int]:
    return {"max_body": min(limit, rule.settings.get("max_body", limit))}


def _size(each: Directive, name: str) -> int | None:
    """Return the size in the last line `name` of a block."""
    texts = [line.args[0] for line in each.block if line.name == name and line.args and size(line.args[0])]
    return size(use(*reversed(texts)))


def _split(each: Directive) -> tuple[str, list[str]]:
    """Return the matcher of a directive, or "", and its other arguments."""
    first = each.args[0] if each.args else ""
    only = each.name == "try_files" or (len(each.args) == 1 and each.name in ("root", "redir", "rewrite"))
    # The stand-in of an unset variable can also begin with a slash, so a variable alone is a path only for a block.
    start = filled(first) if each.name in NESTING or first.endswith("*") else first
    return (first, each.args[1:]) if not only and (first == "*" or start[:1] in ("@", "/")) else ("", each.args)


def _replaces_errors(answer: Directive, proxy: Directive) -> bool:
    """Whether `handle_response` handles only error responses of backends, and so refuses no clients."""
    conditions = [each for line in proxy.block if [line.name] == answer.args[:1] for each in line.inner]
    texts = [" ".join((each.name, *each.args)) for each in conditions]
    return bool(texts) and all(re.fullmatch(r"status(?: [45]\w\w)+", text) for text in texts)


def _is_for_missing(matcher: Directive) -> bool:
    """Whether a matcher with `file` matches requests for missing files."""
    return any(line.name == "not" and any(each.name == "file" for each in line.inner) for line in matcher.inner)


def _protects(each: Directive, statuses: str = r"[45]\d\d") -> bool:
    """Whether `each` refuses clients and so must not be left out.

    `statuses` matches error statuses that count as refusals.
    """
    if each.name in ("respond", "error"):
        return any(re.fullmatch(statuses, arg) for arg in [*each.args, *["500"] * (each.name == "error")])
    if each.name in NESTING:
        return any(_protects(line, statuses) for line in each.block)
    return each.name == "abort" or is_login(each.name) or (each.name == "redir" and leads_to_login(str(each.args)))


def _sorted(directives: list[Directive], scope: Scope, order: list[str]) -> list[Directive]:
    """Return `directives` in the order in which Caddy applies them.

    Like Caddy, this function inserts one directive after the other. A normal sort would give other results: Caddy
    compares two directives only if both have a path. All other directives keep the order of the file.
    """
    made: list[tuple[int, str, bool, Directive]] = []
    for each in directives:
        matcher, name = _split(each)[0], each.name.removesuffix("_path")
        kind = order.index(name) if name in order else -1
        paths = [filled(matcher)] * filled(matcher).startswith("/")
        if matcher in scope:
            paths = [path for line in scope[matcher].inner if line.name == "path" for path in line.args]
        entry = (kind, paths[0] if len(paths) == 1 else "", matcher not in ("", "*"), each)
        position = len(made)
        while position and _precedes(entry, made[position - 1]):
            position -= 1
        made.insert(position, entry)
    return [each for *_, each in made]


def _precedes(one: tuple[int, str, bool, Directive], other: tuple[int, str, bool, Directive]) -> bool:
    """Whether Caddy moves `one` before `other`, by their kinds, the lengths of their paths, and their matchers."""
    path, next_path = one[1], other[1]
    if one[0] != other[0] or not (path and next_path):
        return one[0] < other[0] or (one[0] == other[0] and one[2] and not other[2])
    same = path.removesuffix("*") == next_path.removesuffix("*")
    return len(path) < len(next_path) if same else len(path) > len(next_path)
