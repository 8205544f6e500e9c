"""Reads and writes the header fields of W3C Trace Context: traceparent and tracestate.

Invariant: a request with an invalid traceparent counts as a request without one, and its tracestate is not read.
"""

import re
from typing import Final, NamedTuple

STATE_MAX: Final = 512  # a span keeps this many characters of tracestate, the minimum that the standard asks for
_SAMPLED: Final = 1
_RANDOM: Final = 2

_parents: Final = re.compile(rb"\r\ntraceparent:([^\r]*)", re.IGNORECASE)
_states: Final = re.compile(rb"\r\ntracestate:([^\r]*)", re.IGNORECASE)
_both: Final = re.compile(rb"\r\ntrace(?:parent|state):[^\r]*", re.IGNORECASE)
# Later versions may append fields. Version ff and ids that have only zeros are invalid.
_value: Final = re.compile(rb"(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_printable: Final = re.compile(rb"[ -~]*")


class Parent(NamedTuple):
    """The span of the client. `sampled` means that the client may record this trace. `random` means
    that the trace id is random, so that samplers may decide by it.
    """

    trace_id: str
    span_id: str
    sampled: bool
    state: str
    random: bool = False


def parent_of(head: bytes) -> Parent | None:
    """Return the span that the request with this `head` names, or None. O(head)."""
    if b"\r\ntraceparent:" not in head.lower():  # faster than the search below
        return None
    values = _parents.findall(head)
    found = _value.fullmatch(values[0].strip(b" \t")) if len(values) == 1 else None
    if found is None or (found[1] == b"00" and found[5] is not None):
        return None
    state = b",".join(filter(None, (each.strip(b" \t") for each in _states.findall(head))))
    if len(state) > STATE_MAX or not _printable.fullmatch(state):
        state = b""
    flags = int(found[4], 16)
    return Parent(found[2].decode(), found[3].decode(), bool(flags & _SAMPLED), state.decode(), bool(flags & _RANDOM))


def new_parent(
    trace_id: str, span_id: str, *, keeps_state: bool, random: bool = False
) -> tuple[re.Pattern[bytes], bytes]:
    """Return a pattern for the field lines to remove, and a traceparent that names this span and marks it as sampled.

    A tracestate belongs to the trace of the client, so it is kept only if `keeps_state` is true. The flag `random` must
    stay as the client sent it.
    """
    flags = _SAMPLED | _RANDOM if random else _SAMPLED
    line = b"\r\ntraceparent: 00-%b-%b-%02x" % (trace_id.encode(), span_id.encode(), flags)
    return _parents if keeps_state else _both, line
