"""Rules of HAProxy: redirects, answers, and changes of header fields and paths (its manual, section 4.2)."""

import re
from collections.abc import Callable, Iterable
from fractions import Fraction
from functools import partial
from typing import Any, Final

from balancer.config.labels.draft import in_a_row
from balancer.config.labels.replacements import regex_rewrite
from balancer.migration.access_lists import holds, networks, with_copies
from balancer.migration.conditions import Condition, UnsupportedConditionError, all_of, compared, opposite
from balancer.migration.haproxy import cache
from balancer.migration.haproxy.answers import redirect, response, status_of
from balancer.migration.haproxy.conditions import UNCHANGED, Acls, Others, Refusal
from balancer.migration.haproxy.directives import ACTION, account, entry
from balancer.migration.haproxy.fields import APPENDED, FieldChange, send_usual
from balancer.migration.haproxy.leftovers import guards
from balancer.migration.haproxy.logins import ACTIONS, LET_IN, forward_auth, users_of
from balancer.migration.haproxy.new_paths import NewPath, new_path, record
from balancer.migration.haproxy.options import Options
from balancer.migration.haproxy.rate_limits import BODY, Counted, rate_limit
from balancer.migration.haproxy.sections import Line, Section, milliseconds
from balancer.migration.haproxy.settings import limit
from balancer.migration.haproxy.statements import Statement, statement
from balancer.migration.haproxy.values import converted
from balancer.migration.logins import COUNTS_ALL, UnsupportedLoginError, closed, refusal
from balancer.migration.matching import TOO_MANY_RULES, change_when
from balancer.migration.names import of_rate_limit
from balancer.migration.path_changes import note_inexact_prefix
from balancer.migration.patterns import replaced_prefix
from balancer.migration.plan import ACCESS, Loss, Match, Place, Rule, accept_proxy_protocol
from balancer.migration.units import duration, present
from balancer.migration.words import flag, use
from balancer.routing.header_editor import is_written

type Change = Callable[[Rule], None]
STATISTICS: Final = "statistics"  # the name of the route for a protected page of statistics
_REFUSALS: Final = ("deny", "tarpit", "reject", "silent-drop", "close")
_ANSWERS: Final = (*_REFUSALS, "return", "redirect")
_ORDER: Final = (
    *("tcp-request connection", "tcp-request session", "tcp-request content", "monitor-uri", "block", "http-request"),
    *("redirect", "", "http-after-response"),
)
"""The kinds of rules in the order in which HAProxy applies them. "" stands for all other kinds."""
_FROM_PROXY: Final = re.compile(
    r"(?i)hdr(?:_\w+)?\((?:x-forwarded-(?:for|port|proto|ssl)|x-real-ip|cf-connecting-ip|true-client-ip)\b"
)
_OF_PAGES: Final = re.compile(r"(?i)path|url|base|capture\.req\.uri|query|(req\.)?f?hdr(_\w+)?\(host\)")
_SETTINGS: Final = ("set-log-level", "set-timeout", "set-priority-class", "disable-l7-retry")
_VALUE: Final = re.compile(r"%\[var\(([\w.]+)\)\]")
_REGSUB: Final = re.compile(r"%\[path,regsub\((.*?),([^,]*?)(?:,(\w*))?\)\]$")
_COUNTS_LESS: Final = (
    "A stick table counts all tracked requests, also refused ones. `rate_limits` count only those that pass the rule, "
    "so a client that is too fast still gets the allowed rate."
)
_OUR_FIELDS: Final = {
    "x-forwarded-proto": ("https", "http", "{scheme}"),
    "x-forwarded-port": ("{port}",),
    "x-forwarded-for": ("{client}",),
    "x-forwarded-host": ("{header.Host}", "{header.host}", "{host}"),
}


