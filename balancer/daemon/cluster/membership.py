"""Watches whether this balancer takes part in its cluster, and whether the cluster has all its members.

The embedded member reports its state each second. With an etcd, this module asks the members every few seconds.

Invariant: `problems` never waits for the cluster.
"""

import asyncio
from collections.abc import Iterator, Sequence
from itertools import count

import msgspec

from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import time_text
from balancer.client.members import ServerStatus
from balancer.clock import wall
from balancer.cluster.reports import remedy_when_full, shares
from balancer.cluster.storage.errors import hang_of
from balancer.daemon.cluster.link import ClusterLink
from balancer.daemon.cluster.member_connections import MemberConnections
from balancer.daemon.cluster.member_messages import MemberReport
from balancer.daemon.cluster.nodes import PART, Nodes
from balancer.telemetry import events
from balancer.telemetry.recent_events import RECENT

LOOK_EVERY = 1.0
ASK_EVERY = 3.0  # seconds between two questions to the members of an etcd
REPORT_LASTS = 5.0  # seconds; if the last report is older, we assume that the member hangs
ENDED_WITHIN = 60.0  # seconds; a member that keeps failing is started again within this time
# A problem is shown only when it has lasted this many seconds. A normal election is shorter than ELECTION, and a normal
# restart is shorter than RESTART.
ELECTION, RESTART = 3.0, 10.0
_NO_ANSWER = "it has not answered yet"

# Problems, each with its delay: the seconds that it must last before it is shown.
_Found = Iterator[tuple[Problem, float]]


class Membership:
    """The state of this balancer in its cluster. `leader` is the id of the leading member, or 0 if none is known.
    `obstacle` is the reason why this balancer cannot use the cluster now, or "".
    """

    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self._nodes = nodes
        self._servers: Sequence[ServerStatus] = ()  # the last answers of an etcd
        # When each kind of problem was first found: as the time of the look, and as text.
        self._began: dict[str, tuple[float, str]] = {}
        self._problems: list[Problem] = []

    def problems(self) -> list[Problem]:
        return self._problems

    @property
    def leader(self) -> int:
        if self._link.member is not None:
            report = _report(self._link.member)
            return 0 if report is None else report.leader
        statuses = [each.status for each in self._servers if each.status is not None and each.status.leader]
        return max(statuses, key=lambda status: status.raftTerm).leader if statuses else 0

    @property
    def obstacle(self) -> str:
        if self._nodes.lease is not None:
            return ""
        return next((each.text for each, _ in self._found() if each.kind != problem_kinds.MEMBER_LOST.name), "")

    async def run(self) -> None:
        """Look for problems until cancelled."""
        self._began = {}  # the looks count from 0 in each run
        async with asyncio.TaskGroup() as tasks:
            if self._link.member is None:
                tasks.create_task(self._ask_etcd())
            # The looks are the clock. So time in which this process was paused does not make a problem last.
            for looks in count():
                self._look(looks * LOOK_EVERY)
                await asyncio.sleep(LOOK_EVERY)

    async def _ask_etcd(self) -> None:
        while True:
            self._servers = await self._link.client.status()
            await asyncio.sleep(ASK_EVERY)

    def _look(self, now: float) -> None:
        found = list(self._found())
        self._began = {each.kind: self._began.get(each.kind, (now, time_text(wall()))) for each, _ in found}
        self._problems = [
            msgspec.structs.replace(each, since=self._began[each.kind][1])
            for each, patience in found
            if now >= self._began[each.kind][0] + patience
        ]

    def _found(self) -> _Found:
        member = self._link.member
        found = list(self._of_etcd() if member is None else self._of_embedded(member))
        yield from found
        if self._nodes.lease is not None or any(each.kind != problem_kinds.MEMBER_LOST.name for each, _ in found):
            return
        if self._nodes.name_is_taken:
            text = f"another process uses the name {self._link.name} of this balancer"
            remedy = "Give each balancer its own `name` in `coordination`, or stop the other process."
            yield problem_kinds.CUT_OFF.problem(text, remedy=remedy), 0.0
        else:
            pending = "its lease has ended, and it asks for a new one" if self._nodes.has_joined else _NO_ANSWER
            failure = self._link.failures.get(PART, pending)
            yield problem_kinds.CUT_OFF.problem(f"this balancer cannot use the cluster: {failure}"), RESTART

    def _of_embedded(self, member: MemberConnections) -> _Found:
        report = _report(member)
        if report is None:
            yield _without_report(member), RESTART
            return
        if hang := hang_of(report.disk_wait):
            yield problem_kinds.DISK_HANGS.problem(f"the member of this balancer cannot write: {hang}"), 0.0
        reasons = {name: report.unreached[name] for name in report.members if name in report.unreached}
        if not report.leader_known:
            missing = f"it cannot reach {', '.join(reasons)}" if reasons else "the others do not answer"
            text = f"no majority of its {len(report.members)} members, so there is no leader: {missing}"
            yield problem_kinds.NO_MAJORITY.problem(text, details=_lines(reasons)), ELECTION
            return
        if report.full:
            yield _full(report.sizes), 0.0
        # If a member hangs, its connection stays open, but the lease of its balancer ends. So the leases show which
        # members hang.
        silent = [] if self._nodes.lease is None else [name for name in report.members if name not in self._nodes.live]
        yield from _lost({name: reasons.get(name, "it does not answer") for name in silent}, len(report.members))

    def _of_etcd(self) -> _Found:
        answers = [each.status for each in self._servers if each.status is not None]
        reasons = {each.url: str(each.error) for each in self._servers if each.status is None}
        if not answers:
            if reasons and self._nodes.lease is None:
                text = "this balancer cannot reach any member of the etcd"
                yield problem_kinds.CUT_OFF.problem(text, details=_lines(reasons)), ELECTION
        elif not self.leader:
            missing = f": it cannot reach {', '.join(reasons)}" if reasons else ""
            text = f"the etcd has no majority of its members, so there is no leader{missing}"
            yield problem_kinds.NO_MAJORITY.problem(text, details=_lines(reasons)), ELECTION
        else:
            if any("NOSPACE" in error for each in answers for error in each.errors):
                yield problem_kinds.STORE_FULL.problem("the etcd is full, so it refuses new keys and locks"), 0.0
            yield from _lost(reasons, len(self._servers))


