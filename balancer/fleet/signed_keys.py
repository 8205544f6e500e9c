"""Values in the cluster that only a holder of the cluster token or the admin token can write.

    KEY  {"version": 1, "content": {...}, "signature": "..."}

Invariant: a signature covers the one write that stores the value: its key, the key's create revision and its version.
So the right to write keys is not enough to change a value, to copy it to another key, or to bring an old one back.
"""

import hmac
from collections.abc import Sequence
from typing import Final

import msgspec

from balancer.admin.tokens import Tokens
from balancer.client.coordination import Coordination
from balancer.client.kv import Operation, missing, modified_at, put
from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError, decode

VERSION: Final = 1
NOT_SIGNED: Final = "it is not signed with the admin token of this balancer, or with its cluster token"


class NotSignedError(UnreadableJsonError):
    """The value was signed with another token, or for another write."""


class _Signed(msgspec.Struct, frozen=True):
    content: msgspec.Raw
    signature: str
    version: int = VERSION


def sign(token: str, *content: object) -> str:
    return hmac.digest(token.encode(), msgspec.json.encode(content), "sha256").hex()


def signer_of(signature: str, tokens: Tokens, *content: object) -> str | None:
    """Return the token that has signed `content`, or None."""
    given = signature.encode()
    return next((each for each in tokens.accepted if hmac.compare_digest(given, sign(each, *content).encode())), None)


def read_signed[T](stored: KeyValue, kind: type[T], tokens: Tokens) -> T | None:
    """Return the content, or None if the first write has only begun. Raises UnreadableJsonError and NotSignedError."""
    if not stored.value:
        return None
    content, _ = _verified(stored, tokens)
    try:
        return msgspec.json.decode(content, type=kind)
    except msgspec.DecodeError as error:
        raise UnreadableJsonError(str(error)) from None


def _verified(stored: KeyValue, tokens: Tokens) -> tuple[bytes, str]:
    """Return the content and its signer."""
    signed = decode(stored.value, _Signed, VERSION)
    content = bytes(signed.content)
    signer = signer_of(signed.signature, tokens, stored.key, stored.create_revision, stored.version, content)
    if signer is None:
        raise NotSignedError(NOT_SIGNED)
    return content, signer


async def sign_again(client: Coordination, stored: KeyValue, tokens: Tokens) -> bool:
    """Sign a value with `tokens.full` if one of the others has signed it, and return whether that was so."""
    try:
        content, signer = _verified(stored, tokens)
        key = stored.key.decode()
    except UnreadableJsonError, UnicodeDecodeError:  # the readers of the key report this
        return False
    if tokens.full is None or signer == tokens.full:
        return False
    await write_signed(client, key, msgspec.Raw(content), tokens.full, previous=stored)
    return True


async def write_signed(
    client: Coordination,
    key: str,
    content: object,
    token: str,
    *,
    previous: KeyValue | None,
    also: Sequence[Operation] = (),
) -> KeyValue | None:
    """Replace `previous`, which is the key as the caller has read it, and apply `also` in the same transaction.

    Returns the new state of the key, or None if somebody else has written it meanwhile. Raises CoordinationError.
    """
    if previous is None:  # the signature needs the create revision, so the key begins empty
        answer = await client.txn([missing(key)], then=[put(key, b"")])
        if not answer.succeeded:
            return None
        previous = KeyValue(key.encode(), answer.header.revision, answer.header.revision, 1)
    version = previous.version + 1
    encoded = msgspec.json.encode(content)
    signature = sign(token, previous.key, previous.create_revision, version, encoded)
    value = msgspec.json.encode(_Signed(msgspec.Raw(encoded), signature))
    answer = await client.txn([modified_at(key, previous.mod_revision)], then=[put(key, value), *also])
    if not answer.succeeded:
        return None
    return KeyValue(previous.key, previous.create_revision, answer.header.revision, version, value)
