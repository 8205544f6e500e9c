"""Keeps a maintenance with its route. No I/O.

A maintenance names its route, but generated names move: a second route for /shop above `shop` takes that name, and the
first one becomes `shop-2`. A reload refuses such an edit. A start cannot, so it finds the route by its `Mark`.
"""

import json
import re
from collections.abc import Iterator
from functools import cached_property
from hashlib import sha256

import msgspec
from msgspec.structs import asdict, replace

from balancer.config.model import Config, Route
from balancer.fleet.decisions.decision import Decision, Mark
from balancer.fleet.decisions.descriptions import way_back
from balancer.fleet.decisions.record import DecisionRecord

_TWINS_MAX = 50  # a decision must fit into its key
_REMOVED = "-removed"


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

    def marked(self, decision: Decision) -> Decision:
        """Add what identifies the route of a new maintenance."""
        others = [name for name in self._twins_of(decision.name) if name != decision.name]
        twins = tuple(self._match_of(name) for name in others) if len(others) <= _TWINS_MAX else None
        return replace(decision, route=self.mark(decision.name), twins=twins)

    def _twins_of(self, name: str) -> list[str]:
        return [each for each in self.by_name if _are_twins(each, name)]

    def _match_of(self, name: str) -> str:
        return self._digest(self.by_name[name].match)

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
        return max(same, key=alike.__getitem__) if same else self._name_without_match(decision, alike)

    def _name_without_match(self, decision: Decision, alike: dict[str, tuple[bool, bool, bool]]) -> str:
        """The route was edited or removed. Its name may have gone to a former twin, or to a new route above it."""
        name, known = decision.name, decision.twins
        if known is None:
            return name
        unknown = [each for each in self._twins_of(name) if self._match_of(each) not in known]
        edited = [each for each in unknown if all(alike[each][1:]) and _are_numbered_alike(each, name)]
        if edited and not (known and name in edited):
            return edited[-1]
        return name + _REMOVED if name in self.by_name and name not in unknown else name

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
        if closed not in new.by_name:
            closed = decision.name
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


def _are_numbered_alike(one: str, other: str) -> bool:
    """Whether both may be generated from one name. `api1` and `api2` are not."""
    return re.sub(r"-\d+$", "", one) == re.sub(r"-\d+$", "", other)


def _hashed(value: object) -> str:
    return sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:12]
