"""Resolves the internal redirects of nginx, which are called jumps here.

In a jump, nginx searches a location for a request a second time. The cause is an index file, a missing file, an error,
or `rewrite`.

The readers give each rule with such requests a `Jump` or `VersionedPaths` in its settings. This module replaces each
jump by the action of its target location.
"""

import os
import re
from collections import deque
from collections.abc import Callable, Iterator
from copy import deepcopy
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration.logins import UnsupportedLoginError, closed, combined
from balancer.migration.matching import apart, at_path, beginning, both, covers, without_repetitions
from balancer.migration.nginx.access import ask_service
from balancer.migration.nginx.headers import keep_private, response_fields
from balancer.migration.nginx.rate_limits import limits_after_jump
from balancer.migration.nginx.versioned_paths import VersionedPaths
from balancer.migration.path_changes import PathChange, pattern_of
from balancer.migration.plan import ACCESS, Edits, Loss, Match, Place, Plan, Rule

_JUMPS_MAX: Final = 10  # nginx has the same limit
_MISSING: Final = {"respond": {"status": 404}}
_WITH_INDEX: Final = Match(methods=["GET", "HEAD", "POST"])  # for other methods, nginx looks for no index file
_TWO_LOCATIONS: Final = "two locations protect it"
_PATH_INFO: Final = Match(path_regex=r"(?i).*\.php/.*", excluded=[Match(path_prefix=["/index.php/"])])
_SCRIPTS: Final = replace(_PATH_INFO, path_regex=r"(?i).*\.php(?:/.*)?")


class Jump(Struct, frozen=True):
    """The location to which the requests of a rule go next.

    `to` is the name of a location, such as `@app`, or a path that leads to a location. With `change`, only the
    beginning of the path changes. If `is_certain` is False, only the beginning of the new path is known, and `to` has
    this beginning.

    If the rule serves files, the jump applies only to requests that match no file.
    """

    to: str
    change: PathChange | None = None
    is_certain: bool = True

    def condition(self, match: Match) -> Match | None:
        """Return the condition for requests that match `match` after this jump. Return None if there are none."""
        if self.to.startswith("@"):
            return match
        return at_path(match, self.to) if self.change is None else self.change.before(match)


def follow(
    rules: list[Rule], named: Callable[[str], list[Rule]], release: Callable[[Rule, list[Rule]], None], plan: Plan
) -> None:
    """Replace the jumps in a server's rules. `named` returns the rules of a named location such as `@app`.

    `release` gets each resulting rule and the original rules, for the jumps that backends cause (X-Accel-Redirect).
    """
    for rule in [each for each in rules if "files" in each.action]:
        _attach_php(rule, rules, plan)
    made = _Jumps(without_repetitions(rules), named, plan)
    names = {name for rule in rules if "files" in rule.action for name in _added_names(rule.action["files"])}
    served = [each for rule in made.rules for each in made.followed(_for_clients(rule, names))]
    for rule in served:
        release(rule, rules)
    served = [each for rule in served for each in _without_other_scripts(rule, plan)]
    rules[:] = [each for rule in _without_path_info(served, plan) for each in made.with_login(rule)]
    adds_names = any("files" in rule.action or "scripts" in rule.settings for rule in rules)
    for rule in rules:
        if adds_names and refuses(rule) and not rule.needs_login and _tests_only_sent_name(rule.match, plan):
            rule.action = {"respond": {**rule.action["respond"], "internal": True}}
        if "files" in rule.action and "pool" in rule.action:
            keep_private(rule.headers)
        if rule.settings.pop("query", ""):
            plan.omit(_place(rule), "backends do not get the query in `proxy_pass`", Loss.BROKEN)
        rule.settings.pop("scripts", None)
        rule.settings.pop("of_server", None)
        rule.settings.pop("names_index", None)


def refuses(rule: Rule) -> bool:
    return bool(rule.action.get("respond", {}).get("status", 200) >= 400)


def adds_no_check(rule: Rule, other: Rule) -> bool:
    """Whether a client that has passed the access checks of `rule` also passes those of `other`."""
    return _demands(rule, other) == _access(rule)


