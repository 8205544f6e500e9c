"""Makes the gates of `jwt` and `oidc` for a configuration. Routes with equal settings share their known tokens."""

from collections.abc import Mapping, Sequence

import msgspec

from balancer.config import model
from balancer.config.model.identity_fields import fields_by_pool, named_claims, receiving_pools
from balancer.config.model.sticky import SHARED_SECRET, secrets_in
from balancer.config.model.tokens import all_logins
from balancer.protocols.logins.cookies import Cookies
from balancer.proxy.logins.bearer_tokens import BearerTokens
from balancer.proxy.logins.code_flow import CodeFlow
from balancer.proxy.logins.identity_gate import IdentityGate
from balancer.proxy.logins.providers import Providers
from balancer.proxy.logins.sessions import Sessions
from balancer.proxy.logins.token_gate import TokenGate


class Settings(msgspec.Struct, frozen=True):
    """All that the gates depend on. While it stays equal, a reload keeps them."""

    logins: dict[bytes, model.Jwt | model.Oidc]
    files: dict[str, bytes]
    named: frozenset[str]  # the claims in texts
    fields: dict[str, set[str]]  # by pool: the fields that name the user on any route to it


def settings_of(config: model.Config, files: Mapping[str, bytes]) -> Settings:
    logins = {_key(login): login for login in all_logins((*config.listeners, *config.routes))}
    paths = [login.provider.keys_file for login in logins.values()]
    paths += [login.secret_file or SHARED_SECRET for login in logins.values() if isinstance(login, model.Oidc)]
    return Settings(
        logins, {path: files[path] for path in paths if path is not None}, named_claims(config), fields_by_pool(config)
    )


def _key(settings: object) -> bytes:
    return msgspec.json.encode(settings)


class LoginPlans:
    def __init__(self, settings: Settings, providers: Providers) -> None:
        """Raises ValueError for a file that cannot be used."""
        self.settings = settings
        self._tokens: dict[bytes, BearerTokens] = {}
        self._sessions: dict[bytes, Sessions] = {}
        self._flows: dict[bytes, CodeFlow] = {}
        self._cookie_names: list[bytes] = []
        clients: dict[object, list[model.Oidc]] = {}
        for key, login in settings.logins.items():
            if isinstance(login, model.Jwt):
                self._tokens[key] = BearerTokens(login, providers, settings.files, settings.named)
            else:
                client = login.provider.issuer, login.client_id, login.cookie_domain, login.secret_file
                clients.setdefault(client, []).append(login)
        for logins in clients.values():
            self._add_client(logins, providers)

    def _add_client(self, logins: Sequence[model.Oidc], providers: Providers) -> None:
        files, claims, path = self.settings.files, self.settings.named, logins[0].secret_file or SHARED_SECRET
        if not secrets_in(files[path]):
            raise ValueError(f"{path} is empty; `openssl rand -hex 32` makes a secret")
        cookies = Cookies(logins, files[path], claims, self._cookie_names)
        self._cookie_names.append(cookies.plain_name)
        for login in logins:
            self._sessions[_key(login)] = Sessions(login, cookies, providers.identities, claims)
            self._flows[_key(login)] = CodeFlow(login, cookies, providers, files)

    def token_gate(self, logins: model.TokenLogins) -> TokenGate:
        jwt, oidc = _key(logins.jwt), _key(logins.oidc)
        return TokenGate(self._tokens.get(jwt), self._sessions.get(oidc), self._flows.get(oidc))

    def identity_gate(self, listener: model.Listener, route: model.Route) -> IdentityGate | None:
        pools = receiving_pools(listener, route)
        fields = {name for pool in pools for name in self.settings.fields.get(pool, ())}
        return IdentityGate(fields, self._cookie_names) if fields or (pools and self._cookie_names) else None
