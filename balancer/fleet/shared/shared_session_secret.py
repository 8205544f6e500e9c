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

from balancer.admin.changes import ReloadResult
from balancer.cluster.store.responses import KeyValue
from balancer.config.model import Config
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import NO_TOKENS, SEALED_SESSIONS, SESSIONS
from balancer.fleet.link import Reached
from balancer.fleet.protection import Keyring
from balancer.fleet.saved.session_secret import SECRET, SessionSecret, is_needed
from balancer.fleet.values import VERSION, Sessions

_PATH: Final = SESSIONS.at()
EVERY: Final = 30.0
"""Seconds between two reads of the secret. The secret changes only if an operator deletes its key."""


class SharedSessionSecret:
    """Makes this balancer use the secret of the cluster. `reapply` sends a new secret to the workers."""

    def __init__(self, keys: KeySpace, own: SessionSecret, reapply: Callable[[], Awaitable[ReloadResult]]) -> None:
        self._keys = keys
        self._token = keys.token
        self._own = own
        self._reapply = reapply
        self._needed = asyncio.Event()
        self._in_use = True  # False if the workers do not have the secret of the cluster yet
        self._shared = KeyMirror(keys.link, SESSIONS, "sessions", self._secret_in)  # it logs an invalid value once

    def configure(self, config: Config) -> None:
        """Note whether `config` needs a secret. A secret is stored in the cluster as soon as one balancer needs it."""
        if is_needed(config):
            self._needed.set()
        else:
            self._needed.clear()

    async def run(self) -> None:
        """Compare the secret of this balancer with the secret in the cluster again and again, until cancelled."""
        await self._keys.link.keep("sessions", self._follow)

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
        own = self._own.text.split("\n")[0]
        found, token = await self._keys.read(SESSIONS), self._token.current
        if self._token.path is not None and token is None:
            return True
        stored = SESSIONS.value_in(found)
        if found is None or (token is not None and stored is not None and not stored.sealed):
            self._shared.put("", None)
            value = Sessions(VERSION, own)
            if token is not None:
                value = Sessions(VERSION, sealed=SEALED_SESSIONS.seal(_PATH, own.encode(), Keyring(token=token)))
            return await self._keys.write(SESSIONS.put("", value), unchanged={_PATH: found}, ring=NO_TOKENS) is not None
        self._shared.put("", found)
        shared = self._shared.values.get("")
        if shared is None:
            return True
        if shared != own:
            self._own.use(f"{shared}\n{own}")
            self._in_use = False
        if not self._in_use:
            # This can fail, for example if a worker has just died. The next check then tries again.
            self._in_use = (await self._reapply()).ok
        return True

    def _secret_in(self, found: KeyValue) -> str:
        stored, token = SESSIONS.decode(found), self._token.current
        secret = stored.secret
        if token is not None or stored.sealed:
            secret = SEALED_SESSIONS.unseal(_PATH, stored.sealed, Keyring(token=token)).value.decode()
        if not SECRET.fullmatch(secret):
            raise UnreadableJsonError("a secret has 32 to 200 letters and digits")
        return secret
