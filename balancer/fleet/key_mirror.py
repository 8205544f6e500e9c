"""The values of all keys below a prefix, as one balancer knows them.

Clients of the cluster can write any value. An invalid value is ignored, and logged once. The key can be logged again
after it was deleted or had a valid value.
"""

import sys
from collections.abc import Callable, Collection

from balancer.cluster.store.responses import Event, EventType, RangeResponse
from balancer.errors import BalancerError
from balancer.fleet.link import ReadAgainError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


class KeyMirror[Name, Value]:
    """The keys below `prefix`. `values` maps each name to its valid value.

    `ClusterLink.follow` calls `read` and `apply` with every change of these keys.

    - `name_of` gets a key without `prefix`, and returns its name.
    - `value_of` gets a name and the value of its key. It returns the parsed value, or None if the value has the same
      effect as a missing key. It raises a BalancerError if the name or the value is invalid.
    - `changed` gets the names whose values have changed, after each call of `read` and `apply`.
    - `most` is the maximum number of values.
    - `part` is the name under which the log reports on these keys.
    """

    def __init__(
        self,
        prefix: str,
        part: str,
        name_of: Callable[[str], Name],
        value_of: Callable[[Name, bytes], Value | None],
        *,
        changed: Callable[[Collection[Name]], None] = lambda _names: None,
        most: int = sys.maxsize,
    ) -> None:
        self.values: dict[Name, Value] = {}
        self._prefix = prefix
        self._part = part
        self._name_of = name_of
        self._value_of = value_of
        self._changed = changed
        self._most = most
        self._left_out = False  # whether keys were left out because there are more than `most`
        self._reported: set[str] = set()
        # For each name, the revision of this balancer's latest write. An entry stays until the watch reaches its
        # revision.
        self._written: dict[Name, int] = {}
        self._revision = 0  # the watch has reported all changes up to this revision
        self._cluster_id = 0

    def has_room_for(self, name: Name) -> bool:
        return name in self.values or len(self.values) < self._most

    def read(self, answer: RangeResponse) -> None:
        """Replace all values by the values in `answer`, which has all keys below the prefix. O(keys)."""
        if self._cluster_id not in (0, answer.header.cluster_id):
            self._written.clear()  # this is another cluster, whose revisions cannot be compared with the earlier ones
        self._cluster_id = answer.header.cluster_id
        self._advance(answer.header.revision)
        before = self.values.copy()
        for name in before.keys() - self._written.keys():
            del self.values[name]
        self._left_out = False
        for kv in answer.kvs:
            self.put(kv.key, kv.value)
        self._changed([name for name in before | self.values if before.get(name) != self.values.get(name)])

    def apply(self, event: Event) -> None:
        """Process the change of one key. Raises ReadAgainError if keys were left out earlier and would fit now."""
        self._advance(event.kv.mod_revision)
        self._changed(self.put(event.kv.key, None if event.type is EventType.DELETE else event.kv.value))
        if self._left_out and len(self.values) < self._most:
            raise ReadAgainError

    def wrote(self, name: Name, value: Value | None, revision: int) -> None:
        """Record that `name` has `value` at `revision`. Call this after the balancer has written or read that value.

        If `value` is None, the key does not exist. `apply` may report the change before or after this call.
        """
        if revision > self._revision and revision >= self._written.get(name, 0):
            self._written[name] = revision
            self._changed(self._set(name, value))

    def put(self, key: bytes, value: bytes | None) -> Collection[Name]:
        """Use `value` for `key`, or delete the key if `value` is None. Returns the names whose values have changed."""
        text = key.decode("utf-8", "replace")
        name = self._name_of(text.removeprefix(self._prefix))
        if value is None:
            self._reported.discard(text)
        if name in self._written:
            return ()
        return self._set(name, None if value is None else self._decoded(text, name, value))

    def _decoded(self, key: str, name: Name, value: bytes) -> Value | None:
        if not self.has_room_for(name):
            self._left_out = True
            self._report(self._prefix, f"{self._most:,} keys are the limit here; the others are ignored")
            return None
        try:
            found = self._value_of(name, value)
        except BalancerError as error:
            self._report(key, str(error))
            return None
        self._reported.discard(key)
        return found

    def _set(self, name: Name, value: Value | None) -> Collection[Name]:
        before = self.values.pop(name, None)
        if value is not None:
            self.values[name] = value
        return () if before == value else (name,)

    def _advance(self, revision: int) -> None:
        self._revision = revision
        if self._written:
            self._written = {name: own for name, own in self._written.items() if own > revision}

    def _report(self, key: str, reason: str) -> None:
        if key not in self._reported and len(self._reported) < self._most:
            self._reported.add(key)
            log.warning(events.KEY_IGNORED, part=self._part, key=key, reason=reason)
