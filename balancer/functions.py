"""What the function of a route gets and returns. See docs/how-to/python-rules.md.

Invariant: this module needs only the standard library of Python 3.9, because the Python of an application loads it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

__all__ = ["Decision", "Reply", "Request"]


class _Headers(Mapping[str, str]):
    """Header fields by name, in any case. Field lines are parsed at the first use, because many functions read none."""

    def __init__(self, fields: Mapping[str, str] | str) -> None:
        self._fields = fields if isinstance(fields, str) else {name.lower(): fields[name] for name in fields}

    def _parsed(self) -> dict[str, str]:
        if isinstance(self._fields, str):
            fields: dict[str, str] = {}
            for line in self._fields.split("\r\n")[1:]:
                name, _, value = line.partition(":")
                name = name.lower()
                value = value.strip(" \t")
                separator = "; " if name == "cookie" else ", "
                fields[name] = fields[name] + separator + value if name in fields else value
            self._fields = fields
        return self._fields

    def __getitem__(self, name: str) -> str:
        return self._parsed()[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed())

    def __len__(self) -> int:
        return len(self._parsed())

    def __repr__(self) -> str:
        return repr(self._parsed())


@dataclass
class Request:
    """A copy of the client's request. Changing it has no effect.

    - `host` and `path` are normalised as for routing. `query` is not decoded, and has no question mark.
    - `headers` ignores the case of names. The values of a repeated field are joined. Fields that the balancer or a
      login sets never have a client's value.
    - `client` is the address of the client, or "" if it has none.
    - `user` is None unless a login of the route has verified the name.
    - `body` is empty unless the route has `python.body`.
    - `target` has the path and the query as the client sent them.
    - `values` has what `python.values` of the route names, such as verified claims.
    """

    method: str = "GET"
    host: str = ""
    path: str = "/"
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    client: str = ""
    user: str | None = None
    body: bytes = b""
    scheme: str = "http"
    target: str = "/"
    values: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.headers = _Headers(self.headers)


@dataclass
class Reply:
    """Answer the request without a backend. A list in `headers` repeats the field, as Set-Cookie needs it."""

    status: int
    body: str | bytes = b""
    headers: Mapping[str, str | int | list[str]] = field(default_factory=dict)


@dataclass
class Decision:
    """Let the request go on. `pool` is one of `python.pools`, or None for the action of the route.

    Each of `values` becomes `{python.NAME}` in the configuration.
    """

    pool: str | None = None
    values: Mapping[str, str | int] = field(default_factory=dict)
