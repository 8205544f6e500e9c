"""The rules by which a member with an empty data directory joins or founds a cluster. bootstrap.py carries them out.

Two rules must hold. The same list of members must never create two clusters. A voter that lost its data must never vote
again.

Each data directory has a uuid, which is chosen at random when the directory is created. The node id of a member is a
hash of the cluster id and this uuid. So a member whose data was deleted gets another node id, and can never vote a
second time with its old node id. The steps below prevent such members from founding a second cluster.

Founding a cluster takes three steps. Each step is written durably before any other member learns of it.

1. *Empty*: the member sends its uuid to every member that asks.
2. *Agreed*: the member waits until ALL listed members have sent their uuids and are empty. It then agrees to found the
   cluster of exactly these uuids. The cluster id is a hash of their names, addresses and uuids. If another member has
   already agreed to a cluster, this member agrees too, on two conditions: its own uuid belongs to that cluster, and no
   answer contradicts the uuids of that cluster. A member never agrees to a second cluster.
3. *Begun*: the member begins when ALL members have reported that they agreed, or when one member has reported that it
   has begun. From now on it may vote.

This is safe even if messages are lost, repeated or late. Suppose that two clusters X and Y with the same names have
both begun. Each uuid of X agreed to X, and each uuid of Y agreed to Y. No uuid agrees twice, so X and Y have no uuid in
common. This means that the data of every single member was deleted in between. Then no trace of X exists, and no
protocol can distinguish this from a first start. One surviving member is enough to prevent a second cluster. Old
answers do no harm, because a member never withdraws what it reported. Clocks play no role.

A majority would not be enough. Suppose that n1 and n2 could found a cluster before n3 was ever started, and that the
data of n1 is deleted. Then n1 and n3 are both empty and a majority, and would found a second cluster while n2 is cut
off. Asking ALL members has a disadvantage: all of them must run at the first start. An operator who cannot wait removes
the missing member from the list and adds it later. After the first start, a majority is enough.

What happens in each case:

- Three empty members start at different times: the members that started early wait. A member that agreed waits for the
  reports of the others, even if members restart.
- The data of one member of a running cluster is deleted: this member waits as long as it reaches no other member with
  data. When it reaches such a member, it refuses to start, and explains how an operator adds it again.
- The data of two of three members is deleted: these two members also wait, because they need the answer of the third
  one. When it answers, they refuse to start. If the data of all three is deleted, they found a new cluster.
- The data of a member is deleted after it agreed to a cluster and before all members have begun: if no member has begun
  yet, the cluster can never begin, because the old uuid is gone. Nothing is lost, because there were no votes and no
  writes yet. The members report that the data directories must be removed. The time window for this case is one round
  trip. It is longer if a member crashes in this window.
- A data directory is replaced by an older copy of itself: this must never be done. The member is a voter that has
  forgotten votes, and no member can detect this. But if only the origin or only the log is missing, the member detects
  this and refuses to start.

A cluster can be founded from a backup. Each founder then has a data directory that was prepared from the same file,
with a uuid of its own. The founders take the three steps above. In addition, members agree only if all of them start
from the same backup, and the cluster id also depends on this backup. So a member that has no backup, or whose release
does not support backups, can never be a founder. If a directory is prepared again later, its member gets another uuid.
So this member is refused like any other member that lost its data.

An operator may change the consensus engine of a member until the member has begun. Still, all founders begin with the
same engine. Members with different engines do not answer each other (hello.py). Changing the engine needs a restart,
which discards all answers. Suppose that A is the first member to begin with Raft, and B the first with Paxos. Each of
them needs answers from all other members. So B answered with Raft after A's last start, and B restarted later with
Paxos. For the same reason, A restarted after B's last start. These two orders contradict each other.

With `join: true` a member founds no cluster. It waits until a member of a running cluster knows its uuid. Before the
new member is added, a member of the cluster asks for this uuid (`admitted`). So one log entry contains the name, the
address and the uuid of the new member.
"""

import hashlib
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import EntryKind, Membership, NodeId
from balancer.cluster.engine.quorum import voters_among
from balancer.cluster.peers.frames import INT_MAX, Answer, Listed, Member, RestoredFrom, encode
from balancer.cluster.procedures import add_commands, replace_steps
from balancer.errors import BalancerError