def at_page(rule: Rule, page: str, plan: Plan, groups: str = "") -> Rule:
    """Let a rule treat every request as a request for `page`. A redirect can use groups of the pattern `groups`."""
    own = rule.settings.get("rewrite", {})
    removed = own.get("strip_prefix", "/").rstrip("/")
    path = own.get("replace_prefix", "") + page.removeprefix(removed)
    if "files" in rule.action:  # look for files below the page; that always fails, so the page is sent as the fallback
        rule.settings.pop("jump", None)
        kept = {name: value for name, value in rule.action["files"].items() if name in ("root", "links")}
        rule.action = {"files": {**kept, "fallback_file": path}}
        rule.settings["rewrite"] = {"strip_prefix": "/", "replace_prefix": path}
    elif "pool" in rule.action:
        # A route cannot replace the whole path by the page: the request's own path would be appended.
        if rule.match.path and rule.match.path[0].endswith("/"):
            plan.omit(_place(rule), f"backends get {rule.match.path[0]} instead of {page}", Loss.BROKEN)
        elif len(rule.match.path) != 1 and ".php" not in page:
            plan.omit(_place(rule), f"requests for other paths cannot become {page}", Loss.BROKEN)
            rule.action, rule.settings = dict(_MISSING), {}
        else:
            prefix = rule.match.path[0] if rule.match.path else "/"
            rule.settings["rewrite"] = {"strip_prefix": prefix, "replace_prefix": path, **pattern_of(own)}
    elif "to" in rule.action.get("redirect", {}):
        rule.action["redirect"]["to"] = target_for(rule.action["redirect"]["to"], groups, page)
    return rule


