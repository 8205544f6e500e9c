"""Start-up code of every Python process of the daemon under measurement; `site` imports it.

Children are started through MEASURED_PYTHON, a script that puts the worker under valgrind. The worker's event loop runs
no timers, so that its count does not depend on how long the load takes. Those of the supervisor are late, so that it
waits for a worker that valgrind slows down.
"""

import os
import sys
from collections.abc import Callable
from typing import Any

import uvloop

_KEEPER = os.getpid()
_FACTOR = 1e6 if "MEASURED_WORKER" in os.environ else 20.0


class LateLoop(uvloop.Loop):
    """A uvloop in which every delay is _FACTOR times as long."""

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        """Call `callback` after the longer delay."""
        return super().call_later(delay * _FACTOR, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        """The same for a time of the loop."""
        return self.call_later(when - self.time(), callback, *args, context=context)


def _end_fork_server() -> None:
    """valgrind can only run a worker that starts from the files. The only other fork is the supervisor."""
    if os.getppid() != _KEEPER:
        os._exit(0)


os.register_at_fork(after_in_child=_end_fork_server)
sys.executable = os.environ["MEASURED_PYTHON"]
uvloop.new_event_loop = LateLoop
