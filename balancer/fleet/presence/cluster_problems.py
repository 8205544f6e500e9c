"""What is wrong at the other balancers, for `balancer status`, the dashboard and `notify`. It never waits.

A report lists the incidents that its balancer sees. Another balancer is *failing* if it reports an incident that this
one does not see.

Invariant: nothing that follows from the reported incidents is reported again, so an incident ends with its cause.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import BALANCER_FAILING, BALANCER_MISSING, BALANCER_NOT_READY, Problem
from balancer.admin.problems.onsets import keyed
from balancer.config.model import Config
from balancer.fleet.presence.differing_pools import Releases
from balancer.fleet.presence.incidents import UNNAMED, IncidentIds, Incidents, summaries
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.presence.report import (
    COVERED_MAX,
    INCIDENTS_MAX,
    NO_INCIDENTS,
    SUMMARY_BYTES,
    TEXT_MAX,
    Report,
    causes_of,
)
from balancer.fleet.presence.reports import NOT_REPORTED, Reports
from balancer.fleet.presence.roster import MISSING, Roster


class Sight(NamedTuple):
    """The incidents of all balancers, by id. `present` also has those that others explain. `own` are those that this
    balancer can judge alone. If the sight `is_partial`, all other incidents may still last.
    """

    listed: dict[str, Problem]
    present: Collection[str]
    own: Collection[str]
    is_partial: bool = False


class ClusterProblems:
    """In all methods, `found` has the problems of this balancer before they were folded, and `listed` after it."""

    def __init__(
        self, nodes: Nodes, reports: Reports, roster: Roster, releases: Releases, config: Callable[[], Config]
    ) -> None:
        self._name = nodes.name
        self._nodes = nodes
        self._reports = reports
        self._roster = roster
        self._releases = releases
        self._ids = IncidentIds(nodes.name)
        self._config = config
        self._published: Incidents = {}

    def id_of(self, key: str, problem: Problem) -> str:
        return self._ids.of(key, problem, self._config())

    def _by_id(self, problems: Sequence[Problem]) -> dict[str, Problem]:
        return {self.id_of(key, problem): problem for key, problem in keyed(problems)}

    def _others(self) -> dict[str, Report]:
        """A balancer that is cut off knows nothing about the others, and has a problem that says so."""
        reports = {} if self._nodes.lease is None else self._reports.of_live()
        return {
            name[:TEXT_MAX]: report
            for name, report in reports.items()
            if name != self._name and report.reason != NOT_REPORTED
        }

    def of_others(self, found: Sequence[Problem]) -> Iterator[Problem]:
        if self._nodes.lease is None:
            return
        yield from self._releases.problems
        for name in self._roster.missing_without_member():
            remedy = f"Start it, or repair its network. If it is retired, run `{self._roster.removal_of(name)}`."
            yield BALANCER_MISSING.problem(f"{name} is missing: {MISSING}", remedy=remedy, balancers=(name,))
        others = self._others()
        seen = {*self._by_id(found)} if any(each.problems for each in others.values()) else ()
        for name, report in others.items():
            if not report.ready:
                text = f"{name} is not ready: {report.reason}"
                reason = "draining" if report.reason == "draining" else ""
                yield BALANCER_NOT_READY.problem(text, reason=reason, balancers=(name,))
            if causes := causes_of(_without(report, seen)):
                remedy = f"`balancer status` at {name} has the details and remedies."
                text, details = f"at {name}, {causes[0]}", tuple(f"also: {cause}" for cause in causes[1:])
                yield BALANCER_FAILING.problem(text, remedy=remedy, details=details, balancers=(name,))

    def to_report(self, listed: Sequence[Problem], found: Sequence[Problem]) -> tuple[Incidents, tuple[str, ...]]:
        """Return the fields `incidents` and `covered` of our report.

        An incident keeps its first summary. Its figures change all the time, and each change would be a write.
        """
        wanted: Incidents = {}
        for key, problem in self._by_id(listed).items():
            if problem.kind not in NO_INCIDENTS and problem.kind not in kinds.OF_OTHERS:
                first = self._published.get(key)
                wanted[key] = first if first is not None and first.kind == problem.kind else problem
        self._published = summaries(wanted, self._name, most=INCIDENTS_MAX, room=SUMMARY_BYTES)
        covered = sorted(self._by_id(found).keys() - self._published.keys())
        return self._published, tuple(covered[:COVERED_MAX])

    def sight(self, listed: Sequence[Problem], found: Sequence[Problem]) -> Sight:
        """Each incident of a failing balancer takes the place of the problem `balancer_failing`."""
        here = self._by_id(found)
        incidents = {key: each for key, each in self._by_id(listed).items() if each.kind != BALANCER_FAILING.name}
        reports = self._others()
        covered = {key for report in reports.values() for key in report.covered}
        present = {*here, *covered}
        for report in reports.values():
            for key, problem in report.incidents.items():
                if key not in here and (problem is not None or key not in incidents):
                    incidents[key] = problem or UNNAMED
        own = {key for key, problem in here.items() if not problem.balancers}
        is_partial = self._nodes.lease is None or any(len(each.covered) == COVERED_MAX for each in reports.values())
        return Sight(incidents, present, own, is_partial)


def _without(report: Report, seen: Collection[str]) -> Report:
    """Leave out the ids in `seen`. Each balancer also sees a lost member, and sooner than a report tells."""
    lost = kinds.MEMBER_LOST.name
    unseen = {
        key: each for key, each in report.incidents.items() if key not in seen and not (each and each.kind == lost)
    }
    return Report(release=report.release, incidents=unseen)
