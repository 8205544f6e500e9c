"""The messages between a supervisor and its successor. The successor may have a later version.

So new versions may only add fields with a default value, and unknown fields are ignored. A supervisor sends new kinds
of messages only if the `level` of the successor has them. If the description of a message begins with "Successor:",
the successor sends it.

    successor                    supervisor in charge
    Hello                   ->
                            <-   Address (with its sockets), one for each bind; Folder (with its lock); Offered
    Http3Address ...        ->                       the offered groups to which it has added sockets
    Prepared | Refused      ->                       all workers have the configuration; none accepts yet
                            <-   CacheMemory         the memory of the cache, so that new workers can invalidate entries
                            <-   Counted ...         the requests in flight, from now on
                            <-   TakeOver            the known states of the backends, the secret of session tickets
    Serving                 ->                       its workers accept, like those of the other supervisor
                            <-   CacheIndex ...      the entries of the cache, which the successor owns from now on
                            <-   Past ...            the traffic and the events of the last hour
                            <-   Counted ..., Left   the admin address and the cluster member's addresses are free
                            <-   Counted, WorkerGone  until the last worker of the old supervisor has ended
"""

import msgspec

from balancer.config.model import Bind
from balancer.health.streak import NO_STREAK, Streak
from balancer.telemetry.recent_events import LoggedEvent
from balancer.telemetry.registry import Sample
from balancer.telemetry.request_record import RequestRecord


class Struct(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """The base of all messages: immutable, and tagged with the name of the class."""


class Hello(Struct, frozen=True, tag=True):
    """Successor: the first message, with its version and the `level` of `upgrade_rule`.

    Without the other fields, a supervisor of 0.9.0 would give a wrong reason before it gets our refusal.
    """

    version: str
    newest_kind: int = 0
    engines: tuple[str, ...] = ()
    reads_state: bool = False
    level: int = 1


class Address(Struct, frozen=True, tag=True):
    """One address of a listener, with its listening sockets. `bind` is the address as written in the configuration.

    If an address has too many sockets for one message, several messages are sent for this address. `file` is the device
    and inode of a Unix socket's file. `admin` is True for the admin address.
    """

    listener: str
    tls: bool
    bind: Bind
    file: tuple[int, int] | None = None
    admin: bool = False


class UdpAddress(Struct, frozen=True, tag=True):
    """Like `Address`. The descriptor of each socket is followed by that of the pipe for its sessions."""

    listener: str
    bind: Bind


class Http3Address(Struct, frozen=True, tag=True):
    """All UDP sockets for HTTP/3 at one address. The successor's workers must not use the indexes in `reserved`.

    A successor that adds sockets sends the group back.
    """

    bind: Bind
    secret: bytes
    reserved: tuple[int, ...]


class Folder(Struct, frozen=True, tag=True):
    """The runtime folder. The descriptor that holds its lock comes with the message."""

    path: str
    state: str = ""  # the state folder


class Offered(Struct, frozen=True, tag=True):
    """The end of the offer: all addresses and the folder were sent."""

    level: int = 0  # `upgrade_rule.LEVEL` of the sender; 0.10.0 sends none


class Prepared(Struct, frozen=True, tag=True):
    """Successor: its workers are ready to accept connections."""


class Refused(Struct, frozen=True, tag=True):
    """Successor: it cannot serve. `problems` has one text for each problem."""

    problems: tuple[str, ...]


class KnownBackend(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of one address of a backend, as in `health.known_backend.History`. Times are monotonic."""

    pool: str
    name: str
    address: tuple[str, int, str]
    # Whether the backend passes its health checks. None if it has no health checks, or if there is no result yet.
    healthy: bool | None = None
    evidence: str = ""
    since: float = 0.0
    ejected_until: float | None = None
    ejections: int = 0  # the number of earlier ejections; each makes the next ejection longer
    check: int = 0  # a checksum of the role and the question of the pool's health checks; 0 if it has none
    succeeded_at: float = 0.0  # the last success that still shows that the backend works; 0 if there is none
    failures: Streak = NO_STREAK
    in_grace: bool = False  # it is not up, but still has its sticky sessions


class TakeOver(Struct, frozen=True, tag=True):
    """Asks the successor to accept connections from now on.

    With the secret `tickets`, clients can resume their TLS sessions after the upgrade. The secret was made at
    `tickets_since` on the monotonic clock.
    """

    backends: tuple[KnownBackend, ...] = ()
    tickets: bytes = b""
    tickets_since: float = 0.0


class Serving(Struct, frozen=True, tag=True):
    """Successor: its workers accept connections. `folder` is True if it uses the old supervisor's runtime folder."""

    folder: bool = False
    cache: bool = False  # whether the successor uses the memory from `CacheMemory`


class Counted(Struct, frozen=True, tag=True):
    """The counts of one worker since the last message. If `worker` is -1, the message has the totals of all workers."""

    worker: int
    samples: list[Sample]


class Past(Struct, frozen=True, tag=True):
    """A part of the last hour's traffic and events.

    `history` is an `admin.history.Piece` in MessagePack.
    """

    history: bytes = b""
    events: tuple[LoggedEvent, ...] = ()
    requests: tuple[RequestRecord, ...] = ()  # the requests that `balancer why` can show
    onsets: dict[str, str] = {}  # a part of `admin.problems.onsets.Onsets.current`
    episodes: bytes = b""  # a part of `daemon.notify.news.Episodes.by_key`, in MessagePack
    upgrade: tuple[str, str, str] | None = None  # the version of the sender; who has asked for the upgrade, and why


class CacheMemory(Struct, frozen=True, tag=True):
    """The memory of the cache, whose descriptor comes with the message."""

    format: int


class CacheIndex(Struct, frozen=True, tag=True):
    """A part of the cache's index, in the `format` of `CacheMemory`."""

    piece: bytes
    last_purge: str | None = None


class WorkerGone(Struct, frozen=True, tag=True):
    """This worker has ended, so its gauges are no longer valid."""

    worker: int


class Left(Struct, frozen=True, tag=True):
    """The old supervisor has released all resources that two daemons cannot share.

    `reload` is True if a reload was requested during the upgrade.
    """

    reload: bool = False


Message = (
    Hello | Address | Folder | Offered | Prepared | Refused | TakeOver | Serving | Counted | Past | WorkerGone | Left
) | (CacheMemory | CacheIndex | UdpAddress | Http3Address)
