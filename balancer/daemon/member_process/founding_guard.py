"""Keeps a member from founding an empty cluster in place of the cluster that this balancer had.

A member cannot distinguish its first start from a start with a wrong or unmounted `data_dir`. So when a member serves,
the supervisor saves the path of its data directory in the state folder. A daemon without a member deletes this file.

Invariant: while the file exists, a member may use its data, join a cluster or restore a backup, but never begins empty.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from balancer.cluster.member.bootstrap import StartRefusedError, load_origin
from balancer.cluster.procedures import replace_steps
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import IdentityError
from balancer.config.model import EmbeddedCluster


def check_founding(cluster: EmbeddedCluster, records: Sequence[str]) -> None:
    """Raise StartRefusedError if the member would begin empty, although one of the files `records` exists. Blocks."""
    if not cluster.seeds and (obstacle := founding_obstacle(cluster, records)):  # with `seeds`, it may still join
        raise StartRefusedError(obstacle)


def founding_obstacle(cluster: EmbeddedCluster, records: Sequence[str]) -> str:
    """Return why the member must not found an empty cluster, or "". Blocks."""
    record = next((Path(each) for each in records if os.path.exists(each)), None)
    if cluster.join or record is None:
        return ""
    try:
        origin = load_origin(OsDisk(cluster.data_dir))
    except IdentityError, OSError:
        return ""  # such a directory never counts as empty; the member reports the problem
    if origin is not None and (origin.cluster_id or origin.backup is not None):
        return ""
    earlier = record.read_text(errors="replace").strip()
    if earlier == cluster.data_dir:
        remedy = "If its volume is not mounted or the directory was moved, put it back"
    else:
        remedy = f"To use that data, write `data_dir: {earlier}`"
    if cluster.seeds:
        if_lost = "start a balancer that still has the cluster's data, or restore a backup"
    else:
        if_lost = replace_steps(cluster.name, cluster.members[cluster.name])
    return (
        f"{cluster.data_dir} has no data, but this balancer had a member with data in {earlier}. The member does not "
        f"found an empty cluster, because keys would vanish and locks could be granted twice. {remedy}, and run "
        f"`balancer upgrade`. If the data is lost, {if_lost}. "
        f"To found an empty cluster on purpose, delete {record} and run `balancer upgrade`"
    )
