"""Tells operators how the record differs from the file. `file` has its pools by name."""

import math
from collections.abc import Iterable, Iterator, Mapping
from urllib.parse import quote

from msgspec.structs import replace

from balancer.admin.deployments import scope_words
from balancer.admin.overrides import Override, command
from balancer.admin.shared_config import Replacement
from balancer.admin.status import address_text, time_text
from balancer.config import model
from balancer.config.schema.scalars import shown
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import Deployed, addresses_of, listed, named_by
from balancer.fleet.decisions.deployment import names_of
from balancer.fleet.decisions.record import DecisionRecord


def words(live: DecisionRecord, file: Mapping[str, model.Pool], now: float = 0.0) -> Iterator[str]:
    """Yield one line for each difference."""
    for pool, deployment in live.deployments.items():
        yield f"pool {pool}: {deployment}"
    for pool in replaced_pools(live, file):
        yield from _deployed(live.deployed[pool], file[pool])
    for decision in _listed(live, now):
        if decision.kind != "block":
            yield f"{decision.title}: {_described(decision, live)}"


def _deployed(record: Deployed, pool: model.Pool) -> Iterator[str]:
    written = names_of(pool.backends)
    for entry in record.brought_into(pool):
        added = Decision(kind="backend", pool=pool.name, name=entry.name, entry=entry)
        yield f"{added.title}: {'live weight 1 instead of 0' if entry.name in written else added}"
    for entry in record.replaced_in(pool):
        yield f"pool {pool.name}: backend {entry.name}: replaced by a deployment"


def replaced_pools(live: DecisionRecord, file: Mapping[str, model.Pool]) -> list[str]:
    """Return the pools in which a finished deployment overrides the file."""
    pools = (file[name] for name in sorted(live.deployed) if name in file)
    return [pool.name for pool in pools if live.deployed[pool.name].applied_to(pool).backends != pool.backends]


def overrides(live: DecisionRecord, file: Mapping[str, model.Pool], now: float) -> Iterator[Override]:
    """Yield each difference with its way back."""
    for pool, deployment in live.deployments.items():
        yield Override(pool, str(deployment), command("deploy", pool, "--undo", *scope_words(deployment.everywhere)))
    for pool in replaced_pools(live, file):
        deployed = live.deployed[pool]
        former = live.former_in_cluster(file[pool]) if deployed.everywhere else deployed.former
        yield replace(deployed, former=former).override_of(file[pool])
    for decision in _listed(live, now):
        title = f"backend {decision.name}" if decision.pool else decision.title
        remedy = way_back(decision, live) if decision.is_on else _repetition(live.of_cluster[decision.subject], now)
        override = Override(
            decision.pool,
            f"{title}: {_described(decision, live)}",
            remedy,
            kind=decision.kind if decision.is_on else "",
            name=decision.name,
            until=None if decision.until is None else time_text(decision.until),
            is_local=not decision.is_shared,
        )
        if decision.kind == "block":
            override = replace(override, aim="end it" if decision.is_on else "block it here too", differs=False)
        yield override


def replacements(live: DecisionRecord, file: Mapping[str, model.Pool], *, with_local: bool) -> dict[str, Replacement]:
    """Return what finished deployments make of the file, by pool."""
    found = {}
    for name in replaced_pools(live, file):
        deployed, pool = live.deployed[name], file[name]
        brought = addresses_of(deployed.brought_into(pool))
        written = sorted(
            {*addresses_of(deployed.replaced_in(pool)), *set(brought).intersection(addresses_of(pool.backends))}
        )
        if deployed.everywhere or with_local:
            found[name] = Replacement(*(tuple(address_text(*each) for each in side) for side in (written, brought)))
    return found


def _listed(live: DecisionRecord, now: float) -> Iterator[Decision]:
    """An end is listed if it is a local exception from a decision of the cluster."""
    for subject, decision in live.last.items():
        shown_one = decision if decision.is_on else live.of_cluster.get(subject)
        if shown_one is not None and decision.kind != "deployment" and not shown_one.has_expired(now):
            yield decision


def _described(decision: Decision, live: DecisionRecord) -> str:
    if not decision.is_on:
        return f"{_described(live.of_cluster[decision.subject], live)}, but not at this balancer"
    text = f"{decision} in the whole cluster, {origin(decision)}" if decision.is_shared else str(decision)
    if decision.id in live.placed:
        return text
    if decision.until is not None:
        return f"{text}, if it returns before {time_text(decision.until)}"
    return f"{text}, and there is no such backend here"


def origin(decision: Decision) -> str:
    by = f"set by {shown(decision.by)}" if decision.by else "set by an unknown author"
    return f"{by} ({time_text(decision.at)})" if decision.at else by


def way_back(decision: Decision, live: DecisionRecord) -> str:
    """Return the command that ends `decision`, which is in force."""
    scope = ["--cluster" if decision.is_shared else "--local"] if decision.is_shared or live.cluster else []
    match decision.kind:
        case "backend":
            query = f"?cluster={str(decision.is_shared).lower()}" if scope else ""
            return f"`DELETE /api/v1/pools/{decision.pool}/backends/{quote(decision.name, ':')}{query}`"
        case "drain":
            return command("undrain", decision.pool, _drained_name(decision), *scope)
        case "weight":
            return command("weight", decision.pool, decision.name, "file", *scope)
    return command(decision.kind, decision.name, "--end", *scope)


def _repetition(shared: Decision, now: float) -> str:
    """Return the command that ends a local exception from `shared`. `--discard-live` would also end deployments."""
    match shared.kind:
        case "backend":
            return f"add it again with `POST /api/v1/pools/{shared.pool}/backends`"
        case "drain":
            sessions = ["--keep-sessions"] if shared.keep_sessions else []
            return command("drain", shared.pool, _drained_name(shared), *sessions, "--cluster")
        case "weight":
            return command("weight", shared.pool, shared.name, str(shared.weight), "--cluster")
    duration = "DURATION" if shared.until is None else f"{math.ceil(shared.until - now)}s"
    return command(shared.kind, shared.name, "--for", duration, "--cluster")


def _drained_name(drain: Decision) -> str:
    return drain.name if drain.address is None else address_text(*drain.address)


def silent_servers(live: DecisionRecord) -> list[str]:
    return [f"pool {pool}: {record.warning(pool)}" for pool, record in live.deployed.items() if record.silent]


def ended_deployments(before: DecisionRecord, after: DecisionRecord, pools: Iterable[model.Pool]) -> Iterator[str]:
    for pool in pools:
        record = before.deployed.get(pool.name)
        if record is not None and record.in_use and not after.deployed[pool.name].in_use:
            yield from record.endings(pool)


def revived_servers(live: DecisionRecord, before: model.Config, after: model.Config) -> Iterator[str]:
    """The copy of a deployed pool has the addresses of the old release. Both configurations include live changes."""
    replaced = {address: name for name, record in live.deployed.items() for address in addresses_of(record.originals)}
    if not replaced:
        return
    in_use = {address for pool in before.pools for address in named_by(pool)}
    for pool in after.pools:
        revived = [address for address in named_by(pool) if address in replaced and address not in in_use]
        if revived and (name := replaced[revived[0]]) != pool.name:
            yield (
                f"pool {pool.name} lists {listed(revived)}, which a deployment has replaced in pool {name}. "
                f"For the same release and sessions, list {listed(addresses_of(live.deployed[name].backends))}"
            )
