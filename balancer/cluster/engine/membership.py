"""How a membership is stored in an entry, and which changes of the membership are valid."""

import msgspec

from balancer.cluster.engine.log_entry import Membership, NodeId
from balancer.cluster.engine.refusals import SafetyBrokenError

NODE_ID_MAX = 2**63 - 1

_decoder = msgspec.msgpack.Decoder(Membership)


def encode(membership: Membership) -> bytes:
    return msgspec.msgpack.encode(membership)


def decode(data: bytes) -> Membership:
    try:
        return _decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise SafetyBrokenError(f"a committed membership cannot be read: {error}") from error


def peers_of(membership: Membership, own: NodeId) -> list[NodeId]:
    """Return the other members in the order in which a leader serves them. Writes wait only for the voters."""
    return [member for member in (*membership.voters, *membership.learners) if member != own]


def malformed(membership: Membership) -> str:
    """Return why the membership is not valid, or "" if it is valid."""
    voters, learners = membership.voters, membership.learners
    if not voters:
        return "a cluster needs a voter"
    for ids in (voters, learners):
        if list(ids) != sorted(set(ids)):
            return "voters and learners must be sorted and without duplicates"
    if not all(0 < member <= NODE_ID_MAX for member in (*voters, *learners)):
        return f"member ids must be from 1 to {NODE_ID_MAX}"
    if set(voters) & set(learners):
        return "a member cannot be both a voter and a learner"
    return ""


def two_at_once(old: Membership, new: Membership) -> str:
    """Return an error text if `old` and `new` differ in more than one voter, else "".

    If two voters changed at once, the old and the new voters could have majorities without a common member
    (Ongaro's thesis, section 4.1).
    """
    if len(set(old.voters) ^ set(new.voters)) > 1:
        return "only one voter can be added or removed at a time"
    return ""
