"""The keys of the finished deployments of the cluster, with one for each pool.

    /balancer/deploy/results/POOL  a signed `StoredDeployment`; the name is percent-encoded

Invariant: only a value with a valid signature leaves this module. All are verified again when the token changes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final
from urllib.parse import quote, unquote

from balancer.admin.changes import OutOfReachError
from balancer.admin.tokens import Tokens
from balancer.client.errors import OutcomeUnknownError, RefusedError
from balancer.client.kv import Operation, delete
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.stored_deployment import StoredDeployment
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.shared.history_keys import with_history
from balancer.fleet.signed_keys import read_signed, write_signed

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

    def verified(self, tokens: Tokens) -> tuple[dict[str, StoredDeployment], dict[str, str]]:
        """Return the valid deployments, and the reason against each other key, by pool. O(keys)."""
        valid, invalid = {}, {}
        for key, kv in self._keys.items():
            pool = unquote(key.decode(errors="replace").removeprefix(PREFIX))
            try:
                if stored := read_signed(kv, StoredDeployment, tokens):
                    valid[pool] = stored
            except UnreadableJsonError as error:
                invalid[pool] = str(error)
        return valid, invalid

    async def require_majority(self) -> None:
        """Raises OutOfReachError."""
        try:
            async with asyncio.timeout(WRITE_WITHIN):
                await self._link.read_promptly(self._link.client.get(PREFIX))
        except RefusedError:
            return  # a narrow role does not stop a deployment
        except (TimeoutError, CoordinationError) as error:
            reason = str(error) or f"no answer within {WRITE_WITHIN:g} s"
            raise OutOfReachError(f"the cluster does not answer, so nothing was changed ({reason})") from None

    async def update(
        self,
        pool: str,
        tokens: Tokens,
        edit: Callable[[StoredDeployment | None], StoredDeployment | None],
        *,
        moved_from: str = "",
    ) -> StoredDeployment | None:
        """Store and return what `edit` makes of the present value, or of None. Raises OutOfReachError.

        `moved_from` is a former name of the pool. Its value is then the present one, and its key is deleted.
        """
        client, key = self._link.client, key_of(pool)
        also = [delete(key_of(moved_from))] if moved_from else []
        try:
            async with asyncio.timeout(WRITE_WITHIN):
                while True:
                    previous = await client.get(key)
                    moved = await client.get(key_of(moved_from)) if moved_from else None
                    before = _valid(moved or previous, tokens)
                    after = edit(before)
                    if after is None or after == before:
                        return after
                    is_new = before is None or before.id != after.id
                    try:
                        if await self._write(after, tokens.full or "", previous, also, is_new=is_new):
                            return after
                    except OutcomeUnknownError:  # the next read shows the outcome
                        continue
        except (TimeoutError, CoordinationError) as error:
            raise OutOfReachError(f"{key}: {str(error) or f'no answer within {WRITE_WITHIN:g} s'}") from None

    async def _write(
        self,
        deployment: StoredDeployment,
        token: str,
        previous: KeyValue | None,
        also: Sequence[Operation],
        *,
        is_new: bool,
    ) -> KeyValue | None:
        """Only the first write of a deployment adds an entry to the history."""
        key = key_of(deployment.record.pool)

        def write(entry: Sequence[Operation]) -> Awaitable[KeyValue | None]:
            return write_signed(self._link.client, key, deployment, token, previous=previous, also=[*also, *entry])

        return await (with_history(deployment.author, deployment.record.in_words(), write) if is_new else write([]))


def _valid(kv: KeyValue | None, tokens: Tokens) -> StoredDeployment | None:
    try:
        return None if kv is None else read_signed(kv, StoredDeployment, tokens)
    except UnreadableJsonError:  # it is overwritten, which is the remedy for a rotated token
        return None
