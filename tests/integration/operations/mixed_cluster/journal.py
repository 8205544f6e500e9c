"""The record of a run. Each line is in its file at once, so that one can follow a long run."""

import threading
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path


class Violation(StrEnum):
    LOST_REQUEST = "lost request"
    CRASH = "crash"
    NEGATIVE_FIGURE = "negative figure"
    TWO_HOLDERS = "two holders"
    LOGOUT = "logout"
    DIFFERENT_CONFIGURATION = "different configuration"
    LEFTOVER_FILE = "leftover file"
    UNFINISHED_STEP = "unfinished step"  # the run could not do something, and so has tested less than it claims


class Journal:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.violations: list[tuple[Violation, str]] = []
        self.counts: Counter[str] = Counter()
        self._lock = threading.Lock()
        (folder / "violations.log").touch()

    def count(self, what: str) -> None:
        with self._lock:
            self.counts[what] += 1

    def note(self, text: str) -> None:
        self.append("actions.log", text)

    def report(self, violation: Violation, text: str) -> None:
        self.violations.append((violation, text))
        self.append("violations.log", f"{violation}: {text}")

    def append(self, name: str, text: str) -> None:
        now = datetime.now(UTC).time().isoformat("milliseconds")
        with self._lock, (self.folder / name).open("a") as file:
            file.write(f"{now}\t{text}\n")

    @contextmanager
    def step(self) -> Iterator[None]:
        """An exception in the block fails the run, but does not end it."""
        try:
            yield
        except Exception:  # noqa: BLE001 - it is reported
            self.report(Violation.UNFINISHED_STEP, traceback.format_exc())

    def summary(self) -> str:
        with self._lock:
            return "".join(f"{count:9,} {what}\n" for what, count in sorted(self.counts.items()))
