"""Decides whether this balancer belongs to a cluster. If not, the modules for clusters are not imported."""

from pathlib import Path
from typing import TYPE_CHECKING

from balancer.config.model import Coordination
from balancer.daemon.member_process.member_process import MemberProcess
from balancer.daemon.sources.found_backends import FoundBackends
from balancer.fleet.saved.history import History
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry.aggregate import Aggregate

if TYPE_CHECKING:
    from balancer.fleet.parts import ClusterParts


def join(
    settings: Coordination | None,
    member: MemberProcess | None,
    counted: Aggregate,
    folder: Path,
    found: FoundBackends,
    *,
    history: History,
    token: TokenWatch,
) -> ClusterParts | None:
    """Create the parts of the balancer that use the cluster. Return None if this balancer belongs to no cluster.

    The parts cache registered backends in `folder`.
    """
    if settings is None:
        return None
    from balancer.fleet.link import ClusterLink
    from balancer.fleet.parts import ClusterParts

    link = ClusterLink(settings, None if member is None else member.connections)
    return ClusterParts(link, counted, folder, found, history=history, token=token)
