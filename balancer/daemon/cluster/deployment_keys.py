"""The keys of the finished deployments of the cluster, with one for each pool.

    /balancer/deploy/results/POOL  a signed `StoredDeployment`; the name is percent-encoded

Invariant: only a value with a valid signature leaves this module. All are verified again when the token changes.
"""

import asyncio
from collections.abc import Callable
from typing import Final
from urllib.parse import quote, unquote

from balancer.admin.changes import OutOfReachError
from balancer.client.errors import OutcomeUnknownError
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse
from balancer.daemon.cluster.link import ClusterLink, Reached
from balancer.daemon.cluster.signed_keys import read_signed, write_signed
from balancer.daemon.overrides.stored_deployment import StoredDeployment
from balancer.daemon.saved_state.saved_json import UnreadableJsonError

PREFIX: Final = "/balancer/deploy/results/"
WRITE_WITHIN: Final = 8.0  # seconds; a relayed order must be answered in time
_DENIED_FOR: Final = 60.0  # seconds until the next try; an etcd logs each denial


def key_of(pool: str) -> str:
    return PREFIX + quote(pool, safe="")


class DeploymentKeys:
    """`changed` is set whenever the keys may have changed."""

    def __init__(self, link: ClusterLink) -> None:
        self.is_read = False
        self.changed = asyncio.Event()
        self._link = link
        self._keys: dict[bytes, KeyValue] = {}

    async def run(self) -> None:
        await self._link.keep("stored deployments", self._follow)

    async def _follow(self, reached: Reached) -> None:
        try:
            await self._link.follow(PREFIX, read=self._read, apply=self._apply, reached=reached)
        except CoordinationError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            self._read(RangeResponse())  # the role is from before these keys; `deploy` reports that it cannot store
            await asyncio.sleep(_DENIED_FOR)

    def _read(self, answer: RangeResponse) -> None:
        self._keys = {kv.key: kv for kv in answer.kvs}
        self.is_read = True
        self.changed.set()

    def _apply(self, event: Event) -> None:
        if event.type is EventType.DELETE:
            self._keys.pop(event.kv.key, None)
        else:
            self._keys[event.kv.key] = event.kv
        self.changed.set()

    def verified(self, token: str | None) -> tuple[dict[str, StoredDeployment], dict[str, str]]:
        """Return the valid deployments, and the reason against each other key, by pool. O(keys)."""
        valid, invalid = {}, {}
        for key, kv in self._keys.items():
            pool = unquote(key.decode(errors="replace").removeprefix(PREFIX))
            try:
                if stored := read_signed(kv, StoredDeployment, token):
                    valid[pool] = stored
            except UnreadableJsonError as error:
                invalid[pool] = str(error)
        return valid, invalid

    async def update(
        self, pool: str, token: str, edit: Callable[[StoredDeployment | None], StoredDeployment | None]
    ) -> StoredDeployment | None:
        """Store and return what `edit` makes of the present value, or of None. Raises OutOfReachError."""
        client, key = self._link.client, key_of(pool)
        try:
            async with asyncio.timeout(WRITE_WITHIN):
                while True:
                    previous = await client.get(key)
                    before = _valid(previous, token)
                    after = edit(before)
                    if after is None or after == before:
                        return after
                    try:
                        if await write_signed(client, key, after, token, previous=previous):
                            return after
                    except OutcomeUnknownError:  # the next read shows the outcome
                        continue
        except (TimeoutError, CoordinationError) as error:
            raise OutOfReachError(f"{key}: {str(error) or f'no answer within {WRITE_WITHIN:g} s'}") from None


def _valid(kv: KeyValue | None, token: str) -> StoredDeployment | None:
    try:
        return None if kv is None else read_signed(kv, StoredDeployment, token)
    except UnreadableJsonError:  # it is overwritten, which is the remedy for a rotated token
        return None
