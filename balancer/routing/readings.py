"""The readings of a path: the forms in which backends may understand it. Nearly all paths have only one.

`readings` lists them, and `COUNTED` says which of them each kind of guard must check. A new spelling needs a change
only here.
"""

from collections.abc import Callable, Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.target import (
    decoded_readings,
    find_dot_segment,
    literal_readings,
    other_readings,
    url_readings,
)


class Kind(Enum):
    SEPARATORS = auto()  # `/admin%2Fx` and `/a/..;/admin/x` as `/admin/x`
    SIGNS = auto()  # `/%40admin` as `/@admin`
    UNRESOLVED = auto()  # `/admin/../x` as a path below `/admin`
    URL = auto()  # `//x/admin` as `/admin`


class Reader(Enum):
    ROUTES = auto()
    FUNCTION = auto()
    LOGIN_SERVICE = auto()
    REWRITE = auto()


class Reading(NamedTuple):
    kind: Kind
    path: bytes


COUNTED: Final[dict[Reader, tuple[Kind, ...]]] = {
    # The request passes the guards of each reading's route (`path_guards`).
    Reader.ROUTES: tuple(Kind),
    # The function is called for each reading.
    Reader.FUNCTION: tuple(Kind),
    # The service sees escapes as they were sent. Dot segments are removed for both service and backend.
    Reader.LOGIN_SERVICE: (Kind.URL,),
    # No reading of the new path may leave its prefix.
    Reader.REWRITE: (Kind.SEPARATORS,),
}

_FORMS: Final[dict[Kind, Callable[[bytes], Collection[bytes]]]] = {
    Kind.SEPARATORS: other_readings,
    Kind.SIGNS: decoded_readings,
    Kind.UNRESOLVED: literal_readings,
    Kind.URL: url_readings,
}


def readings(received: bytes, reader: Reader) -> list[Reading]:
    """Return the further readings of a path, in the same order in each process. Raises ProtocolError."""
    return [Reading(kind, path) for kind in COUNTED[reader] for path in sorted(_FORMS[kind](received))]


def has_dot_segment(received: bytes) -> bool:
    """Whether any backend may see a segment `.` or `..`."""
    return bool(literal_readings(received))


def refuse_hidden_dot_segment(normal: bytes, guard: str) -> None:
    """Raise ProtocolError for a normalised path such as `/public/..%2Fadmin`."""
    if find_dot_segment(normal):
        raise ProtocolError(BAD_REQUEST, f"its path hides a segment . or .. from {guard}")
