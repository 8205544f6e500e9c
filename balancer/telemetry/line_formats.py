"""Compiles the formats of access logs that the configuration chooses. The usual format is in `access_line`.

A compiled format consists of constant texts, with gaps between them. For each request, every gap gets a value.
`fill_twin` is the specification. If `_access_line.c` could be compiled, its function `fill` formats common lines at a
fraction of the cost.

Invariant: clients cannot forge a line or a field. In JSON and logfmt, texts from clients are strings with escapes. In
all other formats, a text from a client cannot contain the delimiter that follows it in the line. Control characters
never reach a line.
"""

import re
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from balancer.config.model.access_log_fields import ALL, FIELDS, TEMPLATES, is_loggable
from balancer.config.model.value_names import PLACEHOLDER
from balancer.telemetry import logged_request as keys
from balancer.telemetry.access_line import TARGET_BYTES, duration, escape, stamp
from balancer.telemetry.hidden_values import without_tokens
from balancer.telemetry.log_writer import PIPE_BYTES
from balancer.telemetry.logged_request import (
    Computed,
    Further,
    LocalTime,
    LoggedRequest,
    address,
    further,
    grpc_status,
    span_id,
    trace_id,
    value_of,
)

type Fill = Callable[[bytes, tuple[bytes, ...], tuple[bytes, ...], list[object]], bytes | None]
type Source = int | Further
"""Where a value comes from. A number is a key for `value_of`."""


def _leave_to_twin(*_: object) -> None:
    return None


def _compiled_fill() -> Fill:
    try:
        from balancer.telemetry import _access_line
    except ImportError:  # the C code was not built, because a compiler or the Python headers are missing
        return _leave_to_twin
    return _access_line.fill


fill: Final = _compiled_fill()
_SHARE_MIN: Final = 16  # a client's text is never cut to fewer bytes than this
_REQUEST: Final = "request"
_ESCAPED: Final = re.compile(r"\\.")  # an escape in a JSON string


class Gap(NamedTuple):
    """A place for a value.

    - `sources` give its value. Only the kind `q` has more than one.
    - `safe` are the bytes that need no escape.
    - `kind` is the way to write the value:
      - `b`: bytes that need no escapes
      - `t`: a client's text, if the format is a text with values
      - `j`: a client's text inside of a JSON string
      - `l`: a client's text in logfmt
      - `q`: the first line of the request
      - `i`: an integer
      - `z`: a time, in the form of RFC 3339
      - `u`: a time, in seconds since 1970
      - `m`, `r`: a duration in milliseconds, as `total_ms` and as `connect_ms`
      - `s`: a duration in seconds

    If the request has no such duration, the line contains null. The kinds `M`, `R` and `S` are the same as `m`, `r` and
    `s`, but write `-` instead of null.
    """

    kind: str
    sources: tuple[Source, ...]
    safe: bytes = b""


_JSON_SAFE: Final = bytes(byte for byte in range(0x20, 0x7F) if byte not in b'"\\')
_OWN: Final[dict[str, tuple[str, int]]] = {
    "client": ("b", keys.CLIENT),
    "listener": ("b", keys.LISTENER),
    "route": ("b", keys.ROUTE),
    "pool": ("b", keys.POOL),
    "backend": ("b", keys.BACKEND),
    "protocol": ("b", keys.PROTOCOL),
    "ended_by": ("b", keys.ENDED_BY),
    "phase": ("b", keys.PHASE),
    "reason": ("b", keys.REASON),
    "cache": ("b", keys.CACHE),
    "attempts": ("i", keys.ATTEMPTS),
    "status": ("i", keys.STATUS),
    "bytes_in": ("i", keys.BYTES_IN),
    "bytes_out": ("i", keys.BYTES_OUT),
    "body_bytes_out": ("i", keys.BODY_BYTES_OUT),
    "time": ("z", keys.NOW),
    "time_unix": ("u", keys.NOW),
    "connect_ms": ("r", keys.CONNECT),
    "connect_s": ("s", keys.CONNECT),
    "first_byte_ms": ("m", keys.FIRST_BYTE),
    "first_byte_s": ("s", keys.FIRST_BYTE),
    "backend_ms": ("m", keys.LAST_ATTEMPT),
    "backend_s": ("s", keys.LAST_ATTEMPT),
    "queue_ms": ("m", keys.QUEUED),
    "queue_s": ("s", keys.QUEUED),
    "total_ms": ("m", keys.TOTAL),
    "total_s": ("s", keys.TOTAL),
}
"""The values that need no escapes. Each has its kind (see `Gap`), and its key."""
_NUMBERS: Final = "iurms"
_OF_CLIENT: Final = {"id": keys.REQUEST_ID, "method": keys.METHOD, "target": keys.TARGET}
_COMPUTED: Final = {"backend_address": Computed(address), "time_local": LocalTime(), "v": Computed(lambda _: b"1")}
# A group of `path_regex` with one of these names wins, because released configurations may have such a group.
_ADDED_LATER: Final = {"trace_id": trace_id, "span_id": span_id, "grpc_status": grpc_status}


