"""The supervisor's decision about a backend: whether workers may pick it, and its share of the traffic."""

import msgspec

TRIAL_PATIENCE = 1.0
SESSION_GRACE = 5.0  # seconds for which a failing or absent backend keeps its sessions; many troubles are shorter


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
    - `doubtful`: the backend is ejected, or serves although it fails. Retries prefer other backends.
    - `reserve`: the backend is a usable backup or is terminating, and other backends serve. It gets only requests that
      have failed at all of these backends.
    - `keeps_sessions`: clients with a session use the backend even if it is not eligible.
    - `pins_sessions`: the whole pool has an outage, or just had one. Sessions stay, also if their wait ends.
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
    pins_sessions: bool = False
    stays_out: bool = False
