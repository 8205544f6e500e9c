"""How the values in the cluster are signed and encrypted. Each row of `keys` names one of these ways. No I/O.

Invariant: the right to write keys is not enough to change a protected value, or to copy it to another key. A signature
that `covers_write` also has the key's create revision and version, so an old value cannot be brought back either.
"""

import base64
import hashlib
import hmac
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from balancer.admin.tokens import Tokens
from balancer.cluster.store.responses import KeyValue
from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError, Unsealed
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.values import VERSION, Change

NOT_SIGNED: Final = "it is not signed with the admin token of this balancer, or with its cluster token"
_VERDICT: Final = "verdict"
_NONCE: Final = 16  # bytes


class NotSignedError(UnreadableJsonError):
    """The value was signed with another token, or for another write."""


class Keyring(NamedTuple):
    """The tokens at one moment. While the admin token signs, a balancer may lack `token`, so texts are `plain`."""

    signers: Tokens = Tokens()
    token: ClusterToken | None = None
    plain: bool = False

    def sign(self, *parts: object) -> str:
        return _signature(self.signers.full or "", parts)

    def verify(self, signature: str, *parts: object) -> bool:
        """Return whether it is stale: another token than the one that signs now has made it. Raises NotSignedError."""
        for each in self.signers.accepted:
            if hmac.compare_digest(signature.encode(), _signature(each, parts).encode()):
                return self.signers.full not in (None, each)
        raise NotSignedError(NOT_SIGNED)

    def seal(self, purpose: Purpose, name: str, content: bytes) -> bytes:
        assert self.token is not None, "the caller has looked for the cluster token"
        return self.token.seal(purpose, name, content)

    def unseal(self, purpose: Purpose, name: str, sealed: bytes) -> Unsealed:
        """Raises UnreadableJsonError."""
        if self.token is None:
            raise UnreadableJsonError("it is encrypted with a cluster token, and this balancer has none")
        try:
            return self.token.unseal(purpose, name, sealed)
        except SealError as error:
            raise UnreadableJsonError(str(error)) from None

    def seal_verdict(self, verdict: bytes, *, reads_aes: bool) -> bytes:
        """Without a cluster token, the key comes from the admin token. Release 0.10 then reads only its own cipher."""
        signer = self.signers.full or ""
        if self.token is not None and not self.plain:
            return self.token.seal(Purpose.SHARED, _VERDICT, verdict)
        if reads_aes:
            return ClusterToken((signer,)).seal(Purpose.SHARED, _VERDICT, verdict)
        nonce = os.urandom(_NONCE)
        return nonce + _with_key_stream(verdict, signer, nonce)

    def readings_of_verdict(self, sealed: bytes) -> list[bytes]:
        """The cipher of release 0.10 does not notice a wrong token, so each token gives a reading."""
        tokens = ClusterToken((*(self.token.tokens if self.token else ()), *self.signers.accepted))
        with suppress(SealError):
            return [tokens.unseal(Purpose.SHARED, _VERDICT, sealed).value]
        return [_with_key_stream(sealed[_NONCE:], each, sealed[:_NONCE]) for each in self.signers.accepted]


def _signature(token: str, parts: tuple[object, ...]) -> str:
    return hmac.digest(token.encode(), msgspec.json.encode(parts), "sha256").hex()


def _with_key_stream(data: bytes, token: str, nonce: bytes) -> bytes:
    """Encrypt or decrypt as release 0.10 does, with SHAKE-256 as the stream cipher."""
    key = hmac.digest(token.encode(), b"verdict " + nonce, "sha256")
    stream = hashlib.shake_256(key).digest(len(data))
    return (int.from_bytes(data) ^ int.from_bytes(stream)).to_bytes(len(data))


class Protection:
    """None. `place` is the key as it is after the write. All methods that read raise UnreadableJsonError."""

    label = ""
    covers_write = False

    def wrap(self, content: bytes, place: KeyValue, ring: Keyring) -> bytes:
        return content

    def unwrap(self, stored: KeyValue, ring: Keyring) -> Unsealed:
        return Unsealed(stored.value, is_stale=False)

    def renewed(self, stored: KeyValue, ring: Keyring) -> bytes | None:
        """Return the value for the next write of the key, or None if it has the present token already."""
        content, is_stale = self.unwrap(stored, ring)
        return self.wrap(content, replace(stored, version=stored.version + 1), ring) if is_stale else None


class _Signed(msgspec.Struct, frozen=True):
    content: msgspec.Raw
    signature: str
    version: int = VERSION


