"""The failure tolerance of a cluster: how many of its machines may fail, whichever they are, before writes stop.

Only working voters that all reach each other count. A voter with fewer links can help, but need not: the only member
that reaches a majority may have too old a log to be elected. `cluster status` and the metric both use this module.

Invariant: the number is never too high, unless `unreported` names members.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import combinations
from typing import TYPE_CHECKING

import msgspec

from balancer.cluster.engine.quorum import majority, voters_among
from balancer.cluster.procedures import promote_command

if TYPE_CHECKING:  # every daemon imports this module at its start
    from balancer.cluster.store.responses import Member, PeerState

BEHIND_MAX = 5_000
"""A member counts as not taking part if it is more than this many log entries behind.

A cluster writes so many entries in less than a second. An etcd that is further behind refuses requests.
"""

REPLACE = (
    "If a member is lost for ever, run `balancer cluster members remove NAME`, and start a new one with `join: true`; "
    "its log has the commands that add and promote it."
)
REPLACE_AUTOMATICALLY = (
    "If a member is lost for ever, start an empty machine at its address. Or start one at another address, and run "
    "`balancer cluster members remove NAME`."
)

type Link = tuple[str, str]


class Tolerance(msgspec.Struct, frozen=True, kw_only=True):
    """The number, and what lowers it. Members appear by their names.

    If the membership is automatic, `members` counts only those that should have a vote.
    """

    failures: int
    members: int
    learners: tuple[str, ...] = ()
    absent: tuple[str, ...] = ()  # voters that do not take part
    broken: tuple[Link, ...] = ()  # between voters
    unreported: tuple[str, ...] = ()  # voters whose links to each other are unknown, and were counted as working
    automatic_voters: int = 0  # their number, or 0 if the membership is manual

    @property
    def replacement(self) -> str:
        return REPLACE_AUTOMATICALLY if self.automatic_voters else REPLACE

    @property
    def unpromoted(self) -> tuple[str, ...]:
        """The learners, unless the cluster has all the voters that it should have."""
        return self.learners if self.voters < self.members else ()

    @property
    def voters(self) -> int:
        return self.automatic_voters or self.members - len(self.learners)

    @property
    def expected(self) -> int:
        return self.members - majority(self.members)

    @property
    def is_low(self) -> bool:
        return self.failures < self.expected

    @property
    def is_low_among_voters(self) -> bool:
        """Whether more is missing than the promotion of the learners."""
        return self.failures < self.voters - majority(self.voters)

    @property
    def is_known(self) -> bool:
        return not self.unreported or not self.failures

    def summary(self) -> str:
        if self.is_known:
            machines = {0: "no machine", 1: "1 machine"}.get(self.failures, f"{self.failures} machines")
            text = f"{machines} may fail"
        else:
            text = f"the failure tolerance is at most {self.failures}"
            text += f" (the links between {', '.join(self.unreported)} were not reported)"
        return f"{text}, although {self.members} members should tolerate {self.expected}" if self.is_low else text

    def causes(self) -> Iterator[str]:
        yield from (f"{name} has no vote" for name in self.unpromoted)
        yield from (f"{one} and {other} are not connected" for one, other in self.broken)
        yield from (f"{name} does not take part" for name in self.absent)

    def remedies(self) -> Iterator[str]:
        if self.broken:
            yield (
                "Let all members reach each other at the peer addresses in `balancer cluster members`, in both "
                "directions. Their logs have the reason (`peer.lost`, `peer.refused`)."
            )
        if self.absent:
            yield f"Start or repair {', '.join(self.absent)}. {self.replacement}"
        if not self.automatic_voters:
            yield from (f"Run {promote_command(name)}." for name in self.learners)
        elif self.unpromoted:
            yield "Learners get the missing votes by themselves, when they run and have caught up."


def tolerance_of(
    members: Sequence[Member], states: Sequence[PeerState], *, automatic: bool = False, spares: Collection[int] = ()
) -> Tolerance:
    """A member without a state does not take part. One of the `spares` counts only while a member has a link to it."""
    away = set(spares).difference(*(state.links for state in states))
    members = [member for member in members if member.ID not in away]
    names = {member.ID: member.name or f"{member.ID:x}" for member in members}
    voters = sorted((member.ID for member in members if not member.isLearner), key=names.__getitem__)
    newest = max((state.applied for state in states), default=0)
    working = {
        state.ID: state
        for state in states
        if state.ID in voters and not state.problem and newest - state.applied <= BEHIND_MAX
    }
    reporting = {number: state.links for number, state in working.items() if state.reports_links}

    def is_broken(one: int, other: int) -> bool:
        return any(near in reporting and far not in reporting[near] for near, far in ((one, other), (other, one)))

    # A voter that the survey has not reached still runs if another one has a link to it.
    running = [voter for voter in voters if voter in working or any(voter in links for links in reporting.values())]
    broken = [pair for pair in combinations(running, 2) if is_broken(*pair)]
    explained = {*working, *(end for pair in broken for end in pair)}
    unreported = sorted(names[number] for number in working.keys() - reporting.keys())
    wanted = max(len(voters), voters_among(len(members))) if automatic else len(members)
    return Tolerance(
        failures=_spare(frozenset(working), broken, majority(len(voters))),
        members=wanted,
        learners=tuple(sorted(names[member.ID] for member in members if member.isLearner)),
        absent=tuple(names[voter] for voter in voters if voter not in explained),
        broken=tuple((names[one], names[other]) for one, other in broken),
        unreported=tuple(unreported) if len(unreported) > 1 else (),
        automatic_voters=len(voters) if automatic else 0,
    )


def _spare(voters: frozenset[int], broken: Sequence[tuple[int, int]], needed: int) -> int:
    """Return by how many the largest fully connected group exceeds `needed`, or 0. O(2 ** (voters - needed))."""
    if len(voters) <= needed:
        return 0
    link = next((pair for pair in broken if voters.issuperset(pair)), None)
    if link is None:
        return len(voters) - needed
    return max(_spare(voters - {end}, broken, needed) for end in link)
