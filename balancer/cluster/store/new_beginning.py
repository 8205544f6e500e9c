"""The first state of a cluster that is restored from a backup.

The old cluster may have made changes after the backup. Its clients remember the revisions of these changes, and
protected resources remember fencing tokens, which are revisions as well. So the revision jumps: the new cluster begins
far above any revision that the old cluster can have reached. All earlier revisions count as compacted. So a watch that
continues from such a revision ends with an error, and its client reads the keys again. etcd does the same with `etcdutl
snapshot restore --bump-revision 1000000000 --mark-compacted`.

A backup knows nothing of other restores. Only the clock orders them, so the new revision is the time of the
restore. No cluster writes fast enough to overtake it. A least jump would: the next restore could then be lower.

Invariant: members that begin with the same state and the same jump reach the same state.
"""

from msgspec.structs import replace

from balancer.cluster.store.key_space import EVERYTHING_ON, KeySpace
from balancer.cluster.store.leases import Leases
from balancer.cluster.store.responses import CLOCK_REVISIONS, JUMP_LEAST, KeyValue
from balancer.cluster.store.revision_log import RevisionLog
from balancer.cluster.store.sessions import CLIENTS_FROM, Sessions
from balancer.cluster.store.state_machine import StateMachine

JUMP_PER_SECOND = 100_000
"""More revisions than a cluster makes in a second, which are about 10,000."""

EPOCH = 1_577_836_800
"""The start of 2020, from which the clock counts JUMP_PER_SECOND revisions for each second.

It lies years before any backup, so the clock is ahead of the revisions in each of them. Until 2051, revisions keep the
14 digits that Lua prints, as in the scripts of Redis.
"""

JUMP_MOST = CLIENTS_FROM // 1024
"""The limit for the jump, in case a clock is wrong. The numbers of sessions must stay below CLIENTS_FROM."""


def jump_to_clock(revision: int, taken: float, now: float) -> int | None:
    """Return the jump from the `revision` of a backup to the time `now`, or None if a clock is or was wrong."""
    target = round((now - EPOCH) * JUMP_PER_SECOND)
    age = int(abs(now - taken))  # `taken` has whole seconds
    reachable = revision + age * JUMP_PER_SECOND // 2
    return target - revision if target in CLOCK_REVISIONS and target > reachable else None


def jump_after(seconds: float) -> int:
    """Return the jump for a backup of this age without a usable clock. It only passes the backup's own cluster."""
    return min(JUMP_LEAST + JUMP_PER_SECOND * max(0, round(seconds)), JUMP_MOST)


def begin_new_cluster(state: StateMachine, jump: int) -> None:
    """Turn the state of a backup into the first state of a new cluster. O(keys log keys).

    - Keys keep their values and their revisions. So a lock or a condition fails if it expects a revision from after the
      backup.
    - Leases keep their keys. The first leader gives each lease its whole TTL.
    - Sessions end. A client that repeats a change learns that the outcome is unknown. Otherwise, the client could get
      an answer from the time of the backup, for example "you hold the lock" for a lock that it has since lost.
    - The index of the log jumps too, because session numbers are derived from this index. So a new session never reuses
      a number that the old cluster gave out after the backup.
    - The zxid of ZooKeeper's tree jumps. Its sessions cannot be resumed, for the same reason for which sessions end.
      Their ephemeral nodes stay until the leases expire.
    """
    before, leases = state.space, Leases()
    for number, ttl in state.leases:
        leases.grant(number, ttl)
    space = KeySpace(leases)
    space.revision = space.compacted = before.revision + jump
    space.log = RevisionLog(space.revision)
    for kv in before.each(b"\0", EVERYTHING_ON):
        space.restore_base(kv)
    # A compaction frees replaced versions only if the log has an earlier revision. So the log begins with a dummy
    # revision: the deletion of the empty key, which no client can put or read.
    space.restore_revision((KeyValue(mod_revision=space.revision),))
    state.space, state.leases = space, leases
    state.sessions = Sessions()
    if state.tree.zxid:
        state.tree.zxid += jump
    for number, session in list(state.tree.sessions.items()):
        state.tree.put_session(number, replace(session, password=b"", connection=0))
    state.applied_index += jump
    state.applied_term = max(state.applied_term, 1)