def _full(sizes: tuple[int, int] | None) -> Problem:
    text = "its store is full, so it refuses new keys and locks"
    if sizes is None:  # the member has an older release
        return problem_kinds.STORE_FULL.problem(text)
    where = " `balancer cluster status` shows where most of them are." if sizes[1] > sizes[0] else ""
    return problem_kinds.STORE_FULL.problem(f"{text}: {shares(*sizes)}", remedy=remedy_when_full(*sizes) + where)


def _report(member: MemberConnections) -> MemberReport | None:
    """Return the last report of the member, or None if it is too old."""
    return member.report if asyncio.get_running_loop().time() < member.reported_at + REPORT_LASTS else None


def _without_report(member: MemberConnections) -> Problem:
    """Return the reason why the member sends no reports."""
    ended = RECENT.since(wall() - ENDED_WITHIN, events.MEMBER_ENDED)
    if member.problem:
        why = member.problem
    elif member.report is not None:
        why = "it hangs"
    elif ended:
        why = f"its process has ended with {ended[-1].fields['ends']}, and is started again"
    else:
        # A starting member sends no reports, so the two causes look the same from here.
        text = "this member has no majority yet: it waits for other members at its first start, or its disk hangs"
        remedy = (
            "The event `member.start_delayed` in the log tells what the member waits for. If this start has no such "
            "event, check the disk of `data_dir`."
        )
        return problem_kinds.NO_MAJORITY.problem(text, remedy=remedy)
    remedy = "Look for the event `member.failed` in the log, and check the disk of `data_dir`. Traffic continues."
    return problem_kinds.CUT_OFF.problem(f"the member of this balancer does not serve: {why}", remedy=remedy)


def _lost(reasons: dict[str, str], total: int) -> _Found:
    if reasons:
        text = f"it has lost {', '.join(reasons)} ({len(reasons)} of {total} members), but still has a majority"
        yield problem_kinds.MEMBER_LOST.problem(text, details=_lines(reasons)), RESTART


def _lines(reasons: dict[str, str]) -> tuple[str, ...]:
    return tuple(reason if name in reason else f"{name}: {reason}" for name, reason in reasons.items())
