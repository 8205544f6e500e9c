"""Converts the content of a server or location of nginx into rules: redirects, answers, files, or a pool."""

import os
import re
from typing import Any, Final

from balancer.migration.captured_hosts import for_each_host
from balancer.migration.conditions import UnsupportedConditionError
from balancer.migration.logins import UnsupportedLoginError, combined, refusal
from balancer.migration.matching import NO_PATH, at_path, both
from balancer.migration.nginx import backend_paths, conditions
from balancer.migration.nginx.access import basic_auth, forward_auth, networks
from balancer.migration.nginx.blocks import Directive, Scope, located
from balancer.migration.nginx.cache import cache, ignored_fields
from balancer.migration.nginx.chosen_backends import by_backend
from balancer.migration.nginx.compression import compress
from balancer.migration.nginx.conditional_fields import changes_only_fields, inside_if
from balancer.migration.nginx.directives import HANDLERS, TO_HTTPS, closing, dismiss, inside, why_closed
from balancer.migration.nginx.failures import repeats_all_methods
from balancer.migration.nginx.fastcgi import fastcgi
from balancer.migration.nginx.headers import cleared_fields, headers, host_field, note_passed_fields, passes_chain
from balancer.migration.nginx.internal_files import InternalFiles
from balancer.migration.nginx.jumps import Jump, adds_no_check, at_page
from balancer.migration.nginx.leftovers import ONLY_FILES
from balancer.migration.nginx.logs import access_log
from balancer.migration.nginx.pools import PROTOCOLS, Target, Upstreams, max_body, note_resolver, target, timeouts
from balancer.migration.nginx.rate_limits import rate_limits
from balancer.migration.nginx.split_clients import divided
from balancer.migration.nginx.text import Context, filled, text_of
from balancer.migration.nginx.versioned_paths import versioned_paths
from balancer.migration.path_changes import PathChange, note_inexact_prefix
from balancer.migration.patterns import UnsupportedPatternError, leftmost, path_match, prefix_change, whole
from balancer.migration.plan import Loss, Match, Place, Rule
from balancer.migration.units import present
from balancer.migration.words import flag, option, use

PROXIES: Final = tuple(f"{protocol}_pass" for protocol in PROTOCOLS)
_LOGINS: Final = ("auth_basic", "auth_request")
_OF_SATISFY: Final = {*_LOGINS, "auth_jwt", "auth_oidc"}  # with `satisfy any`, a client needs only one of these logins
_JUMPS: Final = ("auth_request", "index", "mirror", "rewrite", "try_files")
_IN_ORDER: Final = ("break", "if", "return", "rewrite")  # nginx runs these lines one after the other
_WITHOUT_EFFECT: Final = (  # in `proxy_ignore_headers`; with a cache, the last five get a note
    *("x-accel-limit-rate", "x-accel-buffering", "x-accel-charset"),
    *("x-accel-expires", "expires", "cache-control", "set-cookie", "vary"),
)
_COPIES: Final = re.compile(r"https?://[^/$]+\$request_uri")
_ABOUT_COPIES: Final = (
    "As in nginx, a `mirror` also gets POST and all other methods (`unsafe_methods`). Unlike there, copies have the "
    "path and the header fields of their route, and none is sent for a body over 1 MiB (`max_body`)."
)
_UNUSUAL_VERSIONS: Final = "its paths get 400 or 404 with `;`, with an escaped sign, or after another `rewrite`"
_WITH_PATH_INFO: Final = ("/info.php/x", "/index.php/x", "/info.php/x.php")
_PAGES: Final = (".html", ".htm", ".json", ".txt", ".xml")
_TYPES: Final = {  # nginx chooses the type of a `return` by the extension of the path
    ".css": "text/css",
    ".html": "text/html",
    ".js": "application/javascript",
    ".json": "application/json",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
    ".xml": "text/xml",
}
# This lookup table replaces the `?` of a query by `&`, so that the query can be appended to another query.
_MORE_QUERY: Final = {"of": "{query}", "values_regex": {r"\?(?P<more>.+)": "&{more}"}}
_PLAIN: Final = re.compile(r"\((/?\.[*+])\)(?![?*+{])")  # a group that matches any text
_PAGE: Final = re.compile(r"/[\w./-]*\.(?:php\b|\w+(?=[?$]|\Z))")
_EXTENSION: Final = re.compile(r"\$(?:uri|1|\{uri\})(\.\w+)(?:\?.*|\$is_args\$args)?")
INSTALLED: Final = "/usr/share/nginx"
_REQUESTED: Final = re.compile(r"/?\$\{?(uri|request_uri|document_uri|fastcgi_script_name|1)\b")
_SAME_FILE: Final = re.compile(r"/?\$(\{?(uri|document_uri|fastcgi_script_name|1)\}?)(/|/index\.html)?")
_SUBFOLDER: Final = re.compile(r"/\w[\w./-]*\$uri")
_INDEX: Final = re.compile(r"\$uri/[\w-]+\.(?!php)\w+")
_OWN_ERRORS: Final = re.compile(r"40[0135]|41[34]|429|49\d|5\d\d")  # nginx can answer any request with these statuses
_FOLDER: Final = re.compile(r"/$|/index\.")
_SAME_URL: Final = re.compile(r"https://(\$host|\$http_host|[\w.-]+)(?::(\d+))?\$request_uri$")


