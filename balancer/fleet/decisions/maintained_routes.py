"""Keeps a maintenance with its route. No I/O.

A maintenance names its route, but generated names move: a second route for /shop above `shop` takes that name, and the
first one becomes `shop-2`. A reload refuses such an edit. A start cannot, so it finds the route by its `Mark`.
"""

import json
from collections.abc import Iterator
from functools import cached_property
from hashlib import sha256

import msgspec
from msgspec.structs import asdict, replace

from balancer.config.model import Config, Route
from balancer.fleet.decisions.decision import Decision, Mark
from balancer.fleet.decisions.descriptions import way_back
from balancer.fleet.decisions.record import DecisionRecord


class Routes:
    """The routes of one configuration. Only a maintenance whose route has changed costs O(routes)."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._marks: dict[str, Mark] = {}
        self._digests: dict[int, str] = {}  # by `id`, because named conditions can repeat a part exponentially often

    @cached_property
    def by_name(self) -> dict[str, Route]:
        return {route.name: route for route in self._config.routes}

    @cached_property
    def _served(self) -> dict[str, set[str]]:
        return {listener.name: set(listener.routes) for listener in self._config.listeners}

    def mark(self, name: str) -> Mark | None:
        route = self.by_name.get(name)
        if route is not None and name not in self._marks:
            listeners = sorted(listener for listener, names in self._served.items() if name in names)
            self._marks[name] = self._digest(route.match), _hashed(listeners), self._digest(route.action)
        return self._marks.get(name)

    def _digest(self, value: object) -> str:
        """Empty fields are left out, so that a new key of the configuration changes no mark."""
        if isinstance(value, tuple):
            return _hashed([self._digest(each) for each in value])
        if not isinstance(value, msgspec.Struct):
            return _hashed(value)
        if id(value) not in self._digests:
            self._digests[id(value)] = _hashed({key: self._digest(each) for key, each in asdict(value).items() if each})
        return self._digests[id(value)]

    def likeness(self, name: str, mark: Mark) -> tuple[bool, bool, bool]:
        """Whether the route has the match, the listeners and the action of `mark`."""
        match, listeners, action = self.mark(name) or ("", "", "")
        return match == mark[0], listeners == mark[1], action == mark[2]

    def name_for(self, decision: Decision) -> str:
        """The balancers of a cluster may serve different sites, so an equal match alone is not enough."""
        mark = decision.route
        if mark is None or self.mark(decision.name) == mark:
            return decision.name
        alike = {name: self.likeness(name, mark) for name in (decision.name, *self.by_name)}
        same = [
            name for name, (match, _, action) in alike.items() if match and (action or _are_twins(name, decision.name))
        ]
        return max(same, key=alike.__getitem__, default=decision.name)

    def placed(self, live: DecisionRecord) -> DecisionRecord:
        """Give each maintenance the present name of its route. Call this after `carried_to`."""
        moved = {
            each.id: replace(each, name=name, was=each.place)
            for each in live.placed.values()
            if each.kind == "maintenance" and (name := self.name_for(each)) != each.name
        }
        return replace(live, placed={**live.placed, **moved}) if moved else live


def untold_moves(before: DecisionRecord, old: Routes, after: DecisionRecord, new: Routes, now: float) -> dict[str, str]:
    """Return the reasons against an edit, by the id of a maintenance."""
    reasons = {}
    for decision in _staying(before, after, now):
        if (mark := old.mark(decision.name)) is None:
            continue
        heir, closed = _heir(decision.name, mark, old, new), after.placed[decision.id].name
        name = json.dumps(decision.name)
        if heir not in ("", decision.name):
            other = ", and another `name` in the one that would take it" if decision.name in new.by_name else ""
            problem = f"would be called {heir}. To keep the maintenance, write `name: {name}` in this route{other}"
        elif closed != heir and closed in new.by_name:
            problem = f"its maintenance would go to another route, {closed}. Give that one an unused `name`"
            problem += "" if closed == decision.name else ", and another `match`"
        else:
            continue
        ending = way_back(decision, before)
        reasons[decision.id] = f"{decision.title} is in maintenance, and {problem}. Or first end it with {ending}"
    return reasons


def lost(before: DecisionRecord, old: Routes, after: DecisionRecord, new: Routes, now: float) -> Iterator[str]:
    for each in _staying(before, after, now):
        if each.name in old.by_name and after.placed[each.id].name not in new.by_name:
            yield f"{each.title}: it was removed, so its maintenance no longer applies"


def _staying(before: DecisionRecord, after: DecisionRecord, now: float) -> list[Decision]:
    return [each for each in before.restrictions(now) if each.kind == "maintenance" and each.id in after.placed]


def _heir(name: str, mark: Mark, old: Routes, new: Routes) -> str:
    """Return the name that the edit gives to a route, or "" if it removes the route."""
    if new.mark(name) == mark:
        return name
    changed = {each: new.likeness(each, mark) for each in new.by_name if new.mark(each) != old.mark(each)}
    # A route that has only moved up or down to another generated name is not the edited one.
    others = {old.mark(each) for each in old.by_name if each != name and new.mark(each) != old.mark(each)} - {mark}
    heirs = []
    for each, (match, listeners, action) in changed.items():
        may_be_edited = action and each not in old.by_name and (name not in new.by_name or _are_twins(each, name))
        if new.mark(each) not in others and (match or may_be_edited or each == name):
            is_preferred = match == (each == name)  # if both matches are new, the name may have gone to the wrong one
            heirs.append((match, listeners, action, is_preferred, each))
    return max(heirs)[-1] if heirs else ""


def _are_twins(one: str, other: str) -> bool:
    """Whether two names differ only in the number that makes a generated name unique."""
    return one.rstrip("-0123456789") == other.rstrip("-0123456789")


def _hashed(value: object) -> str:
    return sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:12]
