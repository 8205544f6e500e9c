"""The messages between the supervisor and a worker, in both directions. If the description of a message begins with
"Worker:", the worker sends it.

Requests and their replies: Prepare -> Prepared | Refused; Listen -> Ready; Commit, Unlisten, Drain -> Done;
PullCounters -> Counters; Ping -> Pong. A worker sends Hello, Outcomes, SharedLimitUse and regular Counters without a
request.
"""

from typing import Literal

import msgspec

from balancer.config.model import Bind, Config, Log, Pool, ResolvedBackend
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.standing import Standing
from balancer.health.streak import Streak
from balancer.protocols.logins.messages import LoginMessage
from balancer.telemetry.recent_events import LoggedEvent
from balancer.telemetry.registry import Sample
from balancer.telemetry.request_record import Recorded

PROTOCOL_VERSION = 1


class Struct(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """The base of all messages: immutable, and tagged with the name of the class."""


class Start(msgspec.Struct, frozen=True):
    """The command line argument of a worker, as JSON: its slot, the sizes of the shared memory, and its descriptors.

    `limits` and `queues` are the shared memories for rate limits and queues. `families` are the metrics that the
    supervisor knows. `private` has the paths that must never be served to clients: the configuration file and the
    runtime folder.
    """

    worker: int
    rows: int
    backend_columns: int
    channel: int
    memory: int
    inbox: int
    # One socket descriptor for each worker slot. The socket sends to the inbox of that slot's worker.
    outlets: tuple[int, ...]
    log: Log
    limits: int
    queues: int
    families: tuple[str, ...]
    private: tuple[str, ...] = ()
    lifeline: int = -1
    needs_logs: bool = True  # as in an upgrade, where the old workers are better than new ones without a log


class Hello(Struct, frozen=True, tag=True):
    """Worker: it has started. `version` is the version of the protocol."""

    version: int
    worker: int
    pid: int


class Ready(Struct, frozen=True, tag=True):
    """Worker: it accepts connections on all sockets that `Listen` named, and uses this generation."""

    generation: int


class Prepare(Struct, frozen=True, tag=True):
    """Build a new generation: a configuration with the addresses of its backends. Keep the old generation until
    `Commit`.

    `files` has the contents of the TLS files, by their paths in the configuration. `columns` has the column of each
    listener in the table of connections. `rows` are the worker slots in use.
    """

    generation: int
    config: Config
    backends: tuple[ResolvedBackend, ...]
    files: dict[str, bytes] = {}
    columns: dict[str, int] = {}
    rows: tuple[int, ...] = ()


class PreparePools(Struct, frozen=True, tag=True):
    """Like `Prepare`, for a generation that differs from the one in use only in the backends of `pools`."""

    generation: int
    pools: tuple[Pool, ...]
    backends: tuple[ResolvedBackend, ...]


class ReplaceNetworks(Struct, frozen=True, tag=True):
    """New contents of files of networks, as in `Prepare.files`. The generation stays."""

    files: dict[str, bytes]


class Prepared(Struct, frozen=True, tag=True):
    """Worker: the generation is built and waits for Commit."""

    generation: int


class Refused(Struct, frozen=True, tag=True):
    """Worker: it could not carry out the request. `errors` has one text for each problem."""

    errors: tuple[str, ...]


class Commit(Struct, frozen=True, tag=True):
    """Start to use the prepared generation."""

    generation: int


class Abort(Struct, frozen=True, tag=True):
    """Discard the prepared generation."""

    generation: int


class Done(Struct, frozen=True, tag=True):
    """Worker: the request is carried out."""


class BackendStates(Struct, frozen=True, tag=True):
    """The new standings of the backends whose standing has changed. A new worker gets the standings of all backends.

    `epoch` rises by one with each message to all workers. `down` lists the pools that are down. Requests to these pools
    end with the outcome POOL_DOWN. `failing` is as in `Outcomes`, and comes from another worker.

    `generation` is that of the supervisor. A worker that has only prepared it keeps the message until the Commit.
    Otherwise, a backend would go out of use in favour of one that the worker does not have yet.
    """

    epoch: int
    changes: tuple[Standing, ...] = msgspec.field(default=(), name="standings")
    down: tuple[str, ...] = ()
    failing: tuple[tuple[int, int], ...] = ()
    generation: int = 0


class Failure(msgspec.Struct, frozen=True, array_like=True):
    """One failed attempt at a backend."""

    slot: int
    # The value of Outcome.reason. It is "status_5xx" if the backend answered with a status that counts as a failure.
    reason: str
    succeeded: int  # the number of successful attempts since the worker last reported on this backend


class Successes(msgspec.Struct, frozen=True, array_like=True):
    """The successful attempts at one backend since the last report.

    `first_byte_sum` is the sum of the times to the first byte of the responses, in seconds. `first_byte_logs` is the
    sum of the natural logarithms of these times.
    """

    slot: int
    count: int
    first_byte_sum: float
    timed: int = -1  # the number of responses in `first_byte_sum`; -1 means that it equals `count`
    first_byte_logs: float = 0.0

    @property
    def times(self) -> AnswerTimes:
        """The times until the first byte of the responses."""
        if not self.first_byte_logs:  # workers send the logarithms only for pools with two backends
            return AnswerTimes.alike(self.count if self.timed < 0 else self.timed, self.first_byte_sum)
        return AnswerTimes(self.timed, self.first_byte_sum, self.first_byte_logs)


class Outcomes(Struct, frozen=True, tag=True):
    """Worker: the results of attempts at backends.

    Failures are sent at once, but not more often than every 5 ms. Successes are sent every second. If a backend has
    unreported successes when a request fails, `Failure.succeeded` has their number. The supervisor processes failures
    in the order in which they arrive.

    `failing` has the backend's slot and the `url_id` of requests that have just failed. The supervisor sends them to
    the other workers at once, even before it is clear whether the backends are to blame. `answered` has the slots of
    ejected backends that have answered a request successfully.
    """

    failures: tuple[Failure, ...] = ()
    successes: tuple[Successes, ...] = ()
    failing: tuple[tuple[int, int], ...] = ()
    answered: tuple[int, ...] = ()


class SharedLimitUse(Struct, frozen=True, tag=True):
    """Worker: its clients' usage of the limits with `share: cluster`, since the last report.

    The message maps the tag of each client to its usage in nanoseconds.
    """

    used: dict[int, int]


class PullCounters(Struct, frozen=True, tag=True):
    """Send `Counters` with everything that has changed since the last report."""


class Results(msgspec.Struct, frozen=True, array_like=True):
    """The time of a worker's last success at a backend, and its failed attempts there since the last report. Unlike
    `Outcomes`, this includes failures for which the backend may not be to blame.
    """

    slot: int
    succeeded_at: float
    failures: Streak


class Retiring(msgspec.Struct, frozen=True, array_like=True):
    """A worker in `generation` has sent the last counts of all removed backends, except for those with `slots`."""

    generation: int
    slots: frozenset[int]


class Counters(Struct, frozen=True, tag=True):
    """Worker: how much its counters have increased since the last report, and the present values of its gauges.

    `events` are the events that the worker has logged since the last report, and `recorded` has its new records of
    requests.
    """

    samples: list[Sample]
    events: tuple[LoggedEvent, ...] = ()
    recorded: Recorded | None = None
    results: tuple[Results, ...] = ()
    retiring: Retiring | None = None


class ListenOn(msgspec.Struct, frozen=True):
    """One listening socket. Later messages refer to it by `key`."""

    key: int
    listener: str
    bind: Bind


class Listen(Struct, frozen=True, tag=True):
    """Accept connections on these sockets. Their descriptors come with the message, in the order of `sockets`.

    Two more follow that of a UDP socket: the pipe from its previous reader, and the pipe to its next one.
    """

    sockets: tuple[ListenOn, ...]


class Unlisten(Struct, frozen=True, tag=True):
    """Stop accepting on these sockets, and close their descriptors.

    The worker still serves its open connections, and the connections that already wait in the queues of the sockets.
    """

    keys: tuple[int, ...]


class ListenHttp3(Struct, frozen=True, tag=True):
    """Serve HTTP/3 on the UDP socket that comes with the message. All sockets of an address share `secret`."""

    key: int
    listener: str
    secret: bytes


class UnlistenHttp3(Struct, frozen=True, tag=True):
    """Begin no more handshakes on this socket, and close it after its last connection."""

    key: int


class ReopenLogs(Struct, frozen=True, tag=True):
    """Open the log files again, because they were rotated. `if_moved` leaves out the files that are still there."""

    if_moved: bool = False
    path: str | None = None  # only this file


class LogLevel(Struct, frozen=True, tag=True):
    """Set the log level."""

    level: Literal["debug", "info", "warning", "error"]


BUSY_AFTER_UPGRADE = 30.0  # seconds for which old workers still take new requests on busy HTTP/2 connections
EXCHANGES_AFTER_UPGRADE = 6 * 3600.0  # seconds that old workers have to finish their exchanges, such as downloads


class Drain(Struct, frozen=True, tag=True):
    """Begin a phase of the shutdown: announce the close in every response, stop listening, or finish and exit.

    `patience` and `site_closes` are for the first phase, and as in `WorkerContext`. The others are for the last phase.
    """

    phase: Literal["announce", "stop_listening", "finish"]
    grace: float = 0.0
    tunnel_grace: float = 0.0
    patience: float = 1.0
    site_closes: bool = False


class EndTunnels(Struct, frozen=True, tag=True):
    """End all tunnels to the backends with these slots."""

    slots: frozenset[int]


class ChallengeAnswers(Struct, frozen=True, tag=True):
    """The answers to the challenges for automatic certificates. This message replaces all earlier answers.

    `http` has the responses by token. `tls` has certificates with their keys as PEM, by host.
    """

    http: dict[str, str] = {}
    tls: dict[str, str] = {}


class Restrict(Struct, frozen=True, tag=True):
    """All blocked networks and all routes in maintenance, each with the monotonic time of its end."""

    blocks: dict[str, float] = {}
    routes: dict[str, float] = {}


class SessionTickets(Struct, frozen=True, tag=True):
    """The secret from which the worker derives the keys for TLS session tickets. All workers get the same secret."""

    secret: bytes


class UseCache(Struct, frozen=True, tag=True):
    """Use a store for the cache.

    Two descriptors come with the message: the store's memory, and a channel to its index.
    """

    format: int


class PredecessorLoads(Struct, frozen=True, tag=True):
    """The requests that the workers of replaced daemons have in flight, by slot. They count for `max_connections`."""

    in_flight: dict[int, int]


class Ping(Struct, frozen=True, tag=True):
    """Check whether the worker responds."""


class Pong(Struct, frozen=True, tag=True):
    """Worker: the reply to Ping. `loop_lag` is the longest delay of the event loop since the last Pong, in seconds.

    `last_accept` is the time of the last new connection, on the monotonic clock.
    """

    loop_lag: float
    last_accept: float
    in_flight: int


Message = (
    Hello
    | Ready
    | Prepare
    | PreparePools
    | ReplaceNetworks
    | Prepared
    | Refused
    | Commit
    | Abort
    | Done
    | BackendStates
    | Outcomes
    | SharedLimitUse
    | PullCounters
    | Counters
    | Listen
    | ListenHttp3
    | UnlistenHttp3
    | Unlisten
    | ReopenLogs
    | LogLevel
    | Drain
    | EndTunnels
    | ChallengeAnswers
    | Restrict
    | SessionTickets
    | UseCache
    | PredecessorLoads
    | Ping
    | Pong
    | LoginMessage
)
