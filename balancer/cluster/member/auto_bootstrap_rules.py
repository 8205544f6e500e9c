"""The rules for the first start of a member whose membership is automatic. No I/O; auto_bootstrap.py carries them out.

A member that hears of a running cluster applies to it. Otherwise, it founds one by the steps of bootstrap_rules.py,
together with ALL listed members. Each of them first listens for a while, because a balancer that is not listed may
still have the cluster's data.

A data directory that turns up at another address is a copy, or its machine has *moved* (move_rules.py). Its member
applies like an empty one, but only to the cluster of that data, and keeps the data until a majority has admitted it.
That majority then has every confirmed write.

Invariant: a member joins only with a uuid that this process has drawn. So not even a disk image from before the first
start can return under an identity that has voted.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.member.autopilot_rules import obstacle, occupant
from balancer.cluster.member.bootstrap_rules import (
    Agree,
    Begin,
    Decision,
    Origin,
    Own,
    Wait,
    agreed_origin,
    decide,
    founding_id,
    in_words,
    latest_backup,
    other_backup,
    words_for_stuck,
)
from balancer.cluster.peers.frames import Answer, Member
from balancer.cluster.procedures import REFOUND


@dataclass(frozen=True, slots=True)
class Newcomer:
    """A member that has not begun. `hesitation` is why it may not found a cluster now, or ""."""

    origin: Origin
    address: str
    seeds: tuple[str, ...]
    hesitation: str = ""
    is_renewed: bool = False
    former: NodeId = 0  # the member whose data directory it has


@dataclass(frozen=True, slots=True)
class Renew:
    """Save an empty origin with a new uuid. The old uuid has never voted from this directory."""


def is_blank_copy(origin: Origin, name: str) -> bool:
    """Whether the directory is that of another member, which had neither agreed to a cluster nor restored a backup."""
    return origin.name != name and not origin.cluster_id and origin.backup is None


def running_clusters(own: Newcomer, answers: Mapping[str, Answer]) -> dict[str, Answer]:
    """Return the answers of members that have begun. If listed members run a cluster, other clusters do not count."""
    begun = {address: answer for address, answer in sorted(answers.items()) if answer.begun}
    listed = {answer.cluster_id for address, answer in begun.items() if address in own.seeds}
    return {address: answer for address, answer in begun.items() if not listed or answer.cluster_id in listed}


def cluster_to_join(own: Newcomer, answers: Mapping[str, Answer]) -> int:
    """Return the cluster to which this member applies, or 0."""
    clusters = {answer.cluster_id for answer in running_clusters(own, answers).values()}
    return clusters.pop() if own.is_renewed and len(clusters) == 1 and not own.origin.cluster_id else 0


def decide_automatically(own: Newcomer, answers: Mapping[str, Answer]) -> Decision | Renew:
    """Decide the next step. `answers` are by address. The decision is safe however old they are."""
    origin = own.origin
    running = running_clusters(own, answers)
    if origin.cluster_id:
        return _decide_agreed(origin, answers)
    if not running:
        return _decide_founding(own, answers)
    if origin.backup is not None:
        return Wait(
            f"a cluster runs at {in_words(running)}, so {origin.name} does not found another one from its backup. "
            f"Stop those members and move their data directories away. Or, to join them, empty that of {origin.name}"
        )
    if len({answer.cluster_id for answer in running.values()}) > 1:
        return Wait(f"{in_words(running)} belong to different clusters: stop the members of all but one")
    return _decide_joining(own, running) if own.is_renewed else Renew()


def _decide_agreed(origin: Origin, answers: Mapping[str, Answer]) -> Decision | Renew:
    begun = [answer for answer in answers.values() if answer.begun]
    ours = [answer for answer in begun if answer.cluster_id == origin.cluster_id]
    if ours and all(origin.uuid in {member.uuid for member in answer.members} for answer in ours):
        return Begin(msgspec.structs.replace(origin, begun=True))
    if begun and origin.backup is None:  # the cluster has removed this member, or another one has turned up
        return Renew()
    by_name = {member.name: answers[member.address] for member in origin.members if member.address in answers}
    return decide(Own(origin, ()), by_name)


def _decide_joining(own: Newcomer, running: Mapping[str, Answer]) -> Decision:
    origin = own.origin
    for answer in running.values():
        for member in answer.members:
            if member.uuid == origin.uuid:
                joined = agreed_origin(origin, answer.cluster_id, answer.members, member.node_id)
                return Begin(msgspec.structs.replace(joined, joined_at=answer.applied))
    newest = max(running.values(), key=lambda answer: answer.applied)
    cluster = f"cluster {newest.cluster_id:x}"
    if not any(answer.seeds for answer in running.values()):
        return Wait(f"{cluster} has a manual membership: write `members` as a list on all its members")
    if problem := obstacle(newest.members, origin.name, occupant(newest.members, own.address) or own.former):
        return Wait(f"{origin.name} cannot join {cluster}: {problem}")
    if any(answer.leader for answer in running.values()):
        return Wait(f"waiting for the leader of {cluster}, which must reach this member at {own.address} to add it")
    return Wait(
        f"{cluster} has no majority, so it cannot add {origin.name}. Start its missing voters with their data, or "
        f"repair the network to them. If they are lost for ever, {REFOUND}"
    )


def _decide_founding(own: Newcomer, answers: Mapping[str, Answer]) -> Decision:
    origin = own.origin
    if own.address not in own.seeds:
        return Wait(
            f"waiting until a member of the existing cluster answers, because `members` does not list {own.address}. "
            "If it lists this machine by an address behind NAT, write that one in `address`"
        )
    others = {address: answers[address] for address in own.seeds if address != own.address and address in answers}
    for address, answer in others.items():
        if set(answer.seeds) != set(own.seeds):
            return Wait(f"the configuration at {address} has other `members`: make both files equal")
        if differs := other_backup(origin, answer.name, answer.backup):
            return Wait(differs)
    if missing := [address for address in own.seeds if address != own.address and address not in others]:
        return Wait(f"waiting for {in_words(missing)}: a new cluster begins when all listed members have been started")
    if own.hesitation:
        return Wait(own.hesitation)
    if hesitating := [address for address, answer in others.items() if not answer.cluster_id and not answer.founds]:
        return Wait(f"waiting for {in_words(hesitating)} to agree to a new cluster; `balancer status` there says why")
    founders = [Member(0, origin.name, own.address, origin.uuid)]
    founders += [Member(0, answer.name, address, answer.uuid) for address, answer in others.items()]
    if len({each.name for each in founders}) < len(founders) or len({each.uuid for each in founders}) < len(founders):
        return Wait("two listed members have the same `name`, or copies of one data directory: give each its own")
    backup = latest_backup([origin.backup, *(answer.backup for answer in others.values())])
    cluster_id = founding_id(founders, backup, automatic=True)
    for answer in others.values():
        if answer.cluster_id not in (0, cluster_id):
            uuids = {each.uuid for each in founders}
            stale = [each.name for each in answer.members if each.uuid not in uuids]
            return Wait(words_for_stuck(origin, answer.name, stale or [answer.name]))
    return Agree(msgspec.structs.replace(agreed_origin(origin, cluster_id, founders, backup=backup), automatic=True))