_NOTHING_LOST = "nothing was voted or written yet: remove the data directories of all members and"

_DATA_ELSEWHERE = "If the earlier data still exists, set `data_dir` back or mount its volume, and restart the member."

_RESTORE = "`balancer cluster snapshot restore FILE CONFIG`"

_decode_members = msgspec.msgpack.Decoder(tuple[Member, ...]).decode


class Origin(msgspec.Struct, frozen=True):
    """The durable record of the cluster that a member belongs to.

    - `cluster_id` 0 means that the member is empty: it has not agreed to any cluster. A member agrees to only one.
    - `members` has the founders. For a joining member, it has the members that a running member reported.
    - `begun` means that the member may have voted.
    - `joined_at` is an index of the log at which a joining member belonged to the cluster, or 0 if none is known.
    - `removed` means that the cluster has removed the member. This is permanent.
    - `newest_kind`: the log of the member has never contained a higher `EntryKind` than this.
    - `backup` is set if the cluster is founded from a backup. The data directory has a copy until the member has begun.
    - `engine` is the consensus engine that wrote the log. This field is saved with `begun`, and has no meaning before.
    - `distrusted` is the proof that this data has lost entries or votes, or "". This is permanent.
    - `automatic` means that the founders have listed only addresses (auto_bootstrap_rules.py).
    - `moves` counts the confirmed moves to another address (move_rules.py). `members` has the newest address.
    """

    name: str
    uuid: bytes
    cluster_id: int = 0
    node_id: NodeId = 0
    members: tuple[Member, ...] = ()
    begun: bool = False
    joined: bool = False
    removed: bool = False
    newest_kind: int = EntryKind.MEMBERSHIP
    backup: RestoredFrom | None = None
    engine: EngineName = "raft"
    distrusted: str = ""
    joined_at: int = 0
    automatic: bool = False
    moves: int = 0


@dataclass(frozen=True, slots=True)
class Own:
    """The origin of this member, and the members in its configuration."""

    origin: Origin
    listed: tuple[Listed, ...]  # all members, including this one
    join: bool = False

    @property
    def address(self) -> str:
        return next((member.address for member in self.listed if member.name == self.origin.name), "ADDRESS")


@dataclass(frozen=True, slots=True)
class Wait:
    """Ask the other members again. `words` describe what the member waits for."""

    words: str


@dataclass(frozen=True, slots=True)
class Agree:
    """Save this origin. After that, the member cannot agree to another cluster."""

    origin: Origin


@dataclass(frozen=True, slots=True)
class Begin:
    """Create the log, save this origin, and take part in the cluster."""

    origin: Origin

    def recorded(self) -> Origin:
        """Return the origin that must be saved once the log is created. The log then contains the backup."""
        return msgspec.structs.replace(self.origin, backup=None)

    def membership(self) -> Membership:
        """Return the membership with which the log begins.

        All founders begin with the same membership. A joining member receives its membership from the others.
        """
        founders = self.origin.members
        if self.origin.joined:
            return Membership()
        if not self.origin.automatic:
            return membership_of(founders)
        ids = [member.node_id for member in sorted(founders, key=_name)]
        count = voters_among(len(ids))
        return Membership(tuple(sorted(ids[:count])), tuple(sorted(ids[count:])), encode_members(founders))


@dataclass(frozen=True, slots=True)
class Refuse:
    """Do not start. `words` have the reason and what the operator can do."""

    words: str


type Decision = Wait | Agree | Begin | Refuse


class NotAdmittedError(BalancerError):
    """The member at this address cannot be added in its present state. The message has the reason."""


# ---- ids and lists of members


def founding_id(founders: Sequence[Member], backup: RestoredFrom | None = None, *, automatic: bool = False) -> int:
    """Return the id of a new cluster with these founders. It is from 1 to 2**63 - 1, and the same on each member."""
    parts = sorted((member.name, member.address, member.uuid) for member in founders)
    kind = b"balancer listed" if automatic else b"balancer cluster"  # the two forms begin with different voters
    return _number(kind, encode(parts if backup is None else (parts, backup)))


def node_id_of(cluster_id: int, uuid: bytes) -> NodeId:
    """Return the node id of a member. No other data directory gets the same id."""
    return _number(b"balancer member", cluster_id.to_bytes(8, "little") + uuid)


