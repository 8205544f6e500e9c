"""Decides whether this balancer belongs to a cluster. If not, the modules for clusters are not imported."""

from pathlib import Path
from typing import TYPE_CHECKING

from balancer.config.model import Coordination
from balancer.daemon.cluster.member_process import MemberProcess
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.telemetry.aggregate import Aggregate

if TYPE_CHECKING:
    from balancer.daemon.cluster.parts import ClusterParts


def join(
    settings: Coordination | None, member: MemberProcess | None, counted: Aggregate, folder: Path, found: FoundBackends
) -> "ClusterParts | None":
    """Create the parts of the balancer that use the cluster. Return None if this balancer belongs to no cluster.

    The parts save their knowledge about the cluster in `folder`, for the next start.
    """
    if settings is None:
        return None
    from balancer.daemon.cluster.link import ClusterLink
    from balancer.daemon.cluster.parts import ClusterParts

    return ClusterParts(ClusterLink(settings, None if member is None else member.connections), counted, folder, found)
