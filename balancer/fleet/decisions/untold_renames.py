"""Finds the edits that would part a decision from its server, and says which `was` line is missing. No I/O."""

import json
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property

from balancer.admin.problems.kinds import DECISION_ORPHANED, Problem
from balancer.admin.status import address_text
from balancer.config.model import Pool
from balancer.config.renames import Address, Place, address_of
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import addresses_of
from balancer.fleet.decisions.descriptions import way_back
from balancer.fleet.decisions.identity import is_discovered
from balancer.fleet.decisions.record import DecisionRecord

type Resolved = Mapping[Place, Sequence[Address]]


class Site:
    """A file, and the record that was carried to it."""

    def __init__(self, live: DecisionRecord, pools: Mapping[str, Pool]) -> None:
        self.live = live
        self.pools = pools

    @cached_property
    def places(self) -> dict[Address, list[Place]]:
        """The backends at each address, also those that a deployment has replaced. O(backends)."""
        places: dict[Address, list[Place]] = {}
        for pool in self.pools.values():
            for entry in dict.fromkeys(self.live.pool_in_use(pool).backends + pool.backends):
                places.setdefault(address_of(entry), []).append((pool.name, entry.name))
        return places

    def new_place(self, address: Address, before: Site) -> Place | None:
        """Return a backend at `address` that `before` has under none of its names."""
        known = before.places.get(address, ())
        for pool, name in self.places.get(address, ()):
            names = [name, *(each.was for each in self.pools[pool].backends if each.name == name)]
            if not any(owner in (pool, self.pools[pool].was) and former in names for owner, former in known):
                return pool, name
        return None


def untold_renames(before: Site, after: Site) -> dict[str, str]:
    """Return the reasons against the edit, by the id of a decision."""
    reasons = {each.id: _against_deployment(each, before, after) for each in before.live.own_deployments.values()}
    kept = after.live.removed.union(each.id for each in after.live.decisions)
    for decision in before.live.last.values():
        applied = decision.is_on and decision.entry is not None and decision.id in before.live.placed
        if applied and decision.id in kept and not is_discovered(decision, before.pools.get(decision.pool)):
            reasons[decision.id] = _against_decision(decision, before, after)
    return {key: reason for key, reason in reasons.items() if reason}


def untold_spellings(before: DecisionRecord, after: Site, old: Resolved, new: Resolved) -> Iterator[str]:
    """Like `untold_renames`, for a server that is now written by its host name in place of its address, or back."""
    for decision in before.last.values():
        is_lost = decision.id in before.placed and decision.id not in after.live.placed
        if not is_lost or not decision.is_on or decision.chooses_servers:
            continue
        addresses = {decision.address} if decision.address else set(old.get(decision.place, ()))
        for place, own in new.items():
            is_heir = place not in old and decision.pool in (place[0], after.pools[place[0]].was)
            if is_heir and not addresses.isdisjoint(own) and not is_discovered(decision, after.pools[place[0]]):
                is_whole = decision.address is None and addresses.issuperset(own)
                yield _about_rename(decision, place, after, can_follow=is_whole)
                break


def _against_deployment(own: Decision, before: Site, after: Site) -> str:
    deployed, pool = own.deployed, after.pools.get(own.pool)
    is_renamed = after.live.placed.get(own.id, own).pool != own.pool
    if deployed is None or own.id not in before.live.placed or is_renamed:
        return ""
    if pool is not None and not deployed.is_contested(pool):
        return ""
    for address in addresses_of(deployed.originals):
        place = after.new_place(address, before)
        if place is not None and place[0] != own.pool and (pool is None or place[0] not in before.pools):
            return _about_deployment(own.pool, address, place[0])
    return ""


def _about_deployment(former: str, address: Address, pool: str) -> str:
    return (
        f"pool {former} has a deployment that replaces {address_text(*address)}, which pool {pool} now lists. "
        f"To keep the deployment, add `was: {json.dumps(former)}` to pool {pool}"
    )


