"""The logins of simulated clients, for an application that keeps each session in one backend."""

from typing import NamedTuple

from balancer.diagnosis.simulation.scenario import Request


class _Login(NamedTuple):
    backend: str
    since: float


class Logins:
    """`lost` counts the logins that requests from `start` on have lost."""

    def __init__(self, start: float) -> None:
        self.lost = 0
        self._start = start
        self._logins: dict[bytes, _Login] = {}  # by client

    def note_answer(self, request: Request, backend: str, now: float) -> bool:
        """Return whether the client gets its page. Another backend shows a login page, and then has the session."""
        login = self._logins.setdefault(request.client, _Login(backend, now))
        if login.backend == backend:
            return True
        self._logins[request.client] = _Login(backend, now)
        if request.time >= max(login.since, self._start):  # an earlier request has not carried this login
            self.lost += 1
        return False
