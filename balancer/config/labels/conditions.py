"""Combines the conditions of a rule. Each condition is a mapping with the keys of `match` in the configuration file.

An empty mapping is always true.
"""

from collections.abc import Sequence
from typing import Any

type Conditions = dict[str, Any]

_LISTS = ("hosts", "path", "path_prefix", "methods", "client")
_EXCLUDED = {"path": ("path_prefix", "path_regex"), "path_prefix": ("path",), "path_regex": ("path",)}


def both(one: Conditions, other: Conditions) -> Conditions:
    """Return the conditions that are true if both `one` and `other` are true.

    `one` and `other` may use the same key, but a key can hold only one condition, and `path` allows no other key for
    paths. In these cases, the condition of `other` is wrapped in two nested `not`s.
    """
    found = dict(one)
    rest: Conditions = {}
    for key, value in other.items():
        mine = found.get(key)
        if key == "not":
            found[key] = [*(mine or ()), *value]
        elif any(each in found for each in _EXCLUDED.get(key, ())):
            rest[key] = value
        elif mine is None or mine == value:
            found[key] = value
        elif isinstance(value, dict) and all(mine.get(name, wanted) == wanted for name, wanted in value.items()):
            found[key] = {**mine, **value}
        else:
            rest[key] = value
    if rest:
        found["not"] = [*found.get("not", ()), {"not": [rest]}]
    return found


def one_of(parts: Sequence[Conditions]) -> Conditions:
    """Return the conditions that are true if at least one of `parts` is true.

    If every part has `hosts`, the result repeats all these hosts at its top level. The balancer needs them there,
    because it looks up routes by host.
    """
    if not all(parts):
        return {}
    joined: dict[str, Any] = {}
    others: list[Conditions] = []
    for part in parts:
        ((key, value), *more) = part.items()
        if more or key not in (*_LISTS, "path_regex"):
            others.append(part)
        elif key in joined:
            joined[key] = f"{joined[key]}|{value}" if key == "path_regex" else [*joined[key], *value]
        else:
            joined[key] = value
    choices = [*({key: value} for key, value in joined.items()), *others]
    if len(choices) == 1:
        return choices[0]
    found: Conditions = {"any": choices}
    if all("hosts" in choice for choice in choices):
        found["hosts"] = list(dict.fromkeys(host for choice in choices for host in choice["hosts"]))
    return found


def negated(part: Conditions) -> Conditions:
    return {"not": [part]}
