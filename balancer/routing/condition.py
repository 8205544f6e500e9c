"""The form of conditions, and the parts of a request that they can test."""

from collections.abc import Callable, Sequence
from typing import Protocol


class Request(Protocol):
    """The parts of a request that routes can test. `path`, `query` and `field` are computed only if needed."""

    @property
    def method(self) -> bytes:
        """The method as it was received. Methods are case-sensitive (RFC 9110 section 9.1)."""

    @property
    def has_unknown_method(self) -> bool:
        """Whether the client's method is neither a known one, nor in `extra_methods`."""

    @property
    def host(self) -> bytes:
        """The host in lower case, without port and trailing dot, or b""."""

    @property
    def path(self) -> bytes:
        """The normalised path without parameters such as `;a=1` (see http1.target). May raise ProtocolError."""

    @property
    def path_with_parameters(self) -> bytes:
        """The normalised path with its parameters, for patterns that contain parameters."""

    @property
    def tested_path(self) -> bytes:
        """`path`, if a route has tested it. Otherwise b""."""

    @property
    def unusual_path(self) -> bytes:
        """The path as received, if a route has tested it and backends may read it in several ways. Otherwise b""."""

    @property
    def query(self) -> bytes:
        """The raw query without its question mark."""

    def field(self, name: bytes) -> Sequence[bytes]:
        """Return all values of the field with this lower-case name."""

    def with_path(self, path: bytes) -> Request:
        """Return a copy of the request with another path."""

    def with_method(self, method: bytes) -> Request:
        """Return a copy of the request with another method."""


type Condition = Callable[[Request, str], bool]
"""A function that tests a request and the address of its client, which is "" for a Unix socket."""
