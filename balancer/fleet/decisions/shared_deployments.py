"""What a balancer's deployment means for the cluster, and the cluster's for a balancer that has missed it. No I/O."""

from collections.abc import Iterable

from msgspec.structs import replace

from balancer.config.model import Pool
from balancer.config.renames import Address, address_of
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import addresses_of, named_by, regular, shares_address, without_settings
from balancer.fleet.decisions.deployment_plan import why_not_deployable
from balancer.fleet.decisions.record import DecisionRecord

REPLACED_MAX = 1000  # addresses; enough for a file that is many deployments behind


def for_cluster(own: Decision, earlier: Decision | None, pool: Pool) -> Decision:
    """Return what the cluster should have in place of `earlier`. The first balancer decides; all add their files."""
    assert own.deployed is not None
    deployed = replace(own.deployed, former_changes=(), silent=(), in_use=True, version=own.deployed.version or own.id)
    replaced = addresses_of(entry for entry in deployed.written + deployed.former if entry.weight)
    if earlier is None or earlier.deployed is None:
        return replace(own, deployed=replace(deployed, replaced=_with(replaced, ())))
    last = earlier.deployed.following(pool)
    if earlier.id == own.id:
        known = last.replaced if set(replaced).issubset(last.replaced) else _with(replaced, last.replaced)
        return replace(
            earlier, deployed=replace(earlier.deployed, replaced=known, number=max(last.number, deployed.number))
        )
    # `--back` returns to what the cluster has served, also if this balancer had gone its own way.
    if addresses_of(last.backends) == addresses_of(deployed.backends):
        deployed = replace(deployed, former=last.former)
    elif not shares_address(deployed.former, last.backends):
        deployed = replace(deployed, former=last.backends)
    number = max(deployed.number, last.number + 1)
    return replace(own, deployed=replace(deployed, replaced=_with(replaced, last.replaced), number=number))


def _with(new: tuple[Address, ...], earlier: Iterable[Address]) -> tuple[Address, ...]:
    return (*(address for address in earlier if address not in new), *new)[-REPLACED_MAX:]


def is_replayed(live: DecisionRecord, pool: str) -> bool:
    """Whether the missed deployment is older than one that this balancer has followed. Its signature is still valid."""
    missed, own = live.missed[pool], live.deployed.get(pool)
    return bool(own and missed.deployed and missed.deployed.number < own.number)


def followed(live: DecisionRecord, pool: Pool) -> DecisionRecord:
    """Follow the pool's missed deployment. Call `reviewed` next, which decides between it and the file.

    As at the end of the command, added backends leave, and a backend that comes into use loses its drain.
    """
    missed, name = live.missed[pool.name], pool.name
    assert missed.deployed is not None
    deployed = replace(missed.deployed.following(pool), in_use=not why_not_deployable(pool), replaced=())
    # A file with servers that were replaced earlier is older than the deployment, and so does not end it.
    own = live.deployed.get(name)
    replaced = {*missed.deployed.replaced, *(() if own is None else addresses_of(own.originals))}
    older = [entry for entry in regular(pool.backends) if entry.weight and address_of(entry) in replaced]
    if deployed.is_contested(pool) and not set(addresses_of(older)).issubset(addresses_of(deployed.backends)):
        deployed = replace(deployed, written=tuple(map(without_settings, older)), file=named_by(pool))
    if deployed.in_use:
        new = set(addresses_of(deployed.backends)).difference(addresses_of(deployed.former))
        returning = [
            place for place, each in live.changes.items() if place[0] == name and address_of(each.entry) in new
        ]
        added = [place for place, entry in live.added.items() if place[0] == name and not entry.backup]
        live = live.with_deployment(name, None).without_local(returning).without_local(added, ("backend",))
    was, _ = missed.was or ("", "")
    return live.with_deployed(name, deployed, was=was, awaits=missed.id if missed.is_unconverted else "")
