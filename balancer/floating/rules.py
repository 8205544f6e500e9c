"""Decides whether this machine holds the floating address. Each machine runs these rules on the states of its peers.

    standby -> holder    The holder offers the address to this machine. Or the address is vacant, and this machine is
                         the best of the ready ones.
    holder  -> standby   Another holder has a later term. So the successor has the address before the holder lets go.

The holder offers the address if it is not ready, if an operator asks for it, or if a peer is better. The address
is vacant if no holder is heard, and probes of the address get no answer or a refused connection. An answer means that
only the heartbeats are lost, as behind a firewall.

Invariant: two holders do less harm than none. A holder never lets go unless it has seen another holder.
"""

from collections.abc import Iterable
from math import ceil, inf
from typing import Final, NamedTuple

import msgspec

# All times are in seconds.
BEAT: Final = 0.1  # between two heartbeats, and at most between two steps
SUSPECT_AFTER: Final = 0.25  # without a heartbeat of the holder; then probes begin
UNANSWERED: Final = 0.35  # three probes
STALL: Final = 0.4  # between two steps
BETTER_FOR: Final = 10.0
ANNOUNCE_EVERY: Final = 1.0
BURST: Final = 2.0  # of announcements at each step, because neighbours may know another holder
LINGER: Final = 0.3  # a former holder still serves while the neighbours learn of its successor
RIVAL_FOR: Final = 2.5  # after a split, heartbeats return sooner, and then the terms decide
# Without a ready peer, nobody would take an expired address. This outlasts the replacement of a frozen mover.
LONG_LIFETIME: Final = 20
LOST_MAX: Final = 100  # keeps a heartbeat near one packet


class Reach(msgspec.Struct, frozen=True):
    """Which pools a machine can connect to. Pools appear as checksums of their names, and `pools` covers all names.

    `lost` has the lowest LOST_MAX of those that it cannot. `reached` has those that it can, although a peer cannot.
    """

    pools: int = 0
    lost: frozenset[int] = frozenset()
    reached: frozenset[int] = frozenset()

    def exceeds(self, other: Reach) -> bool:
        """Whether this machine reaches all pools that `other` does, and one more."""
        known_up_to = max(other.lost) if len(other.lost) >= LOST_MAX else inf
        lacks_one = any(pool <= known_up_to for pool in self.lost - other.lost)
        return self.pools == other.pools and not lacks_one and not self.reached.isdisjoint(other.lost)


class Fitness(msgspec.Struct, frozen=True):
    """What a machine says about itself.

    `ask` is the machine to which an operator wants the address to move. `is_routed` means that visitors reach this
    machine if it holds the address; with a provider, that takes a while. `lacks` counts the further addresses that it
    would leave out.
    """

    ready: bool = False
    reach: Reach = Reach()
    ask: str = ""
    is_routed: bool = True
    lacks: int = 0

    def exceeds(self, other: Fitness) -> bool:
        """Pools count before addresses, so that two machines never exceed each other."""
        return self.reach.exceeds(other.reach) or (self.lacks < other.lacks and self.reach.lost <= other.reach.lost)


class State(msgspec.Struct, frozen=True):
    """The content of a heartbeat. Releases may only add fields. `offer` names the successor that a holder wants."""

    name: str
    fitness: Fitness = Fitness()
    holds: bool = False
    term: int = 0
    offer: str = ""


class Actions(NamedTuple):
    """`lifetime` is the time for which the kernel must keep the address without a renewal. 0 removes the address."""

    lifetime: int
    announce: bool
    probe: bool


