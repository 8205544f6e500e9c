"""Imports the user's file and the modules around it."""

from __future__ import annotations

import importlib.util
import linecache
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType


class PinnedLoader(SourceFileLoader):
    """Loads a module from a text. It uses no .pyc file, which can hide a second edit within one second."""

    def __init__(self, name: str, path: str, text: str) -> None:
        super().__init__(name, path)
        self._text = text

    def get_code(self, fullname: str) -> CodeType:
        linecache.cache[self.path] = (len(self._text), None, self._text.splitlines(keepends=True), self.path)
        return compile(self._text, self.path, "exec", dont_inherit=True)


class PinnedModules:
    """Finds the modules in the user's folders, and keeps the path and text of each in `sources`.

    A replacement starts with the `sources` of the first process, so it never sees a file that no reload has accepted.
    """

    def __init__(self, folders: Sequence[Path], sources: dict[str, tuple[str, str]]) -> None:
        self._folders = folders
        self.sources = sources

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if name in self.sources:
            return self.pin(name, self.sources[name][0])
        spec = PathFinder.find_spec(name, path)
        stems = [folder.joinpath(*name.split(".")) for folder in self._folders]
        if spec is not None and any(spec.origin in (f"{stem}.py", f"{stem}/__init__.py") for stem in stems):
            return self.pin(name, str(spec.origin))
        return spec

    def pin(self, name: str, path: str) -> ModuleSpec | None:
        if name not in self.sources:
            self.sources[name] = path, importlib.util.decode_source(Path(path).read_bytes())
        loader = PinnedLoader(name, *self.sources[name])
        # The stubs ask for `load_module`, which Python 3.15 has removed.
        return importlib.util.spec_from_file_location(name, path, loader=loader)  # type: ignore[arg-type]


def execute(spec: ModuleSpec | None) -> ModuleType:
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(spec.name, module)
    spec.loader.exec_module(module)
    return module


def provide_types() -> ModuleType:
    """Make our `balancer.functions` importable, whether this Python has no balancer or another version."""
    try:
        package = importlib.import_module("balancer")
    except ImportError:
        package = sys.modules["balancer"] = ModuleType("balancer")
    path = Path(__file__).parents[3] / "functions.py"
    types = execute(importlib.util.spec_from_file_location("balancer.functions", path))
    vars(package)["functions"] = sys.modules["balancer_client.functions"] = types
    return types


def dotted_name(file: Path) -> list[str]:
    """Return the packages around `file`, and then its own name."""
    names = [file.stem]
    for folder in file.parents:
        if not folder.name.isidentifier() or not (folder / "__init__.py").is_file():
            break
        names.insert(0, folder.name)
    is_importable = names[0] not in sys.modules and "." not in file.stem
    return names if is_importable else [file.stem]


def import_file(file: Path, sources: dict[str, tuple[str, str]]) -> ModuleType:
    """Adds the user's modules to `sources`."""
    names = dotted_name(file)
    root = file.parents[len(names) - 1]
    modules = PinnedModules((file.parent, root), sources)
    sys.meta_path.insert(sys.meta_path.index(PathFinder), modules)
    if len(names) == 1:
        sys.path.insert(0, str(root))
        return execute(modules.pin(file.stem, str(file)))
    # These come last, because a package often has modules with the names of libraries, such as shop/celery.py.
    sys.path += [str(root), str(file.parent)]
    modules.pin(names[0], str(root / names[0] / "__init__.py"))  # not an installed copy
    return importlib.import_module(".".join(names))
