"""Runs the client's exit handlers, once the threads and multiprocessing's children of the program have ended."""

import atexit
import sys
import threading
from collections.abc import Callable

from balancer.client.loop_local import Process, this_process

_AFTER_CHILDREN = -1000  # multiprocessing runs finalizers with a negative priority after it has joined its children

_handlers: list[Callable[[], None]] = []
_hooked: set[Process] = set()


def at_program_end(handler: Callable[[], None]) -> Callable[[], None]:
    """As with atexit, the last handler runs first."""
    _handlers.append(handler)
    return handler


def hook_child_exit() -> None:
    """A forked child of multiprocessing runs no handlers of atexit, so it needs a finalizer of its own."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None and this_process() not in _hooked:
        _hooked.add(this_process())
        multiprocessing.util.Finalize(None, _at_child_exit, exitpriority=_AFTER_CHILDREN)


def _at_child_exit() -> None:
    """multiprocessing calls this before it waits for the child's threads, which may still need their locks."""
    if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
        _run_handlers()


@atexit.register
def _at_exit() -> None:
    """The order of imports decides whether multiprocessing has joined its children. They may work under our locks."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.active_children():
        multiprocessing.util.Finalize(None, _run_handlers, exitpriority=_AFTER_CHILDREN)
    else:
        _run_handlers()


def _run_handlers() -> None:
    for handler in reversed(_handlers):
        handler()
