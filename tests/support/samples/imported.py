"""Imports small configurations of other products in tests, and reads the result as mappings and lists."""

from copy import deepcopy
from pathlib import Path
from typing import Any

import yaml

from balancer.migration.defaults import OTHER_DEFAULTS, STRICTER
from balancer.migration.importing import Imported, import_file

_UNLIMITED = (
    *("timeouts.first_byte=off", "timeouts.body_idle=off", "tunnel_idle=off", "timeouts.send=24h"),
    "retry.when=['connect_failure']",
)
_DEFAULTS = {
    "nginx": (
        *("timeouts.body_idle=60s", "timeouts.send=60s", "buffer_requests=1GiB", "retry.when=['connect_failure']"),
        "retry.when=['connect_failure', 'reset', 'timeout']",
    ),
    "HAProxy": (*_UNLIMITED, "timeouts.body_idle=24h", "limits.uri_bytes=16KiB"),
    "Caddy": (*_UNLIMITED, "timeouts.body_idle=24h", "limits.uri_bytes=64KiB"),
    "Traefik": (*_UNLIMITED, "timeouts.body_idle=60s", "limits.uri_bytes=64KiB", "defaults=traefik"),
}


def _remove(settings: dict[str, Any], unwanted: tuple[str, ...], path: str = "") -> None:
    """Remove these values, and the mappings that become empty."""
    for key, value in list(settings.items()):
        if value and isinstance(value, dict):
            _remove(value, unwanted, f"{path}{key}.")
            if not value:
                del settings[key]
        elif f"{path}{key}={value}" in unwanted:
            del settings[key]


class Result:
    """The imported configuration. `tree` is the file as mappings and lists, with all values as text. `links: owner`,
    which nearly all imported folders have, is left out. So are the original's defaults, which only `whole` has.
    """

    def __init__(self, imported: Imported) -> None:
        self.imported = imported
        self.text = imported.text
        self.omissions = "\n".join(text for texts in imported.omissions.values() for text in texts)
        self.remarks = "\n".join(each for each in imported.remarks if not each.startswith((STRICTER, OTHER_DEFAULTS)))
        self.tree: dict[str, Any] = yaml.load(imported.text, Loader=yaml.CBaseLoader)
        self.listeners: dict[str, Any] = self.tree["listeners"]
        self.pools: dict[str, Any] = self.tree.get("pools", {})
        self.routes: list[dict[str, Any]] = self.tree.get("routes", [])
        self.whole: dict[str, Any] = deepcopy(self.tree)
        has_http = any(each.startswith(STRICTER) for each in imported.remarks)
        for part in (*self.listeners.values(), *self.pools.values(), self.tree.get("containers", {})):
            _remove(part, _DEFAULTS[imported.product] if has_http else ("tunnel_idle=off",))
        for files in [route["files"] for route in self.routes if "files" in route]:
            if files["links"] == "owner":
                del files["links"]

    def route(self, name: str) -> dict[str, Any]:
        """The route with this name."""
        found = [route for route in self.routes if route["name"] == name]
        assert found, f"no route {name} in {[route['name'] for route in self.routes]}"
        return found[0]

    @property
    def order(self) -> list[str]:
        """The names of the routes."""
        return [route["name"] for route in self.routes]


def imported(text: str, folder: Path, name: str, **environ: str) -> Result:
    """Write `text` to a file and import it."""
    path = folder / name
    path.write_text(text)
    return Result(import_file(str(path), "", environ))
