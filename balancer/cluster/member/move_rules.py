"""The rules for a data directory that turns up at another address. No I/O.

No member can tell a moved disk from a copy whose original is cut off. So there are two ways to the old place:

- With a majority, the disk joins under a new identity, like an empty one. If the old member is silent, the same entry
  removes it and gives its seat to the new one (autopilot_rules.py). The old identity never votes from the new address,
  so a copy cannot use a vote twice, and an old copy cannot forget one.
- Without a majority, the vote and the log on that disk are needed. An operator *confirms* that it is no copy. The
  member then keeps its identity, and counts the move in its origin. The others refuse that identity with a lower count
  as soon as they meet the higher one (peers/peers.py), and the next leader writes it into the log.

Invariant: an identity runs at a new address only after a confirmation, unless it is its cluster's only member, has a
fixed name, and no member of that cluster answers. Until a confirmation or an admission, its directory is not changed.

A process that was left behind in either way is *superseded*. It learns that from the log, and joins as a new member.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

import msgspec

from balancer.cluster.member.bootstrap_rules import Origin, in_words
from balancer.cluster.member.member_addresses import PublishedMember, places_of
from balancer.cluster.peers.frames import Answer, Ask, Member, Move
from balancer.cluster.peers.hello import printable
from balancer.cluster.procedures import confirm_command


def own_entry(origin: Origin) -> Member | None:
    return next((member for member in origin.members if member.uuid == origin.uuid), None)


def has_moved(origin: Origin, name: str, address: str) -> bool:
    entry = own_entry(origin)
    return origin.begun and (origin.name != name if entry is None else entry.address != address)


def needs_confirmation(former: Member, answers: Iterable[Answer]) -> bool:
    """Whether, by these present answers, the cluster has no leader, and no member knows of a running original."""
    return not any(
        answer.leader or answer.uuid == former.uuid or former.node_id in (answer.links or ()) for answer in answers
    )


def confirmed(origin: Origin, name: str, address: str) -> Origin:
    """Return the origin with which the member runs at its new address."""
    others = [member for member in origin.members if member.uuid != origin.uuid]
    members = (*others, Member(origin.node_id, name, address, origin.uuid))
    return msgspec.structs.replace(origin, name=name, members=members, moves=origin.moves + 1)


def is_superseded(members: Sequence[PublishedMember], asker: Ask) -> bool:
    """Whether this committed membership has given the place of `asker` to its disk at another address."""
    places = places_of(members)
    for member in members:
        if member.uuid == asker.uuid:
            return member.node_id in places and places[member.node_id].bars(asker.moves, asker.address)
    return any(member.former == asker.uuid for member in members)


def copied(moves: Collection[Move]) -> list[str]:
    """Return the names of the members whose data is at more than one of these addresses."""
    counts = Counter(move.former for move in moves)
    return sorted(printable(former.name) for former, count in counts.items() if count > 1)


def advice(moves: Collection[Move]) -> str:
    """Return what has moved and the command that confirms it, or "" without moves."""
    if not moves:
        return ""
    ordered = sorted(moves, key=lambda move: move.address)
    places = in_words(f"the data of {move.former.address} is at {move.address}" for move in ordered)
    if names := copied(moves):
        return printable(f"{places}. Stop the machines with copies of {in_words(names)}, and keep only the original")
    command = confirm_command(printable(move.address) for move in ordered)
    return (
        f"{printable(places)}. Nothing is lost. If each is the member's own disk, and no copy or snapshot of it, run "
        f"{command}"
    )
