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
from balancer.cluster.procedures import REFOUND
from balancer.cluster.reports import remedy_when_full, shares
from balancer.cluster.storage.errors import hang_of, slowness_of
from balancer.cluster.tolerance import REPLACE, Tolerance
from balancer.config.model import EmbeddedCluster
from balancer.fleet.link import NODE_PART, ClusterLink
from balancer.fleet.member.connections import MemberConnections
from balancer.fleet.member.messages import MemberReport
from balancer.fleet.presence.loopback_member import OnLoopback, find_loopback
from balancer.fleet.presence.nodes import Nodes
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.telemetry.recent_events import RECENT
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

LOOK_EVERY = 1.0
ASK_EVERY = 3.0  # seconds between two questions to the members of an etcd
REPORT_LASTS = 5.0  # seconds; if the last report is older, we assume that the member hangs
ENDED_WITHIN = 60.0  # seconds; a member that keeps failing is started again within this time
# A problem is shown only when it has lasted this many seconds. A normal election is shorter than ELECTION, and a normal
# restart is shorter than RESTART.
ELECTION, RESTART = 3.0, 10.0
_NO_ANSWER = "it has not answered yet"
# With these problems, the balancer can still use its cluster.
_WARNINGS = {
    kind.name
    for kind in (
        problem_kinds.MEMBER_LOST,
        problem_kinds.TOLERANCE_LOW,
        problem_kinds.DISK_SLOW,
        problem_kinds.OTHER_CLUSTER,
    )
}

