"""The schema of access logs."""

import re
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

import msgspec

from balancer.config import model
from balancer.config.model.access_log_fields import ALL, FORMATS
from balancer.config.model.effective_access_log import NO_FILES, USUAL, merged
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import Kind, duration, located, of
from balancer.config.schema.match import Match, plain_match
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.suggestions import did_you_mean

TEMPLATE_MAX = 2048
"""The maximum length of a text with placeholders. A line must fit into 4,096 bytes, because the kernel can mix longer
lines in a pipe. So half of a line is left for the values.
"""
_STATUSES = re.compile(r"(?P<first>[1-5][0-9]{2})(?: ?- ?(?P<last>[1-5][0-9]{2}))?|(?P<whole>[1-5])xx", re.IGNORECASE)
_STATUSES_SCHEMA: dict[str, Any] = {
    "anyOf": [
        {"type": "integer", "minimum": 100, "maximum": 599},
        {"type": "string", "pattern": r"^([1-5][0-9]{2}( ?- ?[1-5][0-9]{2})?|[1-5][xX]{2}|.*\$\{.*)$"},
    ]
}
_FIELD_SCHEMA: dict[str, Any] = {
    "anyOf": [{"type": "string"}, {"type": "object", "additionalProperties": {"type": "string"}}]
}
# Names that other programs have for our formats.
_FORMATS_ELSEWHERE = {"clf": "common", "ncsa": "common", "main": "combined", "httplog": "combined", "text": "logfmt"}
# These paths cannot be opened if the stream is a socket, as under systemd, or if it belongs to another user.
_STREAMS = {
    **dict.fromkeys(("stdout", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"), "stdout"),
    **dict.fromkeys(("/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"), "/dev/stderr"),
}


def _path(text: str) -> str:
    if is_off(text):
        return "off"
    if stream := _STREAMS.get(text.lower()):
        return stream
    if text.lower() in FORMATS:
        raise ValueError(f"{shown(text)} is a format, not a path; write {{format: {text.lower()}}}")
    if "/" in text or "." in text:
        return text
    raise ValueError(f"{shown(text)} is not possible; write stdout, off, or the path of a file such as ./access.log")


def _line(text: str, *, what: str) -> str:
    """Check a text with placeholders that becomes a part of each line. `what` is the name of the text in messages."""
    if "\n" in text or "\r" in text:
        raise ValueError(
            f"{what} contains a line break, but each request gets one line; write it in one line, or with >"
        )
    if any(not sign.isprintable() and sign != "\t" for sign in text):
        raise ValueError(f"{what} contains a control character, which could change a terminal; remove it")
    if len(text.encode()) > TEMPLATE_MAX:
        raise ValueError(f"{what} has {len(text.encode()):,} bytes; at most {TEMPLATE_MAX:,} are possible")
    return str(text)


def _format(text: str) -> str:
    word = text.lower()
    if word in FORMATS:
        return word
    if word in _FORMATS_ELSEWHERE:
        raise ValueError(f"{shown(text)} is not possible; write {_FORMATS_ELSEWHERE[word]}")
    if not re.search(r"[{$%]", text):
        raise ValueError(
            f"{shown(text)} is not possible; {did_you_mean(text, FORMATS)} Your own format contains values, such as "
            "{client} {status}"
        )
    return _line(text, what="this format")


def _statuses(text: str) -> tuple[int, int]:
    """Parse `404`, `200-399` or `2xx` into the first and last status."""
    found = _STATUSES.fullmatch(text)
    if found is None:
        raise ValueError(f"{shown(text)} is no status; write, for example, 404, 200-399 or 2xx")
    if found["whole"]:
        return int(found["whole"]) * 100, int(found["whole"]) * 100 + 99
    first, last = int(found["first"]), int(found["last"] or found["first"])
    if first > last:
        raise ValueError(f"{shown(text)} has its ends in the wrong order; write {last}-{first}")
    return first, last


class _Field(Kind, frozen=True, eq=False):
    """An item in a list of fields: a name, or a mapping of new names to texts with values."""

    def _value(self, value: object) -> tuple[tuple[str, str], ...]:
        if isinstance(value, dict):
            return tuple((_field_name(str(name)), _field_text(text)) for name, text in value.items())
        if not isinstance(value, str):
            raise ValueError(f"a list is here instead of a field; {self.label}")  # noqa: TRY004
        if "{" in value:
            raise ValueError(f"{shown(value)} has no name; write, for example, user_agent: {shown(value)}")
        return ((_field_name(value), "" if value == ALL else f"{{{value}}}"),)


def _field_name(text: str) -> str:
    if not re.fullmatch(r"[^\s\"=\\{}\x00-\x1f\x7f]{1,128}", text) or not text.isprintable():
        raise ValueError(f"{shown(text)} cannot be the name of a field; write letters, digits, _ . - or @")
    return str(text)


def _field_text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError('a field has one text, such as user_agent: "{header.User-Agent}"')  # noqa: TRY004
    return _line(value, what="this text")


class Skipped(Match):
    """Requests that are not logged. All conditions that are present must be true."""

    status: Annotated[list[Annotated[tuple[int, int], Kind("status", _statuses, _STATUSES_SCHEMA)]], OneOrMany()] = key(
        list, description="Statuses that the client got, such as 304, 200-399 or 2xx. Empty: any status."
    )
    faster_than: Annotated[float, duration("1ms", "24h")] | None = key(
        None, description="Time that the whole request took less than. Unset: any time."
    )


class AccessLog(Base):
    """One line for each request. A single value is stdout, off or the path of a file. A key that is not given comes
    from the next level: a route uses the settings of its listener, and a listener those of `log.access` of the file.
    """

    short: ClassVar[str] = "path"

    path: Annotated[str, of("stdout, off or a path", _path)] | None = key(
        None,
        description="Where the lines go. Several logs may have the same path. Unset: that of the next level, or else "
        "stdout.",
    )
    format: Annotated[str, of("json, logfmt, common, combined, or a text with values", _format)] | None = key(
        None,
        description="Format of the lines, which may be a text with values such as {client} and {status} (see "
        "docs/how-to/logs.md). Unset: that of the next level, or else json.",
    )
    fields: Annotated[
        list[Annotated[tuple[tuple[str, str], ...], _Field("a name, or NAME: TEXT", str, _FIELD_SCHEMA)]], OneOrMany()
    ] = key(
        list,
        description="Fields of json and logfmt, in their order: names such as status, all for the usual fields, and "
        'fields of your own such as user_agent: "{header.User-Agent}". Unset: the fields of the next level, '
        "and at last the usual ones.",
    )
    skip: Annotated[list[Skipped], OneOrMany()] = key(
        list,
        description="Requests that are not logged, such as {path: /healthz}. If there are several entries, one that is "
        "true is enough. Unset: the entries of the next level, and at last none.",
    )


def plain_access_log(section: AccessLog, named: Mapping[str, model.Match], base: str) -> model.AccessLog:
    """Convert a section. Keys that are not given become None. `named` are the named conditions of the file."""
    given = section.model_fields_set
    return model.AccessLog(
        path=None if section.path is None else log_path(section, base),
        format=section.format,
        fields=tuple(field for item in section.fields for field in item) if "fields" in given else None,
        skip=tuple(_skipped(one, named) for one in section.skip) if "skip" in given else None,
    )


def log_path(section: AccessLog, base: str) -> str:
    """Return "stdout", "off" or the absolute path of the file."""
    path = section.path or "stdout"
    return path if path in NO_FILES else located(path, base)


def listener_log(
    section: AccessLog | None, file: AccessLog, named: Mapping[str, model.Match], base: str
) -> model.AccessLog | None:
    """Return the complete log settings of a listener, or None if it writes default lines to the global access log.

    `file` is `log.access` of the file. If the listener logs to the same path, the returned path is None. So the
    settings of the listeners stay the same when the path in `log.access` changes.
    """
    below = plain_access_log(file, named, base)
    own = model.AccessLog() if section is None else plain_access_log(section, named, base)
    if own.path == below.path:
        own = msgspec.structs.replace(own, path=None)
    if below.path != "off":
        below = msgspec.structs.replace(below, path=None)
    found = merged(own, merged(below, USUAL))
    return None if found == USUAL else found


def _skipped(section: Skipped, named: Mapping[str, model.Match]) -> model.Skipped:
    return model.Skipped(
        match=plain_match(section, named), statuses=tuple(section.status), faster_than=section.faster_than
    )