class _Jumps:
    """Finds the location that finally answers each request. `rules` has the rules of the server, with their jumps."""

    def __init__(self, rules: list[Rule], named: Callable[[str], list[Rule]], plan: Plan) -> None:
        self._named = named
        self._plan = plan
        self.rules = rules
        self.rules = [made for at, rule in enumerate(rules) for made in self._with_index(rule, rules[:at])]

    def with_login(self, rule: Rule) -> list[Rule]:
        """Complete the login of `rule`. If the login has no counterpart, put a rule before it that answers with 403."""
        login = rule.settings.get("forward_auth")
        if login is None:
            return [rule]
        path = login["uri"].partition("?")[0]
        request = Rule(both(Match(hosts=rule.match.hosts), Match(path=[path])), {}, {"jump": Jump(path)})
        found = self.followed(request)
        lasting = [each for each in found if not each.needs_login]
        try:
            rule.settings["forward_auth"] = ask_service(login, lasting, self._plan)
        except UnsupportedLoginError as error:
            del rule.settings["forward_auth"]
            return [_closed(rule, _place(rule), error, self._plan), rule]
        if lasting != found:
            return [_closed(rule, _place(rule), "the location of its login is closed", self._plan), rule]
        return [rule]

    def followed(self, rule: Rule, depth: int = 0) -> list[Rule]:
        """Return the rules that replace `rule`. They have no jumps."""
        rule = rule.copy(rule.match)
        jump = rule.settings.pop("jump", None)
        if jump is None:
            return [rule]
        if isinstance(jump, VersionedPaths):
            # After another jump, the version is not where the client has written it.
            found = self._without_version(rule, jump) if depth == 0 else ()
            return [*found, _with_action(rule, _MISSING)]
        if depth == _JUMPS_MAX:
            self._plan.omit(_place(rule), "its locations lead to each other, so this gets 404", Loss.BROKEN)
            return [_with_action(rule, _MISSING)]
        if "files" in rule.action and jump.to.startswith("@"):
            return [made for each in self._targets(jump, rule) for made in self._chained(rule, each, jump, depth + 1)]
        targets = [each for one in self._targets(jump, rule) for each in self.followed(one, depth + 1)]
        # The new path is unknown, so the jump is ignored. But if the jump could lead to a protected location, the
        # requests are refused.
        if not jump.is_certain:
            reason = "its new path may be protected"
            return [_closed(rule, _place(rule), reason, self._plan)] if any(map(_protects, targets)) else []
        if "files" in rule.action:
            return [made for each in targets for made in self._with_fallback(rule, each, jump.to)]
        return [made for each in targets for made in self._joined(rule, each)]

    def _without_version(self, rule: Rule, paths: VersionedPaths) -> Iterator[Rule]:
        """Yield a copy of each rule that the new paths can reach."""
        place, area = _place(rule), beginning(f"{paths.new}/")
        reached = [each.copy(each.match) for each in self.rules if not each.settings.get("of_server")]
        for each in reached:
            each.settings.pop("internal", None)
        for target in (made for each in reached if not apart(each.match, area) for made in self.followed(each, 1)):
            when, rewrite = paths.condition(target.match, self._plan), paths.rewrite(target)
            location = f"`{_place(target).text}`"
            if when is None:
                self._plan.omit(place, f"its paths get 404 at {location} and at all later routes", Loss.BROKEN)
                return
            # `when` tests the prefix, too.
            outer = replace(rule.match, path_regex="") if covers(paths.match, rule.match) else rule.match
            made = target.copy(both(when, outer))
            if rewrite is None and not refuses(target):
                self._plan.omit(place, f"its paths get 404 if they lead to {location}", Loss.BROKEN)
                made = _with_action(made, _MISSING)
            elif "respond" not in made.action:
                made.settings["rewrite"] = rewrite
            yield from self._joined(rule, made)
            if covers(target.match, both(area, Match(hosts=rule.match.hosts))) and not target.needs_login:
                return

    def _chained(self, rule: Rule, target: Rule, jump: Jump, depth: int) -> list[Rule]:
        """Give the missing files of `rule` to a named location. If that has a folder, `rule` takes over its jump."""
        if "files" not in target.action or _is_one_page(target):
            return [made for each in self.followed(target, depth) for made in self._with_fallback(rule, each, jump.to)]
        *refusals, made = self._with_fallback(rule, target, jump.to)
        self._add_folder(made, target)
        if not adds_no_check(rule, target):
            self._plan.omit(_place(target), "its protection also applies to the first folder", Loss.BROKEN)
        made.settings["jump"] = target.settings.get("jump")
        return [*refusals, *self.followed(made, depth)]

    def _targets(self, jump: Jump, rule: Rule) -> Iterator[Rule]:
        """Yield the rules of other locations to which the jump sends requests of `rule`."""
        is_named = jump.to.startswith("@")
        for each in self._named(jump.to) if is_named else self.rules:
            when = jump.condition(each.match)
            if when is None or apart(when, rule.match) or each.settings.get("of_server"):
                continue
            made = each.copy(both(rule.match, when))
            made.settings.pop("internal", None)
            next_jump = each.settings.get("jump")
            is_repeated = jump.change and isinstance(next_jump, Jump) and next_jump.change
            # An example is /api/old/, if two jumps remove one prefix each. No client uses such paths.
            if is_repeated and not covers(when, rule.match):
                if any(map(_protects, self.rules)):
                    yield _with_action(made, _MISSING)
                continue
            if jump.change is not None:
                jump.change(made)
                jump.change.redirect(made)
            is_page = jump.change is None and jump.is_certain and not is_named
            yield at_page(made, jump.to, self._plan, each.match.path_regex) if is_page else made
            if covers(when, rule.match) and not each.needs_login:
                return
        yield _with_action(rule, _MISSING)

    def _joined(self, rule: Rule, target: Rule) -> list[Rule]:
        """Return `target`, with the access checks of `rule` added to its own."""
        access = _demands(rule, target)
        if access is None:
            refusal = _closed(target, _place(rule), _TWO_LOCATIONS, self._plan)
            return [refusal, *self._joined(*_with_same_access(rule, target))]
        target.place = rule.place
        target.settings |= access | {"scripts": ""}
        target.settings |= limits_after_jump(rule, target, self._plan)
        return [target]

    def _with_fallback(self, rule: Rule, target: Rule, page: str) -> list[Rule]:
        """Send the files of `rule` that exist. Treat all other requests as `target` treats requests for `page`."""
        made, place = rule.copy(target.match), _place(rule)
        files, others = made.action["files"], target.action.get("files", {})
        if refuses(target):
            return [replace(made, needs_login=target.needs_login)]
        access = _demands(rule, target)
        if access is None:
            refusal = _closed(made, place, _TWO_LOCATIONS, self._plan)
            return [refusal, *self._with_fallback(*_with_same_access(rule, target), page)]
        if others and page.startswith("@") and not _is_one_page(target):
            made.settings |= access
        if "pool" in target.action:
            if access != _access(rule):
                self._plan.omit(place, "its files need the login of the application, too")
            self._add_application(made, target)
            made.settings |= access
            return [made]
        if others and "fallback_file" not in others:
            return [made]
        root = files["root"].rstrip("/")
        path = f"{others.get('root', '').rstrip('/')}{others.get('fallback_file', '')}"
        if not path.startswith(f"{root}/"):
            self._plan.omit(place, "its fallback belongs to another location, so missing files get 404", Loss.BROKEN)
            return [made]
        page = others["fallback_file"] if page.startswith("@") else page
        files["fallback_file"] = path.removeprefix(root)
        if (access, _fields(target)) == (_access(rule), _fields(rule)):
            return [made]
        # The page has other settings than the files, so it needs its own rule. The extension decides between the two
        # rules: a path with an extension asks for a file, and any other path gets the page.
        own_page = made.copy(both(made.match, Match(path_regex="/[^.]*")))
        own_page.headers, own_page.name = deepcopy(target.headers), "pages"
        own_page.settings |= access
        caching = {name: value for name, value in _fields(rule).items() if name.lower() == "cache-control"}
        # Drop the fallback. Otherwise, caches would store the page under the URL of a missing script.
        if caching.items() - _fields(target).items():
            del files["fallback_file"]
            self._plan.omit(place, "requests for a missing file with an extension get 404", Loss.BROKEN)
            # All paths of this rule have an extension.
            if re.match(r"(?:\(\?i\))?\.\*(?:\\\.|\[\.\])", made.match.path_regex):
                return [made]
        else:
            self._plan.omit(place, f"instead of a missing file with an extension, {page} gets the fields of files")
        if files.get("index") != []:
            self._plan.omit(place, f"the start pages of folders get the fields of {page}")
        if access != _access(rule) and files.pop("fallback_file", None):
            self._plan.omit(place, "requests for a missing file with an extension get 404", Loss.BROKEN)
        return [own_page, made]

    def _add_folder(self, rule: Rule, second: Rule) -> None:
        """Let `rule` also send the files of the named location `second`."""
        files, others = rule.action["files"], second.action["files"]
        place = _place(second)
        if rule.settings.get("rewrite") != second.settings.get("rewrite"):
            self._plan.omit(place, "its files are not sent, because the first folder has other paths", Loss.BROKEN)
            return
        for folder in filter(None, (others["root"], others.get("fallback_root"))):
            if folder != files["root"] and files.setdefault("fallback_root", folder) != folder:
                self._plan.omit(place, f"a route has two folders, so the files in {folder} are not sent", Loss.BROKEN)
        if others["root"] == files["root"] and "default_extension" in others:
            files.setdefault("default_extension", others["default_extension"])
        elif others.get("index") != [] or "default_extension" in others:
            self._plan.omit(place, "a second folder sends only files that requests name, and no index", Loss.BROKEN)
        if _fields(second).items() - _fields(rule).items():
            self._plan.omit(place, "its files get the header fields of the first folder")

    def _add_application(self, rule: Rule, application: Rule) -> None:
        """Let the pool of `application` get the requests for which `rule` has no file."""
        place, pool = _place(rule), application.action["pool"]
        change = rule.settings.get("rewrite")
        if script := self._front_controller(application):
            prefix = (change or {}).get("strip_prefix", "").rstrip("/")
            rule.action["files"] |= {"php": pool, "fallback_file": script.removeprefix(prefix)}
        elif application.settings.get("scripts"):
            rule.action["files"].setdefault("php", pool)  # an `alias` can have its own
            if change:  # without its prefix, a path could name a protected script of the pool
                rule.settings["no_other_scripts"] = True
        elif change and change != application.settings.get("rewrite"):
            self._plan.omit(place, "backends get the same changed path as the files", Loss.BROKEN)
        if _fields(rule).items() - _fields(application).items():
            self._plan.omit(place, "the application's responses get the header fields of the files, too")
        rule.action["pool"] = pool
        rule.headers.request = application.headers.request
        _add_fields(rule, application, self._plan)
        rule.settings |= limits_after_jump(rule, application, self._plan)
        inherited = {key: value for key, value in application.settings.items() if key not in ("scripts", "rewrite")}
        rule.settings = {key: value for key, value in (inherited | rule.settings).items() if value != {}}

    def _front_controller(self, application: Rule) -> str:
        """Return the script to which a jump has led, unless the pool runs it anyway for paths without a script."""
        fastcgi = self._plan.pools[application.action["pool"]].settings.get("fastcgi")
        script: str = application.settings.get("rewrite", {}).get("replace_prefix", "")
        index = fastcgi.get("index", "index.php") if isinstance(fastcgi, dict) else "index.php"
        return script if fastcgi and script.endswith(".php") and script != f"/{index}" else ""

    def _with_index(self, rule: Rule, before: list[Rule]) -> Iterator[Rule]:
        """Yield extra rules for folders whose index file is served by a rule in `before`.

        The extra rules must come before `rule`. Access checks alone need none, because the daemon gives a file the
        guards of its own path. It spares only an exact location of the folder.
        """
        # nginx searches no other location for a file that `try_files` or `rewrite ... break` names.
        if "files" not in rule.action or _is_one_page(rule) or rule.settings.get("names_index"):
            yield rule
            return
        files = rule.action["files"]
        names = [name for name in files.get("index", ["index.html"]) if not name.endswith(".php")]
        # An exact location for a folder matches only the folder, and never its index file.
        is_folder = bool(rule.match.path) and rule.match.path[0].endswith("/")
        others = deque(each for each in (self.rules if is_folder else before) if names and each is not rule)
        while others:
            other = others.popleft()
            folder, page = (rule.match, rule.match.path[0] + names[0]) if is_folder else _folder(other.match, names[0])
            when = None if folder is None else at_path(other.match, page)
            if when is None or apart(when, rule.match) or other.settings.get("of_server"):
                continue
            has_same_files = other.action.get("files", {}).get("root") == files["root"]
            # The other location serves a different folder. It is used only if the index file exists.
            if not has_same_files and not refuses(other):
                others.extendleft(reversed(self._guards(rule, other)))
                if not os.path.isfile(files["root"] + page):
                    continue
                folder = Match(path=[page.removesuffix(names[0])])
            made = other.copy(both(both(rule.match, when), folder or Match()))
            if has_same_files:
                if _fields(other) == _fields(rule) and (not is_folder or _access(other) == _access(rule)):
                    continue
                made.action, made.settings = rule.action, {**rule.settings, **_access(other)}
            elif "files" not in other.action:
                made = at_page(made, page, self._plan, other.match.path_regex)
                if "jump" not in rule.settings and not refuses(other) and not made.match.methods:
                    made.match = both(made.match, _WITH_INDEX)
            # nginx jumps only if the index file exists. A route cannot test that, so the protection always applies.
            serves_others = "jump" in rule.settings or "listing" in files
            if serves_others and not other.needs_login and (refuses(other) or not adds_no_check(rule, other)):
                advice = f"it also protects folders that have no {names[0]}, which nginx serves without this check"
                self._plan.omit(_place(other), advice, Loss.BROKEN)
            for each in self._joined(rule, made):
                each.settings = {name: value for name, value in each.settings.items() if name != "internal"}
                each.settings |= {name: rule.settings[name] for name in ("internal",) if name in rule.settings}
                yield each
            if is_folder and covers(when, rule.match):
                break
        yield rule

    def _guards(self, rule: Rule, other: Rule) -> list[Rule]:
        """Return the refusals and access checks that `other` leads to, as rules for the files of `rule`.

        The import cannot know all folders with an index file. Without these rules, such a file would be public.
        """
        return [
            each if refuses(each) else replace(each, action=rule.action, headers=rule.headers)
            for each in self.followed(other)
            if refuses(each) or not adds_no_check(rule, each)
        ]


