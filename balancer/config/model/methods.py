"""The names of request methods, for the configuration and the parser alike."""

import re
from typing import Final

# fmt: off
METHODS: Final = (
    "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "ACL", "BIND", "CHECKOUT", "COPY", "LINK",
    "LOCK", "M-SEARCH", "MERGE", "MKACTIVITY", "MKCALENDAR", "MKCOL", "MOVE", "NOTIFY", "PROPFIND", "PROPPATCH",
    "PURGE", "QUERY", "REBIND", "REPORT", "SEARCH", "SOURCE", "SUBSCRIBE", "UNBIND", "UNLINK", "UNLOCK",
    "UNSUBSCRIBE",
)
"""The known methods. Others are served too, but not past a guard for GET or POST (`routing/method_guards.py`)."""
# fmt: on
METHOD_BYTES: Final = 20  # the longest registered method has 17 (UPDATEREDIRECTREF)
_CAPITALS: Final = re.compile(rf"[A-Z0-9_-]{{1,{METHOD_BYTES}}}")


def needs_no_entry(method: str) -> bool:
    """Whether a listener accepts the method without `extra_methods`. Flask and Django would read `delete` as DELETE."""
    return _CAPITALS.fullmatch(method) is not None
