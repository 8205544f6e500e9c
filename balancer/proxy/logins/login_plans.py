"""Makes the gates of `jwt` and `oidc` for a configuration. Routes with equal settings share their known tokens."""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from balancer.config import model
from balancer.config.model.claim_uses import NO_ROUTE, claims_by_route, named_claims
from balancer.config.model.sticky import SHARED_SECRET, secrets_in
from balancer.config.model.tokens import all_logins, token_logins
from balancer.protocols.logins.cookies import Cookies
from balancer.proxy.logins.bearer_tokens import BearerTokens
from balancer.proxy.logins.code_flow import CodeFlow
from balancer.proxy.logins.providers import Providers
from balancer.proxy.logins.sessions import Sessions
from balancer.proxy.logins.token_gate import TokenGate
from balancer.proxy.logins.verifier import Verifier


class Settings(msgspec.Struct, frozen=True):
    """All that the gates depend on. While it stays equal, a reload keeps them."""

    logins: dict[bytes, model.Jwt | model.Oidc]
    files: dict[str, bytes]
    named: frozenset[str]  # the claims in texts
    route_claims: dict[tuple[str, str], frozenset[str]]  # the part of `named` for each listener and route
    session_claims: dict[bytes, set[str]]  # the same for all routes of an `oidc`
    hosts: dict[bytes, set[str]]  # of the routes of each `oidc` with `callback_url`


def settings_of(config: model.Config, files: Mapping[str, bytes]) -> Settings:
    logins = {_key(login): login for login in all_logins((*config.listeners, *config.routes))}
    paths = [login.provider.keys_file for login in logins.values()]
    paths += [login.secret_file or SHARED_SECRET for login in logins.values() if isinstance(login, model.Oidc)]
    contents = {path: files[path] for path in paths if path is not None}
    named = named_claims(config)
    route_claims = claims_by_route(config) if named else {}
    session_claims: dict[bytes, set[str]] = {}
    hosts: dict[bytes, set[str]] = {}
    for oidc, place, names in _uses_of_oidc(config):
        session_claims.setdefault(_key(oidc), set()).update(route_claims.get(place, ()))
        if oidc.callback_url:
            hosts.setdefault(_key(oidc), set()).update(names)
    return Settings(logins, contents, named, route_claims, session_claims, hosts)


def _uses_of_oidc(config: model.Config) -> Iterator[tuple[model.Oidc, tuple[str, str], Sequence[str]]]:
    """Yield each use with the names of its listener and route, and with its hosts."""
    routes = {route.name: route for route in config.routes}
    for listener in config.listeners:
        if listener.oidc is not None:
            yield listener.oidc, (listener.name, NO_ROUTE), ()
        for name in (*listener.routes, *listener.plain_routes):
            logins = token_logins(listener, routes[name])
            if logins is not None and logins.oidc is not None:
                yield logins.oidc, (listener.name, name), routes[name].match.hosts


def _client(login: model.Oidc) -> tuple[str, str]:
    return login.provider.issuer, login.client_id


def _key(settings: object) -> bytes:
    return msgspec.json.encode(settings)


class LoginPlans:
    def __init__(self, settings: Settings, providers: Providers) -> None:
        """Raises ValueError for a file that cannot be used."""
        self.settings = settings
        self._tokens: dict[bytes, BearerTokens] = {}
        self._providers = providers
        self._verifiers: dict[bytes, Verifier] = {}
        self._sessions: dict[tuple[bytes, frozenset[str]], Sessions] = {}
        self._flows: dict[bytes, CodeFlow] = {}
        self.cookie_names: list[bytes] = []
        clients: dict[object, list[model.Oidc]] = {}
        for key, login in settings.logins.items():
            if isinstance(login, model.Jwt):
                self._verifiers[key] = Verifier(login, providers, settings.files)
            else:
                client = _client(login), login.cookie_domain, login.secret_file
                clients.setdefault(client, []).append(login)
        for logins in clients.values():
            self._add_client(logins, providers)

    def _add_client(self, logins: Sequence[model.Oidc], providers: Providers) -> None:
        files = self.settings.files
        path = logins[0].secret_file or SHARED_SECRET
        claims = {name for login in logins for name in self.settings.session_claims.get(_key(login), ())}
        if not secrets_in(files[path]):
            raise ValueError(f"{path} is empty; `openssl rand -hex 32` makes a secret")
        cookies = Cookies(logins, files[path], claims, self.cookie_names)
        self.cookie_names.append(cookies.plain_name)
        for login in logins:
            hosts = self.settings.hosts.get(_key(login), ())
            self._flows[_key(login)] = CodeFlow(login, cookies, providers, files, hosts)

    def flow(self, login: model.Oidc) -> CodeFlow:
        return self._flows[_key(login)]

    def token_gate(self, logins: model.TokenLogins, place: tuple[str, str]) -> TokenGate:
        """`place` has the names of the listener and the route."""
        tokens = None if logins.jwt is None else self._tokens_for(logins.jwt, logins.oidc)
        if logins.oidc is None:
            return TokenGate(tokens, None, None)
        flow = self.flow(logins.oidc)
        claims = self.settings.route_claims.get(place, frozenset())
        key = _key(logins.oidc), claims
        if key not in self._sessions:
            self._sessions[key] = Sessions(logins.oidc, flow.cookies, self._providers.identities, claims)
        return TokenGate(tokens, self._sessions[key], flow)

    def _tokens_for(self, login: model.Jwt, beside: model.Oidc | None) -> BearerTokens:
        key = _key((login, beside))
        if key not in self._tokens:
            clients = [flow.login for flow in self._flows.values()]
            if beside is not None:  # the wider rule of another route must not open this one
                clients = [beside, *(each for each in clients if _client(each) != _client(beside))]
            verifiers = {each.provider.issuer: self._verifiers[_key(each)] for each in login.per_issuer}
            self._tokens[key] = BearerTokens(login, verifiers, self._providers, self.settings.named, clients)
        return self._tokens[key]
