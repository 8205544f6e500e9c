"""Uses the answers of the members to find out which members do not take part in the cluster."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from balancer.client import etcd_versions
from balancer.client.etcd_versions import Program
from balancer.client.members import ServerStatus
from balancer.cluster.storage.errors import slowness_of
from balancer.cluster.store.refusals import DISK_HANGS
from balancer.cluster.store.responses import Member, PeerState, PeerStatesResponse, StatusResponse
from balancer.cluster.tolerance import BEHIND_MAX


def unasked(found: Sequence[ServerStatus], members: Iterable[Member]) -> list[str]:
    """Return the client addresses that are still worth asking: their member has not answered, and they were not
    tried.
    """
    answered, asked = _answers(found), {one.url for one in found}
    missing = [member for member in members if member.ID not in answered]
    return [url for member in missing for url in member.clientURLs if url.rstrip("/") not in asked]


def problems(
    found: Sequence[ServerStatus],
    members: Sequence[Member],
    peers: Iterable[PeerState] = (),
    away: Collection[int] = (),
) -> list[str]:
    """Return a line for each member that does not take part. `members` is empty if no member could list them. `peers`
    has what another member has found out about members without a client address. The members with the ids in `away`
    need not answer.
    """
    answered = _answers(found)
    listed = {member.ID: named(member) for member in members}
    newest = max((_valid_index(status) for _, status in answered.values()), default=0)
    lines = []
    for number, (url, status) in answered.items():
        name = listed.get(number, url)
        behind = newest - status.raftAppliedIndex
        if listed and number not in listed:
            lines.append(f"{url} ({number:x}) is not a member of the cluster any more: it was removed")
        elif hangs := [error.removeprefix(DISK_HANGS) for error in status.errors if error.startswith(DISK_HANGS)]:
            lines.append(f"{name} cannot write: {hangs[0]}")
        elif not status.leader:
            lines.append(f"{name} knows no leader")
        elif behind > BEHIND_MAX:
            lines.append(f"{name} is far behind: it lacks {behind} entries")
    for peer in peers:
        if peer.ID in away:
            continue
        if peer.problem:
            lines.append(f"{listed[peer.ID]} does not take part: {peer.problem}")
        elif newest - peer.applied > BEHIND_MAX:
            lines.append(f"{listed[peer.ID]} is far behind: it lacks {newest - peer.applied} entries")
    for member in members:
        if member.ID not in answered and member.ID not in away and (member.clientURLs or not member.name):
            lines.append(f"{listed[member.ID]} {_silence(member, found)}")
    addresses = {url.rstrip("/") for member in members for url in member.clientURLs}
    lines += [
        f"{one.url} does not answer, and no member of the cluster has this client address: it may have been removed"
        for one in found
        if addresses and one.status is None and one.url not in addresses
    ]
    return lines


def states_of(found: Sequence[ServerStatus], survey: PeerStatesResponse) -> list[PeerState]:
    """Return what the survey has found. An etcd makes none."""
    states = {
        number: PeerState(number, status.raftAppliedIndex, "" if status.leader else "it knows no leader")
        for number, (_, status) in _answers(found).items()
    }
    states |= {state.ID: state for state in (*survey.peers, survey.own) if state is not None}
    return [*states.values()]


def slow_disks(members: Iterable[Member], states: Iterable[PeerState]) -> list[str]:
    slow = {state.ID: state.slow_sync_ms / 1000 for state in states if state.slow_sync_ms}
    return [f"{named(member)} is slow: {slowness_of(slow[member.ID])}" for member in members if member.ID in slow]


def without_majority(members: Iterable[Member], peers: Iterable[PeerState]) -> list[str]:
    """Return a line for each of `peers`, and for each learner, which cannot help to elect a leader."""
    problem_of = {peer.ID: peer.problem for peer in peers}
    lines = []
    for member in members:
        if problem := problem_of.get(member.ID):
            lines.append(f"{named(member)} does not take part: {problem}")
        elif member.isLearner:
            lines.append(f"{named(member)} has no vote")
        elif member.ID in problem_of:
            lines.append(f"{named(member)} answers at its peer address")
    return lines


def local_only(found: Sequence[ServerStatus], members: Iterable[Member]) -> list[Member]:
    """Return the members that were not asked, because they have published no client address."""
    answered = _answers(found)
    return [member for member in members if member.ID not in answered and member.name and not member.clientURLs]


def as_reachable(found: Iterable[ServerStatus], members: Sequence[Member]) -> list[Member]:
    """A member with a cluster token needs TLS only from other machines. Without it, the others cannot be asked."""
    plain = {number for number, (url, _) in _answers(found).items() if url.startswith("http:")}
    if any(member.ID in plain and url.startswith("https:") for member in members for url in member.clientURLs):
        return [replace(member, clientURLs=()) for member in members]
    return list(members)


def outdated(programs: Mapping[str, Program]) -> list[str]:
    """Return a warning for each etcd version with the bug that lets two clients hold a lock.

    `programs` has the versions by URL.
    """
    found = {url: flaw for url, program in programs.items() if (flaw := etcd_versions.outdated(program)) is not None}
    by_version = {flaw: [url for url, other in found.items() if other == flaw] for flaw in found.values()}
    return [
        f"{', '.join(urls)}: etcd {flaw.version} may renew a lease that has ended, so that two clients hold one lock; "
        f"{flaw.right} does not"
        for flaw, urls in by_version.items()
    ]


def named(member: Member) -> str:
    """Return the name and the id of a member, as text for people. A member that has not started yet has only an id."""
    return f"{member.name} ({member.ID:x})" if member.name else f"{member.ID:x}"


def _answers(found: Iterable[ServerStatus]) -> dict[int, tuple[str, StatusResponse]]:
    """Return the answers by member id, because several addresses may lead to the same member."""
    return {one.status.header.member_id: (one.url, one.status) for one in found if one.status is not None}


def _valid_index(status: StatusResponse) -> int:
    """Return the newest entry of this member that the other members must get, too.

    A former leader of Paxos keeps its unconfirmed entries until new entries replace them. So only the log of the
    present leader counts to its end.
    """
    return status.raftIndex if status.leader == status.header.member_id else status.raftAppliedIndex


def _silence(member: Member, found: Iterable[ServerStatus]) -> str:
    if not member.clientURLs:
        return "was added, but has not started yet"
    errors = {one.url: str(one.error) for one in found if one.error is not None}
    url = member.clientURLs[0].rstrip("/")
    return f"was not reached: {errors.get(url, f'another member answers at {url}')}"
