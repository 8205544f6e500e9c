"""How the cluster's decisions change: by a command, and by what a balancer does on its own. No I/O.

An edit gets the decisions that the cluster has at some places, and returns those that it should have there.

Invariant: upkeep never changes what applies at a balancer that has the subject under the present or the former name.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from balancer.admin.status import address_text
from balancer.config.renames import address_of
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DECISIONS_MAX, DecisionRecord

ENDED_FOR = 86_400.0  # seconds for which the end of a decision stays, for balancers that are off or cut off


class Write(NamedTuple):
    """`touched` names the keys to read and to write."""

    touched: Sequence[Decision]
    edit: Callable[[list[Decision]], list[Decision]]


def deciding(live: DecisionRecord, decisions: Sequence[Decision]) -> Write:
    """Store an operator's decisions in place of the earlier ones about their subjects."""
    new = [
        replace(each, is_shared=True, until=each.until if each.is_on else each.at + ENDED_FOR, left=frozenset())
        for each in decisions
    ]
    touched = [*new, *(old for each in new for old in live.about(each.subject) if old.is_shared)]
    subjects = {each.subject for each in touched}
    return Write(touched, lambda stored: [*(each for each in stored if each.subject not in subjects), *new])


def deploying(live: DecisionRecord, decisions: Sequence[Decision], *, is_late: bool = False) -> Write:
    """Store a deployment, unless another balancer has done so. A late one replaces only what this balancer knows."""
    known = {each.id for each in live.decisions}
    touched, edit = deciding(live, decisions)

    def once(stored: list[Decision]) -> list[Decision]:
        is_overtaken = is_late and any(each.id not in known for each in stored)
        return stored if is_overtaken or any(each.id == decisions[0].id for each in stored) else edit(stored)

    return Write(touched, once)


def upkeep(
    live: DecisionRecord, earlier: Mapping[str, Decision], own_name: str, balancers: Collection[str], now: float
) -> Iterator[Write]:
    """Yield what this balancer should write. `earlier` is `live.placed` of the last time that this was nothing.

    Its file must not be on trial. `now` is the monotonic time.
    """
    shared = [each for each in live.decisions if each.is_shared]
    last = {live.placed.get(each.id, each).subject: each.id for each in shared}
    ends = (each.id for each in shared if not each.is_on)
    surplus = set(islice(ends, max(0, len(shared) - DECISIONS_MAX // 2)))  # ends must not fill the cluster's limit
    for decision in shared:
        present = live.placed.get(decision.id, decision)
        if decision.is_unconverted:
            continue
        is_over = decision.id in live.countdowns and now >= live.countdowns[decision.id].latest
        if is_over or last[present.subject] != decision.id or decision.id in surplus:
            yield replacing(decision, None)
        elif decision.id in live.removed or (own_name in decision.left and decision.id not in live.placed):
            left = decision.left | {own_name}
            if left.issuperset(balancers):
                yield replacing(decision, None)
            elif left != decision.left:
                yield replacing(decision, replace(decision, left=left))
        elif own_name in decision.left:
            yield replacing(decision, replace(decision, left=decision.left - {own_name}))
        elif _is_news(decision, earlier.get(decision.id), present):
            # A balancer with the older file looks for the former name at this address.
            is_unnamed = decision.entry is not None and decision.name == address_text(*address_of(decision.entry))
            yield replacing(decision, replace(present, entry=decision.entry) if is_unnamed else present)


def _is_news(stored: Decision, earlier: Decision | None, present: Decision) -> bool:
    """A balancer reports each name and address once, so that two with different files do not keep rewriting them."""
    if earlier is not None and (earlier.place == present.place or _server(earlier) == _server(stored)):
        return _server(present) not in (_server(earlier), _server(stored))
    former_pool, former_name = stored.was or stored.place
    return present.pool not in (stored.pool, former_pool) or present.name not in (stored.name, former_name)


def _server(decision: Decision) -> object:
    return decision.place, decision.entry and address_of(decision.entry)


def replacing(old: Decision, new: Decision | None) -> Write:
    """Nothing is written if the cluster has changed either subject meanwhile."""
    touched = [old] if new is None else [old, new]
    subjects = {each.subject for each in touched}

    def edit(stored: list[Decision]) -> list[Decision]:
        if [each for each in stored if each.subject in subjects] != [old]:
            return stored
        return [each for each in stored if each != old] + touched[1:]

    return Write(touched, edit)
