"""What a balancer tells the other balancers of its cluster about itself. `reports` publishes and reads it.

Invariant: a report is small, and quotes no value of the configuration.
"""

from typing import Annotated, Final

import msgspec

from balancer.admin.problems.kinds import CUT_OFF, NO_MAJORITY, STOPPING, Problem

VERSION: Final = 1
FORMAT: Final = 1
TEXT_MAX: Final = 200
PROBLEMS_MAX: Final = 5
INCIDENTS_MAX, COVERED_MAX, SUMMARY_BYTES = 150, 200, 4000  # together less than 11 KB
# A report that arrives disproves the first two, and its field `ready` has the last.
NO_INCIDENTS: Final = (NO_MAJORITY.name, CUT_OFF.name, STOPPING.name)

_Text = Annotated[str, msgspec.Meta(max_length=TEXT_MAX)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=2**53)]
_Rate = Annotated[float, msgspec.Meta(ge=0, le=1e9)]


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one balancer.

    - `release`: the version of its program. `version` is that of this format.
    - `format`: that of the decisions which it reads. 0.10.0 leaves it out.
    - `ready`, `reason`: whether `/readyz` succeeds, and the reason if it does not.
    - `has_listeners`: false for a machine that is only a member of the cluster.
    - `fingerprint`: that of the routes and pools in use (`config.fingerprint`).
    - `shared`: for each shared configuration that it includes, the version in use, or 0 for none.
    - `per_second`, `errors_per_second`: all requests of the last minute, and the failed ones.
    - `problems`: the place and kind of its first problems. `problems_total` counts all of them.
    - `local_decisions`: what operators have decided for this balancer alone, in words.
    - `incidents`: its problems by their ids (`incidents`).
    - `covered`: the ids of its further problems, such as those that another one explains.
    - `servers`: a digest of the servers that its pools use (`releases`), or "" if they cannot be compared now.
    - `tokens`: the fingerprints of its cluster tokens, in the order of their file.
    """

    version: int = VERSION
    release: _Text
    format: _Count = 0
    ready: bool = False
    reason: _Text = ""
    has_listeners: bool = True
    fingerprint: _Text = ""
    shared: dict[_Text, _Count] = {}
    per_second: _Rate = 0.0
    errors_per_second: _Rate = 0.0
    problems: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=PROBLEMS_MAX)] = ()
    problems_total: _Count = 0
    local_decisions: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=PROBLEMS_MAX)] = ()
    incidents: dict[_Text, Problem | None] = {}
    covered: tuple[_Text, ...] = ()
    servers: _Text = ""
    tokens: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=2)] = ()


def name_of(problem: Problem) -> str:
    return f"{problem.place}: {problem.kind}"[:TEXT_MAX]


def causes_of(report: Report) -> tuple[str, ...]:
    """Return the problems of a report as a few lines for people."""
    causes = [f"{each.place}: {each.text}" for each in report.incidents.values() if each][:PROBLEMS_MAX]
    named = [name.replace("_", " ") for name in report.problems if name.endswith(NO_INCIDENTS)]
    causes += named
    total = len(report.incidents) + len(named)
    more = total - len(causes)
    return (*causes, f"{more:,} more problem{'s' * (more > 1)}") if more else tuple(causes)
