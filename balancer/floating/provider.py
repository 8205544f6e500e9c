"""Brings visitors to this machine in a cloud: it runs `command`, which asks the provider to route the address here.

The command runs at a takeover, and again whenever another machine may have run its own, as after a split.

Invariant: only a holder runs the command, and only one at a time.
"""

import os
import signal
import subprocess
from contextlib import suppress
from math import inf
from typing import Final

from balancer import python_process
from balancer.backoff import Backoff
from balancer.floating.messages import Settings
from balancer.floating.rules import Actions, Rules

TIMEOUT: Final = 90.0  # seconds; some providers need a minute
GIVE_WAY_AFTER: Final = 3  # failures in a row, or one TIMEOUT; then another machine may try
GIVE_WAY_FOR: Final = 60.0
_PAUSE_MAX: Final = 30.0


class Provider:
    """`is_routed` means that the command has succeeded since the takeover. `failure` describes its last failure."""

    was_held = False
    lacks = 0

    def __init__(self, settings: Settings, *, is_routed: bool) -> None:
        self.is_routed = is_routed
        self.failure = ""
        self._settings = settings
        variables = {"BALANCER_FLOATING_ADDRESS": " ".join(settings.addresses), "BALANCER_NAME": settings.name}
        self._environ = python_process.environ_of(settings.uid, starter=os.geteuid()) | variables
        self._has_hung = False
        self._process: subprocess.Popen[bytes] | None = None
        self._backoff = Backoff(1.0, _PAUSE_MAX)
        self._began_at = self._ended_at = self._next_at = -inf

    def trouble(self, now: float) -> str:
        has_failed = self._has_hung or self._backoff.failures >= GIVE_WAY_AFTER
        gives_way = has_failed and now - self._ended_at < GIVE_WAY_FOR
        return self.failure if gives_way and not self.is_routed else ""

    def observe(self, rules: Rules, now: float) -> None:
        if self._process is None:
            return
        if (code := self._process.poll()) is not None:
            self._process = None
            self._ended(f"ended with status {code}" if code else "", now)
        elif now - self._began_at > TIMEOUT:
            self._kill()
            self._ended(f"did not end within {TIMEOUT:g} s", now, has_hung=True)

    def act(self, actions: Actions, rules: Rules, site_port: int, now: float) -> None:
        if not rules.own.holds:
            self.release()
            self.failure = self.trouble(now)
        elif self._process is None and now >= self._next_at and self._is_needed(rules):
            self._start(now)

    def release(self) -> None:
        self._kill()
        self.is_routed, self._next_at = False, -inf

    def _is_needed(self, rules: Rules) -> bool:
        return not self.is_routed or bool(self.failure) or rules.contested_at > self._began_at

    def _start(self, now: float) -> None:
        self._began_at = now
        try:  # standard output may be the access log
            self._process = subprocess.Popen(self._settings.command, stdout=2, env=self._environ, process_group=0)
        except OSError as error:
            self._ended(f"cannot be started: {error.strerror}", now)

    def _ended(self, failure: str, now: float, *, has_hung: bool = False) -> None:
        self._ended_at, self._has_hung = now, has_hung
        self.failure = failure and f"the command {self._settings.command[0]} {failure}"
        if failure:
            self._next_at = now + self._backoff.next_pause()
        else:
            self._backoff.reset()
            self.is_routed = True
            self._next_at = now + self._settings.takeover  # providers limit calls

    def _kill(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError, PermissionError):  # it has ended, or has changed its user
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process = None  # `subprocess` reaps it later
