"""Sticky sessions that a backend names in a header field, such as Mcp-Session-Id.

The client gets `CODE~VALUE`, where the code names the backend (`session_codes`). Backends get only their own VALUE.

Invariant: the client's text changes only if the backend changes its value, because clients take it for the session's
identity. So such a session never moves.
"""

import re
from functools import partial
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config import model
from balancer.config.model.sticky import CODE_LENGTH
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.session_codes import SessionCodes
from balancer.telemetry.registry import Registry

_PREFIX: Final = rb"[\w-]{%d}~" % CODE_LENGTH
_LEADING_PREFIX: Final = re.compile(b"^" + _PREFIX)


class SessionHeader(SessionCodes):
    """`name` is the name of the field, in lower case."""

    __slots__ = ("_coded_line", "_line", "name")

    def __init__(self, pool: str, settings: model.Sticky, state: PoolState, secret: bytes, registry: Registry) -> None:
        super().__init__(pool, settings.group_of(pool), state, secret, registry)
        self.name = (settings.header or "").lower().encode("ascii")
        start = rb"(\r\n%b:[ \t]*+)" % re.escape(self.name)
        self._line = re.compile(start + rb"([^\r]+)", re.IGNORECASE)
        self._coded_line = re.compile(start + _PREFIX, re.IGNORECASE)

    def _find_in(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        return self._with_homes(
            [value[:CODE_LENGTH] for value in head.field(self.name) if _LEADING_PREFIX.match(value)]
        )

    def without_codes(self, lines: bytes) -> bytes:
        """Return the field lines for a backend. Invalid codes go too, because their backend may just have left."""
        return self._coded_line.sub(rb"\1", lines)

    def note_response(self, request: RequestHead, sent: bytes, backend: BackendState) -> Edit:
        """Count a response of `backend`, and return its edit. `sent` is the client's valid code, or b""."""
        if self._home_of(sent) is backend:
            self._count(backend, "kept")
        code = self._code_of(backend)
        return partial(self._line.sub, partial(self._line_for_client, request, code))

    def _line_for_client(self, request: RequestHead, code: bytes, line: re.Match[bytes]) -> bytes:
        value = line[2].rstrip(b" \t")
        for known in request.field(self.name):
            if _LEADING_PREFIX.sub(b"", known) == value:
                return b"%b%b" % (line[1], known)
        return b"%b%b~%b" % (line[1], code, value)