def _number(kind: bytes, data: bytes) -> int:
    digest = hashlib.blake2b(data, digest_size=8, person=kind).digest()
    return (int.from_bytes(digest, "little") & INT_MAX) or 1


def membership_of(members: Sequence[Member]) -> Membership:
    """Return a membership with all members as voters. The context holds their names, addresses and uuids."""
    return Membership(tuple(sorted(member.node_id for member in members)), (), encode_members(members))


def encode_members(members: Sequence[Member]) -> bytes:
    """Encode members for the context of a membership. The same members always give the same bytes."""
    return encode(sorted(members, key=lambda member: member.node_id))


def decode_members(context: bytes) -> tuple[Member, ...]:
    return _decode_members(context) if context else ()


def answer_of(own: Own, members: Sequence[Member] = (), applied: int = 0, disk_wait: float = 0.0) -> Answer:
    """Build the answer to another member's question.

    A running member passes the `members` of its membership, and `applied`, the index of its last applied entry.
    """
    origin = own.origin
    reported = tuple(members) or origin.members
    known = applied if members else 0
    identity = origin.name, origin.uuid, origin.cluster_id, origin.begun
    state = known, origin.backup, round(disk_wait * 1000)
    return Answer(*identity, reported, own.listed, own.join, *state)


def admitted(answer: Answer, name: str, address: str, cluster_id: int) -> Member:
    """Return the member that `answer` describes, so that it can be added. `answer` came from `address`."""
    if answer.name != name:
        raise NotAdmittedError(f"{address} answers as {answer.name}, not as {name}")
    if answer.cluster_id == cluster_id:  # usually the operator repeats a command whose answer was lost
        raise NotAdmittedError(
            f"{name} belongs to cluster {cluster_id:x} already, which is this cluster. If `balancer cluster members` "
            "lists it, keep its data. If it was removed, start it with an empty data directory"
        )
    if answer.cluster_id:
        raise NotAdmittedError(
            f"{name} belongs to cluster {answer.cluster_id:x} already; start it with an empty data directory"
        )
    if not answer.join:
        raise NotAdmittedError(f"{name} was not started with `join: true`")
    return Member(node_id_of(cluster_id, answer.uuid), name, address, answer.uuid)


# ---- the decision


def decide(own: Own, answers: Mapping[str, Answer]) -> Decision:
    """Decide the next step. `answers` has the last answer of every other member that has answered, by name.

    The decision is safe for any subset of answers, however old they are. O(members squared).
    """
    origin = own.origin
    if origin.begun:
        return Begin(origin)
    misplaced = next((name for name, answer in sorted(answers.items()) if answer.name != name), None)
    if misplaced is not None:
        return Wait(f"the address of {misplaced} answers as {answers[misplaced].name}: correct `members`")
    if origin.cluster_id:
        return _decide_agreed(own, answers)
    begun = {name: answer for name, answer in sorted(answers.items()) if answer.begun}
    if len({answer.cluster_id for answer in begun.values()}) > 1:
        return Refuse(f"{in_words(begun)} belong to different clusters: list the members of one")
    if own.join and origin.backup is not None:
        return Refuse(f"{origin.name} is restored from a backup, which founds a new cluster: remove `join: true`")
    if own.join:
        return _decide_join(own, begun)
    if begun:
        return _refuse_begun(own, *next(iter(begun.items())))
    if own.origin.name not in {member.name for member in own.listed}:
        return Refuse(f"{own.origin.name} is not among `members`: {in_words(member.name for member in own.listed)}")
    return _decide_empty(own, answers)


def _decide_join(own: Own, begun: Mapping[str, Answer]) -> Decision:
    reported = [(answer, member) for answer in begun.values() for member in answer.members]
    for answer, member in reported:
        if member.uuid == own.origin.uuid:
            origin = agreed_origin(own.origin, answer.cluster_id, answer.members, member.node_id)
            return Begin(msgspec.structs.replace(origin, joined_at=answer.applied))
    if any(member.name == own.origin.name for _, member in reported):
        name = shlex.quote(own.origin.name)
        remove = f"`balancer cluster members remove {name}` for its earlier data directory, and then "
        return Wait(f"{_to_be_added(own, remove)}. {_DATA_ELSEWHERE}")
    return Wait(_to_be_added(own) if begun else "waiting until a member of the existing cluster answers")


