"""What the function of a route gets and returns. See docs/how-to/python-rules.md.

Invariant: this module needs only the standard library of Python 3.9, because the Python of an application loads it.
"""

from __future__ import annotations

import reprlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

__all__ = ["Decision", "Reply", "Request"]

_SET_FIELD = 'return Decision(values={"name": ...}), and use "{python.name}" in `headers.request.set` of the route'
_SET_PATH = 'return Decision(values={"name": ...}), and use "{python.name}" in `rewrite.to` of the route'
_INSTEAD = {"path": _SET_PATH, "query": _SET_PATH, "target": _SET_PATH, "headers": _SET_FIELD, "host": _SET_FIELD}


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

    def __setitem__(self, name: str, value: str) -> None:
        raise TypeError(f"request.headers cannot be changed; {_SET_FIELD}")

    def __delitem__(self, name: str) -> None:
        raise TypeError("request.headers cannot be changed; use `headers.request.remove` of the route")

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed())

    def __len__(self) -> int:
        return len(self._parsed())

    def __repr__(self) -> str:
        return repr(self._parsed())


class _Values(dict[str, str]):
    def __missing__(self, name: str) -> str:
        example = 'values: {groups: "{claim.groups}"}'
        raise KeyError(f"{name} is not in `python.values` of the route; add it there, as in {example}")


@dataclass
class Request:
    """The client's request. It cannot be changed.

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
        vars(self).update(headers=_Headers(self.headers), values=_Values(self.values))

    def __setattr__(self, name: str, value: object) -> None:
        """Unlike `frozen`, this gives advice, and lets a decorator add attributes of its own."""
        attributes = self.__dict__
        if name in attributes and name in self.__dataclass_fields__:
            advice = _INSTEAD.get(name, "use a variable, or dataclasses.replace(request, ...) for a copy")
            raise AttributeError(f"request.{name} cannot be changed; {advice}")
        attributes[name] = value


class _WatchedRequest(Request):
    """Notes the fields that a function reads. It needs no call for a reading that differs only in other fields."""

    __slots__ = ("_unread",)

    def __new__(cls, *_arguments: object, **_named: object) -> Any:
        request = super().__new__(cls)
        object.__setattr__(request, "_unread", set())  # also for copies, which skip `__init__`
        return request

    def __post_init__(self) -> None:
        super().__post_init__()
        object.__setattr__(self, "_unread", set(self.__dataclass_fields__))

    def __getattribute__(self, name: str) -> Any:
        unread = super().__getattribute__("_unread")
        if name in ("__dict__", "__getstate__", "__reduce__", "__reduce_ex__"):  # vars, copy and pickle read all
            unread.clear()
        unread.discard(name)
        return super().__getattribute__(name)


@dataclass
class Reply:
    """Answer the request without a backend. A list in `headers` repeats the field, as Set-Cookie needs it."""

    status: int
    body: str | bytes = b""
    headers: Mapping[str, str | int | list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        _expect("the status", self.status, (int,), 'give a number first, as in Reply(403, "text")')
        _expect("the body", self.body, (str, bytes, bytearray, memoryview), "give a str or bytes, as from json.dumps()")
        headers: Any = self.headers
        if not hasattr(headers, "keys"):  # pairs, as in WSGI
            repeated: dict[str, list[str]] = {}
            for name, value in headers or ():
                values = value if isinstance(value, (list, tuple)) else [value]
                repeated.setdefault(name, []).extend(str(each) if type(each) is int else each for each in values)
            self.headers = repeated


@dataclass
class Decision:
    """Let the request go on. `pool` is one of `python.pools`, or None for the action of the route.

    Each of `values` becomes `{python.NAME}` in the configuration.
    """

    pool: str | None = None
    values: Mapping[str, str | int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        _expect("the pool", self.pool, (str, type(None)), "give its name as a str, or write Decision(values={...})")
        for name, value in dict(self.values).items():
            _expect(f"the value of {name}", value, (str, int), "give a string or an integer")


def _expect(what: str, value: object, types: tuple[type, ...], advice: str) -> None:
    """An error at the creation has the user's line in its traceback."""
    if not isinstance(value, types):
        raise TypeError(f"{what} is {reprlib.repr(value)}; {advice}")
