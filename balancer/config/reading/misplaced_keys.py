"""Suggestions for keys that are in the wrong section, such as `hosts` beside `match`."""

from collections.abc import Iterator
from functools import cache

from balancer.config.hints.nginx_haproxy_hints import snake_case
from balancer.config.reading.source import Path
from balancer.config.schema.base import Base, element, model_at
from balancer.config.schema.file import File

_OWNERS: dict[str, Path] = {
    "the file": (),
    "a listener": ("listeners", "*"),
    "a route": ("routes", 0),
    "a pool": ("pools", "*"),
    "a backend": ("pools", "*", "backends", 0),
}
# A single word such as `port` means different things in different sections. Only these sections are a safe guess.
_PLAIN_SECTIONS = ("", "match.", "tls.", "limits.", "timeouts.", "log.")
_PLACES_MAX = 2  # if more places than this are possible for a key, none is suggested


def right_place(path: Path) -> str:
    """Return the right place for the unknown key at `path`, or "" if no place or too many places fit."""
    key = snake_case(str(path[-1]))
    own = _owner(path[:-1])
    if own == "a pool" and key in _places(own) and key in _places("a backend"):
        own = "a backend"  # a pool has such a key only for Kubernetes, which few pools use
    found = _places(own).get(key, ()) or [one for owner in _OWNERS for one in _places(owner).get(key, ())]
    return f"it belongs elsewhere: write {' or '.join(found)}" if 0 < len(found) <= _PLACES_MAX else ""


def section_of(path: Path) -> str:
    """Return our nearest key above the key at `path`. The names of listeners, pools and limits are not our keys."""
    above = path[:1] + path[2:-1] if path[0] in ("listeners", "pools", "rate_limits") else path[:-1]
    return next((step for step in reversed(above) if isinstance(step, str)), "")


def _owner(path: Path) -> str:
    if path[:1] == ("pools",) and path[2:3] == ("backends",) and len(path) > 3:
        return "a backend"
    kinds = {"listeners": "a listener", "routes": "a route", "pools": "a pool"}
    return kinds.get(str(path[0]), "the file") if len(path) > 1 else "the file"


@cache
def _places(owner: str) -> dict[str, list[str]]:
    """Return the possible places of each key in `owner`, such as `match.hosts of a route`."""
    model = model_at(File, _OWNERS[owner])
    assert model is not None  # each owner is a mapping in the schema
    found: dict[str, list[str]] = {}
    for key, place in _keys(model, ""):
        found.setdefault(key, []).append(f"{place} of {owner}")
    return found


def _keys(model: type[Base], above: str) -> Iterator[tuple[str, str]]:
    for name, field in model.model_fields.items():
        if "_" in name or above in _PLAIN_SECTIONS:
            yield name, above + name
        kind, inner = element(field.annotation)
        if kind == "model":
            yield from _keys(inner, f"{above}{name}.")
