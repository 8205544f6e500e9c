"""Converts the names that labels give to routes, pools and tables into names that a configuration file can have.

Names from labels end with `@docker` or `_docker`. The names of login services also contain a slash.
"""

import re
from typing import Any, Final

from balancer.config.labels.checked import Parts

_TABLE: Final = re.compile(r"\{map\.\w+\}")


def with_file_names(parts: Parts) -> Parts:
    names = [*parts.get("pools", ()), *parts.get("rate_limits", ()), *(route["name"] for route in parts["routes"])]
    for table in parts.get("maps", {}):
        names += [table, f"{{map.{table}}}"]
    renamed: Parts = _renamed(parts, {name: file_name(name) for name in names})
    return renamed


def file_name(name: str) -> str:
    return re.sub(r"[@_]docker(\}?)$", r"\1", name).replace("/auth", "-login")


def _renamed(value: Any, names: dict[str, str]) -> Any:
    if isinstance(value, dict):
        return {_renamed(key, names): _renamed(each, names) for key, each in value.items()}
    if isinstance(value, list):
        return [_renamed(each, names) for each in value]
    if isinstance(value, str):
        return _TABLE.sub(lambda found: names.get(found[0], found[0]), names.get(value, value))
    return value