class Locations:
    """Creates the rules for the locations of one server, for one listener."""

    def __init__(self, context: Context, upstreams: Upstreams, server: Scope) -> None:
        self.context = context
        self.upstreams = upstreams
        self.server = server
        # Named locations such as `@app`. Other blocks that handle missing files are added later, with invented names.
        named = [each for each in server.own("location") if each.args[0].startswith("@")]
        self._named = {each.args[0]: (Scope(each.block or [], server), each.place) for each in named}
        self._names = {each.args[0]: each.args[0] for each in named}  # the words of the locations themselves
        self._entered: set[str] = set()
        self.internal_files = InternalFiles(context.plan)
        logins = {each.args[0] for each in inside(server.directives) if each.name == "auth_request" and each.args}
        self._logins = logins
        for each in server.own("location"):
            inner = Scope(each.block or [])
            if each.args[-1] in logins or inner.own("internal"):
                dismiss(inner.own("proxy_pass_request_body"))

    def rules(self, scope: Scope, match: Match, place: Place, path: str = "", *, content: bool = True) -> list[Rule]:
        """Return the rules for requests with the condition `match`.

        `scope` has the directives for these requests. If `scope` is a location, `path` is its prefix. If `content` is
        False, only redirects and answers are read.
        """
        scope = self._with_tries(scope) if content else scope
        made = self._excepted(scope, match, place, path) if content else []
        variants = [(scope, match)]  # each `if` with header fields adds one in front, because the last `if` wins
        for each in scope.directives:
            if each.name == "if" and conditions.is_file_test(each):
                made += self._file_test(each, scope, match)
            elif each.name == "if" and content and changes_only_fields(each):
                variants[:0] = self._variant(each, scope, match)
                self._note_break(each, scope)
            elif each.name == "if":
                made += self._conditional(each, scope, match)
                self._note_break(each, scope)
            elif each.name == "return" and each.args:
                made += [self._return(each, variant, when, place) for variant, when in variants]
                dismiss(scope.directives)
                break
            elif each.name == "rewrite" and len(each.args) > 1:
                for variant, when in variants:
                    made += self._rewrite(each, variant, when, place, path, content=content)
        else:
            for variant, requests in variants if content else ():
                for chosen, when in by_backend(variant, requests, self.context):
                    made += self._protected(self._content(chosen, when, place, path), variant)
        if scope.one("internal") is not None:
            if content:
                self._internal(scope, match, place, path)
            for rule in made:
                rule.settings["internal"] = self._error_jump("404", scope)
        return made

    def _variant(self, condition: Directive, scope: Scope, match: Match) -> list[tuple[Scope, Match]]:
        """Return the settings and the requests of an `if` that changes response fields, unless it never applies."""
        try:
            when = conditions.parse(condition, scope, self.context)
        except UnsupportedConditionError as error:
            self._lost(condition.place, f"{error}, so its header fields are left out")
            return []
        if when is False:
            dismiss(condition.block or [])
            return []
        return [(inside_if(condition, scope), match if when is True else both(match, when))]

    def _internal(self, scope: Scope, match: Match, place: Place, path: str) -> None:
        """Record the folder of an internal location. Note other locations that only X-Accel-Redirect can reach."""
        sources = [each for each in inside(self.server.directives) if each.args and each.name != "location"]
        targets = [each.args[-1] for each in sources if each.name == "error_page"]
        alias, has_folder = scope.own("alias"), bool(scope.own("alias", "root"))
        if not path or scope.own(*PROXIES):
            targets += [arg for each in sources if each.name in _JUMPS for arg in each.args]
            is_reached = any(
                at_path(match, re.split(r"[?$]", each)[0]) is not None for each in targets if each[:1] == "/"
            )
            if not is_reached and (has_folder or scope.own("proxy_pass")):
                self._lost(place, f"backends cannot pass requests on to this location: {ONLY_FILES}")
        elif has_folder or (scope.one("root") and not match.path):
            if any(arg.startswith(path) for arg in targets) or scope.own("return"):
                return
            folder = self._root(scope, use(*alias[0].args[:1])) if alias else self._root(scope).rstrip("/") + path
            if "$" in folder:
                self._lost(place, "the folder depends on the request; add `internal_files` for each folder")
            elif has_folder or os.path.isdir(folder):
                self.internal_files.add(path, folder, place)

    def _note_break(self, condition: Directive, scope: Scope) -> None:
        later = scope.directives[scope.directives.index(condition) + 1 :]
        if Scope(condition.block or []).own("break") and Scope(later).own("return", "rewrite", "if"):
            self._lost(condition.place, "`break` is left out, so the later `if`, `rewrite` and `return` apply, too")

    def _with_tries(self, scope: Scope) -> Scope:
        """If an `if` tests whether the requested file exists, replace it by `try_files`."""
        for test in [each for each in (*scope.own("if"), *self.server.own("if")) if conditions.is_file_test(each)]:
            if not conditions.asks_for_request(test) or Scope(test.block or []).own("return"):
                continue
            others = [each for each in scope.directives if each is not test]
            without = (test.block or []) if test.args[0].startswith("!") else others
            if not scope.own("try_files") and Scope(without).own("rewrite", *PROXIES):
                use(*test.args[:2])
                name = f"@{test.place.line}"
                self._named[name] = Scope(without, scope), without[0].place
                folders = [] if "f" in test.args[0][:3] else ["$uri/"]
                rest = [each for each in others if without is not others or each.name != "rewrite"]
                return Scope([*rest, Directive("try_files", ["$uri", *folders, name], test.place)], scope.outer)
        return scope

    def _excepted(self, scope: Scope, match: Match, place: Place, path: str) -> list[Rule]:
        """Return the rules for methods that are not in `limit_except`. These rules ignore `rewrite` and `try_files`."""
        made = []
        rest = [each for each in scope.directives if each.name != "try_files"]
        for each in scope.own("limit_except"):
            inner = Scope([*Scope(each.block or []).own(*PROXIES), *rest], scope.outer)
            others = both(match, Match(excluded=[Match(methods=[use(method).upper() for method in each.args])]))
            made += self._protected(self._content(inner, others, place, path), Scope(each.block or [], scope))
        return made

    def _lost(self, place: Place, advice: str) -> None:
        self.context.plan.omit(place, advice, Loss.BROKEN)

    def _rule(self, match: Match, action: dict[str, Any], place: Place, scope: Scope, *, module: str = "") -> Rule:
        edits = headers(scope, self.context, module)
        settings = present(
            access_log=access_log(scope, self.context),
            error_pages=self._error_pages(scope),
            compress=compress(scope),
            rate_limits=rate_limits(scope, self.context) if "pool" in action or "files" in action else [],
        )
        return Rule(match, action, settings, edits, place=place)

    def _conditional(self, each: Directive, scope: Scope, match: Match) -> list[Rule]:
        if each.args[0] in ("$host", "$http_host") and len(each.args) > 2 and conditions.captures(each):
            # An example is `if ($host ~ ^www[.](.*)$) { return 301 https://$1; }`.
            made = self.rules(Scope(each.block or [], scope), match, each.place, content=False)
            redirects, names = [rule for rule in made if "redirect" in rule.action], self.context.names
            if made := [rule for one in redirects for rule in for_each_host(one, names, whole(each.args[2]))]:
                use(*each.args[:3])
                return made
        block = Scope(each.block or [])
        is_guard = any(closing(block))
        content = is_guard or bool(block.own(*PROXIES, *HANDLERS))
        if not content and not block.own("return", "rewrite"):
            others = [inner for inner in each.block or () if inner.name not in ("set", "break", "access_log")]
            if others:
                self.context.plan.omit(each.place, f"changes by condition ({others[0].name}) are not imported")
            else:  # the directives that use its variables test the condition, or get a note
                use(*each.args)
            return []
        try:
            when = conditions.parse(each, scope, self.context)
        except UnsupportedConditionError as error:
            is_maintenance = isinstance(error, conditions.FileConditionError) and conditions.status(each)[:1] == "5"
            if is_guard or block.own(*PROXIES) or (conditions.may_refuse(each, self.context) and not is_maintenance):
                return [refusal(match, each.place, error, self.context.plan)]
            self._lost(each.place, f"{error}, so everything in it is left out")
            return []
        if when is False:
            dismiss(block.directives)
            return []
        inner = match if when is True else both(match, when)
        return self.rules(Scope(each.block or [], scope), inner, each.place, content=content)

    def _file_test(self, each: Directive, scope: Scope, match: Match) -> list[Rule]:
        """Translate an `if` that tests a file and refuses requests. Skip it if `_with_tries` has replaced it."""
        block, is_usual = Scope(each.block or []), conditions.asks_for_request(each)
        status = conditions.status(each)
        if status == "404" and is_usual and each.args[0].startswith("!") and not scope.own(*PROXIES):
            use(*each.args[:2])
            dismiss(block.directives)
            return []
        if status.startswith("4"):
            return [refusal(match, each.place, "a file decides about it", self.context.plan)]
        tries = any(other.name == "try_files" for other in inside(self.server.directives))
        is_known = not status and is_usual and not (tries and block.own("rewrite"))
        if not is_known and any(inner.name not in ("set", "break", "access_log") for inner in block.directives):
            self._lost(each.place, "a file decides about it; change the configuration instead")
        elif not block.own("rewrite", *PROXIES):
            use(*each.args[:2])
        elif scope is self.server:
            each.is_dismissed = True  # unless `_with_tries` reads it for a location
        else:
            self._lost(each.place, "a file decides about it; change the configuration instead")
        return []

    def _return(self, each: Directive, scope: Scope, match: Match, place: Place) -> Rule:
        use(*each.args[: 1 + each.args[0].isdigit()])
        status = int(each.args[0]) if each.args[0].isdigit() else 302
        text = "".join(each.args[1:2]) if each.args[0].isdigit() else each.args[0]
        # nginx sends an answer with a body as it is, even if `error_page` has its status.
        if not (text and status >= 400) and (jump := self._error_jump(str(status), scope)) is not None:
            if status not in (403, 404) or ".php" not in jump.to:
                return Rule(match, {}, {"jump": jump}, place=place)
            # Only a refusal also keeps these paths from running as the index of a folder.
            self.context.plan.omit(each.place, f"clients get a plain {status}, and not the page of {jump.to}")
        if status in (301, 302, 303, 307, 308) and text:
            return self._redirect(text, status, each, scope, match)
        if status == 444:
            self.context.plan.remark("`return 444` closes the connection without an answer. Here clients get 403.")
            return self._rule(match, {"respond": {"status": 403}}, place, scope)
        body = filled(text, scope, self.context)
        if "$" in body:
            self.context.plan.omit(each.place, "the body of an answer has no values of the request")
            body = ""
        rule = self._rule(match, {}, place, scope)
        edits = rule.headers.response, rule.headers.response_add
        kind = [fields.pop(name) for fields in edits for name in [*fields] if name.lower() == "content-type"]
        usual = scope.value("default_type") if body and not kind else ""
        extension = os.path.splitext("".join(match.path or match.path_prefix).rstrip("*"))[1]
        kind = kind or [usual if scope.own("default_type") else _TYPES.get(extension, usual)]
        rule.action["respond"] = {
            **({"status": status} if status != 200 or not body else {}),
            **present(body=body, content_type=kind[0] if body and kind[0] != "text/plain" else ""),
        }
        return rule

    def _redirect(self, text: str, status: int, each: Directive, scope: Scope, match: Match) -> Rule:
        if "$server_name" in text and self.context.names[:1] == ["_"]:
            self.context.plan.remark("Redirects to $server_name keep the client's host where that name is `_`.")
            text = text.replace("$server_name", "$host")
        same = _SAME_URL.match(filled(text, scope, self.context))
        host = same[1] if same is not None else ""
        keeps_host = host == "$host" or (host == "$http_host" and self.context.usual_port) or match.hosts == [host]
        if same is not None and keeps_host and not self.context.secure and status in (301, 308):
            rule = self._rule(match, {"redirect": {"status": status}}, each.place, scope)
            rule.to_https = True
            if same[2] and same[2] != "443":
                rule.settings["port"] = int(same[2])
            return rule
        for name, at in re.compile(match.path_regex).groupindex.items():
            text = re.sub(rf"\$(?:\{{{name}\}}|{name}\b)", f"${{{at}}}", text)
        made, unknown = text_of(text, scope, self.context)
        if "?" in made.partition("{query}")[0] and "{query}" in made:
            self.context.plan.maps["more_query"] = _MORE_QUERY
            made = re.sub(r"&?\{query\}", "{map.more_query}", made)
        if unknown:
            advice = f"{unknown[0]} has no counterpart, so this part answers with 503; write a redirect for each value"
            self.context.plan.omit(each.place, advice, Loss.BROKEN)
            return self._rule(match, {"respond": {"status": 503}}, each.place, scope)
        return self._rule(match, {"redirect": {"to": made, "status": status}}, each.place, scope)

    def _error_jump(self, status: str, scope: Scope) -> Jump | None:
        """Return the jump to the location that answers errors with this status (`error_page`), or None."""
        for each in scope.all("error_page"):
            to, is_new = each.args[-1].partition("?")[0], any(arg.startswith("=") for arg in each.args)
            if status in each.args[:-1] and re.match("[@/]", to) and (is_new or to[0] == "@" or ".php" in to):
                if to.endswith(_PAGES):
                    self.context.plan.omit(each.place, "only GET requests get this page, and others get 405")
                if ".php" in to and not is_new:
                    self.context.plan.omit(
                        each.place, f"the script sets the status, so it can be 200 instead of {status}"
                    )
                flag(each.args, status, "=", "=200", each.args[-1])
                return Jump(to)
        return None

    def _rewrite(
        self, each: Directive, scope: Scope, match: Match, place: Place, path: str, *, content: bool
    ) -> list[Rule]:
        pattern, to = use(each.args[0]), filled(use(each.args[1]), scope, self.context)
        kind = flag(each.args[2:3], "last", "break", "permanent", "redirect")
        try:
            when = path_match(_PLAIN.sub(r"\1", pattern))
        except UnsupportedPatternError as error:
            self._lost(each.place, f"its pattern has no counterpart: {error}")
            return []
        if kind in ("permanent", "redirect") or to.startswith(("http://", "https://", "$scheme://")):
            return [self._redirect_by_pattern(each, to, scope, match, when)]
        page = _PAGE.match(to)
        change = prefix_change(pattern, to) if page is None else None
        when = both(match, when)
        later = Scope([] if kind else scope.directives[scope.directives.index(each) + 1 :]).own(*_IN_ORDER)
        if later and later[0].name == "break":
            kind, later = "break", []
        if when.path == [NO_PATH] or (kind == "break" and backend_paths.ignores_rewrites(scope, self.context)):
            return []
        paths = versioned_paths(pattern, to)
        if paths is not None and kind != "break" and not later and (content or self._is_last_of_server(each)):
            self.context.plan.omit(each.place, _UNUSUAL_VERSIONS)
            return [Rule(both(paths.match, match), {}, {"jump": paths}, place=each.place)]
        is_other = change is None if page is None else when.path[:1] in ([], ["/"]) and ".php" not in to
        new = backend_paths.new_path(pattern, to) if is_other else None
        if new and kind == "break" and content and scope.own("proxy_pass"):
            rule = self._content(scope, when, place, path)
            rule.settings |= {"rewrite": new} if "pool" in rule.action else {}
            return self._protected(rule, scope)
        if page is not None:
            self._note_query(each, to)
        elif change is None:
            self._lost(each.place, "except with `break` and `proxy_pass`, only prefixes of paths can be replaced")
        elif change:
            note_inexact_prefix(pattern, to, change["strip_prefix"], self.context.plan)
        moved = PathChange(change.get("strip_prefix", "/"), change.get("replace_prefix", "")) if change else None
        if kind == "break" and content and (page is not None or change is not None):
            rule = self._content(scope, when, place, path)
            # After such a change, nginx ignores the path in `proxy_pass`, unless that contains the new path.
            if "pool" in rule.action and not any("$uri" in "".join(one.args) for one in scope.own("proxy_pass")):
                rule.settings.pop("rewrite", None)
            if page is not None:
                at_page(rule, page[0], self.context.plan)
            elif moved is not None:
                moved(rule)
                if "files" in rule.action:  # with the changed path, the index file may belong to another location
                    rule.action["files"]["index"] = []
                    rule.action["files"].pop("listing", None)  # it would show what an index file hides
                    self.context.plan.omit(each.place, "its folders have no index file")
            return self._protected(rule, scope)
        if change == {}:
            return []
        jump = Jump(to.partition("$")[0] if page is None else page[0], moved, is_certain=bool(page or change))
        return [*self._behind_rewrite(later, scope, when), Rule(when, {}, {"jump": jump}, place=each.place)]

    def _is_last_of_server(self, rewrite: Directive) -> bool:
        """Whether the server has no refusal after `rewrite`. nginx would run it on the way to an index or fallback."""
        lines = self.server.own(*_IN_ORDER)
        return rewrite in lines and not Scope(lines[lines.index(rewrite) :]).own("if", "return")

    def _behind_rewrite(self, lines: list[Directive], scope: Scope, when: Match) -> list[Rule]:
        """Return the refusals in `lines`, which nginx runs after a `rewrite` without a flag. Note the other lines."""
        made: list[Rule] = []
        for each in lines:
            status = conditions.status(each) if each.name == "if" else "".join(each.args[:1])
            if not status.startswith(("4", "5")):
                self.context.plan.omit(each.place, "it does not apply to paths that an earlier `rewrite` has changed")
            elif each.name == "if" and re.match(r"\$(?:http_|remote_|request_(?:method|uri)|host|ssl_)", each.args[0]):
                made += self._conditional(each, scope, when)
            else:
                made.append(refusal(when, each.place, "an earlier `rewrite` changes the path", self.context.plan))
        return made

    def _note_query(self, each: Directive, to: str) -> None:
        """Add a note that scripts do not get the query in `to`.

        The parameter `q` needs no note. It passes the path to the script, and most scripts can also read the path from
        REQUEST_URI.
        """
        query = re.sub(r"\$(args|query_string|is_args)|\bq=[^&]*", "", to.partition("?")[2]).strip("&")
        if query:
            self._lost(each.place, f"scripts get no `{query}`, and must read the path from REQUEST_URI")

    def _redirect_by_pattern(self, each: Directive, to: str, scope: Scope, match: Match, when: Match) -> Rule:
        """Return the redirect for a `rewrite` to another URL. `when` is the pattern of the `rewrite` as a condition."""
        query = "" if to.endswith("?") or re.search(r"\$(args|is_args|request_uri)", to) else "{query}"
        to = to.rstrip("?")
        lacks_slash = "/(" in each.args[0] and re.search(r"(?<!/)\$1", to)
        if when == Match() and not lacks_slash:  # the pattern matches all paths, and its group is the path
            to = re.sub(r"/?\$1", "$uri", to)
            if query and re.fullmatch(r"https://[^/]+\$uri", to):
                to, query = to.replace("$uri", "$request_uri"), ""
        elif re.search(r"\$\d", to):
            when = Match(path_regex=whole(leftmost(each.args[0])))
        status = 301 if each.args[2:3] == ["permanent"] else 302
        rule = self._redirect(to + query, status, each, scope, both(when, match))
        if rule.match.path:  # the condition has one whole path, so the groups of the pattern always have the same text
            return at_page(rule, rule.match.path[0], self.context.plan, when.path_regex)
        return rule

    def _protected(self, rule: Rule, scope: Scope) -> list[Rule]:
        """Add the access settings of a block.

        If a setting cannot be translated, put a rule in front that refuses all requests.
        """
        match, place = rule.match, rule.place or Place("", 0)
        guards = _guards(scope, self.context)
        choices = [each for each in guards if each.name in _OF_SATISFY]
        one_is_enough = scope.choice("satisfy", "any", "all") == "any" and bool(choices)
        if one_is_enough and len(choices) > 1:
            self.context.plan.omit(choices[1].place, "clients need all logins here, although one is enough for nginx")
        found = networks(scope, exempt=one_is_enough)
        if found is None:  # all clients are refused before the login
            dismiss(scope.own(*_LOGINS, "auth_basic_user_file"))
        if found is None and not one_is_enough:
            return [self._rule(match, {"respond": {"status": 403}}, place, scope), rule]
        logins: dict[str, Any] = {}
        problems: list[tuple[Place, object]] = []
        for guard in guards:
            try:
                if guard.name not in _LOGINS:
                    problems.append((guard.place, why_closed(guard)))
                elif guard.name == "auth_basic":
                    logins["basic_auth"] = basic_auth(guard, scope, self.context)
                else:
                    logins["forward_auth"] = forward_auth(scope, self.server, self.context)
            except UnsupportedLoginError as error:
                dismiss(guards)
                problems.append((guard.place, error))
        satisfy = {"satisfy": "any"} if one_is_enough and found and logins else {}
        access = combined({**(found or {}), **satisfy, **logins}, rule.settings)
        if access is None:
            problems.append((place, "two locations protect it"))
        rule.settings.update(access or {})
        return [*(refusal(match, *problem, self.context.plan) for problem in problems), rule]

    def _content(self, scope: Scope, match: Match, place: Place, path: str) -> Rule:
        proxy = next((each for each in scope.directives if each.name in PROXIES and each.args), None)
        if proxy is not None:
            rule = divided(proxy, scope, self.context, lambda each: self._proxied(each, scope, match, place, path))
            return self._mirrored(rule, scope)
        lines = scope.own(*HANDLERS)
        if lines and all(each.name == "echo" and not re.search(r"^-|\$", " ".join(each.args)) for each in lines):
            body = "".join(f"{' '.join(map(use, each.args))}\n" for each in lines)
            return self._return(Directive("return", ["200", body], lines[0].place), scope, match, place)
        if [each.name for each in lines] == ["memcached_pass"] and (miss := self._error_jump("404", scope)):
            self._lost(lines[0].place, f"memcached is not asked, so all its requests go to {miss.to}")
            use(*lines[0].args)
            return Rule(match, {}, present(jump=miss, rate_limits=rate_limits(scope, self.context)), place=place)
        for each in lines:
            self._lost(each.place, f"{HANDLERS[each.name]}, so this part answers with 404")
            use(*each.args)
            return self._rule(match, {"respond": {"status": 404}}, place, scope)
        return self._files(scope, match, place, path)

    def _mirrored(self, rule: Rule, scope: Scope) -> Rule:
        """Add the pools to which the locations in `mirror` send their copies."""
        plan = self.context.plan
        for each in scope.all("mirror") if "pool" in rule.action and not rule.settings.get("scripts") else ():
            uri = use(*each.args[:1])
            if uri == "off" or scope.one("internal") is not None:
                continue
            found = [one for one in self.server.own("location") if one.args in ([uri], ["=", uri])]
            inner = Scope(found[0].block or [] if found else [], self.server)
            proxy = next((one for one in inner.own("proxy_pass") if _COPIES.fullmatch("".join(one.args))), None)
            if proxy is None or inner.own("if", "return", "rewrite"):
                plan.omit(each.place, "requests are not copied: its location needs only `proxy_pass URL$request_uri`")
                continue
            copy = self._proxied(proxy, inner, Match(path=[uri]), found[0].place, uri)
            pool = copy.action.get("pool")
            if pool in (None, rule.action["pool"], rule.settings.get("fallback")):
                plan.omit(each.place, "requests are not copied: a mirror needs a pool of its own")
                continue
            has_body = scope.choice("mirror_request_body", "on", "off") != "off"
            mirror = {
                "pool": pool,
                "host": copy.settings["host"],
                "unsafe_methods": True,
                **({} if has_body else {"body": False}),
            }
            rule.settings["mirror"] = [*rule.settings.get("mirror", ()), mirror]
            plan.remark(_ABOUT_COPIES)
        return rule

    def _proxied(self, proxy: Directive, scope: Scope, match: Match, place: Place, path: str) -> Rule:
        to = target(filled(use(proxy.args[0]), scope, self.context))
        if to is None:
            self.context.plan.omit(
                proxy.place, "the address depends on the request; name the backends in a pool", Loss.TASK
            )
            return self._rule(match, {"respond": {"status": 503}}, place, scope)
        prefix = proxy.name.removesuffix("_pass")
        if prefix in ("uwsgi", "scgi"):
            self._lost(proxy.place, f"backends must speak HTTP/1.1 instead of {prefix} (uWSGI: `http-socket`)")
        to.module = "grpc" if prefix == "grpc" else "proxy"
        to.http2 = prefix == "grpc" or (prefix == "proxy" and scope.value("proxy_http_version") == "2")
        scripts, removed = None, ""
        if prefix == "fastcgi":
            folder, removed = self._scripts_folder(scope, path)
            scripts = fastcgi(scope, folder, self.context)
        pool = self.upstreams.pool(to, self.context, proxy.place, scope=scope, fastcgi=scripts)
        self.upstreams.configure(pool, scope, proxy, self.context.plan)
        if "$" in proxy.args[0] and not self.upstreams.host(to) and re.search("[a-z]", to.authority):
            note_resolver(scope, self.context.plan)
        rule = self._rule(match, {"pool": pool}, place, scope, module=to.module)
        query = re.search(r"\?(?!\$).*", proxy.args[0])
        ignored = scope.all(f"{prefix}_ignore_headers")
        ignored_fields(ignored, *_WITHOUT_EFFECT)
        rule.settings |= present(
            query=query and query[0],
            timeouts=timeouts(scope, prefix, self.context.plan),
            retry_non_idempotent=repeats_all_methods(scope, prefix),
            ignores_redirects=ignored_fields(ignored, "x-accel-redirect"),
        )
        # The default of nginx counts all messages of a call together, so it would end long streams.
        rule.settings["max_body"] = max_body(scope) if prefix != "grpc" or scope.one("client_max_body_size") else 0
        if (caching := cache(scope, prefix, self.context)) is not None:
            rule.settings["cache"] = caching
        if prefix == "fastcgi":
            rule.headers.request = dict.fromkeys(cleared_fields(scope), "")
            rule.settings["scripts"] = True
            if removed:
                rule.settings["rewrite"] = {"strip_prefix": removed}
            for each in scope.own("try_files"):  # php-fpm answers with 404 itself if a script is missing
                use(*(word for word in each.args if _SAME_FILE.fullmatch(word) or word == "=404"))
            self._note_path_info(scope, match)
        elif prefix in ("proxy", "grpc"):
            rule.settings |= present(rewrite=self._path(to, path, proxy, match, scope))
            self._http(rule, to, scope)
        self._backup(rule, scope)
        return rule

    def _note_path_info(self, scope: Scope, match: Match) -> None:
        """Note that scripts run with PATH_INFO, if nginx demands that the whole path names a file."""
        tests = [each for each in scope.own("if") if conditions.is_file_test(each)]
        words = {word for each in (*scope.own("try_files"), *tests) for word in each.args}
        if words.isdisjoint(("$uri", "$request_filename")) and scope.one("fastcgi_split_path_info"):
            return
        folder = "".join(match.path_prefix[:1]).rstrip("/*")
        example = next((each for each in _WITH_PATH_INFO if at_path(match, folder + each) is not None), None)
        if words and example:
            script = example.split("/")[1]
            self.context.plan.warn(f"A path such as {example} runs {script}. nginx treated it as a missing file.")

    def _scripts_folder(self, scope: Scope, path: str) -> tuple[str, str]:
        """Return the folder of a block's scripts, and the prefix that an `alias` removes from their paths."""
        alias, path = _alias(scope, path)
        follows_alias = any(
            each.args == ["SCRIPT_FILENAME", "$request_filename"] for each in scope.all("fastcgi_param")
        )
        if not (alias and path and follows_alias):
            return self._root(scope), ""
        folder, prefix = self._root(scope, use(*alias[0].args[:1])), path.rstrip("/")
        if folder.endswith(prefix):
            return folder.removesuffix(prefix) or "/", ""
        return folder, prefix

    def _http(self, rule: Rule, to: Target, scope: Scope) -> None:
        """Set the Host for backends, and how their redirects are translated."""
        host, usual = host_field(scope, self.context, to.module), self.upstreams.host(to)
        rule.settings["host"] = (usual or "backend") if host == "backend" else host
        # The setting `host` would read `keep` and `backend` as keywords. So set such a host name as a header field.
        if usual in ("keep", "backend") and host == "backend":
            rule.settings["host"], rule.headers.request["Host"] = "keep", to.authority
            rule.settings["rewrite_responses"] = "on"
        if scope.one("internal") is None:
            note_passed_fields(scope, self.context, to.module)
            rule.settings |= present(passes_chain=passes_chain(scope, to.module))
        if to.module == "grpc":  # calls have no redirects
            return
        if scope.value("charset").lower() == "utf-8":
            self.context.plan.warn("`charset` is not added to the Content-Type of backends.")
        redirects = [" ".join(each.args) for each in scope.all("proxy_redirect")]
        if any(re.fullmatch(TO_HTTPS, each) for each in redirects):
            rule.settings["rewrite_responses"] = "https"
        elif redirects == ["off"] and not scope.all("proxy_cookie_path", "proxy_cookie_domain"):
            if host != "keep" or "rewrite" in rule.settings or scope.own("rewrite"):
                rule.settings["rewrite_responses"] = "off"
        elif host == "keep" and not usual and "rewrite" not in rule.settings and redirects in ([], ["default"]):
            # nginx rewrites redirects that contain the address of the backend, so that clients can follow them.
            rule.settings["rewrite_responses"] = "on"

    def _backup(self, rule: Rule, scope: Scope) -> None:
        """Translate `error_page 502 = @other` into `fallback`. It is left out if the other location has more checks."""
        for each in [each for each in scope.all("error_page") if {"502", "503", "504"} & set(each.args)]:
            others = self.named(each.args[-1])
            if len(others) != 1 or "pool" not in others[0].action:
                continue
            if adds_no_check(self._protected(rule.copy(rule.match), scope)[-1], others[0]):
                rule.settings["fallback"] = others[0].action["pool"]
                if rule.settings.get("rewrite") != others[0].settings.get("rewrite"):
                    self._lost(each.place, "the `fallback` gets the same path as the first pool")
                flag(each.args, "500", "502", "503", "504", "=", "=200", each.args[-1])

    def _path(self, to: Target, path: str, proxy: Directive, match: Match, scope: Scope) -> dict[str, str]:
        """Return the `rewrite` for the path that `proxy_pass` contains."""
        if to.path is None:
            return {}
        # A login asks only for the path of its location, so there both kinds of `proxy_pass` mean the same.
        if "$" in to.path or ("$" in proxy.args[0] and path not in self._logins):
            return backend_paths.of_variables(to.path, match, proxy, scope, self.context.plan)
        return backend_paths.of_prefix(path, to.path, match, proxy, self.context.plan)

    def _root(self, scope: Scope, alias: str = "") -> str:
        """Return the folder of a block. Relative paths start from the folder in which nginx is installed."""
        folder = alias or scope.value("root") or "html"
        return located(filled(folder, scope, self.context), INSTALLED).rstrip("/") or "/"

    def _files(self, scope: Scope, match: Match, place: Place, path: str) -> Rule:
        alias, path = _alias(scope, path)
        folder = self._root(scope, use(*alias[0].args[:1]) if alias else "")
        is_set = bool(scope.one("root") or alias)
        tries = [word for each in scope.own("try_files") for word in each.args]
        is_page = is_set and not alias and len(tries) == 2 and tries[1] == "=404" and _PAGE.fullmatch(tries[0])
        if not is_set and any(map(_REQUESTED.match, tries[:-1])) and not tries[-1].startswith("@"):
            self._lost(place, "it has no `root`, so no files are sent; nginx looks in its own folder `html`")
        if tries and not is_page and not (is_set and any(map(_REQUESTED.match, tries[:-1]))):
            # With `try_files /dev/null @app`, no file is ever found, so all requests go to the named location.
            pages = [word for word in tries if word[0] in "@/" and ("$" not in word or word is tries[-1])]
            use(*pages[-1:], *(word for word in tries if word in ("/dev/null", "=404") or _REQUESTED.match(word)))
            to = Jump(pages[-1].partition("?")[0]) if pages else None
            rule = self._rule(match, {} if to else {"respond": {"status": 404}}, place, scope)
            rule.settings |= present(jump=to, rate_limits=to and rate_limits(scope, self.context))
            return rule
        if not is_set and not (place.text.startswith("location") and os.path.isdir(folder)):
            return self._rule(match, {"respond": {"status": 404}}, place, scope)
        if "$" in folder:
            dismiss(scope.own("try_files"))
            self._lost(place, "the folder depends on the request; write one route for each folder")
            return self._rule(match, {"respond": {"status": 503}}, place, scope)
        rewrite: dict[str, str] = {}
        prefix = path.rstrip("/")
        is_file = match.path == [path] or bool(_PAGE.fullmatch(path) and _PAGE.fullmatch(folder))
        is_file = is_file and not path.endswith("/") and (bool(match.path) or not os.path.isdir(folder))
        if alias and not path:
            self._lost(alias[0].place, "the whole path is appended to this `alias`; write `rewrite` of the route")
        if alias and is_file and not folder.endswith(prefix):  # `alias` is the path of the file itself
            folder, _, name = folder.rpartition("/")
            rewrite = {"strip_prefix": path, "replace_prefix": f"/{name}"}
        elif alias and folder.rstrip("/").endswith(prefix) and prefix:
            folder = folder.rstrip("/").removesuffix(prefix)
        elif alias and prefix:
            rewrite = {"strip_prefix": prefix}
        files: dict[str, Any] = {"root": folder.rstrip("/") or "/", **self._links(scope)}
        index = [use(each) for one in scope.all("index") for each in one.args if not each.startswith(("$", "/"))]
        if (kind := scope.value("default_type")) not in ("", "application/octet-stream"):
            advice = f"files without a known extension are sent as application/octet-stream instead of {kind}"
            self.context.plan.omit(scope.all("default_type")[0].place, advice)
        if scope.all("index") and index != ["index.html"]:
            files["index"] = index
        if scope.is_on("autoindex"):
            is_html = scope.choice("autoindex_format", "html", "json") == "html" or not scope.all("autoindex_format")
            files["listing"] = {"format": "html" if is_html else "json"}
        rule = self._rule(match, {"files": files}, place, scope)
        rule.settings |= present(rewrite=rewrite)
        if is_page:  # nginx sends this file itself, and searches no other location
            return at_page(rule, use(*tries), self.context.plan)
        self._fallback(rule, scope)
        return rule

    def _links(self, scope: Scope) -> dict[str, str]:
        """Return the setting for symbolic links if `disable_symlinks` restricts them."""
        found = scope.one("disable_symlinks")
        mode = scope.choice("disable_symlinks", "off", "on", "if_not_owner")
        if found is None or mode == "off":
            return {}
        option(found.args, "from")  # the notes describe which links are followed
        if mode == "if_not_owner":
            self.context.plan.omit(found.place, "links of root are followed, also to files of other users")
            return {"links": "owner"}
        self.context.plan.omit(found.place, "links that stay in the folder are followed")
        return {"links": "inside"}

    def _fallback(self, rule: Rule, scope: Scope) -> None:
        """Translate `try_files`. If no file exists for a request, the rule then does the same as nginx."""
        tries = next(iter(scope.own("try_files")), Directive("", [], Place("", 0)))
        files, words = rule.action["files"], list(tries.args)
        last = words.pop() if words else ""
        if last.startswith("=") and words and re.match(r"/[^$]", words[-1]):
            use(last)
            last = words.pop()  # in `$uri /index.html =404`, the page comes before the status
            if _PAGE.fullmatch(last) and ".php" not in last and not scope.all("alias"):
                files["fallback_file"], last = use(last), "$uri"  # nginx searches no other location for it
        use(*(word for word in words if _SAME_FILE.fullmatch(word)), flag([last], "=404"))
        if not scope.all("alias"):
            self._second_folder(files, words, tries.place)
        error = self._error_jump("404", scope) if last in ("", "=404") else None
        if error is not None:
            last = error.to
        extensions = [found[1] for word in (*words, last) if (found := _EXTENSION.fullmatch(word)) is not None]
        if extensions:
            files["default_extension"] = extensions[0]
            use(*(word for word in tries.args if (found := _EXTENSION.fullmatch(word)) and found[1] == extensions[0]))
        if words:
            _set_index(files, words)
        if rule.match.path and any(map(_INDEX.fullmatch, words)) and not any(word.endswith("/") for word in words):
            rule.settings["names_index"] = True
        page = _PAGE.match(last)
        if last.startswith("@") or page is not None:
            rule.settings["jump"] = Jump(last if page is None else page[0])
            use(last)
            self._note_query(tries, last if ".php" in last else "")
        elif _SAME_FILE.fullmatch(last):
            use(last)
        elif last and last != "=404" and not extensions and "$uri" not in last:
            use(last)
            self._lost(tries.place, "requests for which there is no file get 404")

    def _second_folder(self, files: dict[str, Any], words: list[str], place: Place) -> None:
        """Translate a word such as `/uploads$uri`. That folder never becomes `root`, where its scripts would run."""
        word = next(filter(_SUBFOLDER.fullmatch, words), None)
        if word is None or "$uri" not in words:
            return
        files["fallback_root"] = files["root"] + use(word).removesuffix("$uri").rstrip("/")
        if words.index(word) < words.index("$uri"):
            self._lost(place, f"`$uri` is tried before `{word}`, which matters if both files exist")

    def named(self, name: str) -> list[Rule]:
        """Return the rules of a named location such as `@app`.

        The name can also be one that this class has invented.
        """
        scope, place = self._named.get(name, (Scope([]), Place("", 0)))
        if not scope.directives or name in self._entered:  # a named location can inherit an `error_page` for itself
            return []
        use(self._names.get(name, ""))
        self._entered.add(name)
        made = self.rules(scope, Match(), place)
        self._entered.remove(name)
        return made

    def _error_pages(self, scope: Scope) -> dict[str, str]:
        """Return the pages in `error_page` that are files on this machine. The keys are statuses."""
        made: dict[str, str] = {}
        replaces = bool([protocol for protocol in PROTOCOLS if scope.is_on(f"{protocol}_intercept_errors")])
        for each in scope.all("error_page"):
            uri, statuses = each.args[-1], [arg for arg in each.args[:-1] if arg.isdigit()]
            each.is_read |= any(map(_OWN_ERRORS.fullmatch, statuses))
            if not uri.startswith("/") or not uri.endswith(_PAGES) or uri == "/index.html":
                if set(statuses) & ({"403", *(statuses if replaces else ())} - {"401"}):
                    self._lost(each.place, "clients get the error itself, because only files can replace it")
                    use(*statuses, uri, flag(each.args, "="))
                continue
            found = [each for each in self.server.own("location") if each.args in (["=", uri], [uri])]
            path = self._root(Scope(found[0].block or [] if found else [], self.server)).rstrip("/") + uri
            use(*statuses, uri)
            if not os.path.isfile(path):
                self.context.plan.omit(each.place, f"there is no file {path} here; add `error_pages` when it exists")
                continue
            made.update(dict.fromkeys(statuses, path))
            for field in [line for line in scope.own("add_header") if line.args[-1] == "always"][:1]:
                self.context.plan.omit(field.place, f"{uri} gets the header fields of this part on errors")
        return made | ({"backend_errors": "on"} if made and replaces else {})


def _set_index(files: dict[str, Any], words: list[str]) -> None:
    """Choose the index files by the `words` of `try_files`. Without any, a folder counts as a missing file."""
    names: list[str] = []
    for word in words:
        if _INDEX.fullmatch(word):
            names.append(use(word).removeprefix("$uri/"))
        elif _FOLDER.search(word):
            names += files.get("index", ["index.html"])
    files["index"] = list(dict.fromkeys(names))
    if files["index"] == ["index.html"]:
        del files["index"]
    if not any(word.endswith("/") for word in words):
        files.pop("listing", None)


def _alias(scope: Scope, path: str) -> tuple[list[Directive], str]:
    """Return the `alias` of the location `path`, and the prefix that it replaces: that of the block which has it."""
    level = scope
    while not level.own("alias", "root") and level.outer is not None:
        level = level.outer
    return level.own("alias"), path if level is scope else level.path


def _guards(scope: Scope, context: Context) -> list[Directive]:
    found = [*(each for name in _LOGINS if (each := scope.one(name)) is not None and each.args), *closing(scope)]
    off = [each for each in found if each.args and filled(each.args[0], scope, context) == "off"]
    use(*(each.args[0] for each in off))
    return [each for each in found if each not in off]