class Rules:
    """Reads the rules of one section for one listener.

    - `answers`: the rules that end a request, in their order.

    - `changes`: the changes that apply to all other requests.

    - `guards`: the changes that restrict access. If such a change cannot be translated, its part of the site stays
      closed.

    - `fallbacks`: maps the name of a backend to the backend that replaces it while it has no servers. The name "" means
      the default backend.
    """

    def __init__(self, section: Section, others: Others) -> None:
        self.section = section
        self.others = others
        self.plan = others.plan
        self.variables = dict(others.variables) if section.kind == "backend" else others.variables
        self._new_paths = list(others.new_paths) if section.kind == "backend" else others.new_paths
        self._new_path_of: dict[Place, NewPath | None] = {}
        # The value that a rule assigns to each variable. It is valid only for requests to which that rule applies.
        self._texts: dict[str, str] = {}
        self.answers: list[Rule] = []
        self.changes: list[tuple[Line, Condition, Change]] = []
        self.guards: list[Change] = []
        self.fallbacks: dict[str, str] = {}
        self._has_login = False
        self._silencing: list[Change] = []  # the changes that also apply to later refusals
        # For each kind of rule: the conditions under which a request skips all later rules of this kind.
        self._passed: dict[str, list[Condition]] = {}
        lines: list[tuple[Acls, Line]] = []
        for part in section.layers:
            acls = Acls(part, others, self.variables, self._new_paths)
            lines += [(acls, line) for line in part.lines if line.args[:1] != ["forwardfor"]]
        # The setting of the backend wins over the setting of the frontend.
        forwarding = section.option("forwardfor") or others.forwarding
        self._appended = ["X-Forwarded-For"] * (forwarding is not None and "header" not in forwarding.args)
        self._appended += ["Forwarded"] * (section.option("forwarded") is not None)
        if forwarding is not None:
            _forwarding(forwarding, others)
        if section.kind == "frontend":
            others.forwarding = forwarding
        elif forwarding is not None:
            lines.append((acls, forwarding))
        places = {kind: at for at, kind in enumerate(_ORDER)}
        for self.acls, line in sorted(lines, key=lambda each: places.get(statement(each[1]).chain, places[""])):
            if line.name != "capture" and _FROM_PROXY.search(" ".join(line.args)):
                others.behind_proxy.append(line)
            self._line(line)
        self.acls = acls
        self._refuse_statistics()

    def _refuse_statistics(self) -> None:
        """Keep the requests for a protected page of statistics away from the backends, as HAProxy does."""
        line = self.section.last("stats", "auth") or self.section.last("stats", "http-request")
        if line is None or self.others.is_stream:
            return
        uri = self.section.value("stats", "uri") or "/haproxy?stats"
        subject = ("path", "") if uri.startswith("/") and "?" not in uri else ("values", "{target}")
        match = compared(subject, "beg", [uri])
        self.answers.append(Rule(match, {"respond": {"status": 403}}, name=STATISTICS, place=line.place))

    def choice(self, line: Line) -> tuple[Condition, str, Fraction]:
        """Return the condition of a line that chooses a backend.

        The second result is the translation problem, or "". The third is the part of these requests that it takes.
        """
        when, found = self._parse(statement(line))
        use(*line.args[:1])
        return when, "".join(found.reasons[:1]), found.chance

    def refused(self, place: Place, when: Condition, reason: object) -> Rule:
        """Return a rule that refuses the requests with the condition `when`, and note the reason."""
        match = Match() if isinstance(when, bool) else when
        if self.others.is_stream:
            self.plan.omit(place, f"{reason}, so the listener refuses these clients", Loss.CLOSED)
            return Rule(match, {}, place=place)
        return refusal(match, place, reason, self.plan)

    def applied(self, rules: list[Rule]) -> list[Rule]:
        """Return the rules of this section that end a request, followed by `rules`.

        The changes of this section are applied to `rules`.
        """
        for line, condition, change in self.changes:
            path = self._new_path_of.get(line.place)
            if path is not None and path.is_tested:
                # `strip_prefix` ignores case, so it would also change paths that later guards take as unchanged.
                condition = path.requests
                self.guards.append(change)
            self._apply(rules, line, condition, change)
            if line.name == "http-after-response":
                self._apply(self.answers, line, condition, change)
        for rule in rules if self._appended and not self.others.is_stream else ():
            rule.settings[APPENDED] = [*rule.settings.get(APPENDED, ()), *self._appended]
        return [*self.answers, *rules]

    def _apply(self, rules: list[Rule], line: Line, condition: Condition, change: Change) -> None:
        when = Match() if isinstance(condition, bool) else condition
        if condition is False or change_when(rules, when, change):
            return
        if change in self.guards:
            self.answers.append(self.refused(line.place, when, TOO_MANY_RULES))
        else:
            self.plan.omit(line.place, TOO_MANY_RULES, Loss.BROKEN)

    def _parse(
        self, rule: Statement, *, suspect: bool = True, exceeded: Counted | None = None
    ) -> tuple[Condition, Refusal]:
        """Return the condition of a rule.

        It excludes requests that skip this rule because an earlier rule allowed them.

        The second result has the untranslated parts of the condition.
        """
        changed = rule.words[0].lower() if rule.words and rule.action in ("set-header", "add-header") else ""
        chooses = rule.line.name == "use_backend"
        unknown = Refusal(suspect, refuses=rule.action in _REFUSALS, chooses=chooses, changed_field=changed)
        unknown.exceeded = exceeded
        found = self.acls.parse(rule.condition, unknown)
        # A condition such as `nbsrv(app) lt 1` applies only while the backend has no servers.
        for name in unknown.servers:
            self.fallbacks.setdefault(name, "" if found else rule.line.args[0])
        self._note(rule.line, unknown.load, Loss.BROKEN if chooses and found is False else Loss.DETAIL)
        for passed in self._passed.get(rule.chain, ()):
            found = all_of(found, opposite(passed))
        if found is False and unknown.load:
            use(*rule.line.args)  # the rule is left out with a note
        rule.line.is_idle |= found is False and suspect and exceeded is None
        return found, unknown

    def _note(self, line: Line, reasons: Iterable[str], loss: Loss = Loss.DETAIL) -> None:
        for reason in reasons:
            self.plan.omit(line.place, reason, loss)

    def _line(self, line: Line) -> None:
        """Read one line. A rule with an unknown action may refuse clients, so its part of the site stays closed."""
        rule = statement(line)
        action, words = rule.action, rule.words
        if not rule.is_rule:
            self.answers += [self.refused(at.place, True, reason) for at, reason in guards([line], self.plan)]
            return
        named = [action, *map(str.lower, words)]
        reason = line.reason or ("" if rule.makes_https else account(ACTION, named, line, self.plan))
        if reason or action in (*_ANSWERS, *ACTIONS, "auth"):
            self._protection(rule, reason)
        elif action in ("allow", "accept", "expect-proxy"):
            self._let_pass(rule)
        elif action in ("set-var", "set-var-fmt", "unset-var"):
            self._variable(rule)
        elif action in cache.ACTIONS:
            self._cache(rule)
        elif rule.makes_https or entry(ACTION, named) in ACTION.translated:
            self._change(rule)
        part = _changed_part(rule)
        self._note_changed_values(rule)
        if part and rule.kind == "http-request" and (when := self._parse(rule)[0]) is not False:
            # In HAProxy, later rules see the changed request. Our conditions see only the original request. So later
            # rules that test the changed part cannot be translated, except for usual changes of the path.
            self.variables[part] = ""
            if part == "path":
                record(self._new_paths, self._new_path_of.get(line.place), when)

    def _note_changed_values(self, rule: Statement) -> None:
        """Note a redirect or field with a value that an earlier rule has changed. Ours are those of the client."""
        text = " ".join(rule.words).lower()
        parts = [f"header {name}" for name in re.findall(r"%\[(?:req\.)?f?hdr\(([\w-]+)", text)]
        if re.search(r"%\[(?:path|url\b)", text) or (
            rule.action == "redirect" and {"prefix", "scheme"} & {*rule.words}
        ):
            parts.append("path")
        if rule.action in ("redirect", "set-header", "add-header"):
            changed = [part for part in parts if part in self.variables]
            self._note(rule.line, [f"it gets the client's {part}, without earlier changes" for part in changed])

    def _variable(self, rule: Statement) -> None:
        """Read a rule that sets a variable. Rules that read a variable with an unknown value get the notes."""
        name, _, limits = rule.argument.partition(",")
        value = "".join(rule.words[:1]) if rule.action == "set-var" and not limits else ""
        use(*rule.head, *rule.words[: rule.action != "unset-var"], *rule.condition)
        self._texts[name] = value if name not in self._texts else ""
        self.variables[name] = "" if rule.condition else value  # with a condition, it differs between requests
        self.variables[UNCHANGED + name] = "nothing" if "path" in self.variables else "path"

    def _let_pass(self, rule: Statement) -> None:
        """Read an allow rule, or an `expect-proxy` rule, which names the proxies that send a PROXY header.

        An allowed request skips all later rules of this kind. The translated rule applies only to requests that
        certainly meet its condition.
        """
        unknown = Refusal(allows=True)
        found = self.acls.parse(rule.condition, unknown)
        if rule.action == "expect-proxy":  # `proxy_protocol` takes no files
            found = with_copies(found, self.others.plan)
        self._note(rule.line, unknown.unknown)
        use(*rule.head)
        flag(rule.words[: rule.action == "expect-proxy"], "layer4")
        if found is False:
            return
        if rule.action == "expect-proxy":
            accept_proxy_protocol(self.others.listener, [] if holds(found, "all") else networks(found))
        else:
            self._passed.setdefault(rule.chain, []).append(found)

    def _cache(self, rule: Statement) -> None:
        """Read a rule that uses or fills the cache. If its condition has no counterpart, the cache stays off."""
        when, found = self._parse(rule)
        use(*rule.head, *rule.words[:1])  # all caches become one
        reasons = ["a response decides about it"] if rule.action == "cache-store" and rule.condition else found.reasons
        self._note(rule.line, [f"{reason}, so responses are not cached" for reason in reasons[:1]])
        if not reasons:
            self.changes.append((rule.line, when, partial(cache.mark, rule.action, rule.line.place)))

    def _protection(self, rule: Statement, reason: str) -> None:
        """Read a rule that can refuse clients.

        `reason` is "" if the rule can be translated. Otherwise it says why not, and the result refuses every request
        that the rule might match.
        """
        line, action = rule.line, rule.action
        when, found = self._parse(rule)
        always = self._parse(rule, suspect=False)[0] if found.rates or found.logins else False
        # One alternative of the condition tests neither a login nor a rate, such as the first one in `if { path /a } ||
        # !{ http_auth(x) }`. For this alternative, the rule applies to all clients.
        if always is not False and (found.logins or found.unknown or reason):
            self.answers.append(self.refused(line.place, always, "write a rule of its own for each alternative"))
        elif always is not False:
            self._answer(rule, always)
        if (action in (*ACTIONS, "auth") or found.logins) and not reason:
            self._demand(rule, when, found)
            return
        if rule.kind == "http-response" and action in _ANSWERS and not found.load:
            reason = "responses cannot be refused"
        if when is False:
            return
        use(*rule.head)
        # A redirect to a normal page does not count as an access restriction.
        leads = action == "redirect" and all(map(_OF_PAGES.match, found.unknown))
        applies = found.rates or rule.words[:2] == ["scheme", "https"] or leads
        self._note(line, found.unknown if applies else ())
        if reason or (found.unknown and not applies):
            self.answers.append(self.refused(line.place, when, reason or found.unknown[0]))
        elif found.rates:
            self._limits(rule, when, always, found.rates)
        elif found.unknown:
            use(*line.args)
        else:
            self._answer(rule, when)

    def _demand(self, rule: Statement, when: Condition, found: Refusal) -> None:
        """Require a login for the requests with the condition `when`. If that is impossible, refuse them."""
        reasons = [*found.unknown, *found.load, *["write the limit into `rate_limits`"] * bool(found.rates)]
        if when is False and not reasons:
            return
        use(*rule.head)
        login: dict[str, Any] = {}
        try:
            if rule.action in ACTIONS:
                self.variables[LET_IN] = "always_true"  # `forward_auth` refuses all other requests
                login["forward_auth"] = forward_auth(rule.words, self.others.pool)
            else:
                realm = Options(rule.words).take("realm") or self.section.name
                self._replace_answer(rule, 401, "clients without a login")
                login["basic_auth"] = {"users": users_of(self.others.users, found.logins), "realm": realm}
        except UnsupportedLoginError as error:
            reasons.append(str(error))
        if reasons:
            self.answers.append(self.refused(rule.line.place, True if found.load else when, reasons[0]))
            return

        self._has_login = True
        self.guards.append(partial(_protect, login))
        self.changes.append((rule.line, when, self.guards[-1]))

    def _replace_answer(self, rule: Statement, status: int, clients: str) -> None:
        """Mark the words that describe the answer of a rule, because the balancer sends its own with `status`."""
        if rule.action == "auth":
            return
        options = Options(rule.words)
        names = ("content-type", "string", "lf-string", "file", "lf-file", "default-errorfiles")
        others = [word for pair in options.pairs if pair[0] in names for word in pair if word]
        others += [word for field in options.fields for word in field]
        if rule.action == "redirect":
            others = rule.words
        elif (own := status_of(rule)) != status and not self.others.is_stream:
            theirs = f"status {own}" if rule.action in ("deny", "tarpit", "return") else "no answer"
            self.plan.warn(f"HAProxy gives {clients} {theirs}. Here they get {status}.")
        if use(*others):
            self.plan.omit(rule.line.place, f"`{' '.join(others)}` is left out: {clients} get the usual {status}")

    def _limits(self, rule: Statement, when: Condition, always: Condition, counted: list[Counted]) -> None:
        """Read a rule that compares rates or sizes. Each of them becomes a limit, for the requests that it refuses.

        The rule also applies to the requests with the condition `always` if they exceed nothing.
        """
        alone = {each: self._parse(rule, exceeded=each)[0] for each in counted}
        together = [each for each in counted if alone[each] == always]
        if together:  # the first of these limits alone refuses at least the same requests
            alone = {each: alone[each] for each in counted if each not in together} | {together[0]: when}
            self._note(rule.line, ["several limits decide together; here the first one decides alone"])
        for each, condition in alone.items():
            if each[0] == BODY:
                self._replace_answer(rule, 413, "requests with too large a body")
                self.guards.append(partial(_limit_body, each[2]))
                self.changes.append((rule.line, condition, self.guards[-1]))
            else:
                self._replace_answer(rule, 429, "clients above a limit")
                self._rate_limit(rule.line, condition, each)

    def _rate_limit(self, line: Line, when: Condition, counted: Counted) -> None:
        """Limit the requests or connections of each client. `counted` has the rate that the rule compares."""
        found, listener = Refusal(), self.others.listener
        try:
            made, table, words = rate_limit(counted, self.section, self.others.backends)
        except UnsupportedConditionError as error:
            self.answers += [self.refused(line.place, when, error)] if when is not False else []
            return
        concerned = all_of(when, self.acls.parse(words, found))
        self._note(line, found.reasons)
        if "requests" in made and self.others.is_stream:
            self.plan.omit(line.place, "TCP connections have no requests")
        elif "requests" in made:
            self._note(line, [COUNTS_ALL] if self._has_login else [])
            self.plan.remark(_COUNTS_LESS)
            limits = {"rate_limits": [of_rate_limit(made, table, self.plan)]}
            self.changes.append((line, concerned, partial(_protect, limits)))
        elif concerned is False:
            return
        else:
            if concerned is not True or self.section.kind == "backend":
                advice = "connections have the same limit for all paths and clients, so the whole listener has this one"
                self.plan.omit(line.place, advice, Loss.BROKEN)
            if "connections" in made:
                names = listener.settings.setdefault("rate_limits", [])
                names += {of_rate_limit(made, table, self.plan)} - {*names}
            else:
                limit(listener, "max_connections_per_client", made["max_connections_per_client"])

    def _answer(self, rule: Statement, when: Condition) -> None:
        """Read a rule that ends a request. If earlier rules require a login, the login also applies to this rule."""
        match = Match() if isinstance(when, bool) else when
        if rule.action == "redirect":
            ended = [redirect(rule, match, self.plan, self._with_variables, self.others.port)]
        else:
            ended = [response(rule, match, self.plan, is_http=not self.others.is_stream)]
        names: set[str] = set()
        for words in Options(rule.words).fields:
            use(*words)
            change = self._field(rule.line, "response_add" if words[1] in names else "response", *words[1:])
            names.add(words[1])
            if change is not None:
                change(ended[0])
        for earlier, condition, change in self.changes:
            if change in self._silencing or (change in self.guards and rule.action in ("return", "redirect")):
                self._apply(ended, earlier, condition, change)
        self.answers += ended

    def _change(self, rule: Statement) -> None:
        """Read a rule that changes header fields, paths or settings."""
        line, action = rule.line, rule.action
        when, found = self._parse(rule)
        self._note(line, found.reasons)
        if when is False and found.tests_field:
            self.plan.omit(line.place, "a field can be set always, or only if a response lacks it")
        if (found.reasons and action != "del-header") or (when is False and found.tests_field):
            use(*line.args)
            return
        if when is False:
            return
        use(*rule.head)
        if action in _SETTINGS:
            change = self._settings(rule, when, found)
        elif action.startswith("replace") or not action.endswith("header"):
            change = self._replacement(rule, when)
        else:
            change = self._header(rule, if_absent=found.tests_field)
        if change is not None:
            is_of_backends = rule.kind == "http-response" and line.name != "http-after-response"
            self.changes.append((line, when, partial(_if_proxied, change) if is_of_backends else change))

    def _settings(self, rule: Statement, when: Condition, found: Refusal) -> Change | None:
        made, listener = _setting(rule), self.others.listener
        if self.others.is_stream and made == {"access_log": "off"} and when is True and self.section.kind != "backend":
            listener.settings["access_log"] = "off"
        elif made is None or found.load or self.others.is_stream:
            use(*rule.line.args)
            self.plan.omit(rule.line.place, "it has no counterpart with these words")
        elif not made:
            self.plan.skip(rule.action, "requests that can change something are not repeated")
        elif "access_log" in made:
            self._silencing += [_silence] * (rule.kind == "http-request")
            return _silence
        else:
            return partial(_if_proxied, lambda route: route.settings.update(made))
        return None

    def _header(self, rule: Statement, *, if_absent: bool) -> Change | None:
        words, part = rule.words, rule.kind.removeprefix("http-")
        name = use(*words[:1]).rstrip(":")
        if rule.action == "del-header":
            use(*(words[1:] if words[1:] == ["-m", "str"] else ()))
            return self._field(rule.line, part, name, "")
        use(*words[1:2])
        # The balancer writes its own fields in any case, so a second line would repeat them.
        is_own = part == "request" and name.isascii() and (is_written(name.lower()) or name.lower() == "host")
        kind = "_default" if if_absent and part == "response" else "_add" * (rule.action == "add-header" and not is_own)
        return self._field(rule.line, part + kind, name, "".join(words[1:2]))

    def _field(self, line: Line, kind: str, field: str, text: str) -> Change | None:
        """Return the function that changes the header field `field` of a rule, or None if no change is needed.

        If `text` is empty, the field is removed. `kind` is an attribute of `Edits`.
        """
        lower, request = field.lower(), kind.startswith("request")
        made, unknown = converted(self._with_variables(text), self.plan)
        made = made.strip()
        if unknown:
            advice = "; name it in `copy_headers` of `forward_auth`" if "auth_response" in made else ""
            self.plan.omit(line.place, f"{unknown[0]} has no counterpart, so the field is not set{advice}")
            return (lambda rule: rule.headers.withhold(field)) if request else None
        is_own_port = (lower, made) == ("x-forwarded-port", str(self.others.port))
        other_scheme = "http" if self.others.listener.secure else "https"
        if request and (is_own_port or (made in _OUR_FIELDS.get(lower, ()) and made != other_scheme)):
            if f"header {lower}" not in self.variables:  # no earlier line has changed the field
                return None
            appends = statement(line).action == "add-header"
            return partial(send_usual, field, in_backend=self.section.kind == "backend", appends=appends)
        if request and lower == "host":
            host = "keep" if made.lower() in ("", "{header.host}") else made
            return lambda rule: rule.settings.update(host=host)
        return FieldChange(kind, str(field), made, line.place, self.plan) if made or "_" not in kind else None

    def _with_variables(self, text: str) -> str:
        """Replace the variables in `text` by their values, if these are known."""
        known = {**self._texts, **{name: value for name, value in self.variables.items() if value}}
        return _VALUE.sub(lambda found: f"%[{known.get(found[1]) or found[0][2:-1]}]", text)

    def _replacement(self, rule: Statement, when: Condition) -> Change | None:
        """Return a function that changes either the request path or the scheme in a backend's redirects.

        Returns None if nothing changes, or if the change has no counterpart.
        """
        count = 2 if rule.action.startswith("replace") else 1
        if rule.action == "replace-header":
            count = 3
        line, words = rule.line, rule.words[:count]  # a pattern and its replacement, or a format
        use(*words)
        if rule.action == "replace-header":
            return lambda route: route.settings.update(rewrite_responses="https")
        sets_query = rule.action in ("set-uri", "set-pathq")
        text = "".join(words)
        # A change of the prefix does the same with and without the query.
        of_path = re.sub(r"%\[(?:url|pathq)\b", "%[path", text) if sets_query else text
        regsub = _REGSUB.match(of_path)
        pattern, to = words if len(words) == 2 else ("(.*)", of_path.replace("%[path]", r"\1"))
        if regsub is not None:
            pattern, to = (each.strip("\"'") for each in regsub.group(1, 2))
            pattern = "(?i)" * ("i" in (regsub[3] or "")) + pattern
        spares_prefix = ".+" in pattern and rule.action == "replace-path"
        found = None if spares_prefix else replaced_prefix(pattern, to, partly=regsub is not None)
        path = new_path(when, pattern, to, found)
        prefix, inserted = found or ("", "")
        rewrite: dict[str, str] | None = {"strip_prefix": prefix, **({"replace_prefix": inserted} if inserted else {})}
        if found is None:
            is_plain = rule.action in ("replace-path", "set-path") and not re.search(r"[$?%]", to)
            to = re.sub(r"\\(\d)", r"${\1}", to)
            rewrite = regex_rewrite(pattern, to, partly=regsub is not None) if is_plain else None
        if rewrite is None:
            self.plan.omit(line.place, "its pattern or its new path has no counterpart", Loss.BROKEN)
            return None
        if sets_query and of_path == text:
            self.plan.omit(line.place, "backends still get the client's query")
        if found is not None:
            note_inexact_prefix(pattern, to, prefix, self.plan)
        self._new_path_of[line.place] = path

        def change(route: Rule) -> None:
            if route.settings.setdefault("rewrite", rewrite) == rewrite:
                return
            advice = "a path can change once; write the result of all changes"
            if path is not None and path.is_tested:  # backends would get another path than guards have seen
                route.action = closed(self.plan, line.place, advice)
                route.settings = {key: value for key, value in route.settings.items() if key in ACCESS}
            else:
                self.plan.omit(line.place, advice, Loss.BROKEN)

        return partial(_if_proxied, change) if prefix != (inserted or "/") else None


