"""Describes the gates of a route and their verdicts for one client, from the workers' `gate_order`.

Invariant: no password is checked, no login service or function is asked, and no rate limit counts the request. So an
explanation does not show which users exist, and cannot be used to guess passwords.
"""

from balancer.config import model
from balancer.config.model.listeners import LoginSettings
from balancer.config.model.value_names import is_known
from balancer.config.schema.scalars import shown
from balancer.diagnosis.explaining.case import Case, RefusalError
from balancer.diagnosis.explaining.explanation import Gate
from balancer.diagnosis.explaining.limits import rate_text, size_text
from balancer.diagnosis.explaining.secrecy import HIDDEN
from balancer.diagnosis.explaining.tokens import kind_of, token_gate
from balancer.errors import BODY_TOO_LARGE, LOGIN_REQUIRED, TOKEN_REQUIRED
from balancer.proxy.gates.gate import AccessRule
from balancer.proxy.gates.network_rules import Exemption
from balancer.proxy.gates.password_gate import challenge, credentials_of
from balancer.proxy.gates.rate_limit_gate import key_getter
from balancer.proxy.gates.route_gates import gate_order
from balancer.routing.readings import remove_dot_segments
from balancer.routing.values import RequestValues, Text, unescaped


class RouteGates:
    """The gates of a route at a listener. `service` has the settings of its login service, or is None."""

    def __init__(self, case: Case, listener: model.Listener, route: model.Route) -> None:
        self._case = case
        self._route = route
        self._order = gate_order(listener, route)
        self._add = case.found.gates.append
        self._strict = listener.ambiguous_path == "reject"
        self.service = next((each for each in self._order if isinstance(each, model.ForwardAuth)), None)

    def check(self, request: RequestValues, *, preflight: bool = False) -> None:
        """Add the gates to the explanation, up to the first one that refuses. Raises RefusalError.

        A login sets the user of `request`. A `preflight` request needs no login.
        """
        exemption = "a CORS preflight request needs no login" if preflight else None
        spared: Exemption | None = None
        for settings in self._order:
            if isinstance(settings, Exemption):
                if not preflight and self._passes(settings, request):
                    exemption = "a client in an allowed network needs no login"
                    spared = settings
            elif isinstance(settings, AccessRule):
                self._passes(settings, request)
            elif isinstance(settings, model.RateLimit):
                self._add(self._rate(settings, request))
            elif isinstance(settings, model.Function):
                if not preflight:
                    self._add(_function(settings, request))
            elif exemption is None:
                self._log_in(settings, request)
            elif spared is not None and (kept := spared.instead_of(settings)) is not None:
                self._log_in(kept, request)
            else:
                if not preflight:
                    request.user = request.user or b""
                self._add(Gate(kind=_kind_of_login(settings), verdict="skipped", text=exemption))

    def _passes(self, rule: AccessRule, request: RequestValues) -> bool:
        verdict = rule.explain(request, self._route)
        self._add(Gate(kind=rule.kind, verdict=verdict.word, text=verdict.text))
        if verdict.word == "refuses":
            raise RefusalError(verdict.outcome, "the client may not use this route", verdict.fields)
        return verdict.word == "passes"

    def _log_in(self, login: LoginSettings, request: RequestValues) -> None:
        if isinstance(login, model.ForwardAuth):
            self._ask_services(login, request)
            return
        if isinstance(login, model.BasicAuth):
            gate = _password(login, request)
            outcome, fields = LOGIN_REQUIRED, challenge(login.realm)
        else:
            gate = token_gate(self._case, login, request)
            outcome, fields = TOKEN_REQUIRED, b"WWW-Authenticate: Bearer\r\n"
        self._add(gate)
        if gate.verdict == "refuses":
            raise RefusalError(outcome, "the client must log in", fields)

    def _rate(self, limit: model.RateLimit, request: RequestValues) -> Gate:
        key = Text(limit.by, unescaped, known=is_known, getter_of=key_getter).fill(request)
        text = f"{limit.name}: {rate_text(limit)}, by {limit.by}"
        if not key:
            return Gate(kind="rate_limit", verdict="skipped", text=f"{text}; this key is empty, so there is no limit")
        visible = (
            shown(key.decode("utf-8", "backslashreplace")) if self._case.secrecy.shows_result(limit.by) else HIDDEN
        )
        text += f"; the key is {visible}"
        return Gate(kind="rate_limit", verdict="passes" if limit.observe else "assumed", text=text)

    def _ask_services(self, first: model.ForwardAuth, request: RequestValues) -> None:
        if self._strict:
            remove_dot_segments(request.head)
        names_user = any(service.user is not None or service.copy_headers for service in first.chain)
        request.user = (self._case.asked.user or "").encode("utf-8") if names_user else b""
        for service in first.chain:
            path = service.path.partition("?")[0]  # the query may contain a key
            text = f"passes if the login service in the pool {service.pool} answers GET {path} with 2xx"
            self._add(Gate(kind="forward_auth", verdict="assumed", text=text))


def _function(function: model.Function, request: RequestValues) -> Gate:
    if function.body is not None and request.head.length > function.body:
        raise RefusalError(BODY_TOO_LARGE, f"Content-Length is over python.body, which is {size_text(function.body)}")
    choice = f", or choose among the pools {', '.join(function.pools)}" if function.pools else ""
    text = f"{function.label} decides: it may answer itself{choice}; what follows applies if it returns None"
    return Gate(kind="python", verdict="assumed", text=text)


def _kind_of_login(login: LoginSettings) -> str:
    if isinstance(login, model.TokenLogins):
        return kind_of(login.each[0])
    return "basic_auth" if isinstance(login, model.BasicAuth) else "forward_auth"


def _password(login: model.BasicAuth, request: RequestValues) -> Gate:
    realm = f"realm {shown(login.realm)}"
    name, _ = credentials_of(request.head)
    if not name:
        text = f"{realm} needs a name and a password; --user NAME shows the way after the login"
        return Gate(kind="basic_auth", verdict="refuses", text=text)
    request.user = name
    text = f"{realm}: passes if {shown(name.decode('utf-8', 'backslashreplace'))} sends the right password"
    return Gate(kind="basic_auth", verdict="assumed", text=text)
