"""The keys of shared configurations.

    /balancer/shared/history/NAME       signed (see `signed_keys`): the last versions, of which the newest is current
    /balancer/shared/push               the text of the one running push, bound to its lease
    /balancer/shared-texts/NAME/DIGEST  the text of a version

Invariant: a text is used only if its digest comes from a signed history or a signed order.
"""

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from balancer.admin.shared_config import KEPT, Version
from balancer.admin.tokens import Tokens
from balancer.client.coordination import Coordination
from balancer.client.kv import Operation, delete, get_prefix, missing, put
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue
from balancer.daemon.cluster.signed_keys import read_signed, write_signed
from balancer.daemon.loading.saved_shared import History
from balancer.daemon.saved_state.saved_json import UnreadableJsonError

PREFIX: Final = "/balancer/shared/"
HISTORIES: Final = f"{PREFIX}history/"
PUSH: Final = f"{PREFIX}push"
TEXTS: Final = "/balancer/shared-texts/"
NAMES_MAX: Final = 32  # each balancer keeps the current text of every name
_ENDED: Final = "the push has ended"


class Snapshot(NamedTuple):
    """The keys at `revision`. `push` identifies the running push, and is 0 if there is none."""

    revision: int
    histories: dict[str, KeyValue]
    push: int


def digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def history_in(stored: KeyValue | None, tokens: Tokens) -> History | None:
    """Raises UnreadableJsonError, also for a wrong signature."""
    signed = None if stored is None else read_signed(stored, _Signed, tokens)
    return None if signed is None else signed.history


class _Signed(msgspec.Struct, frozen=True):
    history: History


class StoredVersions:
    """All methods raise CoordinationError."""

    def __init__(self, client: Coordination) -> None:
        self._client = client

    async def snapshot(self) -> Snapshot:
        answer = await self._client.txn([], then=[get_prefix(HISTORIES), RangeRequest(PUSH.encode(), keys_only=True)])
        histories, push = (each.response_range.kvs if each.response_range else () for each in answer.responses)
        by_name = {kv.key.decode(errors="replace").removeprefix(HISTORIES): kv for kv in histories}
        return Snapshot(answer.header.revision, by_name, push[0].create_revision if push else 0)

    async def text(self, name: str, version: Version, revision: int = 0) -> str:
        """`revision` is one at which the version was current. Raises UnreadableJsonError for a damaged text."""
        text = _verified(await self._client.get(_text_key(name, version.digest)), version.digest)
        if text is None:
            raise UnreadableJsonError(f"the text of version {version.number} was deleted or changed")
        return text

    async def begin_push(self, text: str, lease: int) -> int:
        """Return the number that identifies the push, or 0 if another push is running."""
        answer = await self._client.txn([missing(PUSH)], then=[put(PUSH, self._value_of_push(text), lease=lease)])
        return answer.header.revision if answer.succeeded else 0

    async def text_of_push(self, push: int, digest: str) -> str:
        """Raises UnreadableJsonError, also if that push has ended."""
        stored = await self._client.get(PUSH)
        if stored is None or stored.create_revision != push:
            raise UnreadableJsonError(_ENDED)
        return self._text_in_push(stored.value, digest)

    def _value_of_push(self, text: str) -> bytes:
        return text.encode()

    def _text_in_push(self, value: bytes, digest: str) -> str:
        if hashlib.sha256(value).hexdigest() != digest:
            raise UnreadableJsonError(_ENDED)
        return value.decode()

    async def commit(
        self,
        name: str,
        history: History,
        text: str,
        also: Sequence[Operation],
        *,
        token: str,
        previous: KeyValue | None,
    ) -> bool:
        """Make the last version of `history` current. Returns False if its key is no longer `previous`."""
        texts = [*await self._writes_of(name, history, text, previous), *also]
        written = await write_signed(
            self._client, HISTORIES + name, _Signed(history[-KEPT:]), token, previous=previous, also=texts
        )
        return written is not None

    async def _writes_of(self, name: str, history: History, text: str, previous: KeyValue | None) -> list[Operation]:
        dropped = {each.digest for each in history} - {each.digest for each in history[-KEPT:]}
        return [put(_text_key(name, history[-1].digest), text), *(delete(_text_key(name, each)) for each in dropped)]


def _text_key(name: str, digest: str) -> str:
    return f"{TEXTS}{name}/{digest}"


def _verified(stored: KeyValue | None, digest: str) -> str | None:
    if stored is None or hashlib.sha256(stored.value).hexdigest() != digest:
        return None
    return stored.value.decode()