def _is_one_page(rule: Rule) -> bool:
    """Whether `at_page` has made this rule."""
    page = rule.action["files"].get("fallback_file")
    return page is not None and rule.settings.get("rewrite", {}).get("replace_prefix") == page


def _folder(match: Match, name: str) -> tuple[Match | None, str]:
    """Find the folders whose index file `name` meets the condition `match`, while the folder itself does not.

    Returns the condition for these folders, and the path of such an index file. Returns None and "" if there are none.
    """
    pattern = re.match(r"(?:\(\?i\))?(/[\w/-]*)?", match.path_regex)
    starts = [each.rstrip("*") for each in match.path + match.path_prefix] or [(pattern and pattern[1]) or ""]
    for start in starts:
        folder = start[: start.rfind("/") + 1] or "/"
        for example in (folder, f"{folder}-/"):
            if at_path(match, example + name) is not None and at_path(match, example) is None:
                every = f"{start}(?:.*/)?" if start.endswith("/") else f"{start}.*/"
                condition = Match(path_regex=every) if match.path_regex else Match(path=[folder])
                return condition, example + name
    return None, ""


def target_for(text: str, pattern: str, path: str) -> str:
    """Return the target of a redirect for `path`. Placeholders in `text` refer to the groups of `pattern`."""
    found = re.fullmatch(pattern or ".*", path)
    values = {"path": path, **{str(at): value or "" for at, value in enumerate(found.groups() if found else (), 1)}}
    return re.sub(r"\{(path|\d)\}", lambda name: values.get(name[1], ""), text)


