"""Tells operators how the live changes differ from the file. `file` has its pools by name."""

from collections.abc import Iterable, Iterator, Mapping
from urllib.parse import quote

from balancer.admin.overrides import Override, command, commands_to_end
from balancer.admin.status import address_text, time_text
from balancer.config import model
from balancer.config.renames import Place
from balancer.daemon.overrides.deployed import Deployed, addresses_of, listed, named_by
from balancer.daemon.overrides.deployment import names_of
from balancer.daemon.overrides.live_changes import LiveChanges


def named(place: Place) -> str:
    return f"pool {place[0]}: backend {place[1]}"


def words(live: LiveChanges, file: Mapping[str, model.Pool], now: float = 0.0) -> Iterator[str]:
    """Yield one line for each difference."""
    for pool, deployment in live.deployments.items():
        yield f"pool {pool}: {deployment}"
    for pool in replaced_pools(live, file):
        yield from _deployed(live.deployed[pool], file[pool])
    for place, entry in live.added.items():
        yield f"{named(place)}: {_added(entry)}"
    for place, change in live.changes.items():
        if change.expires is None:
            yield f"{named(place)}: {change}"
        elif not change.has_expired(now):
            yield f"{named(place)}: {change}, if it returns before {time_text(change.expires)}"


def _deployed(record: Deployed, pool: model.Pool) -> Iterator[str]:
    written = names_of(pool.backends)
    for entry in record.brought_into(pool):
        difference = "live weight 1 instead of 0" if entry.name in written else _added(entry)
        yield f"{named((pool.name, entry.name))}: {difference}"
    for entry in record.replaced_in(pool):
        yield f"{named((pool.name, entry.name))}: replaced by a deployment"


def _added(entry: model.Backend) -> str:
    return f"added, {address_text(entry.host, entry.port, entry.path)}, weight {entry.weight}"


def replaced_pools(live: LiveChanges, file: Mapping[str, model.Pool]) -> list[str]:
    """Return the pools in which a finished deployment overrides the file."""
    pools = (file[name] for name in sorted(live.deployed) if name in file)
    return [pool.name for pool in pools if live.deployed[pool.name].applied_to(pool).backends != pool.backends]


def overrides(live: LiveChanges, file: Mapping[str, model.Pool], now: float, *scope: str) -> Iterator[Override]:
    """Yield each difference with its way back. `scope` has the option that limits a command to this balancer."""
    for pool, deployment in live.deployments.items():
        yield Override(pool, str(deployment), command("deploy", pool, "--undo"))
    for pool in replaced_pools(live, file):
        yield live.deployed[pool].override_of(file[pool])
    for pool, name in live.added:
        yield Override(pool, f"backend {name}: added", f"`DELETE /api/v1/pools/{pool}/backends/{quote(name, ':')}`")
    for (pool, name), change in live.changes.items():
        if not change.has_expired(now):
            drained = change.drained or bool(change.drained_addresses)
            remedy = commands_to_end(pool, name, *scope, drained=drained, weight=change.weight)
            yield Override(pool, f"backend {name}: {change}", remedy)


def silent_servers(live: LiveChanges) -> list[str]:
    return [f"pool {record.pool}: {record.warning()}" for record in live.deployed.values() if record.silent]


def ended_deployments(before: LiveChanges, after: LiveChanges, pools: Iterable[model.Pool]) -> Iterator[str]:
    for pool in pools:
        record = before.deployed.get(pool.name)
        if record is not None and record.in_use and not after.deployed[pool.name].in_use:
            yield from record.endings(pool)


def revived_servers(live: LiveChanges, before: model.Config, after: model.Config) -> Iterator[str]:
    """The copy of a deployed pool has the addresses of the old release. Both configurations include live changes."""
    replaced = {address: record for record in live.deployed.values() for address in addresses_of(record.originals)}
    if not replaced:
        return
    in_use = {address for pool in before.pools for address in named_by(pool)}
    for pool in after.pools:
        revived = [address for address in named_by(pool) if address in replaced and address not in in_use]
        if revived and (record := replaced[revived[0]]).pool != pool.name:
            yield (
                f"pool {pool.name} lists {listed(revived)}, which a deployment has replaced in pool {record.pool}. "
                f"For the same release and sessions, list {listed(addresses_of(record.backends))}"
            )
