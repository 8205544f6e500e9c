"""The output of `balancer deploy`: lines for people or JSON for scripts, and the progress of each wait."""

import json
import os
import shutil
import sys

import click

from balancer.cli.running_daemon import for_same_daemon
from balancer.cli.terminal import printable
from balancer.clock import monotonic

QUIET_MAX = 30.0  # seconds; a job without output looks stuck, and some systems end it


class Output:
    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._erase = "\r\x1b[K" if sys.stdout.isatty() and not as_json else ""
        self._printed_at = monotonic()

    def event(self, event: str, text: str, **facts: object) -> None:
        text = for_same_daemon(text)
        line = json.dumps({"event": event, "text": text, **facts}) if self._as_json else printable(text)
        self._write(f"{line}\n")
        self._printed_at = monotonic()

    def progress(self, text: str) -> None:
        if self._erase:
            self._write(printable(text)[: shutil.get_terminal_size().columns - 1])
        elif monotonic() >= self._printed_at + QUIET_MAX:
            self.event("progress", text)

    def _write(self, text: str) -> None:
        try:
            click.echo(self._erase + text, nl=False)
        except OSError:  # a closed pipe or terminal must not stop a deployment halfway, nor change its exit status
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), sys.stdout.fileno())