def _place(rule: Rule) -> Place:
    return rule.place or Place("", 0)


def _with_action(rule: Rule, action: dict[str, Any]) -> Rule:
    return replace(rule, action=dict(action), settings={}, headers=Edits(), to_https=False)


def _closed(rule: Rule, place: Place, reason: object, plan: Plan) -> Rule:
    """Return the rule that stands before `rule`, and answers with 403 until the user removes it."""
    return replace(_with_action(rule, closed(plan, place, reason)), needs_login=True)


def _with_same_access(rule: Rule, target: Rule) -> tuple[Rule, Rule]:
    """Return copies that have each kind of check of both rules. Of two checks of one kind, that of `target` stays."""
    one, other = rule.copy(rule.match), target.copy(target.match)
    for each in (one, other):
        each.settings |= _access(rule) | _access(target)
        each.settings.pop("satisfy", None)
    return one, other


def _added_names(files: dict[str, Any]) -> list[str]:
    """Return examples of the files that a folder sends although no client has named them."""
    pages = [f"page{files['default_extension']}"] if "default_extension" in files else []
    return [*files.get("index", ["index.html"]), *pages]


def _tests_only_sent_name(match: Match, plan: Plan) -> bool:
    """Whether a test of `$request_uri` must not be repeated with the path of an index or fallback.

    A jump does not change this variable. A test in a location is repeated unless it looks for the name of a script,
    because the request may not have passed that location yet.
    """
    tests = str([(each.values, each.values_regex) for each in (match, *match.any, *match.excluded)])
    tests += str([table for name, table in plan.maps.items() if f"{{map.{name}}}" in tests])
    return "{target}" in tests and (at_path(match, "/") == match or "php" in tests)


