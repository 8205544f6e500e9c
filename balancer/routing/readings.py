"""The readings of a path: the forms in which backends may understand it. Nearly all paths have only one.

`readings` lists them, and `COUNTED` says which of them each kind of guard must check. A new spelling needs a change
only here.
"""

import re
from collections.abc import Callable, Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import (
    decoded_readings,
    find_dot_segment,
    literal_readings,
    normalise_path,
    other_readings,
    split_query,
    url_readings,
    with_plain_signs,
)

_ESCAPED_PARAMETERS: Final = re.compile(rb"%3B[^/]*")


class Kind(Enum):
    AS_SENT = auto()  # `/admin%2Fx` as one segment, which is how routes see it at first
    SEPARATORS = auto()  # `/admin%2Fx` and `/a/..;/admin/x` as `/admin/x`
    SIGNS = auto()  # `/%40admin` as `/@admin`
    UNRESOLVED = auto()  # `/admin/../x` as a path below `/admin`
    URL = auto()  # `//x/admin` as `/admin`
    WHOLE_NAMES = auto()  # `/a;b.php` as the name of a script, and not as `/a` with a parameter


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
    # The service is asked about each reading that has another route, and about that as a URL.
    Reader.LOGIN_SERVICE: (Kind.AS_SENT, Kind.SEPARATORS, Kind.URL),
    # No reading of the new path may leave its prefix.
    Reader.REWRITE: (Kind.SEPARATORS,),
}


def _with_whole_names(received: bytes) -> Collection[bytes]:
    """The semicolons are escaped, because routes would ignore what follows them."""
    plain = with_plain_signs(received)
    if b";" not in plain:
        return ()
    escaped = plain.replace(b";", b"%3B")
    return {normalise_path(escaped), *other_readings(escaped), *url_readings(escaped)}


_FORMS: Final[dict[Kind, Callable[[bytes], Collection[bytes]]]] = {
    Kind.AS_SENT: lambda received: (normalise_path(received),),
    Kind.SEPARATORS: other_readings,
    Kind.SIGNS: decoded_readings,
    Kind.UNRESOLVED: literal_readings,
    Kind.URL: url_readings,
    Kind.WHOLE_NAMES: _with_whole_names,
}


def readings(received: bytes, reader: Reader) -> list[Reading]:
    """Return the readings of a path, in the same order in each process. Raises ProtocolError."""
    return [Reading(kind, path) for kind in COUNTED[reader] for path in sorted(_FORMS[kind](received))]


def without_parameter_text(whole_names: bytes) -> bytes:
    r"""Return `/a%3B` for `/a%3Bb.php`. A guard that also stops this path does not count for a reading of WHOLE_NAMES.

    So a guard for `.*\.php` counts, but a login for everything but `/login` does not close `/login;jsessionid=1`.
    """
    return _ESCAPED_PARAMETERS.sub(b"%3B", whole_names)


def has_dot_segment(received: bytes) -> bool:
    """Whether any backend may see a segment `.` or `..`."""
    return bool(literal_readings(received))


def refuse_hidden_dot_segment(normal: bytes, guard: str) -> None:
    """Raise ProtocolError for a normalised path such as `/public/..%2Fadmin`."""
    if find_dot_segment(normal):
        raise ProtocolError(BAD_REQUEST, f"its path hides a segment . or .. from {guard}")


def remove_dot_segments(head: RequestHead) -> None:
    """A login service has rules for paths that we do not know, so its backend must see the same segments. Raises
    ProtocolError.
    """
    received, _ = split_query(head.target)
    if has_dot_segment(received):
        normal = normalise_path(received)
        refuse_hidden_dot_segment(normal, "the login service")
        head.send_as(normal)