class _Reader:
    """A `Source` in a form whose type compiled code need not search for."""

    __slots__ = ("_further", "_key")

    def __init__(self, source: Source) -> None:
        self._key = source if isinstance(source, int) else -1
        self._further = source if isinstance(source, Further) else None

    def read(self, logged: LoggedRequest) -> object:
        further = self._further
        return value_of(logged, self._key) if further is None else further.of(logged)


@lru_cache(maxsize=64)  # gaps share their tables, so that a line touches less memory
def _table_of(safe: bytes) -> bytes:
    return bytes([byte in safe for byte in range(256)])


class LineFormat:
    """A compiled format."""

    __slots__ = ("_gaps", "_kinds", "_readers", "_safe", "_texts")

    def __init__(self, texts: list[bytes], gaps: list[Gap]) -> None:
        """`texts` has one more item than `gaps`."""
        self._texts = (*texts[:-1], texts[-1] + b"\n")
        self._gaps = gaps
        self._readers = [_Reader(source) for gap in gaps for source in gap.sources]
        self._kinds = "".join([gap.kind for gap in gaps]).encode("ascii")
        self._safe = tuple([_table_of(gap.safe) for gap in gaps])

    def values_of(self, logged: LoggedRequest) -> list[object]:
        return [reader.read(logged) for reader in self._readers]

    def line(self, logged: LoggedRequest) -> bytes:
        values = self.values_of(logged)
        line = fill(self._kinds, self._texts, self._safe, values)
        return self.line_twin(values) if line is None else line

    def line_twin(self, values: list[object]) -> bytes:
        """The Python version of `line`, with the same result. If the line is too long for one write to a pipe, all
        texts from the client are cut to the same maximum length, so that the line fits.
        """
        line = fill_twin(self._gaps, self._texts, values, limit=TARGET_BYTES)
        if len(line) <= PIPE_BYTES:
            return line
        least = len(fill_twin(self._gaps, self._texts, values, limit=_SHARE_MIN))
        texts = sum(gap.kind in "tjlq" for gap in self._gaps)
        share = _SHARE_MIN + max(PIPE_BYTES - least, 0) // max(texts, 1)
        return fill_twin(self._gaps, self._texts, values, limit=share)


def fill_twin(gaps: list[Gap], texts: tuple[bytes, ...], values: list[object], *, limit: int) -> bytes:
    """Return `texts` with a value in each gap between them. Texts from clients are cut to `limit` bytes."""
    parts = [texts[0]]
    unread = iter(values)
    for gap, text in zip(gaps, texts[1:], strict=True):
        own: list[Any] = [next(unread) for _ in gap.sources]
        value = _request_line(own) if gap.kind == "q" else own[0]
        parts += (_written(gap, value, limit), text)
    return b"".join(parts)