def _for_clients(rule: Rule, names: set[str]) -> Rule:
    """Return the rule for requests that come directly from clients. Locations with `internal` answer 404.

    nginx still sends their index files, which have one of these `names`, after the checks of the location.
    """
    if "internal" not in rule.settings:
        return rule
    made = _with_action(rule, _MISSING)
    if not refuses(rule) and any(_folder(rule.match, name)[0] is not None for name in names):
        made = replace(made, action={"respond": {"status": 404, "internal": True}}, settings=_access(rule))
    jump = rule.settings["internal"]
    return made if jump is None else replace(made, action={}, settings={"jump": jump})


def _fields(rule: Rule) -> dict[str, str]:
    return response_fields(rule.headers)


def _add_fields(files: Rule, application: Rule, plan: Plan) -> None:
    """Give a rule with files the response fields of the application that also answers its requests."""
    own, mine, theirs = {name.lower() for name in _fields(files)}, files.headers, application.headers
    for edits, others in ((mine.response, theirs.response), (mine.response_add, theirs.response_add)):
        if new := {name: value for name, value in others.items() if name.lower() not in own}:
            edits.update(new)
            plan.remark("If files and an application share a route, the files also get the application's fields.")


def _access(rule: Rule) -> dict[str, Any]:
    return {key: rule.settings[key] for key in ACCESS if key in rule.settings}


