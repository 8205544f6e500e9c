"""The keys of shared configurations: their signed versions, their texts, and the one running push.

Invariant: a text is used only if its digest comes from a signed history or a signed order.
"""

import hashlib
from collections.abc import Sequence
from typing import Any, ClassVar, NamedTuple

from balancer.admin.shared_config import KEPT, Version
from balancer.client.kv import get_prefix
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import PUSH, TEXTS, VERSIONS, Key, Put
from balancer.fleet.protection import Keyring
from balancer.fleet.values import History, Versions


class Snapshot(NamedTuple):
    """The keys at `revision`. `push` identifies the running push, and is 0 if there is none."""

    revision: int
    histories: dict[str, KeyValue]
    push: int


def digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


class StoredVersions:
    """It reads and writes with the tokens of `ring`. All coroutines raise CoordinationError."""

    _push: ClassVar[Key[Any]] = PUSH

    def __init__(self, keys: KeySpace, ring: Keyring) -> None:
        self.client = keys.link.client
        self._keys = keys
        self._ring = ring

    async def snapshot(self) -> Snapshot:
        reads = [get_prefix(VERSIONS.prefix), RangeRequest(PUSH.at().encode(), keys_only=True)]
        answer = await self.client.txn([], then=reads)
        histories, push = (each.response_range.kvs if each.response_range else () for each in answer.responses)
        by_name = {VERSIONS.name_of(kv): kv for kv in histories}
        return Snapshot(answer.header.revision, by_name, push[0].create_revision if push else 0)

    def history_in(self, stored: KeyValue | None) -> History | None:
        """An empty key is the beginning of a first write. Raises UnreadableJsonError, also for a wrong signature."""
        return VERSIONS.decode(stored, self._ring).history if stored is not None and stored.value else None

    async def text(self, name: str, version: Version, revision: int = 0) -> str:
        """`revision` is one at which the version was current. Raises UnreadableJsonError for a damaged text."""
        stored = await self._keys.read(TEXTS, f"{name}/{version.digest}")
        return _checked(TEXTS.value_in(stored, self._ring), version.digest, f"version {version.number}")

    async def begin_push(self, text: str, lease: int) -> int:
        """Return the number that identifies the push, or 0 if another push is running."""
        push = self._push.put("", self._value_of_push(text), lease)
        outcome = await self._keys.write(push, unchanged={push.path: None}, ring=self._ring)
        return 0 if outcome is None else outcome.revision

    async def text_of_push(self, push: int, digest: str) -> str:
        """Raises UnreadableJsonError, also if that push has ended."""
        stored = await self._keys.read(PUSH)
        if stored is None or stored.create_revision != push:
            raise UnreadableJsonError("the push has ended")
        return self._text_in_push(stored, digest)

    def _value_of_push(self, text: str) -> object:
        return text.encode()

    def _text_in_push(self, stored: KeyValue, digest: str) -> str:
        return _checked(PUSH.decode(stored, self._ring), digest, "the push")

    async def commit(self, name: str, history: History, text: str, *also: Put, previous: KeyValue | None) -> bool:
        """Make the last version of `history` current. Returns False if its key is no longer `previous`."""
        versions = VERSIONS.put(name, Versions(history[-KEPT:]))
        puts = versions, *await self._writes_of(name, history, text, previous), *also
        return await self._keys.write(*puts, unchanged={versions.path: previous}, ring=self._ring) is not None

    async def _writes_of(self, name: str, history: History, text: str, previous: KeyValue | None) -> Sequence[Put]:
        dropped = {each.digest for each in history} - {each.digest for each in history[-KEPT:]}
        texts = {history[-1].digest: text.encode(), **dict.fromkeys(dropped)}
        return [TEXTS.put(f"{name}/{digest}", each) for digest, each in texts.items()]


def _checked(text: bytes | None, digest: str, owner: str) -> str:
    if text is None or hashlib.sha256(text).hexdigest() != digest:
        cause = "was deleted or changed, or is encrypted with a cluster token that is missing here"
        raise UnreadableJsonError(f"the text of {owner} {cause}")
    return text.decode()
