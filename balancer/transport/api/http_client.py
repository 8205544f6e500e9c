"""Parts of an HTTP/1.1 client for our own programs: addresses, request heads, answers and error messages.

The clients themselves are `balancer/client/http.py` and `blocking_client`. Requests to backends use other code.
"""

import os
from collections.abc import Iterable
from urllib.parse import urlsplit

import msgspec

from balancer.errors import BalancerError

HEAD_MAX = 64 * 1024
BODY_MAX = 64 * 1024 * 1024  # bytes; the metrics of 10,000 backends need a third of this
CONNECT_SECONDS = 3.0
KEPT_FIELDS = (b"retry-after", b"date", b"age", b"location")  # in the order of `Response`
JSON_HEADERS = (
    ("content-type", "application/json"),
    # Without this header field, an etcd would treat a request over TLS as coming from the user in its own certificate.
    ("accept", "application/json"),
)
STAGGER = 0.25
"""Seconds between two attempts, as RFC 8305 section 5 recommends.

This is longer than most round trips, but short enough to try ten addresses within a usual timeout.
"""


class HttpClientError(BalancerError):
    """The server did not answer, or its answer cannot be used. The message describes the reason."""


class ExchangeError(HttpClientError):
    """The exchange failed. `sent` means that the server may have received the request and applied it.

    If the exchange took too long, the message ends with `timeout` in seconds. `reason` is the message without this
    time. Callers that try several times use `reason`, and add the total time.
    """

    def __init__(self, reason: str, *, sent: bool, timeout: float | None = None) -> None:
        super().__init__(reason if timeout is None else f"{reason} within {timeout:.2g} s")
        self.reason = reason
        self.sent = sent


class Response(msgspec.Struct):
    """A whole answer, with the values of the few header fields that callers need."""

    status: int = 0
    body: bytes = b""
    retry_after: bytes = b""
    date: bytes = b""
    age: bytes = b""
    location: bytes = b""


def reason_of(error: OSError) -> str:
    """Return the reason of `error` as text, without the address."""
    # asyncio puts the address into `strerror`, so ask the system for the text. But a failed DNS lookup has a negative
    # `errno`, which the system does not know.
    return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)


def address_of(url: str, *, https: bool = False) -> tuple[str, int, str]:
    """Return the address in `url`, in the form (host, port, "") or ("", 0, path of a Unix socket).

    Raises HttpClientError for any other `url`. With `https`, addresses with https:// are accepted as well.
    """
    if url.startswith("unix:"):
        return "", 0, url.removeprefix("unix:")
    # The message may be logged, so it must not contain the URL, which may include a password.
    if "@" in url:
        raise HttpClientError("an address must not contain a user or a password; write http://HOST:PORT or unix:/PATH")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port, parts = None, None, urlsplit("")
    known = parts.scheme == "http" or (https and parts.scheme == "https")
    if not known or not host or parts.path not in ("", "/") or parts.query:
        possible = "http://HOST:PORT, https://HOST:PORT" if https else "http://HOST:PORT"
        raise HttpClientError(f"{url!r} is not an address; write {possible} or unix:/PATH")
    return host, port or (443 if parts.scheme == "https" else 80), ""


def host_field(host: str, port: int) -> str:
    if not host:
        return "localhost"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def request_head(method: str, path: str, host: str, headers: Iterable[tuple[str, str]], length: int) -> bytes:
    """Return the head of a request with a body of `length` bytes. No field may contain a line end."""
    lines = [f"{method} {path} HTTP/1.1", f"host: {host}", *(f"{name}: {value}" for name, value in headers)]
    if length or method in ("POST", "PUT", "PATCH"):
        lines.append(f"content-length: {length}")
    for line in lines:
        if "\r" in line or "\n" in line:
            raise HttpClientError("a line end inside a request line or field")
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")