def _written(gap: Gap, value: object, limit: int) -> bytes:
    kind = gap.kind
    if isinstance(value, bytes):
        if kind in "tq":
            return plain_text(value, gap.safe, limit)
        if kind == "b":
            return value
        text = json_text(value, limit)
        return b'"%b"' % text if kind == "l" and (not text or text.translate(None, _LOGFMT_SAFE)) else text
    if isinstance(value, float):
        if kind == "z":
            return stamp(value)
        if value < 0:
            return b"null" if kind.islower() else b"-"
        if kind in "mM":
            return duration(value)
        return b"%.2f" % (value * 1000) if kind in "rR" else b"%.3f" % value
    assert isinstance(value, int)
    return b"%d" % value


# ---- escapes

_LOGFMT_SAFE: Final = bytes(byte for byte in _JSON_SAFE if byte not in b" =")


def json_text(text: bytes, limit: int) -> bytes:
    """Return `text`, which comes from a client, as the inside of a JSON string. It is cut to `limit` bytes."""
    return text if len(text) <= limit and not text.translate(None, _JSON_SAFE) else escape(text, limit)


@lru_cache(maxsize=64)  # there are only a few different sets of safe bytes
def _unsafe(safe: bytes) -> re.Pattern[bytes]:
    return re.compile(b"[^" + re.escape(safe) + b"]")


def _as_hex(match: re.Match[bytes]) -> bytes:
    return b"\\x%02X" % match[0][0]


def plain_text(text: bytes, safe: bytes, limit: int) -> bytes:
    r"""Return `text`, which comes from a client, cut to `limit` bytes. Bytes that are not in `safe` become \xNN, as in
    nginx. An empty text becomes `-`.
    """
    escaped = _unsafe(safe).sub(_as_hex, text[:limit])
    if len(text) <= limit and len(escaped) <= limit:
        return escaped or b"-"
    end = limit - 3
    begun = escaped.rfind(b"\\", end - 3, end)  # never cut inside an escape
    return escaped[: end if begun < 0 else begun] + b"..."


# ---- the compilation


@lru_cache(maxsize=64)  # thousands of routes may inherit the same format from the top-level section `log`
def compile_format(
    form: str, fields: tuple[tuple[str, str], ...], captures: tuple[str, ...] = (), tokens: tuple[str, ...] = ()
) -> LineFormat:
    """Compile `form`, which is a word in FORMATS or a text with placeholders.

    `fields` are the fields of each line in the formats json and logfmt. If `fields` is empty, lines have the usual
    fields. `captures` are the names of the groups in the route's `path_regex`. The format can refer to these groups.
    """
    builder = _Builder(captures, tokens)
    if form not in ("json", "logfmt"):
        builder.template(TEMPLATES.get(form, form))
        return builder.result()
    chosen: list[tuple[str, str]] = []
    for name, text in fields or ((ALL, ""),):
        chosen += [(name, text)] if text else [(each, f"{{{each}}}") for each in FIELDS]
    for index, (name, text) in enumerate(chosen):
        if form == "json":
            builder.constant(b'%b"%b":' % (b"," if index else b"{", escape(name)))
            builder.json_value(text)
        else:
            builder.constant(b"%b%b=" % (b" " if index else b"", name.encode("utf-8")))
            builder.logfmt_value(text)
    builder.constant(b"}" if form == "json" else b"")
    return builder.result()


