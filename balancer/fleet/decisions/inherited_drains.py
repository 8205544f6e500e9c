"""A drain, or a live weight 0, that has followed a backend's name to a new address. No I/O.

The new address may be the same server, or a replacement that nobody will undrain. So such a drain stays, but a local
one ends when no other regular backend of the pool can serve.
"""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from balancer.admin.problems.kinds import DRAIN_INHERITED, Problem
from balancer.config.model import Pool
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.descriptions import way_back
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.record import DecisionRecord


def inherited(live: DecisionRecord) -> list[Decision]:
    """A deployment under way decides alone which backends of its pool serve."""
    drains = (each for each in live.last.values() if each.is_inherited_drain and each.id in live.placed)
    return [each for each in drains if each.pool not in live.deployments]


def ended_if_needed(
    live: DecisionRecord, pool: Pool, unusable: Collection[str] = ()
) -> tuple[DecisionRecord, list[str]]:
    """Return the record without the drains that end, and a text for each. `pool` is as in the file."""
    layers = Layers(live)
    entries = live.pool_in_use(pool).backends
    if any(layers.allows_work(pool.name, each) for each in entries if not each.backup and each.name not in unusable):
        return live, []
    ending = {each.id: each for each in inherited(live) if each.pool == pool.name and not each.is_shared}
    reason = "no other backend can serve, so the drain from its former address ends"
    decisions = tuple(each for each in live.decisions if each.id not in ending)
    return replace(live, decisions=decisions), [f"{each.title}: {reason}" for each in ending.values()]


def warnings(before: DecisionRecord, after: DecisionRecord) -> Iterator[str]:
    for each in inherited(after):
        if each != before.placed.get(each.id):
            net = "" if each.is_shared else ", or until no other can serve"
            yield f"{each.title} is still drained at its new address, until {way_back(each, after)}{net}"


def problems(live: DecisionRecord) -> list[Problem]:
    """A script that never undrains shrinks its pool, although each of its commands succeeds."""
    return [
        DRAIN_INHERITED.problem(
            "it gets no work, because it was taken out of use at its former address",
            remedy=f"Run {way_back(each, live)}. If it should stay out of use, drain it again.",
            pool=each.pool,
            backend=each.name,
        )
        for each in inherited(live)
    ]
