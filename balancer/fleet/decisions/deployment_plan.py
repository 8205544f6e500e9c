"""Decides which backends a deployment adds, replaces and keeps, or why a pool cannot have one."""

from collections.abc import Iterator, Sequence
from hashlib import sha256

from msgspec.structs import replace

from balancer.admin.changes import RefusedChangeError
from balancer.admin.status import address_text
from balancer.config.model import Backend, Pool
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import address_of
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.deployed import addresses_of, shares_address, with_settings_of
from balancer.fleet.decisions.deployment import Deployment, names_of
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.record import DecisionRecord, why_unfit


def planned(live: DecisionRecord, pool: Pool, wanted: Sequence[Backend], owner: str) -> Deployment:
    """`pool` is as in the file. Raises RefusedChangeError."""
    if reason := why_not_deployable(pool):
        raise RefusedChangeError(f"pool {pool.name} cannot be deployed: {reason}")
    waiting = live.deployments.get(pool.name)
    if waiting is not None and waiting.is_final and addresses_of(waiting.new + waiting.kept) == addresses_of(wanted):
        return replace(waiting, owner=owner)  # a second run of the job goes on with the last wait
    live.refuse_during_deployment(pool.name)
    present = live.pool_in_use(pool).backends
    serving = {}
    for entry in present:
        weight, drained = Layers(live).in_use(pool.name, entry)
        # The deployment ends no drain of the cluster, so such a server is kept and not new.
        stays_drained = ("drain", pool.name, entry.name, None) in live.of_cluster and shares_address([entry], wanted)
        if weight and (stays_drained or not drained) and not entry.backup:
            serving[entry] = weight
    known = {address_of(entry): entry for entry in (*pool.backends, *present, *serving)}
    taken = set(names_of((*pool.backends, *present)))
    targets = []
    for address, given in {address_of(entry): entry for entry in wanted}.items():
        entry = known.get(address) or with_settings_of(pool, given)
        if entry.backup:
            raise RefusedChangeError(f"{given.name} is a backup of this pool, and backups stay; leave it out")
        if address not in known and entry.name in taken:
            raise RefusedChangeError(f"a backend with another address has the name {entry.name}; rename it first")
        if unfit := why_unfit(entry, pool):
            raise RefusedChangeError(unfit)
        targets.append(entry)
    old = tuple(entry for entry in present if not entry.backup and entry not in targets)
    new = tuple(entry for entry in targets if entry not in serving)
    kept = tuple(entry for entry in targets if entry in serving)
    weights = {entry.name: serving.get(entry, 0) for entry in old + kept}
    weights |= {entry.name: entry.weight or 1 for entry in new}
    if not pool.uses_weights:
        weights = {name: min(weight, 1) for name, weight in weights.items()}
    version = sha256(owner.encode()).hexdigest()[:16]
    return Deployment(
        pool=pool.name,
        was=pool.was,
        owner=owner,
        written=pool.backends,
        old=old,
        new=new,
        kept=kept,
        weights=weights,
        version=version,
    )


def former_backends(live: DecisionRecord, pool: Pool) -> tuple[Backend, ...]:
    """Return the backends for `--back`. Raises RefusedChangeError."""
    record = live.deployed.get(pool.name)
    if record is None or not record.former:
        raise RefusedChangeError(f"pool {pool.name} has had no deployment to go back from; name the addresses")
    # The file may have given their names to the deployed servers since.
    taken = names_of(pool.backends + live.pool_in_use(pool).backends)
    return tuple(
        replace(each, name=address_text(*address_of(each))) if each.name in taken else each for each in record.former
    )


def without_drained(wanted: Sequence[Backend], live: DecisionRecord, pool: Pool) -> list[Backend]:
    """Leave out the cluster's former backends that `with_former_changes` brings back drained at this balancer."""
    record = live.deployed.get(pool.name)
    if record is None:
        return list(wanted)
    drained = set(addresses_of(change.entry for change in record.former_changes if change.stops_work))
    returning = drained.intersection(addresses_of(record.replaced_in(pool))).difference(addresses_of(record.former))
    return [entry for entry in wanted if address_of(entry) not in returning] or list(wanted)


def with_former_changes(deployment: Deployment, live: DecisionRecord, pool: Pool) -> Deployment:
    """Let `--back` restore the weights and drains that the last deployment has ended."""
    if pool.name not in live.deployed:
        return deployment
    restored = tuple(_former_changes(deployment, live, pool))
    weights = dict(deployment.weights)
    for change in restored:
        if change.weight and not change.drained and pool.uses_weights:
            weights[change.entry.name] = change.weight
    return replace(deployment, restored=restored, weights=weights)


def _former_changes(deployment: Deployment, live: DecisionRecord, pool: Pool) -> Iterator[LiveChange]:
    """A backend that was out of use returns only if the file lists it, because any other may be gone for good."""
    new = {address_of(entry): entry for entry in deployment.new}
    replaced = {address_of(entry): entry for entry in live.deployed[pool.name].replaced_in(pool) if entry.weight}
    for change in live.deployed[pool.name].former_changes:
        address = address_of(change.entry)
        if change.stops_work and address in new:  # the server has had two entries
            continue
        entry = (replaced if change.stops_work else new).get(address)
        if entry is not None and not change.at(entry).is_empty:
            yield replace(change.at(entry), pool=pool.name, keep_sessions=False)


def why_not_deployable(pool: Pool) -> str:
    if pool.name.endswith(SUFFIX):
        return "its backends come from the labels of containers; start the new containers, then stop the old ones"
    if pool.backends_from is not None and pool.backends_from.kubernetes is not None:
        return "its backends come from Kubernetes; use `kubectl rollout`"
    if pool.backends_from is not None:
        return "its backends register themselves in the cluster; register the new ones, then drain the old ones"
    if any(entry.service for entry in pool.backends):
        return "its backends come from SRV records; change these"
    if pool.health_check is not None and pool.health_check.role is not None:
        return "the `role` of its health check decides which backend serves"
    if pool.is_ordered:
        return "the strategy first cannot divide its traffic; put the new backend first in the file, and reload"
    return ""
