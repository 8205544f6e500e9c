"""The exceptions of the client. Each message states whether a change was applied, and what the caller can do."""

from typing import Any

from balancer.client.holder import Holder
from balancer.cluster.store.errors import Code as Code
from balancer.cluster.store.errors import CoordinationError as CoordinationError


class RefusedError(CoordinationError):
    """The cluster answered and did not apply the request.

    If `doubtful` is true, it may have applied an earlier attempt.
    """

    def __init__(self, code: Code, message: str, *, doubtful: bool = False) -> None:
        super().__init__(code, message)
        self.doubtful = doubtful


class NotReachedError(CoordinationError):
    """No server could be reached, or none can serve requests now. Nothing was changed."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.UNAVAILABLE, message)


class ClosedError(CoordinationError):
    """The client was closed before the call. Nothing was changed."""

    def __init__(self) -> None:
        super().__init__(Code.FAILED_PRECONDITION, "this client is closed")


class OutcomeUnknownError(CoordinationError):
    """A change was sent, but no answer arrived. The change may already be applied, may be applied later, or may never
    be applied.

    Read the keys before you repeat the change, or use a transaction with a comparison, which is safe to repeat.
    `failures` has the last failure at each server as text, or "" if it is not known.
    """

    def __init__(self, message: str, failures: str = "") -> None:
        super().__init__(Code.UNAVAILABLE, message)
        self.failures = failures

    @property
    def told(self) -> str:
        """The earlier name of `failures`, for programs that still use this name."""
        return self.failures

    def harmless(self) -> NotReachedError:
        """Convert this error into a NotReachedError.

        Use this only after creating a lease, or a key with a lease. An unknown outcome is harmless there, because the
        lease expires by itself.
        """
        return NotReachedError(f"the cluster was not reached: {self.failures}" if self.failures else str(self))


class UnsupportedError(CoordinationError):
    """The server does not support this call."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.UNIMPLEMENTED, message)


class CompactedError(CoordinationError):
    """The watch asked for revisions that were compacted. `compact_revision` is the oldest revision that can be read."""

    def __init__(self, compact_revision: int) -> None:
        super().__init__(
            Code.OUT_OF_RANGE,
            f"events before revision {compact_revision} are compacted away: read the keys again, then watch from the "
            "revision of that answer + 1",
        )
        self.compact_revision = compact_revision


class RestoredError(CompactedError):
    """The store was restored from a backup, so the changes that the watch has seen may be lost.

    After a restore, an etcd has either a lower or a much higher revision than before. An embedded cluster always has a
    much higher revision. `compact_revision` is the present revision of the store.
    """

    def __init__(self, seen: int, revision: int) -> None:
        super().__init__(revision)
        self.message = (
            f"the store was restored from a backup: it was at revision {seen}, and is at {revision}; read the keys "
            "again, then watch from the revision of that answer + 1"
        )
        self.args = (self.message,)


class LeaseLostError(CoordinationError):
    """A lease ended or may have ended. The keys that are bound to it may be gone."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.NOT_FOUND, message)


class LockLostError(LeaseLostError):
    """A lock or a leadership was lost while the client held it. The client does not acquire it again by itself."""


class LockLostInterrupt(BaseException):
    """Unwinds a blocking `with` block whose lock is lost. The statement then raises LockLostError.

    As with KeyboardInterrupt, `except Exception` does not catch it. If the block goes on, it comes again.
    """

    _interrupter: Any = None


class NotAcquiredError(CoordinationError):
    """Another client held the lock or the leadership for the whole timeout. Our key does not stay in the queue.

    `holder` is None if it is not known, or has just released the lock.

    It is no TimeoutError, because that is an OSError: a handler for the I/O inside a block would then catch it too.
    """

    def __init__(self, message: str, holder: Holder | None = None) -> None:
        super().__init__(Code.DEADLINE_EXCEEDED, message)
        self.holder = holder
