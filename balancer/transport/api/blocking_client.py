"""HTTP/1.1 requests without an event loop, for commands: they would spend longer on the import of asyncio.

Errors are those of `balancer/client/http.py`, with the same texts and the same meaning of `sent`.
"""

import errno
import os
import selectors
import socket
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from time import monotonic  # `balancer.clock` would load the whole compiled data path
from typing import TYPE_CHECKING, Any

import httptools

from balancer.transport.api.connection_names import plain_ip
from balancer.transport.api.http_client import (
    BODY_MAX,
    CONNECT_SECONDS,
    HEAD_MAX,
    JSON_HEADERS,
    KEPT_FIELDS,
    STAGGER,
    ExchangeError,
    Response,
    address_of,
    host_field,
    reason_of,
    request_head,
)

if TYPE_CHECKING:  # local commands do not import it
    import ssl

_READ_MAX = 64 * 1024
_VANISHED_AFTER = 10  # seconds until a silent machine counts as lost, even if the request may take minutes
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # how OpenSSL reports an answer in plain HTTP

type _Place = tuple[int, Any]  # a family and an address, in the form of the socket module


class TlsError(ExchangeError):
    """The two sides do not agree on TLS, so the server has read no request."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, sent=False)


class Connection:
    """A connection to `url`. It and all its requests share `timeout` seconds. All methods raise HttpClientError.

    An https:// address needs `tls`. The certificate must have `server_name`, or else the host of the address.
    """

    def __init__(
        self, url: str, timeout: float, tls: ssl.SSLContext | None = None, server_name: str | None = None
    ) -> None:
        self._url = url
        self._timeout = timeout
        self._until = monotonic() + timeout
        host, port, socket_path = address_of(url, https=tls is not None)
        self._host_field = host_field(host, port)
        self.is_encrypted = tls is not None
        patience = min(timeout, CONNECT_SECONDS)
        connected_by = monotonic() + patience
        try:
            places = [(socket.AF_UNIX, socket_path)] if socket_path else _resolve(host, port, connected_by)
            self.socket, self.peer = _connect(places, connected_by)
        except TimeoutError:
            raise ExchangeError(f"no connection to {url}", sent=False, timeout=patience) from None
        except OSError as error:
            raise ExchangeError(f"cannot talk to {url}: {reason_of(error)}", sent=False) from None
        except ValueError as error:  # the host name is not valid
            raise ExchangeError(f"cannot talk to {url}: {error}", sent=False) from None
        if not socket_path:
            _set_tcp_options(self.socket, is_remote=not self.is_loopback)
        if tls is not None:
            self._encrypt(tls, server_name or host, patience)

    def _encrypt(self, tls: ssl.SSLContext, server_name: str, patience: float) -> None:
        """A frozen server still accepts connections. Here it fails before it has got a request."""
        self.socket.settimeout(patience)
        try:
            self.socket = tls.wrap_socket(self.socket, server_hostname=server_name.removesuffix("."))
        except TimeoutError:
            raise ExchangeError(f"no TLS handshake with {self._url}", sent=False, timeout=patience) from None
        except (OSError, ValueError) as error:
            self.socket.close()
            if reason := getattr(error, "verify_message", ""):
                raise TlsError(f"the certificate of {self._url} is not accepted: {reason}") from None
            if getattr(error, "reason", "") in _NOT_TLS:
                raise TlsError(f"{self._url} does not use TLS") from None
            raise ExchangeError(f"the TLS handshake with {self._url} has failed: {error}", sent=False) from None

    @property
    def is_local(self) -> bool:
        """A program that connects to an address of its own machine gets that address as its source."""
        return self.is_loopback or self.peer[0] == self.socket.getsockname()[0]

    @property
    def is_loopback(self) -> bool:
        """Also true for a Unix socket."""
        return self.socket.family == socket.AF_UNIX or plain_ip(self.peer[0]).is_loopback

    @property
    def peer_url(self) -> str:
        """The address without names, links and TLS."""
        if self.socket.family == socket.AF_UNIX:
            return f"unix:{self.peer}"
        return f"http://{host_field(str(plain_ip(self.peer[0])), self.peer[1])}"

    def ask(self, method: str, path: str, body: bytes = b"", headers: Iterable[tuple[str, str]] = ()) -> Response:
        """Send a request and return the whole answer."""
        request = request_head(method, path, self._host_field, (*JSON_HEADERS, *headers), len(body)) + body
        try:
            answer = _ask(self.socket, request, self._until)
        except TimeoutError:
            raise ExchangeError(f"no complete answer from {self._url}", sent=True, timeout=self._timeout) from None
        except TlsError as error:
            raise TlsError(f"{self._url} {error}") from None
        except ExchangeError as error:
            raise ExchangeError(f"{self._url}: {error}", sent=True) from None
        return answer.response()

    def close(self) -> None:
        self.socket.close()


def _set_tcp_options(sock: socket.socket, *, is_remote: bool) -> None:
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # a request must not wait for the handshake's last ACK
    if is_remote and hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _VANISHED_AFTER * 1000)


def _time_left(until: float) -> float:
    left = until - monotonic()
    if left <= 0:
        raise TimeoutError
    return left


def _resolve(host: str, port: int, until: float) -> list[_Place]:
    """The lookup of a name runs in a thread, because neither a timeout nor Ctrl-C can interrupt it."""
    with suppress(OSError, ValueError):
        socket.inet_pton(socket.AF_INET, host)
        return [(socket.AF_INET, (host, port))]
    results: SimpleQueue[list[_Place] | Exception] = SimpleQueue()

    def look_up() -> None:
        try:
            records = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            results.put([(family, address) for family, _, _, _, address in records])
        except (OSError, ValueError) as error:
            results.put(error)

    threading.Thread(target=look_up, daemon=True).start()
    try:
        result = results.get(timeout=_time_left(until))
    except Empty:
        raise TimeoutError from None
    if isinstance(result, Exception):
        raise result
    return result


def _connect(places: Sequence[_Place], until: float) -> tuple[socket.socket, Any]:
    """Return the first socket that connects, and its peer. The next address follows a failure, or STAGGER."""
    waiting = list(reversed(places))
    failure = OSError("the name has no address")
    with selectors.DefaultSelector() as attempts:
        try:
            while waiting or attempts.get_map():
                try:
                    if waiting:
                        attempt = _begin_connecting(*waiting.pop())
                        attempts.register(attempt, selectors.EVENT_WRITE, attempt)
                except OSError as error:
                    failure = error
                    continue
                left = _time_left(until)
                for key, _ in attempts.select(min(left, STAGGER) if waiting else left):
                    ended: socket.socket = attempts.unregister(key.fileobj).data
                    code = ended.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    if not code:
                        with suppress(OSError):  # the server has reset the connection since then
                            return ended, ended.getpeername()
                        code = errno.ECONNRESET
                    ended.close()
                    failure = OSError(code, os.strerror(code))
        finally:
            for key in attempts.get_map().values():
                key.data.close()
    raise failure


def _begin_connecting(family: int, address: Any) -> socket.socket:
    made = socket.socket(family, socket.SOCK_STREAM)
    made.setblocking(False)
    try:
        made.connect(address)
    except OSError as error:
        if error.errno != errno.EINPROGRESS:
            made.close()
            raise
    return made


def _ask(connection: socket.socket, request: bytes, until: float) -> _Answer:
    answer = _Answer()
    try:
        connection.settimeout(_time_left(until))
        connection.sendall(request)
        while not answer.is_complete:
            connection.settimeout(_time_left(until))
            answer.feed(connection.recv(_READ_MAX))
    except OSError as error:
        if isinstance(error, TimeoutError) and error.errno != errno.ETIMEDOUT:  # ours, and not the kernel's
            raise
        # In TLS 1.3, the server checks the client's certificate after the client has finished its handshake.
        alert = str(getattr(error, "reason", "")).partition("ALERT_")[2]
        if "CERTIFICATE" in alert or alert == "UNKNOWN_CA":
            raise TlsError(f"has refused the client certificate: {alert.lower().replace('_', ' ')}") from None
        raise answer.cut_off() from None
    return answer


class _Answer:
    """Parses one answer. Interim responses, and all that follows the answer, are dropped."""

    def __init__(self) -> None:
        self.is_complete = False
        self._parser = httptools.HttpResponseParser(self)
        self._status = 0
        self._head_size = 0
        self._fields: dict[bytes, bytes] = {}
        self._body = bytearray()

    def feed(self, data: bytes) -> None:
        """b"" is the end of the connection. Raises ExchangeError."""
        if not data:
            if not self._status or self._fields.keys() & {b"content-length", b"transfer-encoding"}:
                raise self.cut_off()
            self.is_complete = True
            return
        if not self._status:
            self._head_size += len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise ExchangeError(f"the answer is not valid HTTP: {error}", sent=True) from None
        if not self._status and self._head_size > HEAD_MAX:
            raise ExchangeError(f"the answer's head has more than {HEAD_MAX} bytes", sent=True)
        if len(self._body) > BODY_MAX:
            raise ExchangeError(f"the answer has more than {BODY_MAX} bytes", sent=True)

    def cut_off(self) -> ExchangeError:
        where = "inside its answer" if self._status else "without an answer"
        return ExchangeError(f"the connection ended {where}", sent=True)

    def response(self) -> Response:
        return Response(self._status, bytes(self._body), *(self._fields.get(name, b"") for name in KEPT_FIELDS))

    # ---- called by llhttp

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self._status:
            self._fields[name.lower()] = value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if not self._status and status >= 200:
            self._status = status

    def on_body(self, body: bytes) -> None:
        if not self.is_complete:
            self._body += body

    def on_message_complete(self) -> None:
        self.is_complete = bool(self._status)
