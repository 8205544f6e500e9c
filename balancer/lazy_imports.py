"""Lets a brief command import only the modules that it really uses, with the lazy mode of Python (PEP 810).

Most modules serve the daemon too, or are compiled, so they cannot write `lazy import` themselves.

Invariant: a process that may run for long, or that gives up rights, has called `finish`. pip may replace the files
meanwhile, and another user may not be allowed to read them.
"""

import atexit
import gc
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Final

# The packages whose imports become lazy. Others may rely on the side effects of an import.
_IMPORTERS: Final = sys.stdlib_module_names | {"balancer", "httptools", "msgspec", "pydantic", "rich"}

_deferred: set[tuple[str, tuple[str, ...]]] = set()  # each module, with the names that are imported from it


def _defer(importer: str | None, module: str, names: tuple[str, ...] | None) -> bool:
    if importer is None or importer.partition(".")[0] not in _IMPORTERS:
        return False
    _deferred.add((module, names or ()))
    return True


def is_active() -> bool:
    return sys.get_lazy_imports_filter() is _defer


@contextmanager
def brief_process() -> Iterator[None]:
    """Defer imports, and collect no garbage, because nearly all objects live until the process ends after the block."""
    gc.disable()
    sys.set_lazy_imports_filter(_defer)
    sys.set_lazy_imports("all")
    try:
        yield
    finally:
        _keep_objects()


def finish() -> None:
    """Import all that `brief_process` has deferred, and end its effects. Does nothing outside of it."""
    if not is_active():
        return
    sys.set_lazy_imports("normal")
    sys.set_lazy_imports_filter(None)
    while _deferred:
        module, names = _deferred.pop()
        with suppress(ImportError):  # a `lazy import` may name a module of another system; its use still raises
            _import(module, names)
    _keep_objects()


def exit_if_brief(status: int) -> None:
    """End a brief process without taking its modules apart, which costs a twentieth of its time.

    Returns if the usual exit has more to do: wait for threads, or report output that cannot be written.
    """
    if not is_active() or threading.active_count() > 1:
        return
    atexit._run_exitfuncs()
    with suppress(OSError, ValueError):
        for stream in filter(None, (sys.stdout, sys.stderr)):
            stream.flush()
        os._exit(status)


def _import(name: str, members: tuple[str, ...]) -> None:
    module = import_module(name)
    for member in members if hasattr(module, "__path__") else ():
        if not hasattr(module, member):
            import_module(f"{name}.{member}")


def _keep_objects() -> None:
    gc.freeze()  # Python would visit them several times at its exit
    gc.enable()
