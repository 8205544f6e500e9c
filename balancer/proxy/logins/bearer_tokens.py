"""Finds the token of a request (RFC 6750), and verifies one that is not known yet."""

from collections.abc import Collection, Mapping
from typing import Final

from balancer.clock import wall
from balancer.config.model import Jwt
from balancer.errors import LOGINS_BUSY, PROVIDER_UNAVAILABLE, TOKEN_INVALID
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.logins.claims import EarlyError, TokenError, valid_until
from balancer.protocols.logins.signatures import KeysError, SignatureError, UnknownKeyError
from balancer.proxy.logins.identities import Identities, Identity
from balancer.proxy.logins.providers import Providers
from balancer.proxy.logins.sessions import cookies_of
from balancer.proxy.logins.verifier import Verifier, identity_of

INVALID_SECONDS: Final = 2.0  # programs repeat a refused token, but an early one becomes valid
_SEVERAL: Final = b"\0"  # stands for several tokens, of which a backend might read another one than we do


class BearerTokens:
    def __init__(self, login: Jwt, providers: Providers, files: Mapping[str, bytes], named: Collection[str]) -> None:
        self._login = login
        self._named = named
        self._providers = providers
        self._identities: Identities = providers.identities
        self._verifier = Verifier(login, providers, files)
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

    async def verify(self, token: bytes, client: str, may_renew: bool = True) -> Identity:
        await self._verifier.prepare()
        if not await self._providers.turns.wait(client):
            return Identity(0.0, LOGINS_BUSY)
        if (known := self.known(token)) is not None:  # another request has brought the same token
            return known
        try:
            identity = self._identify(token)
        except KeysError as error:
            return Identity(0.0, PROVIDER_UNAVAILABLE, str(error))
        except TokenError as error:
            if isinstance(error, EarlyError):
                self._providers.report(self._login, "clock", str(error))
            may_renew = may_renew and isinstance(error, SignatureError)
            if may_renew and await self._verifier.renew(wait=isinstance(error, UnknownKeyError)):
                return await self.verify(token, client, False)
            identity = Identity(wall() + INVALID_SECONDS, TOKEN_INVALID, str(error))
        self._identities.put((self, b"", token), identity)
        return identity

    def _identify(self, token: bytes) -> Identity:
        if token == _SEVERAL:
            raise TokenError("the request has several tokens, expected one")
        claims, login = self._verifier.verify(token), self._login
        return identity_of(claims, login, self._named, valid_until(claims, login, login.audiences, wall()))
