"""A file in the runtime directory with what the daemon has learned from others, such as the answers of DNS.

Invariant: the daemon works without the file. So an error is only logged, and only once while it lasts.
"""

from collections.abc import Callable
from pathlib import Path

from balancer.disk.saved_json import UnreadableJsonError, replace_file
from balancer.telemetry.logs import get_logger

log = get_logger()


class CacheFile:
    """`unreadable` and `not_saved` are the events for errors."""

    def __init__(self, path: Path, unreadable: str, not_saved: str, *, mode: int = 0o666) -> None:
        self.path = path
        self._unreadable = unreadable
        self._not_saved = not_saved
        self._mode = mode
        self._error = ""

    def load[T](self, parse: Callable[[bytes], T]) -> T | None:
        try:
            return parse(self.path.read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, UnreadableJsonError) as error:
            self._report(self._unreadable, str(error))
            return None

    def save(self, data: bytes | None) -> bool:
        """Return whether it has worked. None deletes the file."""
        try:
            replace_file(self.path, data, self._mode)
        except OSError as error:
            self._report(self._not_saved, error.strerror or str(error))
            return False
        self._error = ""
        return True

    def _report(self, event: str, error: str) -> None:
        if error != self._error:
            log.warning(event, path=str(self.path), error=error)
        self._error = error