class Signed(Protection):
    """{"content": {...}, "signature": "...", "version": 1}. This is the way for a new signed key."""

    label = "signed"
    covers_write = True

    def wrap(self, content: bytes, place: KeyValue, ring: Keyring) -> bytes:
        signature = ring.sign(place.key, place.create_revision, place.version, content)
        return msgspec.json.encode(_Signed(msgspec.Raw(content), signature))

    def unwrap(self, stored: KeyValue, ring: Keyring) -> Unsealed:
        signed = decode(stored.value, _Signed, VERSION)
        parts = stored.key, stored.create_revision, stored.version, bytes(signed.content)
        return Unsealed(parts[-1], ring.verify(signed.signature, *parts))


@dataclass
class SignedFields(Protection):
    """A `kind` has the field `signature`, which covers its `fields`."""

    kind: type[Any]
    fields: tuple[str, ...]
    covers_write: bool = False
    label = "signed"

    def wrap(self, content: bytes, place: KeyValue, ring: Keyring) -> bytes:
        value = decode(content, self.kind, VERSION)
        return msgspec.json.encode(replace(value, signature=ring.sign(*self._parts(value, place))))

    def unwrap(self, stored: KeyValue, ring: Keyring) -> Unsealed:
        value = decode(stored.value, self.kind, VERSION)
        return Unsealed(stored.value, ring.verify(value.signature, *self._parts(value, stored)))

    def _parts(self, value: object, place: KeyValue) -> tuple[object, ...]:
        write = (place.create_revision, place.version) if self.covers_write else ()
        return place.key, *write, *(getattr(value, name) for name in self.fields)


@dataclass
class SignedDecision(Protection):
    """The decision in a `Change` has a signature of its `parts`, which stays valid in another cluster.

    Writers call `sign` and readers `verify`, because a key may also have a decision that nobody vouches for.
    """

    parts: Callable[[Decision], tuple[object, ...]]
    label = "signed"

    def sign(self, path: str, decision: Decision, ring: Keyring) -> Decision:
        return replace(decision, signature=ring.sign(path, *self.parts(decision)))

    def verify(self, path: str, decision: Decision, ring: Keyring) -> bool:
        """Like `Keyring.verify`."""
        return ring.verify(decision.signature, path, *self.parts(decision))

    def renewed(self, stored: KeyValue, ring: Keyring) -> bytes | None:
        path, change = _path_of(stored), decode(stored.value, Change, VERSION)
        if not change.decisions or not self.verify(path, change.decisions[0], ring):
            return None
        return msgspec.json.encode(replace(change, decisions=(self.sign(path, change.decisions[0], ring),)))


@dataclass
class Sealed(Protection):
    """The whole value is encrypted with the cluster token. This is the way for a new encrypted key."""

    purpose: Purpose
    label = "encrypted"

    def wrap(self, content: bytes, place: KeyValue, ring: Keyring) -> bytes:
        return ring.seal(self.purpose, _path_of(place), content)

    def unwrap(self, stored: KeyValue, ring: Keyring) -> Unsealed:
        return ring.unseal(self.purpose, _path_of(stored), stored.value)


class SealedText(Sealed):
    """A text is encrypted if all balancers can decrypt it. Only its digest shows that it is whole, so check that."""

    label = "encrypted with a cluster token"

    def wrap(self, content: bytes, place: KeyValue, ring: Keyring) -> bytes:
        return content if ring.token is None or ring.plain else super().wrap(content, place, ring)

    def unwrap(self, stored: KeyValue, ring: Keyring) -> Unsealed:
        with suppress(UnreadableJsonError):
            text, is_stale = super().unwrap(stored, ring)
            return Unsealed(text, is_stale or ring.plain)
        return Unsealed(stored.value, is_stale=ring.token is not None and not ring.plain)


@dataclass
class SealedField(Protection):
    """The field `sealed` is encrypted, for the path of the key without `skipped`. Its users call `seal` and `unseal`,
    because it may also be missing, or have another secret.
    """

    purpose: Purpose
    skipped: str = ""
    label: str = SealedText.label

    def seal(self, path: str, content: bytes, ring: Keyring) -> bytes:
        return ring.seal(self.purpose, path.removeprefix(self.skipped), content)

    def unseal(self, path: str, sealed: bytes, ring: Keyring) -> Unsealed:
        return ring.unseal(self.purpose, path.removeprefix(self.skipped), sealed)

    def renewed(self, stored: KeyValue, ring: Keyring) -> bytes | None:
        path, fields = _path_of(stored), decode(stored.value, dict[str, str | int], VERSION)
        content, is_stale = self.unseal(path, from_base64(str(fields.get("sealed", ""))), ring)
        return msgspec.json.encode(fields | {"sealed": self.seal(path, content, ring)}) if is_stale else None


def from_base64(text: str) -> bytes:
    """Raises UnreadableJsonError."""
    try:
        return base64.b64decode(text)
    except ValueError:
        raise UnreadableJsonError("it is not encrypted with a cluster token") from None


def _path_of(stored: KeyValue) -> str:
    return stored.key.decode(errors="replace")
