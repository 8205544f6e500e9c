"""The gates of a route: what a request must pass before the action of the route begins, such as rate limits and logins.

`gate_order` decides which gates a route has, and in which order. Workers build their gates from it, and `balancer
explain` describes it. A request that one gate refuses never reaches the later gates.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from balancer.config import model
from balancer.config.model.tokens import token_logins
from balancer.config.model.value_names import needs_login
from balancer.proxy.exchange.route_plan import Gate
from balancer.proxy.gates.forward_auth_gate import ForwardAuthGate
from balancer.proxy.gates.gate import GateSources, Login
from balancer.proxy.gates.network_gate import LoginGate, NetworkGate, clients_of, one_is_enough, part_with_networks
from balancer.proxy.gates.password_gate import PasswordGate, users_of
from balancer.proxy.gates.rate_limit_gate import limit_gate
from balancer.routing.guards import Guards, depends_on_client, has_only_path_and_host
from balancer.routing.networks import AccessList

if TYPE_CHECKING:
    from balancer.proxy.logins.identity_gate import IdentityGate


class Networks(NamedTuple):
    """The `allow` and `deny` of `part`. With `replace_login`, they refuse nobody, and `clients` need no login."""

    part: model.Listener | model.Route
    clients: AccessList
    replace_login: bool


GateSettings: TypeAlias = Networks | model.RateLimit | model.TokenLogins | model.BasicAuth | model.ForwardAuth


def gate_order(listener: model.Listener, route: model.Route) -> list[GateSettings]:
    """Return the settings of each gate of a route. Rate limits by user need the login, so they come last."""
    tokens = token_logins(listener, route)
    # A table of the name in a password is known before the check, and a limit by it slows down guessing.
    maps = {} if tokens is None else listener.maps
    logins = _logins(listener, route)
    of_requests = request_limits(listener, route)
    return [
        *_networks(listener, route, replace_login=bool(logins) and one_is_enough(listener, route)),
        *(limit for limit in of_requests if not needs_login(limit.by, maps)),
        *logins,
        *(limit for limit in of_requests if needs_login(limit.by, maps)),
    ]


def guards_of(listener: model.Listener, route: model.Route, *, has_scripts: bool = False) -> Guards:
    """Return what a route demands of its clients, in a form that can be compared with that of other routes."""
    part = part_with_networks(listener, route)
    networks = (part.allow, part.deny) if part.allow or part.deny else None
    logins = _logins(listener, route)
    exempt = networks if logins and one_is_enough(listener, route) else None
    checks: list[object] = [*request_limits(listener, route), *((login, exempt) for login in logins)]
    if networks is not None and exempt is None:
        checks.append(networks)
    if route.python is not None:
        checks.append(route.python)
    answers = isinstance(route.action, model.RespondAction | model.RedirectAction)
    by_client = answers and depends_on_client(route.match, listener.maps)
    refuses = _refuses(route, by_client)
    return Guards(
        name=route.name,
        match=route.match,
        action=route.action,
        rewrite=route.rewrite,
        checks=tuple(checks),
        has_files=has_scripts or isinstance(route.action, model.FilesAction),
        is_personal=bool(logins) or route.python is not None,
        answers=answers,
        refuses=refuses,
        refuses_all=refuses and has_only_path_and_host(route.match, listener.maps),
    )


def _refuses(route: model.Route, by_client: bool) -> bool:
    """A redirect or a page for only some clients is a refusal too, such as a redirect to a login form."""
    if isinstance(route.action, model.RespondAction) and route.action.status >= HTTPStatus.BAD_REQUEST:
        return not route.action.internal
    return by_client


def request_limits(listener: model.Listener, route: model.Route) -> list[model.RateLimit]:
    limits = () if route.unlimited else dict.fromkeys((*listener.rate_limits, *route.rate_limits))
    return [limit for limit in limits if not limit.of_connections]


def _logins(listener: model.Listener, route: model.Route) -> list[GateSettings]:
    possible = token_logins(listener, route), _basic_auth(listener, route), _forward_auth(listener, route)
    return [login for login in possible if login is not None]


def _networks(listener: model.Listener, route: model.Route, *, replace_login: bool) -> list[Networks]:
    part, clients = part_with_networks(listener, route), clients_of(listener, route)
    if clients is None or (replace_login and not part.allow):  # as in nginx, only `allow` replaces a login
        return []
    return [Networks(part, clients, replace_login)]


def _basic_auth(listener: model.Listener, route: model.Route) -> model.BasicAuth | None:
    login = route.basic_auth or listener.basic_auth
    return login if login is not None and login.is_on else None


def _forward_auth(listener: model.Listener, route: model.Route) -> model.ForwardAuth | None:
    service = route.forward_auth or listener.forward_auth
    return service if service is not None and service.pool is not None else None


def required_networks(listener: model.Listener, route: model.Route) -> AccessList | None:
    """Return the clients that may log in at a route, or None if all may."""
    return None if one_is_enough(listener, route) else clients_of(listener, route)


def has_hidden_login(listener: model.Listener, route: model.Route) -> bool:
    """Whether the route has a login that a request can pass without Authorization, unseen by a cache in front."""
    tokens = token_logins(listener, route) or model.TokenLogins()
    if tokens.oidc is not None or _forward_auth(listener, route) is not None:
        return True
    if tokens.jwt is not None and (tokens.jwt.from_cookie or tokens.jwt.from_header.lower() != "authorization"):
        return True
    return bool(tokens.jwt or _basic_auth(listener, route)) and one_is_enough(listener, route)


def gates_of(listener: model.Listener, route: model.Route, sources: GateSources) -> tuple[Gate, ...]:
    gates: list[Gate] = []
    exempt: AccessList | None = None
    identity = None if sources.logins is None else sources.logins.identity_gate(listener, route)
    for settings in gate_order(listener, route):
        if isinstance(settings, model.RateLimit):
            gates.append(limit_gate(settings))
        elif not isinstance(settings, Networks):
            login = _login_gate(settings, sources, identity, listener, route)
            gates.append(login if exempt is None else LoginGate(exempt, login))
        elif settings.replace_login:
            exempt = settings.clients
        else:
            gates.append(NetworkGate(settings.clients))
    return tuple(gates) if identity is None else (*gates, identity)


def _login_gate(
    settings: model.TokenLogins | model.BasicAuth | model.ForwardAuth,
    sources: GateSources,
    identity: "IdentityGate | None",
    listener: model.Listener,
    route: model.Route,
) -> Login:
    if isinstance(settings, model.TokenLogins):
        assert sources.logins is not None
        return sources.logins.token_gate(settings, (listener.name, route.name))
    if isinstance(settings, model.BasicAuth):
        return PasswordGate(users_of(settings, sources.files), settings.realm)
    return ForwardAuthGate(settings, sources.pools, identity, strict=listener.ambiguous_path == "reject")


def slow_parts(
    listener: model.Listener, route: model.Route, files: Mapping[str, bytes]
) -> Iterator[Callable[[], object]]:
    """Return the slow preparation steps for the gates of a route. Run these functions in a thread before calling
    `gates_of`, which then uses their cached results.
    """
    if (login := _basic_auth(listener, route)) is not None:
        yield partial(users_of, login, files)


def gate_files(listener: model.Listener, route: model.Route) -> list[str]:
    """Return the paths of the files that the gates of a route use, and the key of its function."""
    login = route.basic_auth or listener.basic_auth
    paths = [] if login is None or login.file is None else [login.file]
    return paths if route.python is None else [*paths, route.python.key]


def gate_pools(listener: model.Listener, route: model.Route) -> list[str]:
    """Return the names of the pools that the gates of a route use."""
    service = route.forward_auth or listener.forward_auth
    return [] if service is None else service.pools