def _against_decision(decision: Decision, before: Site, after: Site) -> str:
    assert decision.entry is not None
    address = address_of(decision.entry)
    heir = after.live.placed.get(decision.id)
    if heir is not None and heir.entry is not None:
        if address_of(heir.entry) == address:
            twin = after.new_place(address, before) if decision.kind == "backend" else None
            is_twin = twin is not None and twin[0] == heir.pool and twin != heir.place
            return _about_rename(decision, twin, after) if twin is not None and is_twin else ""
        owners = (decision.pool, after.pools[heir.pool].was)
        if any(pool in owners for pool, _ in before.places.get(address_of(heir.entry), ())):
            return _about_other_server(decision, after)
    elif decision.kind == "backend" and decision.pool not in after.pools:
        places = (after.new_place(each, before) for each in addresses_of(before.pools[decision.pool].backends))
        if renamed := next((place[0] for place in places if place and place[0] not in before.pools), ""):
            return (
                f"{decision.title} is {decision}, and the servers of its pool are now in pool {renamed}. "
                f"To keep that, add `was: {json.dumps(decision.pool)}` to pool {renamed}. "
                f"Or end it with {way_back(decision, after.live)}"
            )
    place = after.new_place(address, before)
    if place is not None and (heir is None or place[0] == heir.pool or place[0] not in before.pools):
        return _about_rename(decision, place, after)
    pool = after.pools.get(decision.pool)
    is_name_kept = pool is not None and any(each.name == decision.name for each in pool.backends)
    is_address_kept = any(owner == decision.pool for owner, _ in after.places.get(address, ()))
    if (
        heir is None
        and is_name_kept
        and is_address_kept
        and (decision.pool, decision.name) not in after.places[address]
    ):
        return _about_other_server(decision, after)
    return ""


def _about_other_server(decision: Decision, site: Site) -> str:
    return (
        f"{decision.title} is {_state(decision)}, and its name would go to another server. "
        f"Choose an unused name, or first run {way_back(decision, site.live)}"
    )


def _about_rename(decision: Decision, place: Place, site: Site, *, can_follow: bool = True) -> str:
    assert decision.entry is not None
    pool, name = place
    text = (
        f"{decision.title} is {_state(decision)}, and its address {address_text(*address_of(decision.entry))} "
        f"is now backend {name} of pool {pool}"
    )
    names = {each.name for each in site.pools[pool].backends} - {name}
    if not can_follow or decision.name in names or (decision.pool != pool and decision.pool in site.pools):
        return f"{text}. First run {way_back(decision, site.live)}, and repeat your command after the edit"
    lines = []
    if decision.pool not in (pool, site.pools[pool].was):
        lines.append(f"`was: {json.dumps(decision.pool)}` to pool {pool}")
    if decision.name != name:
        lines.append(f"`was: {json.dumps(decision.name)}` to backend {name}")
    return f"{text}. To keep that, add {' and '.join(lines)}. Or end it with {way_back(decision, site.live)}"


def _state(decision: Decision) -> str:
    return f"at {decision}" if decision.kind == "weight" else str(decision)


def problems(site: Site) -> Iterator[Problem]:
    """A start cannot refuse such an edit."""
    live = site.live
    for decision in live.last.values():
        is_orphan = decision.is_on and decision.id not in live.placed and decision.id not in live.removed
        if not is_orphan or decision.entry is None or is_discovered(decision, site.pools.get(decision.pool)):
            continue
        places = site.places.get(address_of(decision.entry), ())
        for place in [each for each in places if each[0] == decision.pool or decision.pool not in site.pools][:1]:
            if place != decision.place:
                yield DECISION_ORPHANED.problem(_about_rename(decision, place, site))
    for name, record in live.deployed.items():
        if name not in site.pools:
            listed = ((each, *place) for each in addresses_of(record.originals) for place in site.places.get(each, ()))
            for address, pool, _ in [each for each in listed if each[1] not in live.deployed][:1]:
                yield DECISION_ORPHANED.problem(_about_deployment(name, address, pool))
