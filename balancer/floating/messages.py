"""What a supervisor and its mover tell each other, one message in each packet of a socket pair.

A mover also sends its last `Sight` to the mover that replaces it. So releases may only add fields to that.
"""

from typing import Final, Literal

import msgspec

from balancer.floating.rules import Reach, State

BYTES_MAX: Final = 128 * 1024
REPORT_EVERY: Final = 1.0  # seconds; a mover also reports each change

# - stops: the daemon still serves, but another machine must take the address.
# - ends: the daemon serves no more.
# - replaced: another daemon follows on this machine, after an upgrade or a restart.
type Phase = Literal["serves", "stops", "ends", "replaced"]


class Settings(msgspec.Struct, frozen=True):
    """The first message to a mover. It runs as `uid`, and ends with the process `keeper`."""

    name: str
    addresses: tuple[str, ...]
    interface: str | None
    command: tuple[str, ...]
    takeover: float
    bind: tuple[str, int]  # for heartbeats
    uid: int
    keeper: int


class Orders(msgspec.Struct, frozen=True):
    """All further messages. `site_port` is a TCP port at which a holder accepts visitors, or 0."""

    keys: tuple[bytes, ...]
    peers: tuple[tuple[str, int], ...] = ()
    phase: Phase = "serves"
    ready: bool = False
    workers: tuple[int, ...] = ()  # process ids
    reach: Reach = Reach()
    ask: str = ""
    site_port: int = 0


class Sight(msgspec.Struct, frozen=True):
    """What a mover knows. `trouble` says why this machine cannot hold all addresses, or is ""."""

    own: State
    peers: tuple[State, ...] = ()
    has_unheard_holder: bool = False
    trouble: str = ""

    @property
    def holders(self) -> list[State]:
        return [each for each in (self.own, *self.peers) if each.holds]

    @property
    def successors(self) -> list[str]:
        return sorted(each.name for each in (self.own, *self.peers) if each.fitness.ready and not each.holds)
