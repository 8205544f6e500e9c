"""The gates of a route: what a request must pass before the action of the route begins, such as rate limits and logins.

`gate_order` is the only list of them. The workers' gates, the guards and `balancer explain` are derived from it. A
request that one gate refuses never reaches the later gates.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from http import HTTPStatus

from balancer.config import model
from balancer.config.guarded_paths.identity_headers import replaced_credentials
from balancer.config.model.access_rules import AddressLists, access_rules, address_lists, knows_visitors
from balancer.config.model.claim_uses import receiving_pools
from balancer.config.model.listeners import LoginSettings, forward_auth_of, logins_of
from balancer.config.model.value_names import needs_login
from balancer.proxy.exchange.route_plan import Gate
from balancer.proxy.gates.forward_auth_gate import ForwardAuthGate
from balancer.proxy.gates.gate import AccessRule, GateSources, Login
from balancer.proxy.gates.identity_gate import IdentityGate
from balancer.proxy.gates.network_gate import LoginGate
from balancer.proxy.gates.network_rules import Exemption, Networks, network_rules
from balancer.proxy.gates.password_gate import PasswordGate, users_of
from balancer.proxy.gates.private_gate import PrivateGate
from balancer.proxy.gates.rate_limit_gate import limit_gate
from balancer.routing.guards import Guards, depends_on_client, has_only_path_and_host
from balancer.routing.networks import AccessList

type GateSettings = AccessRule | model.RateLimit | LoginSettings | model.Function


def gate_order(listener: model.Listener, route: model.Route) -> list[GateSettings]:
    """Return the settings of each gate of a route. Rate limits by user need the login, so they follow it."""
    rules = access_rules(listener, route)
    logins = rules.logins
    # A table of the name in a password is known before the check, and a limit by it slows down guessing.
    maps = listener.maps if any(isinstance(login, model.TokenLogins) for login in logins) else {}
    limits = request_limits(listener, route)
    possible: list[GateSettings | None] = [
        *network_rules(rules),
        *(limit for limit in limits if not needs_login(limit.by, maps)),
        *logins,
        *(limit for limit in limits if needs_login(limit.by, maps)),
        route.python,
    ]
    return [settings for settings in possible if settings is not None]


def guards_of(listener: model.Listener, route: model.Route, *, has_scripts: bool = False) -> Guards:
    """Return what a route demands of its clients, in a form that can be compared with that of other routes."""
    order = gate_order(listener, route)
    answers = isinstance(route.action, model.RespondAction | model.RedirectAction)
    by_client = answers and depends_on_client(route.match, listener.maps)
    refuses = _refuses(route, by_client)
    return Guards(
        name=route.name,
        match=route.match,
        action=route.action,
        rewrite=route.rewrite,
        checks=tuple(_checks(order)),
        has_files=has_scripts or isinstance(route.action, model.FilesAction),
        is_personal=any(isinstance(each, LoginSettings | model.Function) for each in order),
        has_allowlist=has_allowlist(listener, route),
        answers=answers,
        refuses=refuses,
        refuses_all=refuses and has_only_path_and_host(route.match, listener.maps),
    )


def _checks(order: list[GateSettings]) -> Iterator[object]:
    """Yield each demand apart, so that a route that adds one has all checks of a route that does not."""
    # A login from which some networks are exempt is another check than the same login for everybody.
    exempt = next((each for each in order if isinstance(each, Exemption)), None)
    for settings in order:
        if isinstance(settings, Networks):
            yield from AddressLists(settings.allow, settings.deny).demands()
        elif isinstance(settings, LoginSettings):
            kept = [] if exempt is None else _questions(exempt.instead_of(settings))
            for question in _questions(settings):
                yield question, None if exempt is None or question in kept else exempt.lists
        elif settings is not exempt:
            yield settings


def _questions(login: LoginSettings | None) -> list[object]:
    if isinstance(login, model.ForwardAuth):
        return [service.question for service in login.chain]
    return [] if login is None else [login]


def _refuses(route: model.Route, by_client: bool) -> bool:
    """A redirect or a page for only some clients is a refusal too, such as a redirect to a login form."""
    if isinstance(route.action, model.RespondAction) and route.action.status >= HTTPStatus.BAD_REQUEST:
        return not route.action.internal
    return by_client


def request_limits(listener: model.Listener, route: model.Route) -> list[model.RateLimit]:
    limits = () if route.unlimited else dict.fromkeys((*listener.rate_limits, *route.rate_limits))
    return [limit for limit in limits if not limit.of_connections]


def required_networks(listener: model.Listener, route: model.Route) -> tuple[AccessList, ...]:
    """Return the lists that a client must pass before it may log in at a route."""
    required, _ = address_lists(listener, route, has_login=True)
    return tuple(Networks(*each).clients for each in required)


def has_allowlist(listener: model.Listener, route: model.Route) -> bool:
    """Whether an allowlist admits only some of the visitors that a cache in front may have."""
    return knows_visitors(listener) and any(each.is_allowlist for each in access_rules(listener, route).required)


def has_private_responses(listener: model.Listener, route: model.Route) -> bool:
    return route.python is not None or bool(logins_of(listener, route)) or has_allowlist(listener, route)


def gates_of(listener: model.Listener, route: model.Route, sources: GateSources) -> tuple[Gate, ...]:
    gates: list[Gate] = []
    exempt: Exemption | None = None
    identity = _identity_gate(listener, route, sources)
    for settings in gate_order(listener, route):
        if isinstance(settings, Exemption):
            exempt = settings
        elif isinstance(settings, AccessRule):
            gates.append(settings.gate())
        elif isinstance(settings, model.RateLimit):
            gates.append(limit_gate(settings))
        elif not isinstance(settings, model.Function):  # `Exchange.act` asks the function
            gate_for = partial(_login_gate, sources=sources, identity=identity, listener=listener, route=route)
            kept = settings if exempt is None else exempt.instead_of(settings)
            if exempt is None or kept == settings:
                gates.append(gate_for(settings))
            else:
                lists = tuple(each.clients for each in exempt.lists)
                gates.append(LoginGate(lists, gate_for(settings), None if kept is None else gate_for(kept)))
    if sources.protection.beside_client_guard and not has_private_responses(listener, route):
        gates.append(PrivateGate())
    return tuple(gates) if identity is None else (*gates, identity)


def _identity_gate(listener: model.Listener, route: model.Route, sources: GateSources) -> IdentityGate | None:
    if not sources.protection.identity_headers or (route.python is None and not receiving_pools(listener, route)):
        return None
    cookies = () if sources.logins is None else sources.logins.cookie_names
    return IdentityGate(sources.protection.identity_headers | replaced_credentials(listener, route), cookies)


def _login_gate(
    settings: LoginSettings,
    sources: GateSources,
    identity: IdentityGate | None,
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
    passwords = (login for login in logins_of(listener, route) if isinstance(login, model.BasicAuth))
    return (partial(users_of, login, files) for login in passwords)


def gate_files(listener: model.Listener, route: model.Route) -> list[str]:
    """Return the paths of the files that the gates of a route use, and the key of its function."""
    login = route.basic_auth or listener.basic_auth
    paths = [] if login is None or login.file is None else [login.file]
    return paths if route.python is None else [*paths, route.python.key]


def gate_pools(listener: model.Listener, route: model.Route) -> list[str]:
    """Return the names of the pools that the gates of a route use."""
    service = forward_auth_of(listener, route)
    return [] if service is None else service.pools
