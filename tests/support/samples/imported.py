"""Imports small configurations of other products in tests, and reads the result as mappings and lists."""

from pathlib import Path
from typing import Any

import yaml

from balancer.migration.importing import Imported, import_file


class Result:
    """The imported configuration. `tree` is the file as mappings and lists, with all values as text. `links: owner`,
    which nearly all imported folders have, is left out.
    """

    def __init__(self, imported: Imported) -> None:
        self.imported = imported
        self.text = imported.text
        self.omissions = "\n".join(text for texts in imported.omissions.values() for text in texts)
        self.remarks = "\n".join(imported.remarks)
        self.tree: dict[str, Any] = yaml.load(imported.text, Loader=yaml.BaseLoader)
        self.listeners: dict[str, Any] = self.tree["listeners"]
        self.pools: dict[str, Any] = self.tree.get("pools", {})
        self.routes: list[dict[str, Any]] = self.tree.get("routes", [])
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
