"""The values of all keys of one row of the table, as one balancer knows them.

Clients of the cluster can write any value. An invalid value is ignored, and logged once. The key can be logged again
after it was deleted or had a valid value.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Any, Final

from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse
from balancer.errors import BalancerError
from balancer.fleet.keys import Key
from balancer.fleet.link import ClusterLink, Reached, ReadAgainError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

_DENIED_FOR: Final = 60.0  # seconds until the next try; an etcd logs each denial

type Changed = Callable[[Collection[str]], object]


class KeyMirror[T]:
    """`values` maps each name to its valid value. `part` is the name under which the log reports on these keys.

    - `value_of` returns None if the value has the same effect as a missing key, and raises a BalancerError if it is
      invalid. Usually it is `key.decode`.
    - `changed` gets the names whose values have changed, after each reading and each event.
    """

    def __init__(
        self,
        link: ClusterLink,
        key: Key[Any],
        part: str,
        value_of: Callable[[KeyValue], T | None],
        changed: Changed = lambda _names: None,
    ) -> None:
        self.values: dict[str, T] = {}
        self.is_read = False
        self.key = key
        self._link = link
        self._part = part
        self._value_of = value_of
        self._changed = changed
        self._left_out = False  # whether keys were left out because there are more than `key.most`
        self._reported: set[str] = set()
        # For each name, the revision of this balancer's latest write. An entry stays until the watch reaches its
        # revision.
        self._written: dict[str, int] = {}
        self._revision = 0  # the watch has reported all changes up to this revision
        self._cluster_id = 0

    async def run(self) -> None:
        await self._link.keep(self._part, self.follow)

    async def follow(self, reached: Reached) -> None:
        try:
            await self._link.follow(self.key.prefix, read=self.read, apply=self.apply, reached=reached)
        except CoordinationError as error:
            if error.code is not Code.PERMISSION_DENIED or not self.key.is_optional:
                raise
            if not self.is_read:  # otherwise the last known values stay in use, as after any failure
                self.read(RangeResponse())
            reached()  # the commands that need these keys show the refusal
            await asyncio.sleep(_DENIED_FOR)

    def has_room_for(self, name: str) -> bool:
        return name in self.values or len(self.values) < self.key.most

    def read(self, answer: RangeResponse) -> None:
        """Replace all values by the values in `answer`, which has all keys below the prefix. O(keys)."""
        if self._cluster_id not in (0, answer.header.cluster_id) or answer.header.revision < self._revision:
            self._written.clear()  # another or a restored cluster has revisions that cannot be compared with ours
        self._cluster_id = answer.header.cluster_id
        self._advance(answer.header.revision)
        before = self.values.copy()
        for name in before.keys() - self._written.keys():
            del self.values[name]
        self._left_out, self.is_read = False, True
        for kv in answer.kvs:
            if (name := self.key.name_of(kv)) not in self._written:
                self.put(name, kv)
        self._changed([name for name in before | self.values if before.get(name) != self.values.get(name)])

    def apply(self, event: Event) -> None:
        """Process the change of one key. Raises ReadAgainError if keys were left out earlier and would fit now."""
        self._advance(event.kv.mod_revision)
        name, stored = self.key.name_of(event.kv), None if event.type is EventType.DELETE else event.kv
        self._changed(() if name in self._written else self.put(name, stored))
        if self._left_out and len(self.values) < self.key.most:
            raise ReadAgainError

    def wrote(self, name: str, stored: KeyValue | None, revision: int) -> None:
        """Record what this balancer has written or read at `revision`. `apply` may report it earlier or later."""
        if revision > self._revision and revision >= self._written.get(name, 0):
            self._written[name] = revision
            self._changed(self.put(name, stored))

    def put(self, name: str, stored: KeyValue | None) -> Collection[str]:
        """None stands for a missing key. Returns the names whose values have changed."""
        value = self._decoded(name, stored)
        before = self.values.pop(name, None)
        if value is not None:
            self.values[name] = value
        return () if before == value else (name,)

    def _decoded(self, name: str, stored: KeyValue | None) -> T | None:
        if stored is not None and not self.has_room_for(name):
            self._left_out = True
            self._report("", f"{self.key.most:,} keys are the limit here; the others are ignored")
            return None
        try:
            value = None if stored is None else self._value_of(stored)
        except BalancerError as error:
            self._report(name, str(error))
            return None
        self._reported.discard(name)
        return value

    def _advance(self, revision: int) -> None:
        self._revision = revision
        if self._written:
            self._written = {name: own for name, own in self._written.items() if own > revision}

    def _report(self, name: str, reason: str) -> None:
        if name not in self._reported and len(self._reported) < self.key.most:
            self._reported.add(name)
            log.warning(events.KEY_IGNORED, part=self._part, key=self.key.at(name), reason=reason)