def _demands(one: Rule, other: Rule) -> dict[str, Any] | None:
    """Combine the access settings of two rules, so that both apply. Returns None if one route cannot have both."""
    mine, theirs = _access(one), _access(other)
    return mine if "satisfy" not in mine and theirs.items() <= mine.items() else combined(mine, theirs)


def _protects(rule: Rule) -> bool:
    return refuses(rule) or bool(_access(rule))


def _without_other_scripts(rule: Rule, plan: Plan) -> list[Rule]:
    """A route with PHP runs each script in its folder, also an uploaded one. nginx may run only a front controller."""
    is_limited = rule.settings.pop("no_other_scripts", False)
    pool = plan.pools.get(rule.action.get("files", {}).get("php") or rule.action.get("pool", ""))
    if not is_limited or pool is None or "fastcgi" not in pool.settings:
        return [rule]
    plan.warn("Paths with `.php` get 404 where nginx ran no script for them.")
    rule.settings.pop("no_path_info", None)
    return [_with_action(rule.copy(both(rule.match, _SCRIPTS)), _MISSING), rule]


def _without_path_info(rules: list[Rule], plan: Plan) -> list[Rule]:
    """Keep clients from running a protected script as `/secret.php/x`, if nginx ran only paths that end with `.php`."""
    guards = [each for each in rules if "php" in str(each.match) and at_path(each.match, "/index.php/x") is None]
    made = []
    for rule in rules:
        if rule.settings.pop("no_path_info", False) and "php" in rule.action.get("files", {}):
            if not any(refuses(each) or not adds_no_check(rule, each) for each in guards):
                plan.warn("A path such as /info.php/x runs info.php. nginx treated it as a missing file.")
            elif not apart(rule.match, _PATH_INFO):
                made.append(_with_action(rule.copy(both(rule.match, _PATH_INFO)), _MISSING))
                plan.warn("A path such as /info.php/x gets 404, because it would run a script that may be protected.")
        made.append(rule)
    return made


def _runner(script: str, folder: Rule, rules: list[Rule]) -> Rule | None:
    """Return the rule that runs `script`, if there is one."""
    for each in rules:
        when = at_path(each.match, script)
        # The folder has passed the lines of the server already, and the daemon applies a script's own refusals.
        if when is None or each.settings.get("of_server") or (refuses(each) and not covers(when, folder.match)):
            continue
        return each if each.settings.get("scripts") else None
    return None


def _attach_php(rule: Rule, rules: list[Rule], plan: Plan) -> None:
    """If the location of the index file runs PHP scripts, let the folder run them, too."""
    files: dict[str, Any] = rule.action["files"]
    index = files.get("index", [])
    script = next((name for name in index if name.endswith(".php")), "index.php")
    folder = "".join(rule.match.path_prefix[:1]).rstrip("/*")
    scripts = _runner(f"/{script}", rule, rules)
    nested = _runner(f"{folder}/{script}", rule, rules)
    if nested is not None and (scripts is None or nested.action != scripts.action):
        scripts = nested
    if scripts is not None and not rule.match.path and _runner(f"{folder}/-.php", rule, rules) is None:
        rule.settings["no_other_scripts"] = True
        scripts = nested
    if scripts is None:
        if script in index:
            files["index"] = [name for name in index if not name.endswith(".php")]
        return
    access = _demands(rule, scripts)
    if access is None:
        rules.insert(rules.index(rule), _closed(rule, _place(rule), _TWO_LOCATIONS, plan))
        access = _access(_with_same_access(rule, scripts)[0])
        rule.settings.pop("satisfy", None)
    files["php"] = scripts.action["pool"]
    rule.settings |= access
    if not any(each.settings.get("scripts") and at_path(each.match, "/info.php/x") is not None for each in rules):
        rule.settings["no_path_info"] = True
    if "ignores_redirects" in scripts.settings:
        rule.settings["ignores_redirects"] = True
    if script in index:
        _add_fields(rule, scripts, plan)
    if "pool" not in rule.action and "cache" in scripts.settings:
        rule.settings["cache"] = scripts.settings["cache"]
    elif "cache" in rule.settings and rule.settings["cache"] != scripts.settings.get("cache"):
        del rule.settings["cache"]
        plan.omit(_place(rule), "its scripts and its other backends have different caches, so nothing is cached")
