"""Errors of an engine: requests that it refuses, and violations of its assumptions."""

from balancer.cluster.engine.log_entry import NodeId
from balancer.errors import BalancerError


class RefusedError(BalancerError):
    """The request was refused and changed nothing. `leader` is the member to ask instead, or 0 if it is not known."""

    def __init__(self, text: str, leader: NodeId = 0) -> None:
        super().__init__(text)
        self.leader = leader


class NotLeaderError(RefusedError):
    pass


class BusyError(RefusedError):
    """A limit is reached (see `Limits`). The request was not queued, so the caller may try again later."""


class TransferringError(RefusedError):
    """This leader is transferring its leadership to member `leader`, for at most an election timeout."""


class MembershipRefusedError(RefusedError):
    """This membership change is not allowed, or not allowed yet. The text gives the reason."""


class TransferRefusedError(RefusedError):
    pass


class SafetyBrokenError(BalancerError):
    """A member lost data or sent false data. No engine can handle this, and continuing could spread the damage."""


class DivergedError(SafetyBrokenError):
    """The leader's log contradicts an entry that is committed here. So a majority has forgotten confirmed writes."""

    def __init__(self, index: int, commit: int) -> None:
        proof = f"entries up to {commit} are committed here" if index <= commit else "both entries have the same term"
        super().__init__(
            f"the leader's log differs at {index}, but {proof}. A majority has lost confirmed writes, probably by "
            "going back to old disk snapshots. To keep this member's data, first run `balancer cluster snapshot save "
            "FILE --data-dir DIR` on this machine"
        )


class RestoreError(BalancerError):
    """The data on disk is not a valid state of a member."""
