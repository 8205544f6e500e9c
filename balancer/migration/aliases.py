"""Replaces repeated values in the result by YAML aliases, so that users change each of them in one place.

Invariant: the file means the same with and without its aliases.
"""

import re
from collections.abc import Sequence
from typing import Any, Final

from balancer.config.reading.yaml_nodes import ALIASED_MAX
from balancer.migration.names import unique
from balancer.migration.yaml_text import Alias, Anchored, flow

_WORDS: Final = {
    **{key: key for key in ("headers", "users", "allow", "deny", "cors", "compress", "cache", "error_pages")},
    **dict.fromkeys(("request", "response", "set", "add", "default", "remove"), "fields"),
    **dict.fromkeys(("basic_auth", "forward_auth"), "login"),
    "client": "networks",
    "user": "user",  # a line of `users`
}
"""The keys whose values can become aliases, each with the word for the name of the anchor."""
_LENGTH_MIN: Final = 70  # a shorter value is easier to read than its alias, unless it has a password


def with_aliases(parts: Sequence[tuple[str, dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return the settings of `parts`, which have names and are in the order of the file."""
    repeated = _Walk(set())
    # The user removes closed routes, so they have no anchors.
    for name, settings in [part for part in parts if "-closed" not in part[0]]:
        repeated.value(settings, "", name)
    final = _Walk(repeated.aliased)
    return [settings if "-closed" in name else final.value(settings, "", name) for name, settings in parts]


class _Walk:
    """One pass over the file. Only a second pass knows the values that need an anchor (`wanted`)."""

    def __init__(self, wanted: set[str]) -> None:
        self.aliased: set[str] = set()
        self._wanted = wanted
        self._anchors: dict[str, str] = {}
        self._names: set[str] = set()
        self._room = ALIASED_MAX

    def value(self, value: Any, key: str, part: str) -> Any:
        text = flow(value) if key in _WORDS else ""
        if not text or (len(text) < _LENGTH_MIN and _WORDS[key] not in ("login", "users", "user")) or value == "off":
            return self._inner(value, key, part)
        if text in self._anchors:
            if (size := _nodes(value)) > self._room:
                return value
            self._room -= size
            self.aliased.add(text)
            return Alias(self._anchors[text])
        if text not in self._wanted:
            self._anchors[text] = ""
            return self._inner(value, key, part)
        owner = value.partition(":")[0] if key == "user" and isinstance(value, str) else f"of-{part}"
        name = self._anchors[text] = unique(re.sub(r"[^A-Za-z0-9]+", "-", f"{_WORDS[key]}-{owner}"), self._names)
        self._names.add(name)
        return Anchored(name, self._inner(value, key, part))

    def _inner(self, value: Any, key: str, part: str) -> Any:
        if isinstance(value, dict):
            return {name: self.value(each, name if name != "user" else "", part) for name, each in value.items()}
        if isinstance(value, list):
            return [self.value(each, "user" if key == "users" else "", part) for each in value]
        return value


def _nodes(value: Any) -> int:
    if isinstance(value, dict):
        return 1 + sum(1 + _nodes(each) for each in value.values())
    return 1 + (sum(map(_nodes, value)) if isinstance(value, list) else 0)