def _changed_part(rule: Statement) -> str:
    """Return the part of a request that a rule changes, or ""."""
    if rule.action == "set-src":
        return "src"
    if rule.action.endswith(("header", "value")):
        return f"header {''.join(rule.words[:1]).lower()}"
    if rule.action == "normalize-uri":  # our conditions see normalised paths, too
        return ""
    return "path" if rule.action.endswith(("path", "pathq", "uri")) else ""


def _forwarding(line: Line, others: Others) -> None:
    """Mark the words of `option forwardfor` that the listener covers, or that the field of a backend replaces."""
    options = Options(line.args[1:])
    options.take("header")
    if options.flag("if-none"):
        others.behind_proxy.append(line)
    network = options.get("except")
    if network.startswith("127.") or network in others.listener.settings.get("trusted_proxies", ()):
        options.take("except")


def _setting(rule: Statement) -> dict[str, Any] | None:
    """Return the settings of a route for one of _SETTINGS, or None if it has no counterpart."""
    first, second = (*rule.words, "", "")[:2]
    if rule.action == "set-log-level":  # the access log has no other levels
        return {"access_log": "off"} if flag([first], "silent") else None
    if rule.action == "set-timeout" and first == "server" and (time := milliseconds(second)):
        use(first, second)
        return {"timeouts": dict.fromkeys(("first_byte", "body_idle"), duration(time))}
    if rule.action == "set-priority-class" and re.fullmatch(r"int\(-?\d\)", first):
        return {"priority": -int(use(first)[4:-1])}  # in HAProxy, lower numbers go first
    return {} if rule.action == "disable-l7-retry" and {"METH_POST", "POST"} & {*rule.condition} else None


def _silence(rule: Rule) -> None:
    rule.settings["access_log"] = "off"


def _limit_body(most: int, rule: Rule) -> None:
    if "pool" in rule.action:
        rule.settings["max_body"] = min(most, rule.settings.get("max_body", most))


def _protect(settings: dict[str, Any], rule: Rule) -> None:
    """Add a login or a rate limit to a rule. Redirects to https need no protection."""
    if not rule.to_https:
        limits = rule.settings.get("rate_limits", []) + settings.get("rate_limits", [])
        services = in_a_row(rule.settings.get("forward_auth"), settings.get("forward_auth"))
        rule.settings |= settings | present(rate_limits=limits, forward_auth=services)


def _if_proxied(change: Change, rule: Rule) -> None:
    """Apply `change` only if the rule uses a pool. The change is meant only for responses that come from backends."""
    if "pool" in rule.action:
        change(rule)