class Rules:
    """`takeover` is the time after which a silent peer counts as gone. With a `term`, this machine begins as a holder.

    - `peers` has the live peers, by name.
    - `contested_at` is the last time at which visitors may have been sent to another machine.
    """

    def __init__(
        self, name: str, takeover: float, now: float, term: int | None = None, peers: Iterable[State] = ()
    ) -> None:
        self.own = State(name, holds=term is not None, term=term or 0)
        self.peers: dict[str, State] = {}
        self._takeover = takeover
        self._newest_term = self.own.term
        self._heard_at: dict[str, float] = {}
        self._better_since: dict[str, float] = {}
        self._knows_holder = False
        self._stepped_at = self._holder_at = now
        self._answered_at = self._refused_at = self._gateway_at = -inf
        self._announced_at = self._released_at = self._rival_since = self._rival_at = -inf
        self._rival_wins = False
        for peer in peers:
            self.hear(peer, now)
        self.contested_at = -inf

    # ---- events

    def hear(self, peer: State, now: float) -> None:
        is_new = peer.name not in self.peers
        if self.own.holds and (is_new or (peer.holds and peer.offer != self.own.name)):
            self.contested_at = now
        self.peers[peer.name] = peer
        self._heard_at[peer.name] = now
        self._newest_term = max(self._newest_term, peer.term)
        if peer.holds:
            self._holder_at = now
            self._knows_holder = True

    def address_answered(self, now: float) -> None:
        self._answered_at = now

    def connection_refused(self, now: float) -> None:
        """A stranger that has the address may refuse connections too, and must keep it."""
        if self._knows_holder:
            self._refused_at = now

    def gateway_answered(self, now: float) -> None:
        self._gateway_at = now

    def rival_announced(self, now: float, *, wins: bool) -> None:
        """Another machine has announced the address. Both sides must agree on which one `wins`."""
        is_explained = not self.own.holds or any(peer.holds for peer in self.peers.values())
        if is_explained or now - self._rival_at > 2 * ANNOUNCE_EVERY:
            self._rival_since = now
        self._rival_at, self._rival_wins = now, wins

    def has_unheard_holder(self, now: float) -> bool:
        """Whether a machine uses the address, although none of the peers says so."""
        if any(peer.holds for peer in self.peers.values()):
            return False
        if self.own.holds:
            return now - self._rival_at < 2 * ANNOUNCE_EVERY and self._rival_at - self._rival_since >= RIVAL_FOR
        return now - self._answered_at < self._takeover

    # ---- decisions

    def step(self, fitness: Fitness, now: float) -> Actions:
        if now - self._stepped_at > STALL:  # we have not listened, so the silence of others proves nothing
            self._holder_at = now
        self._stepped_at = now
        self.peers = {name: peer for name, peer in self.peers.items() if now - self._heard_at[name] < self._takeover}
        self._heard_at = {name: self._heard_at[name] for name in self.peers}
        holds, term = self.own.holds, self.own.term
        if holds and self._is_outranked(now):
            holds, self._released_at = False, now
        elif not holds and fitness.ready and (first_term := self._term_to_take(fitness, now)) is not None:
            holds, term, self.contested_at = True, first_term, now
            self._newest_term = max(self._newest_term, term)
        if holds:
            self._holder_at = now
        else:
            self._better_since = {}
        self.own = State(self.own.name, fitness, holds, term, self._successor(fitness, now) if holds else "")
        return self._actions(now)

    def _is_outranked(self, now: float) -> bool:
        if self._rival_wins and self.has_unheard_holder(now):
            return True
        return any(peer.holds and _claim(peer) > _claim(self.own) for peer in self.peers.values())

    def _term_to_take(self, fitness: Fitness, now: float) -> int | None:
        """Return None if this machine must leave the address alone."""
        holder = max((peer for peer in self.peers.values() if peer.holds), key=_claim, default=None)
        if holder is not None and holder.offer == self.own.name:
            return self._newest_term + 1
        own_rank = _rank(State(self.own.name, fitness))
        if any(_rank(peer) < own_rank for peer in self._standbys()) or not self._is_vacant(now):
            return None
        # A machine that is cut off serves nobody. When it returns, the real holder must win.
        return self._newest_term + 1 if now - self._gateway_at < self._takeover else 0

    def _is_vacant(self, now: float) -> bool:
        silence = now - self._holder_at
        if silence > SUSPECT_AFTER and self._refused_at > max(self._holder_at, now - self._takeover):
            return True
        # The longer a holder has only answered probes, the more of them may get lost in a row.
        patience = max(UNANSWERED, min(silence / 8, self._takeover))
        return silence >= self._takeover and now - self._answered_at > patience

    def _standbys(self) -> list[State]:
        return [peer for peer in self.peers.values() if peer.fitness.ready and not peer.holds]

    def _successor(self, fitness: Fitness, now: float) -> str:
        standbys = sorted(self._standbys(), key=_rank)
        better = [peer.name for peer in standbys if peer.fitness.exceeds(fitness)]
        self._better_since = {name: self._better_since.get(name, now) for name in better}
        asked = {fitness.ask, *(peer.fitness.ask for peer in self.peers.values())}
        wanted = [peer.name for peer in standbys if peer.name in asked]
        wanted += [name for name in better if now - self._better_since[name] >= BETTER_FOR]
        if not fitness.ready:
            wanted += [peer.name for peer in standbys]
        return wanted[0] if wanted else ""

    def _actions(self, now: float) -> Actions:
        short_lifetime = ceil(self._takeover)
        if not self.own.holds:
            lingers = now - self._released_at < LINGER
            return Actions(short_lifetime if lingers else 0, False, probe=now - self._holder_at > SUSPECT_AFTER)
        announce = now - self.contested_at < BURST or now - self._announced_at >= ANNOUNCE_EVERY
        if announce:
            self._announced_at = now
        has_ready_peer = any(peer.fitness.ready for peer in self.peers.values())
        return Actions(short_lifetime if has_ready_peer else max(short_lifetime, LONG_LIFETIME), announce, probe=False)


def _claim(holder: State) -> tuple[int, str]:
    """Neither part changes while a machine holds the address, so two holders never both give way."""
    return holder.term, holder.name


def _rank(standby: State) -> tuple[int, int, str]:
    """The lowest is the best."""
    return len(standby.fitness.reach.lost), standby.fitness.lacks, standby.name