class _Builder:
    def __init__(self, captures: Collection[str], tokens: tuple[str, ...]) -> None:
        self._tokens = tokens
        self._captures = captures
        self._texts = [b""]
        self._gaps: list[Gap] = []

    def result(self) -> LineFormat:
        return LineFormat(self._texts, self._gaps)

    def constant(self, text: bytes) -> None:
        self._texts[-1] += text

    def json_value(self, text: str) -> None:
        """Add a value of a JSON object: a number if `text` is just a number, and otherwise a string."""
        pieces = list(self._pieces(text))
        if len(pieces) == 2 and pieces[0][0] == pieces[1][0] == "" and _is_number(pieces[0][1]):
            self._value(pieces[0][1], "j", missing="null")
        else:
            self.constant(b'"')
            self._json_string(pieces)
            self.constant(b'"')

    def logfmt_value(self, text: str) -> None:
        """Add a value of logfmt. It is in quotes if it is empty, or if it contains more than plain characters."""
        pieces = list(self._pieces(text))
        if len(pieces) == 2 and pieces[0][0] == pieces[1][0] == "":
            self._value(pieces[0][1], "l")
        else:
            self.constant(b'"')
            self._json_string(pieces)
            self.constant(b'"')

    def template(self, text: str) -> None:
        """Add a text with placeholders. If `text` looks like a JSON object, the inserted values get JSON escapes."""
        pieces = list(self._pieces(text))
        in_json = text.startswith("{") and text.endswith("}") and '"' in pieces[0][0]
        quote = ""
        for index, (constant, name) in enumerate(pieces):
            self.constant(constant.encode("utf-8"))
            for sign in _ESCAPED.sub("", constant) if in_json else constant:
                if sign in "\"'":
                    quote = sign if not quote else "" if sign == quote else quote
            if not name:
                continue
            if not in_json:
                after = next((later for later, _ in pieces[index + 1 :] if later), "")
                # If no text follows the last value, treat the separator of the earlier values as its delimiter, because
                # programs split the line at that separator.
                after = after[:1] if quote else after or "".join(text for text, _ in pieces[1 : index + 1])[:1]
                self._value(name, "t", ends=_ends(name, after))
            elif quote:
                self._value(name, "j")
            else:
                self.json_value(f"{{{name}}}")

    def _pieces(self, text: str) -> Iterator[tuple[str, str]]:
        """Split `text` into pairs of a constant text and the name of the next value. The last name is ""."""
        constant, end = "", 0
        for found in PLACEHOLDER.finditer(text):
            constant += text[end : found.start()]
            end = found.end()
            if found["literal"]:
                constant += found[0][1:-1]
            elif is_loggable(found["name"], self._captures):
                yield constant, found["name"]
                constant = ""
            else:
                constant += found[0]
        yield constant + text[end:], ""

    def _json_string(self, pieces: list[tuple[str, str]]) -> None:
        for constant, name in pieces:
            self.constant(escape(constant))
            if name:
                self._value(name, "j")

    def _value(self, name: str, kind: str, *, missing: str = "-", ends: bytes = b"") -> None:
        """Add a gap for the value `name`. `kind` and `ends` apply only if the value is a text from a client: they are
        the kind of the gap, and the characters that delimit the text.
        """
        safe = bytes(byte for byte in _JSON_SAFE if byte not in ends)
        if name in _OWN:
            own, key = _OWN[name]
            gap = Gap(own.upper() if own in "rms" and missing == "-" else own, (key,))
        elif name in _COMPUTED:
            gap = Gap("b", (_COMPUTED[name],))
        elif name in _ADDED_LATER and name not in self._captures:
            gap = Gap("b", (Computed(_ADDED_LATER[name]),))
        elif name == _REQUEST and kind == "t":
            gap = Gap("q", (keys.METHOD, keys.TARGET, keys.PROTOCOL), safe)
        elif name == _REQUEST:
            gap = Gap(kind, (Computed(_request),), safe)
        elif name in _OF_CLIENT:
            gap = Gap(kind, (_OF_CLIENT[name],), safe)
        else:
            gap = Gap(kind, (without_tokens(name, further(name), self._tokens),), safe)
        self._gaps.append(gap)
        self._texts.append(b"")


def _request(logged: LoggedRequest) -> bytes:
    return _request_line([logged.method, logged.target, logged.protocol])


def _request_line(parts: list[bytes]) -> bytes:
    return b" ".join([part for part in parts if part != b"-"])


def _is_number(name: str) -> bool:
    return name == "v" or _OWN.get(name, ("b",))[0] in _NUMBERS


def _ends(name: str, after: str) -> bytes:
    """Return the characters that end the value `name`. `after` is the text that follows the value in the format.

    Programs find the end of a value by the next character, or by the bracket before a time. The value `request` may be
    followed by a space although it contains spaces. Programs can still find its end, because it always contains exactly
    two.
    """
    signs = after[:1] + ("[" if "[" in after else "")
    return signs.replace(" " if name == _REQUEST else "", "").encode("ascii") if signs.isascii() else b""
