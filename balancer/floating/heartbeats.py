"""Signs heartbeats, and accepts only those of peers that are signed and fresh. No wall clock takes part.

    TAG TAG BODY   Each TAG is an HMAC of the BODY with one key. During a rotation, one common token is enough.

A heartbeat has a stamp from its sender's monotonic clock, and echoes the last stamp of each peer. It is fresh if it
echoes a recent stamp of its receiver. Any other signed heartbeat gets a reply that echoes it, which starts the cycle.

Invariant: nothing is parsed before its signature is checked, and a heartbeat that is not accepted changes no state.
"""

import hmac
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from balancer.floating.rules import State

PEERS_MAX: Final = 64  # each heartbeat goes to all peers, and echoes all of them
_TAG: Final = 16  # bytes
_STAMPS_PER_SECOND: Final = 1_000_000


class _Body(msgspec.Struct, frozen=True):
    state: State
    stamp: int
    echoes: dict[str, int]
    is_reply: bool = False


class Received(NamedTuple):
    """`state` is that of an accepted heartbeat. A `reply` must go to the address that the datagram came from."""

    state: State | None = None
    reply: bytes = b""


_decode = msgspec.msgpack.Decoder(_Body).decode


class Heartbeats:
    """`address` names the group: balancers of one cluster with different addresses do not hear each other.

    A stamp is recent for `window` seconds. `epoch` is a random number below 2**62 that changes whenever the clock
    begins again, so that the stamps of an earlier boot are not recent.
    """

    def __init__(self, address: str, window: float, epoch: int) -> None:
        self._address = address
        self._window = window * _STAMPS_PER_SECOND
        self._epoch = epoch
        self._keys: list[bytes] = []
        self._last_sent = 0
        self._accepted: dict[str, tuple[int, int]] = {}  # by peer: its last stamp, and ours at that time

    def use_keys(self, keys: Sequence[bytes]) -> None:
        self._keys = [hmac.digest(key, self._address.encode(), "sha256") for key in keys]

    def pack(self, state: State, now: float) -> bytes:
        self._forget_silent(now)
        return self._signed(state, now, {name: stamp for name, (stamp, _) in self._accepted.items()})

    def receive(self, datagram: bytes, own: State, now: float) -> Received:
        body = self._verified(datagram)
        if body is None or body.state.name == own.name:
            return Received()
        name = body.state.name
        age = max(self._stamp(now), self._last_sent) - body.echoes.get(own.name, -1)
        if own.name not in body.echoes or not 0 <= age < self._window:
            return Received(reply=b"" if body.is_reply else self._signed(own, now, {name: body.stamp}, is_reply=True))
        self._forget_silent(now)
        if name in self._accepted:
            if body.stamp <= self._accepted[name][0]:
                return Received()
        elif len(self._accepted) >= PEERS_MAX:
            return Received()
        self._accepted[name] = body.stamp, self._stamp(now)
        return Received(body.state)

    def _forget_silent(self, now: float) -> None:
        """By now, the echo in the last heartbeat of such a peer is too old for a replay."""
        oldest = self._stamp(now) - self._window
        self._accepted = {name: stamps for name, stamps in self._accepted.items() if stamps[1] >= oldest}

    def _stamp(self, now: float) -> int:
        return self._epoch + round(now * _STAMPS_PER_SECOND)

    def _signed(self, state: State, now: float, echoes: dict[str, int], *, is_reply: bool = False) -> bytes:
        self._last_sent = max(self._stamp(now), self._last_sent + 1)
        body = msgspec.msgpack.encode(_Body(state, self._last_sent, echoes, is_reply))
        tags = self._tags(body)
        return tags[0] + tags[-1] + body

    def _verified(self, datagram: bytes) -> _Body | None:
        tags, body = (datagram[:_TAG], datagram[_TAG : 2 * _TAG]), datagram[2 * _TAG :]
        if not any(hmac.compare_digest(ours, theirs) for ours in self._tags(body) for theirs in tags):
            return None
        try:
            return _decode(body)
        except msgspec.MsgspecError:  # of a release with another format; probes then keep the address at one machine
            return None

    def _tags(self, body: bytes) -> list[bytes]:
        return [hmac.digest(key, body, "sha256")[:_TAG] for key in self._keys]