def _to_be_added(own: Own, first: str = "") -> str:
    return f"waiting to be added: run {first}{add_commands(own.origin.name, own.address)} at a running member"


def _refuse_begun(own: Own, other: str, answer: Answer) -> Refuse:
    name, address = own.origin.name, own.address
    known = next((member for member in answer.members if member.name == name), None)
    belongs = f"{other} belongs to cluster {answer.cluster_id:x}"
    if own.origin.backup is not None:
        return Refuse(
            f"{belongs}, so {name} cannot found another one from a backup. If {other} still has its old data, stop it, "
            f"move its data directory away, and restore the backup there as well: {_RESTORE}. If {other} belongs to "
            f"the restored cluster already, {name} must join it; {_rejoin(own)}"
        )
    if known is None:
        return Refuse(
            f"{belongs}, and {name} is not a member of it. To add {name}, start it with `join: true`, and run "
            f"{add_commands(name, address)} at a running member"
        )
    if known.uuid == own.origin.uuid:
        return Refuse(
            f"{belongs}, which knows this data directory already. If {name} has just been added, start it with "
            f"`join: true`. If not, its log was lost, or an old copy of its data was restored. Then it must not vote "
            f"again; {_rejoin(own)}"
        )
    return Refuse(
        f"{belongs} and knows {name} with another data directory. This one is empty: {name} no longer knows how it "
        f"voted, and must not vote again. {_DATA_ELSEWHERE} Otherwise, {_rejoin(own)}"
    )


def _decide_empty(own: Own, answers: Mapping[str, Answer]) -> Decision:
    listed = {member.name: member.address for member in own.listed}
    others = [name for name in listed if name != own.origin.name]
    for name, answer in sorted(answers.items()):
        if differs := other_backup(own.origin, name, answer.backup):
            return Wait(differs)
    agreed = {name: answer for name, answer in sorted(answers.items()) if answer.cluster_id}
    for name, answer in agreed.items():
        if {Listed(member.name, member.address) for member in answer.members} != set(own.listed):
            return Wait(f"{name} agreed to found a cluster of other members: {_list_of(answer.members)}")
        stale = _contradicted(own, answers, answer.members)
        if stale:
            return Wait(words_for_stuck(own.origin, name, stale))
    if len({answer.cluster_id for answer in agreed.values()}) > 1:
        return Wait(f"{in_words(agreed)} agreed to found different clusters; {_start_over(own.origin)}")
    for name, answer in agreed.items():
        if answer.cluster_id != founding_id(answer.members, answer.backup) or len(answer.members) != len(listed):
            return Wait(f"{name} agreed to a cluster whose id does not match its members")
        return Agree(agreed_origin(own.origin, answer.cluster_id, answer.members, backup=answer.backup))
    for name in others:
        if name in answers and set(answers[name].listed) != set(own.listed):
            return Wait(f"the configuration of {name} lists other members or other addresses: make both files equal")
        if name in answers and answers[name].join:
            return Wait(f"{name} has `join: true`; a cluster is founded without it")
    missing = [name for name in others if name not in answers]
    if missing:
        return Wait(f"waiting for {in_words(missing)}: a new cluster begins when all its members have been started")
    uuids = {own.origin.name: own.origin.uuid, **{name: answers[name].uuid for name in others}}
    if len(set(uuids.values())) < len(uuids):
        return Wait("two members have the same uuid: a data directory was copied; remove one")
    founders = tuple(Member(0, name, address, uuids[name]) for name, address in listed.items())
    backup = latest_backup([own.origin.backup, *(answers[name].backup for name in others)])
    return Agree(agreed_origin(own.origin, founding_id(founders, backup), founders, backup=backup))


def other_backup(origin: Origin, name: str, theirs: RestoredFrom | None) -> str:
    """Return advice for the operator if member `name` and this member start from different backups, else ""."""
    own = origin.backup
    if (own and own.digest) == (theirs and theirs.digest):
        return ""
    if own is None or theirs is None:
        empty, restored = (origin.name, name) if own is None else (name, origin.name)
        return (
            f"{restored} starts from a backup and {empty} does not. To restore the backup, stop {empty}, and run there "
            f"{_RESTORE} with the same file"
        )
    return f"{name} starts from another backup than {origin.name}: restore the same file on all members"


