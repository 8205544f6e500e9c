"""Changes the options in Traefik's files of the campaign: each value, each argument of a matcher, and unknown keys."""

import re
from collections.abc import Iterator, Mapping
from copy import deepcopy
from pathlib import Path
from typing import Any

import yaml

from balancer.migration.importing import import_file
from balancer.migration.traefik.directives import MIDDLEWARES
from tests.integration.imports.traefik import FILE
from tests.support.every_word.changes import UNKNOWN, Change

REASONS = {
    r".*\.priority: .*": "only the order of the routers counts",
    r".*\.prefixes\.1: /docs -> /docsz": "the first prefix can cover all paths of the router",
    r".*\.accessControlAllowMethods\..*": "the middleware allows no origin, so browsers ignore the methods",
    r".*\.s1-1-1\.forwardAuth\b.*": "an earlier middleware removes Authorization, so the import closes this part",
}
type Steps = tuple[str | int, ...]
_NO_MIDDLEWARE: dict[str, Any] = {"chain": {"middlewares": []}}


def changes(files: Mapping[str, str]) -> Iterator[Change]:
    trees = {name: yaml.safe_load(_plain(text)) for name, text in files.items()}
    main = Path(trees[FILE]["providers"]["file"]["filename"]).with_name(FILE)
    used = _used(trees["dynamic.yml"]["http"], yaml.safe_load(import_file(str(main), "", {}).text))
    for name, tree in trees.items():
        for steps, value in _nodes(tree, ()):
            if not steps or (name != FILE and (len(steps) < 3 or steps[2] not in used or _is_left_out(steps))):
                continue
            label, without = ".".join(map(str, steps)), None
            if steps[1:2] == ("middlewares",):  # an earlier middleware can override it
                is_field = str(steps[-2]).startswith("custom")
                without = {**files, name: _dumped(tree, *((steps, None) if is_field else (steps[:3], _NO_MIDDLEWARE)))}
            if isinstance(value, dict) and len(steps) > 1:
                yield Change(f"{label} + {UNKNOWN}", {**files, name: _dumped(tree, (*steps, UNKNOWN), "1")}, without)
            for other in () if isinstance(value, dict | list) else _others(steps, value):
                changed = {**files, name: _dumped(tree, steps, other)}
                yield Change(f"{label}: {value} -> {other}", changed, without, alone=_alone(steps, value, other))


def _plain(text: str) -> str:
    return re.sub(r'\{\{ env "\w+" \| default "(\w+)" \}\}', r"\1", text)


def _nodes(value: Any, steps: Steps) -> Iterator[tuple[Steps, Any]]:
    yield steps, value
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for step, child in inner:
        yield from _nodes(child, (*steps, step))


def _used(http: Any, result: Any) -> set[str]:
    """Return the names of the routers that reach backends, and of their objects. All others are closed or redirect."""
    routes = [route for route in result["routes"] if "pool" in route]
    served = [route for route in routes if route.get("enabled", True)]
    routed = {route["name"].partition(":")[0] for route in served}
    closed = {route["pool"] for route in routes} - {route["pool"] for route in served}
    used = {"everywhere", *routed, *result.get("pools", ())} - closed
    used |= {name for name in http["middlewares"] or () if name.rpartition("-")[0] in routed}
    return used | ({"app0", "app1"} if "both" in used else set()) | ({"slow"} if "tuned" in used else set())


def _is_left_out(steps: Steps) -> bool:
    option = ".".join(map(str, (*steps[3:5], "any"))).lower()
    return steps[1] == "middlewares" and MIDDLEWARES.entry(option) in MIDDLEWARES.missing


def _others(steps: Steps, value: object) -> list[object]:
    if isinstance(value, int):
        return [not value if isinstance(value, bool) else value + 1]
    text = str(value)
    if steps[-1] == "rule":
        return [f"{text[: at.start()]}`{_other(at[1])}`{text[at.end() :]}" for at in re.finditer("`([^`]*)`", text)]
    return [f"{text}z" if "middlewares" in steps[-2:] else _other(text)]


def _other(text: str) -> str:
    if number := re.search(r"\d+(?=[a-z]?$)", text):
        return f"{text[: number.start()]}{int(number[0]) + 1}{text[number.end() :]}"
    return f"{text}z"


def _alone(steps: Steps, *rules: object) -> tuple[dict[str, str], ...]:
    """Return a file for each form of a rule. The files have no other router."""
    routers = [{"a": {"rule": rule, "service": "noop@internal"}} for rule in rules if steps[-1] == "rule"]
    return tuple({FILE: yaml.safe_dump({"http": {"routers": each}})} for each in routers)


def _dumped(tree: Any, steps: Steps, value: object) -> str:
    """Return the file with another value at `steps`. None removes the value."""
    inner = tree = deepcopy(tree)
    for step in steps[:-1]:
        inner = inner[step]
    inner[steps[-1]] = value
    if value is None:
        del inner[steps[-1]]
    return yaml.dump(tree, Dumper=yaml.CSafeDumper, sort_keys=False, width=1000)
