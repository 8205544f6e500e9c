"""Reads the standings that supervisors up to 0.6.0 send. After pip has replaced the package, and until
`balancer upgrade`, such a supervisor may start workers of this version.
"""

import msgspec

from balancer.health.standing import TRIAL_PATIENCE, HealthState, Standing


class ReleasedStanding(msgspec.Struct, frozen=True, array_like=True):
    """The order of the fields is the format. Earlier releases send fewer."""

    slot: int
    eligible: bool
    weight: int
    share: float = 1.0
    trial: bool = False
    doubtful: bool = False
    reserve: bool = False
    keeps_sessions: bool = False
    ends_connections: bool = False
    unhealthy: bool = False
    overflow: bool = False
    starting: bool = False
    backup: bool = False
    trial_patience: float | None = TRIAL_PATIENCE
    fails_checks: bool = False
    releases_sessions: bool = False
    stays_out: bool = False

    def convert(self) -> Standing:
        health = self._health()
        return Standing(
            self.slot,
            health,
            self.weight,
            self.share,
            starting=self.starting,
            backup=self.backup,
            drained=self.stays_out or (health is HealthState.UP and not self.eligible),
            keeps_sessions=self.keeps_sessions,
            trial=self.trial,
            trial_patience=self.trial_patience,
        )

    def _health(self) -> HealthState:
        if self.eligible:
            return HealthState.LAST_RESORT if self.doubtful else HealthState.UP
        if self.reserve:
            return HealthState.STANDBY
        if self.ends_connections:
            return HealthState.WRONG_ROLE
        if self.unhealthy:
            return HealthState.BUSY if self.overflow else HealthState.FROZEN
        if self.fails_checks:
            return HealthState.DOWN
        if self.doubtful:
            return HealthState.EJECTED if self.overflow else HealthState.FULLY_EJECTED
        return HealthState.UP
