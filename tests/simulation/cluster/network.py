"""The network between members. It can lose, delay, repeat and reorder messages, and links can be cut or clogged."""

from typing import TYPE_CHECKING

from balancer.cluster.peers.frames import Frame

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

type Link = tuple[int, int]

LATE = 0.3
"""The most seconds by which `disorder` delays a message. A duel has several ballots in this time."""


class Network:
    """Directed links between members. A cut link loses new messages, but earlier messages still arrive."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._cuts: list[frozenset[Link]] = []
        self._closed: frozenset[Link] = frozenset()
        self._clogged: dict[Link, float] = {}  # the time until which each link is clogged
        self._latest: dict[Link, float] = {}
        self._gone: dict[int, float] = {}  # messages sent until this time are lost if they are still under way
        self.calm = False  # nothing is lost any more
        self.disorder = 0.0  # the chance that a message is lost or very late, in addition to the dials

    def send(self, sender: int, to: int, frame: Frame) -> None:
        """Deliver a message later, or lose it."""
        world = self._world
        link = (sender, to)
        if link in self._closed:
            return
        dials, rng = world.dials, world.rng
        if self.calm:
            world.timeline.after(0.001, self._arrive, link, frame, world.timeline.now)
            return
        if dials.loss and rng.random() < dials.loss:
            return
        if self.disorder and rng.random() < self.disorder:
            if rng.random() < 0.5:
                world.timeline.after(rng.uniform(0.0, LATE), self._arrive, link, frame, world.timeline.now)
            return
        copies = 2 if dials.repeats and rng.random() < dials.repeats else 1
        now = world.timeline.now
        clogged = max(self._clogged.get(link, 0.0) - now, 0.0) if self._clogged else 0.0
        for _ in range(copies):
            delay = clogged + dials.delay_least + rng.expovariate(1 / dials.delay_mean)
            if dials.in_order:
                at = self._latest[link] = max(now + delay, self._latest.get(link, 0.0))
                delay = at - now
            world.timeline.after(delay, self._arrive, link, frame, now)

    def _arrive(self, link: Link, frame: Frame, sent_at: float) -> None:
        member = self._world.members[link[1]]
        if member.up and sent_at > self._gone.get(link[0], -1.0):
            member.happen(member.life, "frame", member.receive, link[0], frame)

    def lose_sent_by(self, id: int) -> None:
        """Lose the messages of a member that are still under way, because they were in its own buffers."""
        self._gone[id] = self._world.timeline.now

    def cut(self, links: frozenset[Link]) -> None:
        """Cut these links until `mend` is called."""
        self._cuts.append(links)
        self._closed = frozenset().union(*self._cuts)

    def clog(self, links: frozenset[Link], seconds: float) -> None:
        """Clog these links for some seconds. Messages that are sent in this time arrive after it."""
        until = self._world.timeline.now + seconds
        self._clogged.update(dict.fromkeys(sorted(links), until))

    def mend(self, links: frozenset[Link]) -> None:
        """End the cut that was made with the same object `links`. A link that is also in another cut stays cut."""
        self._cuts = [cut for cut in self._cuts if cut is not links]
        self._closed = frozenset().union(*self._cuts)

    def mend_all(self) -> None:
        """End all cuts."""
        self._cuts.clear()
        self._closed = frozenset()
