"""What the balancer that runs a push asks of each balancer. `OrderRelay` carries orders and verdicts.

Invariant: a verdict is encrypted, because it quotes the configuration after its variables are resolved, and passes
through keys of the cluster.
"""

import base64
import hashlib
import hmac
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Literal

import msgspec

from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError

_LINES_MAX: Final = 20
_TEXT_MAX: Final = 40_000  # characters of one list; a verdict must fit into a key
_NONCE: Final = 16  # bytes
_VERDICT: Final = "verdict"


class Order(msgspec.Struct, frozen=True):
    """`check` is a dry run, and `try` a reload that lasts as long as the push. `settle` waits for the current version.

    `revision` identifies the push. For `settle`, it is a revision after the end of the push. `secrets` are the names
    that the push puts.
    """

    action: Literal["check", "try", "settle"]
    name: str
    revision: int
    digest: str = ""
    force: bool = False
    secrets: tuple[str, ...] = ()


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """While `is_pending`, the sender repeats its order. Any of `problems` means that the order has failed.

    `used_secrets` are those of the order that the configuration names.
    """

    is_pending: bool = False
    includes: bool = True
    problems: Sequence[str] = ()
    warnings: Sequence[str] = ()
    changes: Sequence[str] = ()
    used_secrets: Sequence[str] = ()


def shortened(lines: Sequence[str], lines_max: int = _LINES_MAX) -> list[str]:
    first: list[str] = []
    room = _TEXT_MAX
    for line in lines[:lines_max]:
        if first and len(line) > room:
            break
        first.append(line[:room])
        room -= len(line)
    return first if len(first) == len(lines) else [*first, f"and {len(lines) - len(first):,} more"]


def seal(verdict: Verdict, token: ClusterToken | str) -> str:
    """`token` is the cluster token, or else the admin token."""
    if isinstance(token, ClusterToken):
        return base64.b64encode(token.seal(Purpose.SHARED, _VERDICT, msgspec.json.encode(verdict))).decode()
    nonce = os.urandom(_NONCE)
    return base64.b64encode(nonce + _with_key_stream(msgspec.json.encode(verdict), token, nonce)).decode()


def unseal(sealed: str, tokens: Sequence[str], cluster_token: ClusterToken | None) -> Verdict:
    """The relay has verified the signature of `sealed`."""
    data = base64.b64decode(sealed)
    if cluster_token is not None:
        with suppress(SealError):
            return msgspec.json.decode(cluster_token.unseal(Purpose.SHARED, _VERDICT, data).value, type=Verdict)
    for token in tokens:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return msgspec.json.decode(_with_key_stream(data[_NONCE:], token, data[:_NONCE]), type=Verdict)
    return Verdict(problems=["the admin token has changed during the push"])


def _with_key_stream(data: bytes, token: str, nonce: bytes) -> bytes:
    """Encrypt or decrypt with SHAKE-256 as the stream cipher. AES would cost the supervisor a library of 18 MB."""
    key = hmac.digest(token.encode(), b"verdict " + nonce, "sha256")
    stream = hashlib.shake_256(key).digest(len(data))
    return (int.from_bytes(data) ^ int.from_bytes(stream)).to_bytes(len(data))