# Problems, each with its delay: the seconds that it must last before it is shown.
type _Found = Iterator[tuple[Problem, float]]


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
        self._loopback: OnLoopback | None = None
        self._lacks_majority = False  # as last logged
        self._start_grace = RESTART  # the seconds that remain for the first election after our start

    def problems(self) -> list[Problem]:
        """A balancer that has lost its lease knows nothing about the others, so the reason is listed at once."""
        blocker = self._blocker()
        if blocker is None or not self._nodes.has_joined or any(each.kind not in _WARNINGS for each in self._problems):
            return self._problems
        return [blocker, *self._problems]

    def balancers(self) -> set[str]:
        """Return the running balancers and all members. While they are not known, the result has the name ""."""
        report = None if self._link.member is None else _report(self._link.member)
        is_known = self._nodes.name in self._nodes.live and (report is not None or self._link.member is None)
        return {*self._nodes.live, *(() if report is None else report.members)} if is_known else {""}

    @property
    def leader(self) -> int:
        if self._link.member is not None:
            report = _report(self._link.member)
            return 0 if report is None else report.leader
        statuses = [each.status for each in self._servers if each.status is not None and each.status.leader]
        return max(statuses, key=lambda status: status.raftTerm).leader if statuses else 0

    @property
    def obstacle(self) -> str:
        blocker = self._blocker()
        return "" if blocker is None else blocker.text

    def _blocker(self) -> Problem | None:
        if self._nodes.lease is not None:
            return None
        return next((each for each, _ in self._found() if each.kind not in _WARNINGS), None)

    async def run(self) -> None:
        """Look for problems until cancelled."""
        self._began = {}  # the looks count from 0 in each run
        async with asyncio.TaskGroup() as tasks:
            if self._link.member is None:
                tasks.create_task(self._ask_etcd())
            elif self._link.member_settings is not None:
                tasks.create_task(self._watch_addresses(self._link.member_settings, self._link.member))
            # The looks are the clock. So time in which this process was paused does not make a problem last.
            for looks in count():
                self._look(looks * LOOK_EVERY)
                await sleep_about(LOOK_EVERY)

    async def _ask_etcd(self) -> None:
        while True:
            self._servers = await self._link.client.status()
            await sleep_about(ASK_EVERY)

    async def _watch_addresses(self, cluster: EmbeddedCluster, member: MemberConnections) -> None:
        """Check again when the members change, because a cluster of one may grow."""
        addresses = cluster.members
        while True:
            if addresses.keys() - {cluster.name}:
                loopback = await asyncio.to_thread(find_loopback, cluster, addresses)
            else:
                loopback = None
            if loopback is not None and self._loopback is None:
                log.error(events.MEMBER_ON_LOOPBACK, reason=loopback.text, remedy=loopback.remedy)
            self._loopback = loopback
            while member.report is None or member.report.addresses in ({}, addresses):
                await sleep_about(ASK_EVERY)
            addresses = member.report.addresses

    def _look(self, now: float) -> None:
        shown_before = {each.kind for each in self._problems}
        found = list(self._found())
        self._began = {each.kind: self._began.get(each.kind, (now, time_text(wall()))) for each, _ in found}
        self._problems = [
            msgspec.structs.replace(each, since=self._began[each.kind][1])
            for each, patience in found
            if now >= self._began[each.kind][0] + patience
        ]
        shown = {each.kind: each for each in self._problems}
        self._log_majority(shown.get(problem_kinds.NO_MAJORITY.name))
        if (low := shown.get(problem_kinds.TOLERANCE_LOW.name)) and low.kind not in shown_before:
            log.warning(events.TOLERANCE_LOW, reason=low.text, remedy=low.remedy)

    def _log_majority(self, problem: Problem | None) -> None:
        member = self._link.member
        if member is not None and member.report is None:  # a starting member logs what it waits for
            return
        # Members never start at the same moment, and the wait for the others is no error.
        self._start_grace = 0.0 if self.leader else max(0.0, self._start_grace - LOOK_EVERY)
        if self._start_grace:
            return
        if problem is not None and not self._lacks_majority:
            self._lacks_majority = True
            log.error(events.MAJORITY_LOST, reason=problem.text, remedy=problem.remedy)
        elif self._lacks_majority and self.leader:
            self._lacks_majority = False
            log.info(events.MAJORITY_RETURNED)

    def _found(self) -> _Found:
        member = self._link.member
        found = list(self._of_etcd() if member is None else self._of_embedded(member))
        yield from found
        if self._nodes.lease is not None or any(each.kind not in _WARNINGS for each, _ in found):
            return
        if self._nodes.name_is_taken:
            text = f"another process uses the name {self._link.name} of this balancer"
            remedy = "Give each balancer its own `name` in `coordination`, or stop the other process."
            yield problem_kinds.CUT_OFF.problem(text, remedy=remedy), 0.0
        else:
            pending = "its lease has ended, and it asks for a new one" if self._nodes.has_joined else _NO_ANSWER
            failure = self._link.failures.get(NODE_PART, pending)
            yield problem_kinds.CUT_OFF.problem(f"this balancer cannot use the cluster: {failure}"), RESTART

    def _of_embedded(self, member: MemberConnections) -> _Found:
        if self._loopback is not None:
            yield problem_kinds.MEMBER_ON_LOOPBACK.problem(self._loopback.text, remedy=self._loopback.remedy), 0.0
        report = _report(member)
        if report is None:
            yield _without_report(member), 0.0 if member.bind_problem else RESTART
            return
        if hang := hang_of(report.disk_wait):
            yield problem_kinds.DISK_HANGS.problem(f"the member of this balancer cannot write: {hang}"), 0.0
        elif report.slow_sync:
            text = f"the member of this balancer is slow: {slowness_of(report.slow_sync)}"
            yield problem_kinds.DISK_SLOW.problem(text), 0.0
        if report.foreign:
            text = f"members of another cluster run at {', '.join(report.foreign)}, and this member refuses them"
            yield problem_kinds.OTHER_CLUSTER.problem(text), 0.0
        reasons = {name: report.unreached[name] for name in report.members if name in report.unreached}
        if not report.leader_known:
            yield _no_majority(report, reasons), ELECTION
            return
        if report.full:
            yield _full(report.sizes), 0.0
        # If a member hangs, its connection stays open, but the lease of its balancer ends. So the leases show which
        # members hang.
        live = self._nodes.live
        knows_leases = self._nodes.lease is not None and self._link.name in live
        silent = [name for name in report.members if name not in live] if knows_leases else []
        lost = {name: reasons.get(name, "it does not answer") for name in silent if name not in report.spares}
        if lost:
            replacement = REPLACE if report.tolerance is None else report.tolerance.replacement
            problem = _lost(lost, len(report.members), f"Start it, or repair the network to it. {replacement}")
            yield msgspec.structs.replace(problem, balancers=tuple(lost)), 0.0
        if report.tolerance is not None:
            yield from _low_tolerance(report.tolerance, silent)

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
            if reasons:
                yield _lost(reasons, len(self._servers)), RESTART


