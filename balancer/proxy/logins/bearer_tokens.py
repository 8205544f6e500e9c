"""Finds the token of a request (RFC 6750), and verifies one that is not known yet."""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from balancer.clock import wall
from balancer.config.model import Jwt, Oidc
from balancer.errors import LOGINS_BUSY, PROVIDER_UNAVAILABLE, TOKEN_INVALID
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.logins.claims import EarlyError, TokenError, client_denial, shown, valid_until
from balancer.protocols.logins.signatures import KeysError, SignatureError, UnknownKeyError, unverified_claims
from balancer.proxy.logins.identities import Identities, Identity
from balancer.proxy.logins.providers import Providers
from balancer.proxy.logins.sessions import cookies_of
from balancer.proxy.logins.verifier import Verifier, identity_of

INVALID_SECONDS: Final = 2.0  # programs repeat a refused token, but an early one becomes valid
_SEVERAL: Final = b"\0"  # stands for several tokens, of which a backend might read another one than we do


class BearerTokens:
    """`verifiers` has one for each issuer of `login`. The rules of `clients` apply to their own tokens."""

    def __init__(
        self,
        login: Jwt,
        verifiers: Mapping[str, Verifier],
        providers: Providers,
        named: Collection[str],
        clients: Sequence[Oidc],
    ) -> None:
        self._logins = {each.provider.issuer: each for each in login.per_issuer}
        self._verifiers = verifiers
        self._clients = clients
        self._named = named
        self._providers = providers
        self._identities: Identities = providers.identities
        self._field = login.from_header.lower().encode("ascii")
        self._cookie = b"" if login.from_cookie is None else f"{login.from_cookie}=".encode("ascii")

    def token_of(self, head: RequestHead) -> bytes:
        """Return b"" if the request has none."""
        fields = head.field(self._field)
        if len(fields) > 1:
            return _SEVERAL
        if fields:
            field = fields[0]
            if field[:7].lower() == b"bearer ":
                return field[7:].lstrip(b" ")
            return b"" if self._field == b"authorization" else field
        cookies = cookies_of(head, self._cookie) if self._cookie else []
        return _SEVERAL if len(cookies) > 1 else b"".join(cookies)

    def known(self, token: bytes) -> Identity | None:
        return self._identities.get((self, b"", token), wall())

    async def verify(self, token: bytes, client: str) -> Identity:
        # Reading the issuer takes time too.
        if len(self._logins) > 1 and not await self._providers.turns.wait(client):
            return Identity(0.0, LOGINS_BUSY)
        login = self._login_for(token)
        if login is not None:
            return await self._verify(login, token, client, True)
        reason = f"the token is no JWT whose claim `iss` is one of {shown(list(self._logins))}"
        identity = Identity(wall() + INVALID_SECONDS, TOKEN_INVALID, reason)
        self._identities.put((self, b"", token), identity)
        return identity

    def _login_for(self, token: bytes) -> Jwt | None:
        if len(self._logins) == 1:
            return next(iter(self._logins.values()))
        try:
            issuer = unverified_claims(token).get("iss")
        except TokenError:
            return None
        return self._logins.get(issuer) if isinstance(issuer, str) else None

    async def _verify(self, login: Jwt, token: bytes, client: str, may_renew: bool) -> Identity:
        verifier = self._verifiers[login.provider.issuer]
        await verifier.prepare()
        if not await self._providers.turns.wait(client):
            return Identity(0.0, LOGINS_BUSY)
        if (known := self.known(token)) is not None:  # another request has brought the same token
            return known
        try:
            identity = self._identify(login, token)
        except KeysError as error:
            return Identity(0.0, PROVIDER_UNAVAILABLE, str(error))
        except TokenError as error:
            if isinstance(error, EarlyError):
                self._providers.report(login, "clock", str(error))
            may_renew = may_renew and isinstance(error, SignatureError)
            if may_renew and await verifier.renew(wait=isinstance(error, UnknownKeyError)):
                return await self._verify(login, token, client, False)
            identity = Identity(wall() + INVALID_SECONDS, TOKEN_INVALID, str(error))
        self._identities.put((self, b"", token), identity)
        return identity

    def _identify(self, login: Jwt, token: bytes) -> Identity:
        if token == _SEVERAL:
            raise TokenError("the request has several tokens, expected one")
        claims = self._verifiers[login.provider.issuer].verify(token)
        until = valid_until(claims, login, login.audiences, wall())
        return identity_of(claims, login, self._named, until, client_denial(claims, login, self._clients))
