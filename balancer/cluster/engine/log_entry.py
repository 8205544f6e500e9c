"""Entries of the replicated log, and the state that a member must keep on disk."""

import enum

import msgspec

NodeId = int
"""The number of a member, from 1 to 2**63 - 1. It is never reused for another member. 0 means no member."""


class EntryKind(enum.IntEnum):
    COMMAND = 0  # a command for the state machine; a leader begins its term with an empty command
    MEMBERSHIP = 1  # an encoded Membership, which is in use once the entry is applied
    USER_COMMAND = 2  # only in stored logs: a command that names a user or changes users
    TREE_COMMAND = 3  # only in stored logs: a command for ZooKeeper's tree
    TREE_COMMAND_2 = 4  # a command for ZooKeeper's tree


BASE_KIND = EntryKind.TREE_COMMAND_2
"""Every member can apply the kinds up to this one. A higher kind must pass the gate in member/release_gate.py."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the log. `term` identifies the leader that created it. Terms never decrease in a committed log.

    Entries are never part of a reference cycle, so the garbage collector does not track them.
    """

    index: int
    term: int
    kind: EntryKind = EntryKind.COMMAND
    data: bytes = b""


class Slot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An entry that a member accepted in `ballot`. A later leader may propose the same entry again in its own ballot.

    `entry.term` does not change then: it is the ballot of the first proposal, and is the same on all members.
    """

    ballot: int
    entry: Entry


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """State that must be on disk before a message that depends on it is sent.

    `vote` is the candidate that this member supports in `term`. `commit` is an exception: it may be written later,
    because a member learns it again after a restart.
    """

    term: int = 0
    vote: NodeId = 0
    commit: int = 0


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """The members of the cluster, sorted by id. `context` is data that the proposer attached, for example addresses."""

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    context: bytes = b""


class SnapshotMark(msgspec.Struct, frozen=True, array_like=True):
    """The last entry that a snapshot of the state machine contains, and the membership in use after that entry."""

    index: int = 0
    term: int = 0
    membership: Membership = Membership()