def latest_backup(backups: Iterable[RestoredFrom | None]) -> RestoredFrom | None:
    """Return the backup that raises the revisions most (by its `jump`). All `backups` have the same digest.

    Each member has its own `jump`, because the data directories are not prepared at the same time.
    """
    return max((each for each in backups if each is not None), key=lambda each: each.jump, default=None)


def _decide_agreed(own: Own, answers: Mapping[str, Answer]) -> Decision:
    origin = own.origin
    others = {member.name: member.uuid for member in sorted(origin.members, key=_name) if member.uuid != origin.uuid}
    given = {name: answers[name] for name in others if name in answers}
    begun = [answer for answer in given.values() if answer.begun and answer.cluster_id == origin.cluster_id]
    if any(answer.members and origin.uuid not in {member.uuid for member in answer.members} for answer in begun):
        return Refuse(f"{origin.name} was removed from its cluster before it began there. To return, {_rejoin(own)}")
    if begun:
        return Begin(msgspec.structs.replace(origin, begun=True))
    same = {name: answer for name, answer in given.items() if answer.uuid == others[name]}
    elsewhere = [name for name, answer in same.items() if answer.cluster_id not in (0, origin.cluster_id)]
    if elsewhere:
        return Refuse(
            f"{in_words(elsewhere)} agreed to found another cluster, so the cluster of {origin.name} can never begin. "
            f"Nothing is lost: remove the data directory of {origin.name}{_and_restore(origin)}"
        )
    stale = [name for name in given if name not in same]
    if stale:
        return Wait(words_for_stuck(origin, origin.name, stale))
    missing = [name for name in others if name not in same or not same[name].cluster_id]
    if missing:
        return Wait(f"waiting for {in_words(missing)} to agree to the new cluster {origin.cluster_id:x}")
    return Begin(msgspec.structs.replace(origin, begun=True))


def _rejoin(own: Own) -> str:
    return replace_steps(own.origin.name, own.address)


def _contradicted(own: Own, answers: Mapping[str, Answer], founders: Sequence[Member]) -> list[str]:
    """Return the founders whose answers show that their data directory was replaced."""
    uuids = {own.origin.name: own.origin.uuid, **{name: answer.uuid for name, answer in answers.items()}}
    return [member.name for member in founders if uuids.get(member.name, member.uuid) != member.uuid]


def _and_restore(origin: Origin) -> str:
    return "" if origin.backup is None else " and restore the backup there again"


def _start_over(origin: Origin) -> str:
    return f"{_NOTHING_LOST} {'start them' if origin.backup is None else 'restore the backup there'} again"


def words_for_stuck(origin: Origin, name: str, stale: Sequence[str]) -> str:
    return (
        f"{name} agreed to found a cluster with a data directory of {in_words(stale)} that is no longer there. If no "
        f"member reports that it has begun, {_start_over(origin)}"
    )


def agreed_origin(
    empty: Origin, cluster_id: int, members: Sequence[Member], joined: NodeId = 0, *, backup: RestoredFrom | None = None
) -> Origin:
    """Return the origin of a member that founds a new cluster, or joins a running one.

    `joined` is 0 for a founder. For a member that joins, it is the member's node id, and the member begins at once.
    """
    if not joined:
        members = [
            Member(node_id_of(cluster_id, member.uuid), member.name, member.address, member.uuid) for member in members
        ]
    return Origin(
        empty.name,
        empty.uuid,
        cluster_id,
        joined or node_id_of(cluster_id, empty.uuid),
        tuple(sorted(members, key=lambda member: member.node_id)),
        begun=bool(joined),
        joined=bool(joined),
        backup=backup,
    )


def in_words(names: Iterable[str]) -> str:
    parts = list(names)
    return " and ".join([", ".join(parts[:-1]), parts[-1]]) if len(parts) > 1 else "".join(parts)


def _list_of(members: Sequence[Member]) -> str:
    return ", ".join(f"{member.name} at {member.address}" for member in sorted(members, key=_name))


def _name(member: Member) -> str:
    return member.name
