"""Removes the parts of a result that `balancer check` would refuse, and notes each of them.

Invariant: a repair opens nothing. It removes the smallest value that can go alone. If the value decides who gets what,
its requests get 403. The route stays behind that refusal, or in a comment if it cannot work without the value.
"""

import re
from collections.abc import Sequence
from copy import deepcopy
from typing import Any, Final

from balancer.config.checks.lost_guards import SWITCH_OFF
from balancer.config.checks.open_paths import MEANT
from balancer.config.reading.yaml_nodes import path_text
from balancer.errors import Problem
from balancer.migration.names import unique
from balancer.migration.plan import ACCESS, Loss, Part, Place, Plan
from balancer.migration.variables import is_garbled, written
from balancer.migration.yaml_text import flow

type Sections = dict[str, dict[str, Part]]
"""The parts of the file, by section and by name."""
type Steps = tuple[Any, ...]
"""The keys and indexes that lead to a value."""

_VITAL: Final = (
    *ACCESS,
    *("match", "bind", "backends", "pool", "split", "redirect", "respond", "files", "tls", "tcp", "udp"),
)
"""If one of these keys is invalid, the whole part is removed. Removing only the key would change the part's meaning."""
_HIDDEN: Final = "needs a closed route"  # a temporary key in the settings of a route
_OF_BACKEND: Final = ("name", "max_connections", "check_port")  # a backend works without these keys


def repair(sections: Sections, problems: Sequence[Problem], plan: Plan) -> bool:
    """Remove the causes of `problems`, which are in the order of the file. Returns False if nothing can be removed."""
    routes = list(sections["routes"])
    tree: dict[str, Any] = {key: {name: part.settings for name, part in sections[key].items()} for key in sections}
    tree |= {**plan.settings, "routes": list(tree["routes"].values())}
    found = [(_steps(tree, problem.path), problem) for problem in problems]
    gone: set[Steps] = set()
    for steps, problem in reversed(found):  # the last one first, so that the indexes of the others stay correct
        if len(steps) < 2 or any(steps[:length] in gone for length in range(len(steps) + 1)):
            continue
        if steps[0] in sections:
            name = routes[steps[1]] if steps[0] == "routes" else steps[1]
            gone.add((*steps[:2], *_repair_part(sections, (steps[0], name, *steps[2:]), problem, plan)))
        elif steps[0] != "containers" or (steps[1] == "entry_points" and len(steps) > 2):
            removed = steps[: 2 if steps[0] == "rate_limits" else None]
            _remove(plan.settings, removed)
            gone.add(removed)
            plan.advise(f"`{path_text(removed)}` cannot be written, so it is missing: {_reason(problem, plan)}")
    _add_closed_routes(sections)
    return bool(gone)


def _reason(problem: Problem, plan: Plan) -> str:
    """Most messages begin with the wrong value. The user would search in vain for one that the import has made."""
    if problem.message.startswith("there is no pool"):
        return "its backends are missing"
    quoted = re.match(r"`([^`]*?)(?:\.\.\.)?`", problem.message)
    # A garbled variable must stay visible, so that the import tries again with its value.
    if quoted is None or quoted[1] in plan.original or is_garbled(quoted[1]):
        return problem.message
    return f"the translated value{problem.message[quoted.end() :]}"


def _add_closed_routes(sections: Sections) -> None:
    """Disable the routes that have lost a protection, and put a route before each that answers with 403."""
    routes: dict[str, Part] = {}
    for name, route in sections["routes"].items():
        if route.settings.pop(_HIDDEN, False):
            closed = unique(f"{name}-closed", [*routes, *sections["routes"]])
            match = {key: deepcopy(value) for key, value in route.settings.items() if key == "match"}
            routes[closed] = Part({**match, "respond": {"status": 403}}, route.place, site=route.site)
            route.settings["enabled"] = False
            for names in [listener.settings.get("routes", []) for listener in sections["listeners"].values()]:
                if name in names:
                    names.insert(names.index(name), closed)
        routes[name] = route
    sections["routes"] = routes


def _steps(value: Any, path: str) -> Steps:
    """Return the steps to the innermost existing value on `path`, such as `pools.api.backends[1]`."""
    steps: list[Any] = []
    shown: list[str | int] = []
    while isinstance(value, dict | list):
        for step in value if isinstance(value, dict) else range(len(value)):
            text = path_text([*shown, written(step) if isinstance(step, str) else step])
            if path == text or path.startswith((f"{text}.", f"{text}[")):
                break
        else:
            break
        steps.append(step)
        shown.append(written(step) if isinstance(step, str) else step)
        value = value[step]
    return tuple(steps)


