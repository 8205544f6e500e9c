"""A connection to a FastCGI backend such as php-fpm.

The rest of the worker knows only HTTP/1.1. So this module converts each HTTP/1.1 request to FastCGI records, and the
records of the backend to an HTTP/1.1 response. `Upstream` reads this response.

Invariant: the connection is used again only if the backend has ended the request. Otherwise, more records of this
request could arrive while the connection is idle.
"""

import asyncio
from typing import TYPE_CHECKING, Any, cast

from balancer.errors import BAD_RESPONSE_BODY, ProtocolError
from balancer.protocols.fastcgi.cgi_response import CgiResponse
from balancer.protocols.fastcgi.records import (
    END_REQUEST,
    STDERR,
    STDIN,
    STDOUT,
    RecordReader,
    begin,
    check_end,
    stream,
)
from balancer.proxy.upstream.connections import BackendConnections
from balancer.proxy.upstream.fastcgi_parameters import CONTENT_LENGTH, Ends, Parameters
from balancer.proxy.upstream.script_errors import MESSAGE_BYTES, ScriptErrors
from balancer.proxy.upstream.upstream import AWAITING_HEAD, IN_BODY, Upstream

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange


class RecordWriter:
    """The transport of a FastCGI connection. Its `write` takes parts of an HTTP/1.1 request and sends them as records.
    All other methods are those of the real transport.
    """

    __slots__ = ("_transport", "_upstream")

    def __init__(self, transport: asyncio.Transport, upstream: "FastCgiUpstream") -> None:
        self._transport = transport
        self._upstream = upstream

    def write(self, data: bytes) -> None:
        self._transport.write(self._upstream.records_of(data))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


class FastCgiUpstream(Upstream):
    """A connection to a FastCGI backend."""

    __slots__ = ("_errors", "_log", "_missing", "_parameters", "_reader", "_request_id", "_response", "_usable_until")

    _missing: int | None  # bytes of the request's body that are not sent yet; None before the request's head

    def __init__(
        self, connections: BackendConnections, age_limit: float, parameters: Parameters, log: ScriptErrors
    ) -> None:
        super().__init__(connections, age_limit)
        self._usable_until = age_limit
        self._parameters = parameters
        self._log = log
        self._errors = b""
        self._request_id = b""
        self._reader = RecordReader()
        self._response = CgiResponse(for_head=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport = cast(asyncio.Transport, RecordWriter(self.transport, self))

    def send(self, exchange: "Exchange", payload: bytes, deadline: float) -> None:
        self._missing = None
        self._response = CgiResponse(for_head=exchange.head.method == b"HEAD")
        super().send(exchange, payload, deadline)

    def records_of(self, data: bytes) -> bytes:
        """Return the records for the next part of an HTTP/1.1 request. The first part has the whole head."""
        out = b""
        missing = self._missing
        if missing is None:
            head, _, data = data.partition(b"\r\n\r\n")
            out, missing = self._begin(head)
        elif not data:
            return b""
        if data:
            out += stream(STDIN, data)
        self._missing = missing - len(data)
        return out if self._missing else out + stream(STDIN, b"")

    def _begin(self, request: bytes) -> tuple[bytes, int]:
        """Return the records for a head, and the length of the body."""
        exchange = self.exchange
        assert exchange is not None
        values = exchange.values()
        self._request_id = values.request_id
        params = self._parameters.of(request, values, Ends(*exchange.downstream.ends))
        connections = self.connections
        keep = connections.max_idle > 0 and self.requests < connections.max_requests
        if not keep:
            # This request asks the backend to close the connection after the response. So never reuse the connection,
            # even if a reload enables keep-alive meanwhile.
            self._usable_until = -1.0
        return begin(params, keep=keep), int(params[CONTENT_LENGTH] or 0)

    def data_received(self, data: bytes) -> None:
        exchange = self.exchange
        if exchange is None:
            self.close()
            return
        response = self._response
        try:
            output, ended = self._read(data)
            http = response.feed(output, ended=ended)
        except ProtocolError as error:
            self._log_errors()
            exchange.fail(BAD_RESPONSE_BODY if self.state == IN_BODY else error.outcome, error.detail)
            return
        self.age_limit = self._usable_until if ended else -1.0
        if http:
            super().data_received(http)
        elif output and self.state == AWAITING_HEAD:
            exchange.attempt.responding()
        if ended and self._response is response and self.exchange is not None and self.state == IN_BODY:
            self.exchange.response_eof()  # the script wrote a shorter body than it announced

    def _read(self, data: bytes) -> tuple[bytes, bool]:
        """Return the output of the script in `data`, and whether the request has ended. Raises ProtocolError."""
        output = []
        ended = False
        for kind, content in self._reader.feed(data):
            if kind == STDOUT:
                output.append(content)
            elif kind == STDERR:
                self._errors += content[: MESSAGE_BYTES - len(self._errors)]
            elif kind == END_REQUEST:
                ended = True
                self._log_errors()
                check_end(content)
        return b"".join(output), ended

    def connection_lost(self, exc: Exception | None) -> None:
        self._log_errors()
        super().connection_lost(exc)

    def _log_errors(self) -> None:
        errors, self._errors = self._errors, b""
        if errors:
            self._log.happened(self.connections.backend, self._request_id, errors)
