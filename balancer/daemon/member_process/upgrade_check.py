"""Checks during an upgrade whether the new member would be the same member with the same data.

The successor starts its member only after the old member has ended. Without this check, a changed name, engine, address
or data directory would replace a working member by one that stays down, is not reached, or founds an empty cluster.

Invariant: the check changes no data, and the old member continues if the upgrade is refused.
"""

import os
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from balancer.clock import monotonic
from balancer.cluster.member.auto_bootstrap_rules import is_blank_copy
from balancer.cluster.member.bootstrap import StartRefusedError, check_settings, load_origin, origin_in
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.member.move_rules import has_moved
from balancer.cluster.procedures import MOVE, REFOUND, START_EMPTY, rejoin_steps
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import HUNG, IdentityError
from balancer.config.model import EmbeddedCluster
from balancer.daemon.member_process.founding_guard import check_founding
from balancer.daemon.member_process.predecessor_member import PredecessorMember, member_below
from balancer.daemon.processes.exit_codes import BAD_CONFIGURATION, UnableError

ENDS_WITHIN = 6.0
"""A member that was just removed from its cluster ends within this many seconds. It usually needs two."""
_LOOK_EVERY = 0.1


def check_member(cluster: EmbeddedCluster, supervisor: int, records: Sequence[str]) -> None:
    """Raise UnableError if a member with these settings must not replace the member of the process `supervisor`.

    `records` are for founding_guard.py. Blocks.
    """
    running = _member_with_data(supervisor)
    until = monotonic() + ENDS_WITHIN
    while running is not None and cluster.join and not running.uses(cluster.data_dir) and monotonic() < until:
        time.sleep(_LOOK_EVERY)  # the operator may be adding a removed member again
        running = _member_with_data(supervisor)
    try:
        if running is not None:
            _check_same_member(cluster, running)
            return
        check_founding(cluster, records)
        # Unreadable data must not prevent the upgrade of a balancer whose member is down already.
        origin = origin_in(cluster.data_dir)
        if origin is not None and not _joins_anew(cluster, origin):
            check_settings(origin, cluster.name, cluster.engine, automatic=cluster.automatic)
    except StartRefusedError as error:
        raise UnableError(f"coordination.embedded: {error}", BAD_CONFIGURATION) from error


def _joins_anew(cluster: EmbeddedCluster, origin: Origin) -> bool:
    name = cluster.name
    return cluster.automatic and (is_blank_copy(origin, name) or has_moved(origin, name, cluster.members[name]))


def _member_with_data(supervisor: int) -> PredecessorMember | None:
    """Return the running member, unless it has nothing to lose: it waits for its first start, or was removed."""
    running = member_below(supervisor)
    if running is None or running.folder is None:
        return running
    origin = origin_in(running.folder)
    return None if origin is not None and (origin.removed or not origin.begun) else running


def _check_same_member(cluster: EmbeddedCluster, running: PredecessorMember) -> None:
    if not running.uses(cluster.data_dir):
        if not _restores_alone(cluster):
            raise StartRefusedError(_other_folder(cluster, running))
        return
    try:
        origin = load_origin(OsDisk(cluster.data_dir))
    except (IdentityError, OSError) as error:
        raise StartRefusedError(f"a new member could not start with `data_dir` {cluster.data_dir}: {error}") from error
    if origin is None or not os.access(cluster.data_dir, os.W_OK):
        raise StartRefusedError(
            f"a new member could not start with `data_dir` {cluster.data_dir}: its files were deleted, or this user "
            "may not write to it"
        )
    check_settings(origin, cluster.name, cluster.engine, automatic=cluster.automatic)
    _check_address(cluster, running.cluster, origin)
    if _hangs(cluster.data_dir):
        raise StartRefusedError(
            f"the disk of `data_dir` {cluster.data_dir} has not answered for {HUNG:g} s, so a new member could not "
            "start. Repair the disk first, or replace the member"
        )


def _hangs(folder: str) -> bool:
    def probe() -> None:
        with suppress(OSError):  # an error is an answer, too
            OsDisk(folder).probe()

    thread = threading.Thread(target=probe, name="disk-probe", daemon=True)
    thread.start()
    thread.join(HUNG)
    return thread.is_alive()


def _restores_alone(cluster: EmbeddedCluster) -> bool:
    """Whether the operator has prepared a cluster of one member from a backup. It needs no other member to stop."""
    origin = origin_in(cluster.data_dir)
    prepared = origin is not None and origin.backup is not None and origin.name == cluster.name
    return prepared and len(cluster.members) == 1 and not cluster.join


def _other_folder(cluster: EmbeddedCluster, running: PredecessorMember) -> str:
    name = running.cluster.name
    if running.folder is None:
        remedy = (
            f"That directory was deleted, or is hidden by a mount. Put it back at {running.cluster.data_dir}, or save "
            "the keys with `balancer cluster snapshot save` while the member runs"
        )
    else:
        remedy = f"Write `data_dir: {running.folder}`. To move the data, stop the balancer first"
    manual_steps = f"first run `balancer cluster members remove {name}`, then set `join: true`"
    steps = START_EMPTY if cluster.automatic else manual_steps
    return (
        f"`data_dir` {cluster.data_dir} is not the directory that the running member {name} uses, so keys could vanish "
        f"and locks could be granted twice. {remedy}. To replace the member, {steps}. To restore a backup or to found "
        "an empty cluster, first stop all members with `balancer stop --member`"
    )


def _check_address(cluster: EmbeddedCluster, before: EmbeddedCluster, origin: Origin) -> None:
    """Refuse a new peer address, unless it is the address that the cluster has for this member."""
    address, running = cluster.members[cluster.name], before.members[before.name]
    known = next((member.address for member in origin.members if member.uuid == origin.uuid), running)
    if address in (known, running):
        return
    if cluster.automatic:
        change, steps = f"{cluster.name} would have the address {address}", f"To move the member, {MOVE}"
    else:
        change = f"`members` has {address} for {cluster.name}"
        steps = (
            f"To move one of three or more members, {rejoin_steps(cluster.name, address)}. To move the only member, "
            f"or half of them or more, {REFOUND}"
        )
    raise StartRefusedError(
        f"{change}, but its cluster knows it at {known}, and other members connect only to that address. Write {known} "
        f"again. {steps}"
    )
