"""The keys in which 0.10.0 stores deployments. They count as decisions, and become such when all are upgraded.

Invariant: a key is deleted only while all balancers run and none needs it, and only after its decision is stored.
"""

import asyncio
from contextlib import suppress
from functools import partial

from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.old_formats import EarlierDeployment
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.decisions import upkeep
from balancer.fleet.keys import EARLIER_DEPLOYMENTS
from balancer.fleet.parts import ClusterParts
from balancer.transport.scheduling.races import until_set

_LOOK_EVERY = 1.0  # seconds
_AGAIN_AFTER = 10.0  # seconds after a failure; an etcd logs each denial


class EarlierKeys:
    def __init__(self, cluster: ClusterParts, live: AppliedDecisions) -> None:
        self._cluster = cluster
        self._live = live
        self._changed = asyncio.Event()
        self._mirror = cluster.keys.mirror(
            EARLIER_DEPLOYMENTS, "stored deployments", lambda kv: kv, lambda _: self._changed.set()
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._mirror.run())
            await self._cluster.changes.is_read.wait()
            while True:
                self._changed.clear()
                keys = await self._read() if self._mirror.is_read else {}
                await until_set(self._changed, _LOOK_EVERY if keys else None)
                roster = self._cluster.roster
                is_needed = not roster.is_current or roster.outdated(with_unreported=True) or roster.last_missing()
                if keys and not is_needed:
                    await self._convert(await self._read())

    async def _read(self) -> dict[KeyValue, EarlierDeployment]:
        ring, keys = await self._cluster.keys.keyring(), {}
        for stored in self._mirror.values.values():
            with suppress(UnreadableJsonError):  # those who have followed it store it as a decision
                keys[stored] = decode(EARLIER_DEPLOYMENTS.decode(stored, ring), EarlierDeployment, None)
        if list(keys.values()) != self._live.earlier_keys:
            self._live.take_earlier_keys(list(keys.values()))
        return keys

    async def _convert(self, keys: dict[KeyValue, EarlierDeployment]) -> None:
        try:
            for stored, key in keys.items():
                if new := [each for each in self._live.changes.decisions if each.id == key.id and each.is_unconverted]:
                    await self._cluster.changes.submit(new, partial(upkeep.deploying, is_late=True), is_command=False)
                deletion = EARLIER_DEPLOYMENTS.put(EARLIER_DEPLOYMENTS.name_of(stored), None)
                await self._cluster.keys.write(deletion, unchanged={deletion.path: stored})
        except OutOfReachError, RefusedChangeError, UncertainChangeError, CoordinationError:  # the key still counts
            await asyncio.sleep(_AGAIN_AFTER)
