"""The supervisor's decision about a backend: whether workers may pick it, and its share of the traffic."""

import msgspec

TRIAL_PATIENCE = 1.0
# Seconds for which a failing or absent backend keeps its sessions. Many troubles are shorter, and a session that moves
# loses its login and crowds another backend for good.
SESSION_GRACE = 5.0


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """The standing of the backend in `slot`.

    - `weight`: the current weight, before `share` is applied. 0 means no new traffic.
    - `share`: the part of the weight that the backend keeps during a slow start, or while it responds too slowly. Above
      0 and up to 1.
    - `trial`: the backend was ejected, and one request decides whether it returns. The worker that gets this standing
      sends its next suitable request to the backend, whatever `eligible` says, and reports the outcome.
    - `trial_patience`: the seconds for which a trial waits for a request that can be repeated. None means no limit.
    - `overflow`: the backend is ejected or busy, but may still answer. It serves while the others are overloaded.
    - `starting`: the backend is in slow start.
    - `doubtful`: the backend is ejected, or eligible only because too few backends are usable. Retries prefer other
      backends.
    - `reserve`: the backend is a usable backup or is terminating, and other backends serve. It gets only requests that
      have failed at all of these backends.
    - `keeps_sessions`: the backend is drained or was just ejected, but clients with a session there may still use it.
    - `releases_sessions`: the backend is drained, or has failed for longer than the grace period. Another backend that
      answers one of its clients takes over the session.
    - `unhealthy`: the health checks of the backend get no answer, and it is not eligible. Requests that wait there
      for a response move to other backends.
    - `ends_connections`: the backend has lost the role that its pool requires (`health_check.role`). All connections to
      it end.
    - `fails_checks`: the backend fails its health checks in any way, and is not eligible. Its UDP sessions end.
    - `stays_out`: the backend fails its health checks, and would get no work without that either, as in a drain.
    """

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
