"""What the balancer that runs a push asks of each balancer. `OrderRelay` carries orders and verdicts.

Invariant: a verdict is encrypted, because it quotes the configuration after its variables are resolved, and passes
through keys of the cluster.
"""

import base64
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Literal

import msgspec

from balancer.fleet.protection import Keyring

_LINES_MAX: Final = 20
_TEXT_MAX: Final = 40_000  # characters of one list; a verdict must fit into a key


class Order(msgspec.Struct, frozen=True):
    """`check` is a dry run, and `try` a reload that lasts as long as the push. `settle` waits for the current version.

    `revision` identifies the push. For `settle`, it is a revision after the end of the push. `secrets` are the names
    that the push puts. `reads_aes` is missing in the orders of release 0.10.
    """

    action: Literal["check", "try", "settle"]
    name: str
    revision: int
    digest: str = ""
    force: bool = False
    secrets: tuple[str, ...] = ()
    reads_aes: bool = False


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


def seal(verdict: Verdict, order: Order, ring: Keyring) -> str:
    return base64.b64encode(ring.seal_verdict(msgspec.json.encode(verdict), reads_aes=order.reads_aes)).decode()


def unseal(sealed: str, ring: Keyring) -> Verdict:
    """The relay has verified the signature of `sealed`."""
    for reading in ring.readings_of_verdict(base64.b64decode(sealed)):
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return msgspec.json.decode(reading, type=Verdict)
    return Verdict(problems=["the admin token has changed during the push"])
