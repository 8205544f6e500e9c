"""Calls of the v3 API. Each change is applied at most once.

The embedded cluster can do more than etcd. If a change has a session and a sequence number, the cluster applies it only
once, however often the client sends it (Ongaro's thesis, section 6.3). So the client can repeat a change after a lost
connection or a change of leader. Before the first such change, the client asks the server once whether it supports
sessions.
"""

import asyncio
from typing import Any, NamedTuple

import msgspec

from balancer.client.endpoints import Endpoints
from balancer.client.errors import OutcomeUnknownError, RefusedError, UnsupportedError
from balancer.client.json import decoded, encoded, fields
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.errors import Code
from balancer.cluster.store.refusals import ALREADY_ANSWERED, ANSWER_TOO_LARGE, TOO_MANY_REQUESTS, UNKNOWN_SESSION
from balancer.cluster.store.responses import ResponseHeader

_SESSION_PATH = "/v3/balancer/session"
# After these refusals, it is not known whether an earlier attempt was applied.
_IN_DOUBT = (UNKNOWN_SESSION.message, TOO_MANY_REQUESTS.message)


class Done(msgspec.Struct, frozen=True):
    """The answer to a change that has no result."""

    header: ResponseHeader = ResponseHeader()


class _Opened(msgspec.Struct):
    session: int


class _Ticket(NamedTuple):
    session: int
    seq: int


class _Session:
    """The numbering of changes. If two processes shared it, the cluster would drop changes as repetitions."""

    def __init__(self) -> None:
        self.id = 0
        self.seq = 0
        self.opening = asyncio.Lock()
        self.unanswered: set[_Ticket] = set()


class Calls:
    """The calls of one client. All can raise RefusedError and NotReachedError. Changes can raise OutcomeUnknownError.

    With `exactly_once`, changes have a session and a number if the server supports them.
    """

    def __init__(self, endpoints: Endpoints, *, exactly_once: bool = True) -> None:
        self.endpoints = endpoints
        self._sessions = exactly_once  # False after the server reported that it does not support sessions
        self._session = LoopLocal(_Session)

    async def read[T](
        self,
        path: str,
        request: msgspec.Struct | None,
        answer: type[T],
        *,
        timeout: float | None = None,
        hedged: bool = False,
        wait: float = 0.0,
    ) -> T:
        """Make a call that changes nothing. Only a cheap call may be `hedged`. `Endpoints.ask` explains `wait`."""
        body = encoded({} if request is None else fields(request))
        response = await self.endpoints.ask(path, body, repeatable=True, timeout=timeout, hedged=hedged, wait=wait)
        return decoded(response, answer)

    async def repeat[T](
        self, path: str, request: msgspec.Struct, answer: type[T], *, timeout: float | None = None, wait: float = 0.0
    ) -> T:
        """Make a small change whose copies do no harm, even if they arrive after any later change. It is hedged.

        "The same effect twice" is not enough: a late copy of a put would restore an old value.
        """
        body = encoded(fields(request))
        response = await self.endpoints.ask(
            path, body, repeatable=True, change=True, timeout=timeout, hedged=True, wait=wait
        )
        return decoded(response, answer)

    async def change[T](self, path: str, request: msgspec.Struct, answer: type[T]) -> T:
        """Make a change that must be applied only once."""
        session = self._session.get()
        while True:
            ticket = await self._ticket(session)
            try:
                return decoded(await self._ask(path, fields(request), ticket), answer)
            except RefusedError as error:
                if error.message == UNKNOWN_SESSION.message and ticket is not None and session.id == ticket.session:
                    session.id = 0  # the server has dropped the session, which was unused for a long time
                _check_outcome(error)
                if error.message != UNKNOWN_SESSION.message or ticket is None:
                    raise
                # The only attempt was refused, so the change was not applied. Repeat it with a new session.
            finally:
                if ticket is not None:
                    session.unanswered.discard(ticket)

    async def administer[T](self, path: str, body: dict[str, Any], answer: type[T]) -> T:
        """Change the cluster itself, not its keys. Raises the exceptions of `change`, and UnsupportedError."""
        try:
            return decoded(await self.endpoints.ask(path, encoded(body), repeatable=False, change=True), answer)
        except RefusedError as error:
            if error.code is Code.UNIMPLEMENTED:
                raise UnsupportedError(f"the server does not support this call ({path}): {error.message}") from None
            raise

    async def _ask(self, path: str, body: dict[str, Any], ticket: _Ticket | None) -> bytes:
        if ticket is None:
            return await self.endpoints.ask(path, encoded(body), repeatable=False, change=True)
        below = min(other.seq for other in self._session.get().unanswered if other.session == ticket.session)
        body |= {"session": ticket.session, "seq": ticket.seq, "answered_below": below}
        return await self.endpoints.ask(path, encoded(body), repeatable=True, change=True)

    async def _ticket(self, session: _Session) -> _Ticket | None:
        """Return the session and the number for a new change, or None if the server does not support sessions."""
        if self._sessions and not session.id:
            async with session.opening:
                if self._sessions and not session.id:
                    await self._open_session(session)
        if not self._sessions:
            return None
        session.seq += 1
        ticket = _Ticket(session.id, session.seq)
        session.unanswered.add(ticket)
        return ticket

    async def _open_session(self, session: _Session) -> None:
        try:
            opened = await self.read(_SESSION_PATH, None, _Opened, hedged=True)
        except RefusedError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
            self._sessions = False
            return
        session.id = opened.session
        session.seq = 0


def _check_outcome(error: RefusedError) -> None:
    """Raise OutcomeUnknownError if the refusal does not show whether an earlier attempt was applied."""
    if error.message == ANSWER_TOO_LARGE.message:
        raise OutcomeUnknownError(f"the cluster has made this change, but its answer is lost ({error})")
    if error.message == ALREADY_ANSWERED.message or (error.doubtful and error.message in _IN_DOUBT):
        raise OutcomeUnknownError(f"the cluster may or may not have made this change: {error}")
