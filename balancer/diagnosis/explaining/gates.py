"""Describes the gates of a route and their verdicts for one client, in the order of `proxy.gates.route_gates`.

Invariant: no password is checked, no login service is asked, and no rate limit counts the request. So an explanation
does not show which users exist, and cannot be used to guess passwords.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from balancer.config import model
from balancer.config.model.value_names import is_known, named
from balancer.config.schema.scalars import shown
from balancer.diagnosis.explaining.case import Case, RefusalError
from balancer.diagnosis.explaining.explanation import Gate
from balancer.diagnosis.explaining.limits import rate_text
from balancer.diagnosis.explaining.secrecy import HIDDEN
from balancer.errors import CLIENT_DENIED, LOGIN_REQUIRED
from balancer.proxy.gates.network_gate import clients_of, one_is_enough, part_with_networks
from balancer.proxy.gates.password_gate import credentials_of
from balancer.proxy.gates.rate_limit_gate import key_getter
from balancer.routing.values import RequestValues, Text, unescaped

NETWORKS_MAX: Final = 4  # the text lists at most this number of networks for `allow`, and as many for `deny`


class RouteGates:
    """The gates of a route at a listener. `service` has the settings of its login service, or is None."""

    def __init__(self, case: Case, listener: model.Listener, route: model.Route) -> None:
        self._listener = listener
        self._route = route
        self._case = case
        password, service = route.basic_auth or listener.basic_auth, route.forward_auth or listener.forward_auth
        self._password = password if password is not None and password.is_on else None
        self.service = service if service is not None and service.pool is not None else None

    def check(self, request: RequestValues, *, preflight: bool = False) -> None:
        """Add the gates to the explanation, up to the first one that refuses. Raises RefusalError.

        A login sets the user of `request`. A `preflight` request needs no login.
        """
        for gate in self._verdicts(request, preflight=preflight):
            self._case.found.gates.append(gate)
            if gate.verdict == "refuses":
                raise self._refusal(gate)

    def _refusal(self, gate: Gate) -> RefusalError:
        if gate.kind == "networks":
            return RefusalError(CLIENT_DENIED, "the client may not use this route")
        assert self._password is not None
        realm = self._password.realm.replace("\\", "\\\\").replace('"', '\\"').encode("utf-8")
        challenge = b'WWW-Authenticate: Basic realm="%b", charset="UTF-8"\r\n' % realm
        return RefusalError(LOGIN_REQUIRED, "the client must log in", challenge)

    def _verdicts(self, request: RequestValues, *, preflight: bool) -> Iterator[Gate]:
        listener, route = self._listener, self._route
        limits = () if route.unlimited else dict.fromkeys((*listener.rate_limits, *route.rate_limits))
        of_requests = [limit for limit in limits if not limit.of_connections]
        has_login = self._password is not None or self.service is not None
        either = has_login and one_is_enough(listener, route)
        networks = self._networks(request.view.address, either=either)
        if networks is not None and not (either and preflight):
            yield networks
        yield from (self._rate(limit, request) for limit in of_requests if "user" not in named(limit.by))
        if preflight:
            yield from self._without_login("a CORS preflight request needs no login")
        elif either and networks is not None and networks.verdict == "passes":
            request.user = b""
            yield from self._without_login("a client in an allowed network needs no login")
        else:
            yield from self._logins(request)
        yield from (self._rate(limit, request) for limit in of_requests if "user" in named(limit.by))

    def _networks(self, client: str, *, either: bool) -> Gate | None:
        """`either` means that an allowed network and a login are alternatives (`satisfy: any`)."""
        part = part_with_networks(self._listener, self._route)
        clients = clients_of(self._listener, self._route)
        if clients is None or (either and not part.allow):
            return None
        lists = (
            f"{key} {_networks_text(items)}" for key, items in (("allow", part.allow), ("deny", part.deny)) if items
        )
        source = f"{'route' if part is self._route else 'listener'}: {'; '.join(lists)}"
        name = client or "unix"
        if clients.admits(client):
            return Gate(kind="networks", verdict="passes", text=f"{name} is allowed ({source})")
        if either:
            return Gate(kind="networks", verdict="skipped", text=f"{name} is not allowed, but may log in ({source})")
        return Gate(kind="networks", verdict="refuses", text=f"{name} is not allowed ({source})")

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

    def _without_login(self, text: str) -> Iterator[Gate]:
        if self._password is not None:
            yield Gate(kind="basic_auth", verdict="skipped", text=text)
        if self.service is not None:
            yield Gate(kind="forward_auth", verdict="skipped", text=text)

    def _logins(self, request: RequestValues) -> Iterator[Gate]:
        if self._password is not None:
            realm = f"realm {shown(self._password.realm)}"
            name, _ = credentials_of(request.head)
            if not name:
                text = f"{realm} needs a name and a password; --user NAME shows the way after the login"
                yield Gate(kind="basic_auth", verdict="refuses", text=text)
                return
            request.user = name
            text = f"{realm}: passes if {shown(name.decode('utf-8', 'backslashreplace'))} sends the right password"
            yield Gate(kind="basic_auth", verdict="assumed", text=text)
        service = self.service
        if service is not None:
            names_user = service.user is not None or bool(service.copy_headers)
            request.user = (self._case.asked.user or "").encode("utf-8") if names_user else b""
            path = service.path.partition("?")[0]  # the query may contain a key
            text = f"passes if the login service in the pool {service.pool} answers GET {path} with 2xx"
            yield Gate(kind="forward_auth", verdict="assumed", text=text)


def _networks_text(networks: Sequence[str]) -> str:
    more = len(networks) - NETWORKS_MAX
    return ", ".join(networks[:NETWORKS_MAX]) + (f" and {more:,} more" if more > 0 else "")
