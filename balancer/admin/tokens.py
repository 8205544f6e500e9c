"""What each token of the admin API allows.

Invariant: read access opens only the paths in READABLE, so a new path is closed to it. Their answers quote values of
the configuration only for a `TrustedRequest`.
"""

import hmac
import re
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, Value
from balancer.transport.api.http_message import Request

PROBES: Final = ("/livez", "/readyz")
# Left out: `config` and `containers` quote the configuration, `explain` confirms guesses of its secrets, and `requests`
# has the paths of users, which can be links for a login.
_OF_MONITORING: Final = ("status", "pools", "overview", "history", "events", "cluster", "cluster/balancers")
_MEMBER: Final = "/api/v1/upgrade/member"  # a predecessor asks this, and may not know the token
READABLE: Final = frozenset((*PROBES, "/metrics", _MEMBER, *(f"/api/v1/{name}" for name in _OF_MONITORING)))
_PLACE: Final = re.compile(r".*?:\d+:\d+(?=: )")
_QUOTED: Final = re.compile(r"`.*", re.DOTALL)
_IN_THE_LOG: Final = "the log has the text"
# These fields quote the configuration, labels, or what a user's program has printed.
_QUOTING_FIELDS: Final = {
    events.UPGRADE_FAILED: "error",
    events.SHARED_CONFIG_PUSHED: "summary",
    events.LABELS_REFUSED: "problem",
    events.FUNCTION_FAILED: "error",
    events.FUNCTION_PRINTED: "text",
    events.SCRIPT_REPORTED_ERRORS: "message",
}


class Access(Enum):
    NONE = auto()
    READ = auto()
    FULL = auto()


class TrustedRequest(Request, frozen=True):
    """A request whose caller may see the values of the configuration."""


class Tokens(NamedTuple):
    """`full` and `read` are written in files. Without `full`, every caller may read, and `generated` allows the rest.

    Only `full` signs for the cluster, because each balancer generates another token. `others` are accepted like
    `full`: they come from the cluster token.
    """

    full: str | None = None
    read: str | None = None
    generated: str | None = None
    others: tuple[str, ...] = ()

    @property
    def accepted(self) -> tuple[str, ...]:
        return (self.full, *self.others) if self.full else self.others

    def access(self, authorization: str) -> Access:
        scheme, _, given = authorization.partition(" ")
        controlling = [(token, Access.FULL) for token in (self.full or self.generated, *self.others)]
        for token, access in (*controlling, (self.read, Access.READ)):
            if token and hmac.compare_digest(given.strip().encode(), token.encode()) and scheme.lower() == "bearer":
                return access
        return Access.READ if self.full is None else Access.NONE

    async def current(self) -> Tokens:
        return self


class TokenSource(Protocol):
    async def current(self) -> Tokens: ...


def _places_of(mistakes: Iterable[str]) -> list[str]:
    """Return only where the mistakes of a configuration are. Their messages quote the wrong values."""
    places = (found[0] if (found := _PLACE.match(mistake)) else "the file" for mistake in mistakes)
    return [f"{place}: `balancer check` and the log have the reason" for place in dict.fromkeys(places)]


def problems_without_values(problems: Iterable[Problem]) -> list[Problem]:
    return [_problem_without_values(each) for each in problems]


def _problem_without_values(problem: Problem) -> Problem:
    if problem.balancers:  # it comes from their reports, which have no values
        return problem
    match problem.kind:
        case kinds.FILE_REFUSED.name:
            return replace(problem, details=tuple(_places_of(problem.details)))
        case kinds.UPGRADE_FAILED.name:
            outcome, _, _ = problem.text.partition(": ")
            return replace(problem, text=f"{outcome}; the log has the reason")
        case kinds.FUNCTION_DOWN.name:
            return replace(problem, text=f"{problem.reason}: its process cannot start; the log has the reason")
        case kinds.CONTAINERS.name if problem.reason == kinds.OF_LABELS:
            container, _, _ = problem.text.partition(": ")
            return replace(problem, text=f"{container}: its labels have a mistake; `balancer containers` shows it")
    return problem


def without_values(logged: LoggedEvent) -> dict[str, Value]:
    """Return the fields of an event without the values of the configuration that they quote."""
    fields = logged.fields
    if logged.event == events.RELOAD_REFUSED and isinstance(mistakes := fields.get("problems"), list):
        return {**fields, "problems": _places_of(mistakes)}
    if name := _QUOTING_FIELDS.get(logged.event):
        return {**fields, name: _IN_THE_LOG}
    if isinstance(changes := fields.get("changes"), list):
        return {**fields, "changes": [_QUOTED.sub("changed", change) for change in changes]}
    return fields
