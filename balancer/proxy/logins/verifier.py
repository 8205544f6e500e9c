"""Verifies tokens with the present keys of a provider, and turns their claims into an identity."""

from collections.abc import Collection, Mapping

from balancer.config.model import TokenLogin
from balancer.errors import USER_DENIED
from balancer.protocols.logins.claims import Claims, check_issuer, denial, text_of, trusted
from balancer.protocols.logins.signatures import KeysError, KeySet, UnknownKeyError, unverified_claims
from balancer.proxy.logins.identities import Identity
from balancer.proxy.logins.providers import Providers
from balancer.routing.values import for_header


class Verifier:
    def __init__(self, login: TokenLogin, providers: Providers, files: Mapping[str, bytes]) -> None:
        """Raises ValueError if `keys_file` has no usable key."""
        self._login = login
        self._providers = providers
        self._path = path = login.provider.keys_file
        self._content = b""  # of the last key set that was read
        self._problem = ""
        try:
            self._keys = None if path is None else KeySet(files[path], is_file=True)
        except KeysError as error:
            raise ValueError(f"{path}: {error}") from None

    async def prepare(self) -> None:
        """Wait for the first keys, or for the news that there are none."""
        if self._path is None and not self._providers.state(self._login.provider).keys:
            await self._providers.ask(self._login.provider)

    async def renew(self, *, wait: bool = True) -> bool:
        """Return whether there are newer keys."""
        if self._path is not None:
            return False
        before, providers, provider = self._content, self._providers, self._login.provider
        for _ in range(2 if providers.is_renewing(provider) else 1):  # a fetch under way can miss the new key
            renewed = providers.ask(provider, renew=True)
            if wait:
                await renewed
            if providers.state(provider).keys != before:
                return True
        return False

    def verify(self, token: bytes) -> Claims:
        """Raises TokenError, or KeysError if there are no keys."""
        state = self._providers.state(self._login.provider)
        if state.keys and state.keys != self._content:
            self._content = state.keys
            try:
                self._keys = KeySet(state.keys, is_file=False)
            except KeysError as error:  # the provider has withdrawn the old keys
                self._keys, self._problem = None, str(error)
        if self._keys is None:
            if self._problem:
                self._providers.report(self._login, "keys", self._problem)
            raise KeysError(self._problem or state.error)
        try:
            return self._keys.verify(token)
        except UnknownKeyError:
            check_issuer(unverified_claims(token), self._login)  # a foreign token must not wait for new keys
            raise


def identity_of(claims: Claims, login: TokenLogin, named: Collection[str], until: float, denied: str = "") -> Identity:
    """`named` are the claims that texts of the configuration contain. `denied` is the refusal of another rule."""
    reason = denial(claims, login) or denied
    usable = trusted(claims, login)

    def value(name: str) -> bytes:
        # Without its control characters or outer spaces, a name could be that of another user.
        text = text_of(usable, name).encode()
        return text if for_header(text) == text else b""

    identity = Identity(until, USER_DENIED if reason else None, reason)
    identity.user = value(login.user)
    identity.claims = {name: value(name) for name in named}
    fields = ((field.encode("ascii"), value(name)) for field, name in login.headers.items())
    identity.lines = b"".join(b"\r\n%b: %b" % (field, text) for field, text in fields if text)
    return identity
