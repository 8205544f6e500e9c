"""Majorities of voters. Invariant: an empty set of voters never agrees on anything."""

import enum
from collections.abc import Mapping, Sequence

from balancer.cluster.engine.log_entry import NodeId

VOTERS_MAX = 5
"""Of an automatic membership. Five voters survive two failures, and each further one slows the writes."""


class VoteResult(enum.Enum):
    PENDING = enum.auto()
    WON = enum.auto()
    LOST = enum.auto()


def voters_among(members: int) -> int:
    """Return how many of so many members vote if the membership is automatic. An even number would survive no more."""
    return min(members if members % 2 else members - 1, VOTERS_MAX)


def majority(voters: int) -> int:
    """Return the number of votes that are a majority among `voters` voters."""
    return voters // 2 + 1


def vote_result(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return the state of an election after these votes. Votes of members that are not in `voters` do not count."""
    granted = refused = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is None:
            continue
        if vote:
            granted += 1
        else:
            refused += 1
    needed = majority(len(voters))
    if voters and granted >= needed:
        return VoteResult.WON
    return VoteResult.LOST if len(voters) - refused < needed else VoteResult.PENDING


def agreed(values: list[int]) -> int:
    """Return the highest value that a majority has reached, or 0 without voters. `values` has one value per voter."""
    if not values:
        return 0
    values.sort(reverse=True)
    return values[majority(len(values)) - 1]
