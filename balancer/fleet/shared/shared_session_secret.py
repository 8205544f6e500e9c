"""The shared secret of all balancers in a cluster. With it, they accept each other's cookies for sticky sessions.

The first balancer that needs a secret writes its own secret to the cluster, and all other balancers use that secret
from then on. They still accept the cookies that they signed earlier with their own secrets. While the cluster does not
answer, each balancer continues with the secret that it knows.

With a cluster token, the secret is encrypted. A balancer then replaces a plain value by its own secret, which is the
same one in a cluster that moves to a token. So the right to write keys is not enough to choose the secret.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from balancer.admin.changes import ReloadResult
from balancer.client.kv import modified_at, put
from balancer.config.model import Config
from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.saved.session_secret import SECRET, SessionSecret, is_needed
from balancer.fleet.token_watch import TokenWatch

KEY: Final = "/balancer/sessions"
VERSION: Final = 1
EVERY: Final = 30.0
"""Seconds between two reads of the secret. The secret changes only if an operator deletes its key."""


class _Value(msgspec.Struct, frozen=True, omit_defaults=True):
    version: int
    secret: str = ""
    sealed: bytes = b""


class SharedSessionSecret:
    """Makes this balancer use the secret of the cluster. `run` runs until it is cancelled."""

    def __init__(self, link: ClusterLink, token: TokenWatch | None = None) -> None:
        self._token = token or TokenWatch()
        self._link = link
        self._own: SessionSecret | None = None
        self._reapply: Callable[[], Awaitable[ReloadResult]] | None = None
        self._needed = asyncio.Event()
        self._in_use = True  # False if the workers do not have the secret of the cluster yet
        # This mirror has only one key, which is the prefix itself. So the name of this key is empty.
        self._shared = KeyMirror(KEY, "sessions", str, lambda _, value: _secret_of(value, self._token.current))

    def connect(self, own: SessionSecret, reapply: Callable[[], Awaitable[ReloadResult]]) -> None:
        """Set the secret of this balancer, and the function that sends a new secret to the workers."""
        self._own, self._reapply = own, reapply

    def configure(self, config: Config) -> None:
        """Note whether `config` needs a secret. A secret is stored in the cluster as soon as one balancer needs it."""
        if is_needed(config):
            self._needed.set()
        else:
            self._needed.clear()

    async def run(self) -> None:
        """Compare the secret of this balancer with the secret in the cluster again and again, until cancelled."""
        await self._link.keep("sessions", self._follow)

    async def _follow(self, reached: Reached) -> None:
        while True:
            await self._needed.wait()
            if await self._look():
                reached()
                await asyncio.sleep(EVERY)

    async def _look(self) -> bool:
        """Read the secret from the cluster, and use it. If there is none, write the secret of this balancer.

        Returns False if another balancer has written its secret at the same time.
        """
        secret, reapply = self._own, self._reapply
        assert secret is not None, "connect comes first"
        assert reapply is not None
        own = secret.text.split("\n")
        found = await self._link.client.get(KEY)
        token = self._token.current
        if self._token.path is not None and token is None:
            return True
        if found is None or (token is not None and _is_plain(found.value)):
            self._shared.put(KEY.encode(), None)
            return await self._write(own[0], token, 0 if found is None else found.mod_revision)
        self._shared.put(KEY.encode(), found.value)
        shared = self._shared.values.get("")
        if shared is None:
            return True
        if shared != own[0]:
            secret.use(f"{shared}\n{own[0]}")
            self._in_use = False
        if not self._in_use:
            # This can fail, for example if a worker has just died. The next check then tries again.
            self._in_use = (await reapply()).ok
        return True

    async def seal_again(self) -> int:
        """Encrypt the secret again if it has the second token. Returns the number of such values."""
        found = await self._link.client.get(KEY)
        token = self._token.current
        if found is None or token is None:
            return 0
        try:
            secret, is_stale = token.unseal(Purpose.SESSIONS, KEY, decode(found.value, _Value, VERSION).sealed)
        except UnreadableJsonError, SealError:  # `_look` handles these
            return 0
        if is_stale:
            await self._write(secret.decode(), token, found.mod_revision)
        return int(is_stale)

    async def _write(self, secret: str, token: ClusterToken | None, revision: int) -> bool:
        if token is None:
            value = _Value(VERSION, secret)
        else:
            value = _Value(VERSION, sealed=token.seal(Purpose.SESSIONS, KEY, secret.encode()))
        answer = await self._link.client.txn([modified_at(KEY, revision)], then=[put(KEY, msgspec.json.encode(value))])
        return answer.succeeded


def _is_plain(value: bytes) -> bool:
    try:
        return not decode(value, _Value, VERSION).sealed
    except UnreadableJsonError:
        return False


def _secret_of(value: bytes, token: ClusterToken | None) -> str:
    stored = decode(value, _Value, VERSION)
    secret = stored.secret
    if token is not None:
        try:
            secret = token.unseal(Purpose.SESSIONS, KEY, stored.sealed).value.decode()
        except SealError as error:
            raise UnreadableJsonError(str(error)) from None
    elif stored.sealed:
        raise UnreadableJsonError("it is encrypted with a cluster token, and this balancer has none")
    if not SECRET.fullmatch(secret):
        raise UnreadableJsonError("a secret has 32 to 200 letters and digits")
    return secret
