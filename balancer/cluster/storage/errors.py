"""Errors of a member's storage. Each class defines the exit status. The texts explain what the operator does next."""

from typing import ClassVar

from balancer.cluster.procedures import replace_steps
from balancer.errors import BalancerError

EXIT_TRANSIENT = 75
EXIT_REMOVED = 77
EXIT_SUSPECT = 78

REJOIN = (
    "The member does not vote with this data, because it may have lost votes or entries. To rejoin, "
    + replace_steps("NAME", "ADDRESS")
)

HUNG = 4.0
"""Seconds after which a disk operation counts as hung."""
SLOW = 1.0
"""Seconds from which a disk operation counts as slow, as in etcd. A lock needs several within its client's timeout."""


def hang_of(seconds: float) -> str:
    """Return a text about a disk operation that has lasted `seconds`, or "" if the disk does not count as hung."""
    return f"its disk has not answered for {seconds:.0f} s" if seconds >= HUNG else ""


def slowness_of(seconds: float) -> str:
    return f"its disk takes {seconds:.1f} s for a sync, so locks and writes can time out"


class StorageError(BalancerError):
    """Base class for the errors of a member's storage."""

    exit_code: ClassVar[int] = EXIT_SUSPECT


class StorageFailedError(StorageError):
    """A write or sync failed. The member must not send, vote or write anything after this error.

    A second fsync may succeed although the first one lost data (Rebello et al., "Can Applications Recover from fsync
    Failures?", USENIX ATC 2020). The next start reads everything again.
    """

    exit_code = EXIT_TRANSIENT

    def __init__(self, operation: str, cause: OSError | None = None) -> None:
        super().__init__(f"the storage failed: {operation}: {cause}" if cause else f"the storage failed: {operation}")
        self.operation = operation
        self.cause = cause


class DirectoryLockedError(StorageError):
    exit_code = EXIT_TRANSIENT


class IdentityError(StorageError):
    """The data directory belongs to another member or cluster, is incomplete, or has another format."""


class CorruptError(StorageError):
    """Data that was written is missing or changed. Reading `file` stopped at `offset`."""

    def __init__(self, file: str, offset: int, expected: str, found: str) -> None:
        super().__init__(f"{file}, byte {offset}: expected {expected}, found {found}. {REJOIN}")
        self.file = file
        self.offset = offset
        self.expected = expected
        self.found = found


class WalCorruptError(CorruptError):
    """The write-ahead log is damaged and may have lost durable data."""


class SnapshotCorruptError(CorruptError):
    """A snapshot is damaged, or there is no valid snapshot from which the log continues."""
