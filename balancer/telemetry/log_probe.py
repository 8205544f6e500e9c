"""Checks the path of a log in a thread. On a disk that hangs, even `stat` does not return.

Invariant: each path has at most one thread. So a hung disk delays only the first check of each path.
"""

import threading
from collections.abc import Callable

PROBE_SECONDS = 1.0  # a working disk answers much sooner
_FURTHER_SECONDS = 0.05  # the wait while another check hangs, because 64 logs may be on the same disk

_hanging: dict[str, threading.Thread] = {}


def probe[Answer](path: str, check: Callable[[str], Answer]) -> Answer | None:
    """Return `check(path)`, or None if the disk does not answer in time. `check` must not raise."""
    for ended in [other for other, thread in _hanging.items() if not thread.is_alive()]:
        del _hanging[ended]
    if path in _hanging:
        return None
    answers: list[Answer] = []
    thread = threading.Thread(target=lambda: answers.append(check(path)), daemon=True)
    thread.start()
    thread.join(_FURTHER_SECONDS if _hanging else PROBE_SECONDS)
    if not answers:
        _hanging[path] = thread
        return None
    return answers[0]
