"""Compiled parsers for the most common heads. request.py and response.py parse all other heads.

Nearly every head is "plain". A plain head has correct grammar, a common method and one Host. At most one field
determines where the body ends. Hop-by-hop fields are allowed only in their common forms, such as `Connection: close`.

For a plain head, `plain_request` and `plain_response` return what llhttp and the full parser would find. For any other
head they return None. The caller still has to check the host.

Invariant: no other parser reads a plain head, so these parsers are stricter than llhttp (docs/decisions/0027). `python
-m tests.fuzz.plain_heads` compares them with llhttp.

The parsers are in `_plain_heads.c`. If that module was not built, COMPILED is false and the full parsers read every
head. tests/support/samples/plain_heads_twins.py specifies the compiled parsers in Python. Tests compare them with this
specification and with the full parsers. The product does not use the specification, because it is slower than the full
parsers.
"""

import re
from collections.abc import Callable
from typing import Final

type ProxyLines = list[tuple[bytes, int, int, bytes]]
"""The lines that a proxy in front has added: the name in lower case, the start, the end and the value."""
type PlainRequest = tuple[
    int, bytes, bytes, int, bytes, bytes, int, list[tuple[int, int]], bool, bool, ProxyLines | None
]
"""These attributes of RequestHead: line_end, method, target, minor, host_field, request_id, length, cuts, keep_alive,
rare.te_trailers. The cuts lack the lines of proxies, which come last.
"""
type PlainResponse = tuple[int, int, int, list[tuple[int, int]], bool, bool]
"""These attributes of ResponseHead: status, line_end, length, cuts, has_date, keep_alive. `length` assumes that the
request was a GET.
"""
HEAD_END: Final = re.compile(rb"\n\r?\n")


def head_end_twin(data: bytes, offset: int) -> int:
    """Return the offset after the next empty line, or -1 if there is none. The search begins at `offset` and includes
    the LF before the empty line. Lines may end with a bare LF.
    """
    found = HEAD_END.search(data, offset)
    return -1 if found is None else found.end()


def _no_request(_raw: bytes, _uri_bytes: int, _header_count: int) -> None:
    """Leave every head to the full parser, because there is no compiled parser."""


def _no_response(_raw: bytes) -> None:
    """Leave every head to the full parser, because there is no compiled parser."""


def _functions() -> _Functions:
    try:
        from balancer.protocols.http1 import _plain_heads as compiled

        return compiled.head_end, compiled.plain_request, compiled.plain_response
    # The C module is missing or outdated. Building it needs a compiler and the Python headers.
    except ImportError, AttributeError:
        return head_end_twin, _no_request, _no_response


type _Functions = tuple[
    Callable[[bytes, int], int],
    Callable[[bytes, int, int], PlainRequest | None],
    Callable[[bytes], PlainResponse | None],
]
_FOUND: Final = _functions()
head_end: Final = _FOUND[0]
plain_request: Final = _FOUND[1]
plain_response: Final = _FOUND[2]
COMPILED: Final = plain_request is not _no_request