def _remove(value: Any, steps: Steps) -> None:
    """Remove the value at `steps`, and the lists and mappings that become empty."""
    if len(steps) > 1 and steps[0] in (value if isinstance(value, dict) else range(len(value))):
        _remove(value[steps[0]], steps[1:])
        if value[steps[0]]:
            return
    del value[steps[0]]


def _dispensable(section: str, settings: dict[str, Any], steps: Steps) -> Steps:
    """Return the steps to the smallest value that a part can lose, or () if it can lose none."""
    key = steps[0] if steps else ""
    if key == "backends" and steps[2:] and steps[2] in _OF_BACKEND:
        return steps
    if key == "backends" and len(settings[key]) > 1:
        return steps[:2] if steps[1:] else ()
    if steps == ("tls", "acme", "email"):
        return steps
    if steps == ("routes",) and "redirect_to_https" not in settings:
        return ()  # the listener would serve the routes of all others, also those for https
    if key in _VITAL or section == "maps":  # a table without one of its entries could let other clients pass
        return ()
    # If only one cache setting were removed, the cache could share private responses.
    return steps[: {"headers": 4, "cache": 1, "rewrite": 1, "mirror": 1}.get(key, 2)]


def _repair_part(sections: Sections, steps: Steps, problem: Problem, plan: Plan) -> Steps:
    """Repair a listener, table, route or pool. Returns the steps to the removed value inside it."""
    section, name, key, inner = (*steps, "", "")[:4]
    part = sections[section][name]
    settings, place = part.settings, part.place or Place(plan.product, 0)
    protects = settings.get("respond", {}).get("status", 200) >= 400 or any(each in settings for each in ACCESS)
    advice, loss = "accepts no clients (403) and stays closed", Loss.CLOSED
    if problem.message.endswith(SWITCH_OFF):
        settings["enabled"] = False
        plan.omit(place, "an earlier part takes all its requests, so its protection never applies", Loss.TASK)
        return ("enabled",)
    if MEANT in problem.message:
        settings["bypasses"] = [each.strip('"') for each in problem.message.rpartition(MEANT)[2][1:-1].split(", ")]
        leak = problem.message.partition("; to answer")[0]
        plan.advise(f"As in the original, {leak}. To close it, replace `bypasses` by `guarded_paths: refuse`.")
        return ("bypasses",)
    if removed := _dispensable(section, settings, steps[2:]):
        _remove(settings, removed)
        if removed[:3] == ("headers", "request", "set") and removed[3:]:  # backends would trust the client's value
            settings.setdefault("headers", {}).setdefault("request", {}).setdefault("remove", []).append(removed[3])
        advice, loss = f"`{path_text(removed)}` cannot be written", Loss.DETAIL
    elif section == "listeners" and key in ACCESS:
        part.settings = {**{each: value for each, value in settings.items() if each not in ACCESS}, "deny": ["all"]}
        for route in sections["routes"].values():  # a route's own lists may lift or contradict this `deny`
            if {"allow", "deny"} & route.settings.keys():
                route.settings[_HIDDEN] = True
    elif section == "routes" and key in ACCESS:
        removed = (key,)
        part.settings = {each: value for each, value in settings.items() if each not in (key, "satisfy")}
        part.settings[_HIDDEN] = True
    elif section == "routes" and (key != "match" or protects):
        refused = inner if key == "match" else ""
        _close(part, refused)  # without this route, a more general route would get its requests
        if refused == "not":
            advice = "its exceptions cannot be written, so it applies to all requests"
    else:
        del sections[section][name]
        for listener in sections["listeners"].values():
            if section == "routes" and name in listener.settings.get("routes", ()):
                listener.settings["routes"].remove(name)
        advice, loss = "cannot be written, so it is missing", Loss.BROKEN
    plan.omit(place, f"{advice}: {_reason(problem, plan)}", loss)
    return removed


def _close(route: Part, refused: str = "") -> None:
    """Change a route so that it answers with 403. `refused` names an invalid condition, which is removed from `match`.

    If that condition is the list of exceptions (`match.not`), the route keeps its action. Such a route already refuses
    clients.
    """
    match = {name: value for name, value in route.settings.get("match", {}).items() if name != refused}
    others = {key: value for key, value in route.settings.items() if key != "match"}
    effect = others if refused == "not" else {"respond": {"status": 403}}
    if lost := {key: others[key] for key in ACCESS if key in others and key not in effect}:
        route.notes.append(f"When you write this route again, keep its protection: {flow(lost)}")
    route.settings = {**({"match": match} if match else {}), **effect}
