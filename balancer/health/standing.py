"""The supervisor's decision about a backend: the state of its health, and its share of the traffic.

`PoolStandings._health_of` chooses the state. All that workers do about a backend's health follows from it.
"""

from enum import StrEnum, auto

import msgspec

TRIAL_PATIENCE = 1.0
SESSION_GRACE = 5.0  # seconds for which a failing or absent backend keeps its sessions; many troubles are shorter


class HealthState(StrEnum):
    # The strategy picks these, unless they are drained.
    UP = auto()
    LAST_RESORT = auto()  # it fails, but the pool cannot spare it, or ejects nothing

    # A backup or a terminating backend, while others serve. It gets the requests that have failed at all of these.
    STANDBY = auto()
    FAILING_STANDBY = auto()  # it fails the requests of its sessions, and the pool ejects nothing

    CHECKING = auto()  # it awaits its first health check

    # Out, because its requests have failed. It gets trials.
    EJECTED = auto()  # it still serves while the others are overloaded
    FULLY_EJECTED = auto()  # not even then: it is unreachable, or a backup

    # Out, because its health checks fail.
    DOWN = auto()  # they get errors or refusals
    FROZEN = auto()  # they get no answer
    BUSY = auto()  # they get no answer, but requests do; it still serves while the others are overloaded
    WRONG_ROLE = auto()  # it lacks `health_check.role`, so all connections to it end


_PICKED = frozenset({HealthState.UP, HealthState.LAST_RESORT})
_STANDBY = frozenset({HealthState.STANDBY, HealthState.FAILING_STANDBY})
_TAKES_OVERFLOW = frozenset({HealthState.EJECTED, HealthState.BUSY})
_EJECTED = frozenset({HealthState.EJECTED, HealthState.FULLY_EJECTED})
_FAILS_REQUESTS = _EJECTED | {HealthState.LAST_RESORT, HealthState.FAILING_STANDBY}
_CHECKS_TIME_OUT = frozenset({HealthState.FROZEN, HealthState.BUSY})
_FAILS_CHECKS = _CHECKS_TIME_OUT | {HealthState.DOWN, HealthState.WRONG_ROLE}


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """The standing of the backend in `slot`.

    - `weight`: the current weight, before `share` is applied.
    - `share`: the part of the weight that the backend keeps while it is `starting` slowly, or responds too slowly.
      Above 0 and up to 1.
    - `drained`: an operator or a source has taken the backend out, so it gets no new work in any state of health.
    - `keeps_sessions`: clients with a session use the backend even if it is not eligible.
    - `pins_sessions`: the whole pool has an outage, or just had one. Sessions stay, also if their wait ends.
    - `trial`: this worker sends its next suitable request to the ejected backend, and reports the outcome.
    - `trial_patience`: the seconds for which a trial waits for a request that can be repeated. None means no limit.
    - `check_timed_out`: its last health check got no answer, and its pool limits busy backends.
    - `superseded`: an earlier backend works, in a pool with `close_on_failback`. When this begins, connections end.
    """

    slot: int
    health: HealthState
    weight: int
    share: float = 1.0
    starting: bool = False
    backup: bool = False
    drained: bool = False
    keeps_sessions: bool = False
    pins_sessions: bool = False
    trial: bool = False
    trial_patience: float | None = TRIAL_PATIENCE
    check_timed_out: bool = False
    superseded: bool = False

    @property
    def eligible(self) -> bool:
        return self.health in _PICKED and not self.drained

    @property
    def reserve(self) -> bool:
        return self.health in _STANDBY and not self.drained

    @property
    def overflow(self) -> bool:
        return self.health in _TAKES_OVERFLOW and not self.drained

    @property
    def fails_checks(self) -> bool:
        return self.health in _FAILS_CHECKS

    @property
    def needs_rescue(self) -> bool:
        """Whether the requests that wait there for a response are copied to other backends."""
        return self.health in _CHECKS_TIME_OUT

    @property
    def doubtful(self) -> bool:
        """Whether the backend fails, and may still get requests. Retries prefer others."""
        if self.drained:
            return False
        return self.health in _FAILS_REQUESTS or (self.fails_checks and self.keeps_sessions)


def after_failed_checks(*, needs_role: bool, unanswered: bool) -> HealthState:
    if needs_role:
        return HealthState.WRONG_ROLE
    return HealthState.FROZEN if unanswered else HealthState.DOWN


def removed_standing(slot: int) -> Standing:
    """Return the standing of a backend that has left the configuration."""
    return Standing(slot, HealthState.UP, weight=0, drained=True)
