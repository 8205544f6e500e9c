"""The second step of a change: turns its inputs into a plan, or refuses it. A dry run ends here.

Invariant: no I/O, no clock, and no change of any object.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from balancer.config.model import Config
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import NO_RENAMES, Address, Place
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import NotUsableError
from balancer.daemon.reloading import emptied_pools, lost_sessions
from balancer.daemon.reloading.inputs import Inputs
from balancer.daemon.reloading.plan import ReloadPlan, Target, changes_in_words, pools_to_replace, renames_of
from balancer.daemon.saved_state.applied_decisions import DecisionsPlan
from balancer.daemon.sources.found_backends import Listing
from balancer.daemon.workers.backend_slots import Resolution
from balancer.daemon.workers.listening_sockets import SocketPlan
from balancer.fleet.decisions import inherited_drains
from balancer.fleet.decisions.descriptions import revived_servers, silent_servers
from balancer.fleet.decisions.untold_renames import Site, untold_spellings


class Room(NamedTuple):
    """Queries for what the daemon has free or open. They reserve nothing."""

    fitting: Callable[[Config, Resolution, Collection[tuple[str, str]]], tuple[Config, Resolution]]
    worker_slots: Callable[[int], list[int] | None]
    sockets: Callable[[Config], SocketPlan]


def decide(in_use: Prepare, inputs: Inputs, room: Room) -> ReloadPlan:
    """Raises NotUsableError."""
    if inputs.cause.reads_file and inputs.decisions.may_refuse and (refusals := _untold_renames(in_use, inputs)):
        raise NotUsableError(*refusals)
    target = target_of(inputs, room)
    renames = renames_of(in_use, target) if inputs.cause.reads_file else NO_RENAMES
    changes = changes_in_words(in_use, target, inputs.file, renames)
    count = target.config.workers
    slots = room.worker_slots(count)
    if slots is None:
        raise NotUsableError(f"workers: there is no room for {count} now; run `balancer upgrade`, or use fewer")
    warnings = list(inputs.file.warnings)
    if inputs.listings is not None:
        _refuse_emptied_pools(in_use, target, inputs.listings)
        warnings += emptied_pools.warnings(inputs.listings) + silent_servers(target.decisions.kept)
        warnings += inherited_drains.warnings(target.decisions.before, target.decisions.kept)
        warnings += revived_servers(target.decisions.kept, in_use.config, target.config)
        warnings += lost_sessions.at_other_balancers(target.config, renames)
    losses = lost_sessions.warnings(in_use, target, renames, inputs.file.files, inputs.slots_with_sessions)
    sockets = room.sockets(target.config)
    files = inputs.file.files
    only_pools = pools_to_replace(in_use, target, renames) if changes and files == in_use.files else ()
    return ReloadPlan(
        target, files, tuple(slots), sockets, renames, changes, (*warnings, *losses), tuple(losses), only_pools
    )


def target_of(inputs: Inputs, room: Room) -> Target:
    config, resolution = room.fitting(inputs.wanted, inputs.resolution, _optional(inputs.decisions))
    return Target(inputs.file.config, inputs.extended, inputs.decisions, config, resolution)


def _untold_renames(in_use: Prepare, inputs: Inputs) -> list[str]:
    decisions = inputs.decisions
    if decisions.refusals or decisions.before.placed.keys() <= decisions.kept.placed.keys() or decisions.discard:
        return list(decisions.refusals)
    old: dict[Place, list[Address]] = {}
    for each in in_use.backends:
        old.setdefault((each.pool, each.name), []).append(each.address)
    after = Site(decisions.kept, {pool.name: pool for pool in decisions.file.pools})
    return list(untold_spellings(decisions.before, after, old, inputs.resolution.addresses))


def _refuse_emptied_pools(in_use: Prepare, target: Target, listings: Mapping[str, Listing]) -> None:
    causes = emptied_pools.failed_sources(target, listings, in_use.config)
    if not causes:
        return
    if problems := emptied_pools.refusals(causes, emptied_pools.working_pools(in_use, target.config)):
        raise NotUsableError(*problems)


def _optional(decisions: DecisionsPlan) -> frozenset[tuple[str, str]]:
    """Return the backends that are left out if no slot is free."""
    return decisions.registered | _of_services(decisions.config) | _of_containers(decisions.config)


def _of_services(config: Config) -> frozenset[tuple[str, str]]:
    """Return the pool and name of each backend that comes from an SRV record."""
    return frozenset((pool.name, one.name) for pool in config.pools for one in pool.backends if one.service)


def _of_containers(config: Config) -> frozenset[tuple[str, str]]:
    if config.containers is None:
        return frozenset()
    return frozenset(
        (pool.name, one.name) for pool in config.pools if pool.name.endswith(SUFFIX) for one in pool.backends
    )