def _no_majority(report: MemberReport, reasons: dict[str, str]) -> Problem:
    learners = () if report.tolerance is None else report.tolerance.learners
    voters = ", ".join(name for name in report.members if name not in learners)
    electorate = (
        f"voters ({voters}; not promoted: {', '.join(learners)})" if learners else f"{len(report.members)} members"
    )
    missing = f"it cannot reach {', '.join(reasons)}" if reasons else "the others do not answer"
    text = f"no majority of its {electorate}, so there is no leader: {missing}"
    if report.moved:
        remedy = f"An address has changed: {report.moved}."
    else:
        remedy = (
            "Start the missing members, or repair the network to them. Traffic continues, but locks and shared changes "
            f"do not work. If they are lost for ever, {REFOUND}."
        )
    return problem_kinds.NO_MAJORITY.problem(text, remedy=remedy, details=_lines(reasons))


def _low_tolerance(tolerance: Tolerance, lost: Sequence[str]) -> _Found:
    """The members in `lost` have a problem of their own."""
    if tolerance.is_low and (tolerance.unpromoted or tolerance.broken or set(tolerance.absent).difference(lost)):
        text = f"{tolerance.summary()}: {'; '.join(tolerance.causes())}"
        yield problem_kinds.TOLERANCE_LOW.problem(text, remedy=" ".join(tolerance.remedies())), RESTART


def _full(sizes: tuple[int, int]) -> Problem:
    text = "its store is full, so it refuses new keys and locks"
    where = " `balancer cluster status` shows where most of them are." if sizes[1] > sizes[0] else ""
    return problem_kinds.STORE_FULL.problem(f"{text}: {shares(*sizes)}", remedy=remedy_when_full(*sizes) + where)


def _report(member: MemberConnections) -> MemberReport | None:
    """Return the last report of the member, or None if it is too old."""
    return member.report if asyncio.get_running_loop().time() < member.reported_at + REPORT_LASTS else None


def _without_report(member: MemberConnections) -> Problem:
    """Return the reason why the member sends no reports."""
    if member.bind_problem:
        remedy = "The member starts by itself when it can have its address. Traffic continues."
        return problem_kinds.CUT_OFF.problem(f"the member of this balancer {member.bind_problem}", remedy=remedy)
    ended = RECENT.since(wall() - ENDED_WITHIN, events.MEMBER_ENDED)
    if member.problem:
        why = member.problem
    elif member.report is not None:
        why = "it hangs"
    elif member.waits is not None:
        text = f"this member has no majority yet, at its first start: {member.waits.reason}"
        if not member.waits.unreached:
            return problem_kinds.NO_MAJORITY.problem(text, remedy="Take these steps. The member then begins by itself.")
        remedy = (
            "Start the other members, and let all reach each other. If `members` is wrong or lists a machine that is "
            "gone, correct it, and run `balancer upgrade`."
        )
        return problem_kinds.NO_MAJORITY.problem(text, remedy=remedy, details=(member.waits.unreached,))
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
    remedy = member.remedy or "Look for the event `member.failed` in the log, and check the disk of `data_dir`."
    remedy += " Traffic continues."
    return problem_kinds.CUT_OFF.problem(f"the member of this balancer does not serve: {why}", remedy=remedy)


def _lost(reasons: dict[str, str], total: int, remedy: str = "") -> Problem:
    text = f"it has lost {', '.join(reasons)} ({len(reasons)} of {total} members)"
    if 2 * len(reasons) < total:  # otherwise the leader has not noticed it yet, or some of them have no vote
        text += ", but still has a majority"
    return problem_kinds.MEMBER_LOST.problem(text, remedy=remedy, details=_lines(reasons))


def _lines(reasons: dict[str, str]) -> tuple[str, ...]:
    return tuple(reason if name in reason else f"{name}: {reason}" for name, reason in reasons.items())
