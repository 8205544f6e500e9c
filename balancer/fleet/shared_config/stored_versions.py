"""The keys of shared configurations.

    /balancer/shared/history/NAME       signed (see `signed_keys`): the last versions, of which the newest is current
    /balancer/shared/push               the text of the one running push, bound to its lease
    /balancer/shared-texts/NAME/DIGEST  the text of a version

With a cluster token, the texts are encrypted. A plain text is recognized by its digest.

Invariant: a text is used only if its digest comes from a signed history or a signed order.
"""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from balancer.admin.shared_config import KEPT, Version
from balancer.admin.tokens import Tokens
from balancer.client.coordination import Coordination
from balancer.client.kv import Operation, delete, get_prefix, missing, put
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import KeyValue
from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.saved.saved_shared import History
from balancer.fleet.signed_keys import read_signed, write_signed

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
    """With `is_plain`, it encrypts nothing, although it has a token. All coroutines raise CoordinationError."""

    def __init__(self, client: Coordination, token: ClusterToken | None = None, *, is_plain: bool = False) -> None:
        self._client = client
        self._opening = token
        self._sealing = None if is_plain else token

    async def snapshot(self) -> Snapshot:
        answer = await self._client.txn([], then=[get_prefix(HISTORIES), RangeRequest(PUSH.encode(), keys_only=True)])
        histories, push = (each.response_range.kvs if each.response_range else () for each in answer.responses)
        by_name = {kv.key.decode(errors="replace").removeprefix(HISTORIES): kv for kv in histories}
        return Snapshot(answer.header.revision, by_name, push[0].create_revision if push else 0)

    async def text(self, name: str, version: Version, revision: int = 0) -> str:
        """`revision` is one at which the version was current. Raises UnreadableJsonError for a damaged text."""
        key = text_key(name, version.digest)
        stored = await self._client.get(key)
        try:
            text, _ = self._opened(key, b"" if stored is None else stored.value, version.digest)
        except UnreadableJsonError as error:
            raise UnreadableJsonError(f"the text of version {version.number} {error}") from None
        return text.decode()

    def renewed(self, key: str, value: bytes, digest: str) -> bytes | None:
        """Return the value as it is written now, or None if it has that form already. Raises UnreadableJsonError."""
        text, is_stale = self._opened(key, value, digest)
        return self._sealed(key, text) if is_stale else None

    def _sealed(self, key: str, text: bytes) -> bytes:
        return text if self._sealing is None else self._sealing.seal(Purpose.SHARED, key, text)

    def _opened(self, key: str, value: bytes, digest: str) -> tuple[bytes, bool]:
        """Return the text, and whether `_sealed` would use another token, or none. Raises UnreadableJsonError."""
        if _has_digest(value, digest):
            return value, self._sealing is not None
        if self._opening is not None:
            with suppress(SealError):
                text, is_stale = self._opening.unseal(Purpose.SHARED, key, value)
                if _has_digest(text, digest):
                    return text, is_stale or self._sealing is None
        raise UnreadableJsonError("was deleted or changed, or is encrypted with a cluster token that is missing here")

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
        return self._sealed(PUSH, text.encode())

    def _text_in_push(self, value: bytes, digest: str) -> str:
        try:
            text, _ = self._opened(PUSH, value, digest)
        except UnreadableJsonError as error:
            raise UnreadableJsonError(f"the text of the push {error}") from None
        return text.decode()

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
        key = text_key(name, history[-1].digest)
        return [put(key, self._sealed(key, text.encode())), *(delete(text_key(name, each)) for each in dropped)]


def text_key(name: str, digest: str) -> str:
    return f"{TEXTS}{name}/{digest}"


def _has_digest(text: bytes, digest: str) -> bool:
    return hashlib.sha256(text).hexdigest() == digest
