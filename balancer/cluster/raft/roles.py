"""Changes of role and term (extended Raft figure 2, Rules for Servers; thesis figure 3.3)."""

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.engine.membership import peers_of
from balancer.cluster.engine.status import Role
from balancer.cluster.raft import read_index
from balancer.cluster.raft.core import Core
from balancer.cluster.raft.progress import Progress


def become_follower(core: Core, term: int, leader: NodeId) -> None:
    """Follow `leader` in `term`, which is at least the current term. `leader` is 0 if it is not known yet."""
    _begin(core, term)
    core.role = Role.FOLLOWER
    core.leader = leader


def become_pre_candidate(core: Core) -> None:
    """Ask the voters whether this member could win an election. Term and vote stay the same (thesis section 9.6)."""
    _begin(core, core.term)
    core.role = Role.PRE_CANDIDATE


def become_candidate(core: Core) -> None:
    _begin(core, core.term + 1)
    core.role = Role.CANDIDATE
    core.vote = core.id


def become_leader(core: Core) -> None:
    """Become the leader of the current term, after winning the election.

    The leader does not know its peers' logs. At first, it assumes that they are as long as its own. Its log may contain
    a membership change that is not applied yet. So the leader refuses further membership changes until it has applied
    all entries that it has now.
    """
    _begin(core, core.term)
    core.role = Role.LEADER
    core.leader = core.id
    core.pending_membership_index = core.log.last_index
    follow_membership(core)


def follow_membership(core: Core) -> None:
    """Update this leader's list of peers from the membership. Members that were already peers keep their progress."""
    known = core.progress
    core.progress = {
        peer: known.get(peer) or Progress(peer, core.log.last_index + 1) for peer in peers_of(core.membership, core.id)
    }
    core.peers = tuple(core.progress.values())
    for progress in core.peers:
        progress.batching.hurry(core.commit)  # a promoted learner must not stay without credit
    core.replication_due = True


def _begin(core: Core, term: int) -> None:
    if term != core.term:
        core.term = term
        core.vote = 0
    core.leader = 0
    core.elapsed = core.beat_elapsed = 0
    draw_timeout(core)
    core.votes.clear()
    core.progress = {}
    core.peers = ()
    core.replication_due = False
    core.transfer_to = 0
    read_index.refuse_all(core)


def draw_timeout(core: Core) -> None:
    """Draw a random timeout. With different timeouts, split votes are rare (Raft section 5.2)."""
    core.timeout = core.rng.randrange(core.election_ticks, 2 * core.election_ticks)
