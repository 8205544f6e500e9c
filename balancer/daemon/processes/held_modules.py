"""Lets the supervisor import our modules at their first use, so that a site pays only for the features that it uses.

pip may replace the package before a reload switches a feature on. So the supervisor maps the files of all modules that
it has not loaded. A mapping keeps a deleted file readable, also for another user, and needs no descriptor. It takes no
memory until it is read. This works as it does for shared libraries: pip, dpkg and git replace files, and edit none.

Invariant: after `hold`, no module of this package comes from the files that are installed at that time.
"""

import mmap
import os
import sys
from collections.abc import Buffer, Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import cache_from_source, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple

import balancer
from balancer.daemon.processes.lean_modules import LeanLoader

NOT_IN_SUPERVISORS: Final = ("balancer.cli", "balancer.migration")

READ_OTHER_FILES: Final = (
    "balancer.admin.compiled_parts",
    "balancer.admin.dashboard.files",
    "balancer.daemon.functions.process",
    "balancer.daemon.privileges.permissions",
    "balancer.daemon.workers.installed_package",
    "balancer.version",
)
"""These modules look at the installation, so `hold` imports them."""


class _Held(NamedTuple):
    path: str
    modified: float
    source: mmap.mmap | bytes
    byte_code: mmap.mmap | bytes


_held: dict[str, _Held] = {}


class _OurModules:
    """As `__lazy_modules__` of a module, it makes each import of this package lazy (PEP 810)."""

    def __contains__(self, name: str) -> bool:
        return name.startswith("balancer.")


class _HeldLoader(LeanLoader):
    """Python's loader checks the byte code against the source, as it does with files."""

    def path_stats(self, path: str) -> dict[str, float]:
        held = _held[self.name]
        return {"mtime": held.modified, "size": len(held.source)}

    def get_data(self, path: str) -> bytes:
        held = _held.get(self.name)
        if held is None:  # a traceback wants the source of a loaded module
            return super().get_data(path)
        content = held.source if path == held.path else held.byte_code
        return content[:]

    def set_data(self, path: str, data: Buffer, *, _mode: int = 0o666) -> None:
        """Write no byte code into the directories of another version."""
        with suppress(OSError):
            if os.stat(self.path).st_mtime == _held[self.name].modified:
                super().set_data(path, data, _mode=_mode)

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = _OurModules()
        super().exec_module(module)
        del _held[self.name]


class _Finder:
    @staticmethod
    def find_spec(name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        held = _held.get(name)
        if held is None:
            return None
        return spec_from_file_location(name, held.path, loader=_HeldLoader(name, held.path))  # type: ignore[arg-type]


def hold() -> None:
    """Call this after the start of the fork server, because a worker must never wait for an import."""
    package = Path(balancer.__file__).parent
    is_clone = package.with_name("pyproject.toml").exists()
    files = list(_module_files("balancer", str(package)))
    extensions = {name for name, path in files if not path.endswith(".py")}
    for name, path in files:
        if name not in sys.modules and name not in extensions:
            _held[name] = _held_files(path, is_clone=is_clone)
    sys.meta_path.insert(0, _Finder)
    for name in sorted(extensions):  # Python can load them only from a path
        with suppress(ImportError):  # their users report this, or have a fallback
            import_module(name)
    for name in READ_OTHER_FILES:
        import_module(name)


def _module_files(package: str, folder: str) -> Iterator[tuple[str, str]]:
    with os.scandir(folder) as entries:
        for entry in entries:
            stem, dot, rest = entry.name.partition(".")
            name = package if stem == "__init__" else f"{package}.{stem}"
            if dot + rest in (".py", *EXTENSION_SUFFIXES) and stem.isidentifier():
                yield name, entry.path
            elif not dot and entry.is_dir() and stem != "__pycache__" and name not in NOT_IN_SUPERVISORS:
                yield from _module_files(name, entry.path)


def _held_files(path: str, *, is_clone: bool) -> _Held:
    """In a clone, an editor may shorten a source file. Reading its mapping would then kill the process."""
    try:
        byte_code = _mapped(cache_from_source(path))
    except OSError:
        byte_code = b""  # Python then compiles the source
    source = Path(path).read_bytes() if is_clone else _mapped(path)
    return _Held(path, os.stat(path).st_mtime, source, byte_code)


def _mapped(path: str) -> mmap.mmap | bytes:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ, trackfd=False)
    except OSError, ValueError:  # the file is empty, or its file system maps no files
        return Path(path).read_bytes()
    finally:
        os.close(descriptor)
