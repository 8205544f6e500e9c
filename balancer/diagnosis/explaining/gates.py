"""Describes the gates of a route and their verdicts for one client, from the workers' `gate_order`.

Invariant: no password is checked, no login service or function is asked, and no rate limit counts the request. So an
explanation does not show which users exist, and cannot be used to guess passwords.
"""

from collections.abc import Sequence
from typing import Final

from balancer.config import model
from balancer.config.model.value_names import is_known
from balancer.config.schema.scalars import shown
from balancer.diagnosis.explaining.case import Case, RefusalError
from balancer.diagnosis.explaining.explanation import Gate
from balancer.diagnosis.explaining.limits import rate_text, size_text
from balancer.diagnosis.explaining.secrecy import HIDDEN
from balancer.diagnosis.explaining.tokens import kind_of, token_gate
from balancer.errors import BODY_TOO_LARGE, CLIENT_DENIED, LOGIN_REQUIRED, TOKEN_REQUIRED
from balancer.proxy.gates.password_gate import credentials_of
from balancer.proxy.gates.rate_limit_gate import key_getter
from balancer.proxy.gates.route_gates import GateSettings, Networks, gate_order
from balancer.routing.readings import remove_dot_segments
from balancer.routing.values import RequestValues, Text, unescaped

NETWORKS_MAX: Final = 4  # the text lists at most this number of networks for `allow`, and as many for `deny`


class RouteGates:
    """The gates of a route at a listener. `service` has the settings of its login service, or is None."""

    def __init__(self, case: Case, listener: model.Listener, route: model.Route) -> None:
        self._case = case
        self._order = gate_order(listener, route)
        self._function = route.python
        self._strict = listener.ambiguous_path == "reject"
        self.service = next((each for each in self._order if isinstance(each, model.ForwardAuth)), None)

    def check(self, request: RequestValues, *, preflight: bool = False) -> None:
        """Add the gates to the explanation, up to the first one that refuses. Raises RefusalError.

        A login sets the user of `request`. A `preflight` request needs no login.
        """
        exemption = "a CORS preflight request needs no login" if preflight else None
        for settings in self._order:
            if isinstance(settings, Networks):
                if settings.replace_login and preflight:
                    continue
                gate = _networks(settings, request.view.address)
                if settings.replace_login and gate.verdict == "passes":
                    exemption = "a client in an allowed network needs no login"
            elif isinstance(settings, model.RateLimit):
                gate = self._rate(settings, request)
            elif exemption is not None:
                if not preflight:
                    request.user = b""
                gate = _skipped(settings, exemption)
            elif isinstance(settings, model.TokenLogins):
                gate = token_gate(self._case, settings, request)
            elif isinstance(settings, model.BasicAuth):
                gate = _password(settings, request)
            else:
                self._case.found.gates.extend(self._login_services(settings, request))
                continue
            self._case.found.gates.append(gate)
            if gate.verdict == "refuses":
                raise _refusal(settings)
        if self._function is not None and not preflight:
            self._case.found.gates.append(_function(self._function, request))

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

    def _login_services(self, first: model.ForwardAuth, request: RequestValues) -> list[Gate]:
        if self._strict:
            remove_dot_segments(request.head)
        names_user = any(service.user is not None or service.copy_headers for service in first.chain)
        request.user = (self._case.asked.user or "").encode("utf-8") if names_user else b""
        gates = []
        for service in first.chain:
            path = service.path.partition("?")[0]  # the query may contain a key
            text = f"passes if the login service in the pool {service.pool} answers GET {path} with 2xx"
            gates.append(Gate(kind="forward_auth", verdict="assumed", text=text))
        return gates


def _function(function: model.Function, request: RequestValues) -> Gate:
    if function.body is not None and request.head.length > function.body:
        raise RefusalError(BODY_TOO_LARGE, f"Content-Length is over python.body, which is {size_text(function.body)}")
    choice = f", or choose among the pools {', '.join(function.pools)}" if function.pools else ""
    text = f"{function.label} decides: it may answer itself{choice}; what follows applies if it returns None"
    return Gate(kind="python", verdict="assumed", text=text)


def _skipped(login: GateSettings, text: str) -> Gate:
    if isinstance(login, model.TokenLogins):
        return Gate(kind=kind_of(login.each[0]), verdict="skipped", text=text)
    return Gate(
        kind="basic_auth" if isinstance(login, model.BasicAuth) else "forward_auth", verdict="skipped", text=text
    )


def _password(login: model.BasicAuth, request: RequestValues) -> Gate:
    realm = f"realm {shown(login.realm)}"
    name, _ = credentials_of(request.head)
    if not name:
        text = f"{realm} needs a name and a password; --user NAME shows the way after the login"
        return Gate(kind="basic_auth", verdict="refuses", text=text)
    request.user = name
    text = f"{realm}: passes if {shown(name.decode('utf-8', 'backslashreplace'))} sends the right password"
    return Gate(kind="basic_auth", verdict="assumed", text=text)


def _refusal(settings: GateSettings) -> RefusalError:
    if isinstance(settings, model.TokenLogins):
        return RefusalError(TOKEN_REQUIRED, "the client must log in", b"WWW-Authenticate: Bearer\r\n")
    if not isinstance(settings, model.BasicAuth):
        return RefusalError(CLIENT_DENIED, "the client may not use this route")
    realm = settings.realm.replace("\\", "\\\\").replace('"', '\\"').encode("utf-8")
    challenge = b'WWW-Authenticate: Basic realm="%b", charset="UTF-8"\r\n' % realm
    return RefusalError(LOGIN_REQUIRED, "the client must log in", challenge)


def _networks(networks: Networks, client: str) -> Gate:
    part = networks.part
    lists = (f"{key} {_networks_text(items)}" for key, items in (("allow", part.allow), ("deny", part.deny)) if items)
    source = f"{'route' if isinstance(part, model.Route) else 'listener'}: {'; '.join(lists)}"
    name = client or "unix"
    if networks.clients.admits(client):
        return Gate(kind="networks", verdict="passes", text=f"{name} is allowed ({source})")
    if networks.replace_login:
        return Gate(kind="networks", verdict="skipped", text=f"{name} is not allowed, but may log in ({source})")
    return Gate(kind="networks", verdict="refuses", text=f"{name} is not allowed ({source})")


def _networks_text(networks: Sequence[str]) -> str:
    more = len(networks) - NETWORKS_MAX
    return ", ".join(networks[:NETWORKS_MAX]) + (f" and {more:,} more" if more > 0 else "")
