"""The types of the values in `keys`, unless their subjects have modules of their own.

Invariant: the names and the order of the fields are stored data, which other releases read.
"""

from typing import Annotated, Final

import msgspec

from balancer.admin.authors import NOBODY, Author
from balancer.admin.cache import Purge
from balancer.admin.changes import Weight
from balancer.admin.decisions import Entry
from balancer.admin.deployments import Relayed
from balancer.admin.problems.kinds import Problem
from balancer.admin.shared_config import Version
from balancer.fleet.clock_reading import Reading
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.presence.report import TEXT_MAX

VERSION: Final = 1

History = Annotated[tuple[Version, ...], msgspec.Meta(min_length=1)]


class Mark(msgspec.Struct, frozen=True):
    """The name of its key says everything."""

    version: int = VERSION


class Node(Mark, frozen=True):
    release: Annotated[str, msgspec.Meta(max_length=TEXT_MAX)] = ""
    stops: bool | msgspec.UnsetType = msgspec.UNSET


class Servers(Mark, frozen=True):
    """`pools` has texts such as "10.0.0.1:80, 10.0.0.2:80", and `certificates` "3fa9c1d2 (expires 2027-04-01)"."""

    digest: str = ""
    pools: dict[str, str] = {}
    certificates: dict[str, str] = {}


class Work(msgspec.Struct, frozen=True):
    pool: str
    name: str
    drain: str
    work: int


class Drained(msgspec.Struct, frozen=True):
    backends: tuple[Work, ...]
    version: int = VERSION


class Use(msgspec.Struct, frozen=True):
    """`used` has nanoseconds by the tag of a client. `number` is different in each value that a balancer writes."""

    number: int
    used: dict[str, int]
    version: int = VERSION


class Told(Mark, frozen=True):
    """`open` has the incidents whose beginning was told, but not their end. `ended` are those of the last message."""

    open: dict[str, Problem | None] = {}
    ended: tuple[str, ...] = ()


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """`mark` is the revision for the next compaction. `compacted` is the revision of the last compaction."""

    mark: int = 0
    compacted: int = 0
    version: int = VERSION


class Sessions(msgspec.Struct, frozen=True, omit_defaults=True):
    version: int
    secret: str = ""
    sealed: bytes = b""


class Change(Mark, frozen=True, kw_only=True):
    weight: Weight | None = None
    drained: bool = False
    keep_sessions: bool = False
    by: str = ""
    at: str = ""  # RFC 3339; with `by`, it identifies the drain in the reports of drained work
    decisions: tuple[Decision, ...] = ()
    is_copy: bool | msgspec.UnsetType = msgspec.UNSET  # from before a restore, so no duration begins with this write


class Clock(Mark, frozen=True, kw_only=True):
    """`countdowns` are by the ids of decisions, and on these `clocks`. If it `asks`, all others write theirs."""

    clocks: Reading
    asks: bool = False
    countdowns: dict[str, Countdown] = {}


class Count(Mark, frozen=True, kw_only=True):
    count: int


class Recorded(Mark, frozen=True, kw_only=True):
    entry: Entry


class Envelope(msgspec.Struct, frozen=True):
    pool: str
    order: str
    sent: float
    signature: str = ""
    version: int = VERSION
    author: Author = NOBODY  # release 0.10 signs without it; a rewritten key has another version, and so is invalid
    term: str = ""  # a signature of the key, the cluster and its term; release 0.10 has only `sent`


class Reply(msgspec.Struct, frozen=True):
    answer: Relayed
    signature: str = ""
    version: int = VERSION


class Versions(msgspec.Struct, frozen=True):
    """The newest one is current."""

    history: History


class ListedPurge(Purge, frozen=True, kw_only=True):
    """`by` is the balancer that received the command, and `at` is a Unix time."""

    id: str
    by: str = ""
    at: float = 0.0

    def __post_init__(self) -> None:
        self.test()


class Purges(msgspec.Struct, frozen=True):
    """The latest purges, the oldest first. `complete` means that there were no earlier purges."""

    purges: tuple[ListedPurge, ...] = ()
    complete: bool = True
    version: int = VERSION


class Revision(msgspec.Struct, frozen=True):
    revision: int
    version: int = VERSION


class Certificate(msgspec.Struct, frozen=True):
    sealed: str
    version: int = VERSION


class ChallengeAnswer(msgspec.Struct, frozen=True):
    """The token, a dot, and the digest of an account's key (RFC 8555 section 8.1). No other form reaches a client."""

    answer: Annotated[str, msgspec.Meta(pattern=r"\A[0-9A-Za-z_-]{1,128}\.[0-9A-Za-z_-]{43}\Z")]
    version: int = VERSION
