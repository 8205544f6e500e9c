"""Changes the field lines of a head in one pass. Hot path.

The changes of a listener, a host and a route are merged at load time, into names to remove and lines to append.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Final

from balancer.config.model import SET_ONLY_FIELDS, UNEDITABLE_FIELDS, HeaderEdits
from balancer.config.model.value_names import PLACEHOLDER, is_known
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.field_lines import Names, field_names, field_values, has_field, without_fields
from balancer.protocols.http1.forwarding import RequestEdit
from balancer.protocols.http1.ip_numbers import CLIENTS_REMEMBERED
from balancer.protocols.http1.proxy_fields import is_proxy_field
from balancer.routing.values import RequestValues, Text, for_header

_name: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+").fullmatch  # a token (RFC 9110 section 5.6.2)
_value: Final = re.compile(r"[^\x00\r\n]*").fullmatch
_HOST: Final[Names] = (b"host",)
_OF_SITE: Final = frozenset(("scheme", "host", "port"))


def is_written(name: str) -> bool:
    """Whether `name` is one of the balancer's own request fields that a route may replace or remove.

    Via and CDN-Loop are not included, because the balancer needs one of these fields to detect loops.
    """
    return name in ("max-forwards", "x-request-id") or is_proxy_field(name.encode("ascii"))


class _Line:
    """A line to append. A default is appended only if the head has no line with its name."""

    __slots__ = ("constant", "is_default", "is_host", "name", "needs", "start", "value")

    def __init__(self, name: str, value: str, captures: Sequence[str], *, is_default: bool) -> None:
        self.name = name.lower().encode("ascii")
        self.is_host = self.name == b"host"
        self.is_default = is_default
        self.start = b"\r\n%b: " % name.encode("ascii")
        self.value = Text(value, for_header, known=partial(is_known, captures=captures))
        self.constant = self.start + self.value.constant if self.value.is_constant else b""
        self.needs: list[str] = [] if self.constant else [found["name"] for found in PLACEHOLDER.finditer(value)]

    def fill(self, values: RequestValues | None) -> bytes:
        """Return b"" if the request gives an empty value."""
        if self.constant or values is None:
            return self.constant
        value = self.value.fill(values)
        return self.start + value if value else b""


class FieldChanges:
    """The changes for one request, or for all. Each field line begins with a CRLF.

    `_added` are the lines up to the first default, and `_later` the others.
    """

    __slots__ = ("_added", "_later", "_removed", "_removed_of_ours")

    def __init__(self, editor: HeaderEditor, values: RequestValues | None) -> None:
        self._removed: Names = editor.removed
        self._removed_of_ours: Names = editor.removed_of_ours
        self._added = b""
        self._later: list[tuple[_Line, bytes]] | None = None
        sets_host = False
        for line in editor.lines:
            text = line.fill(values)
            if not text:
                continue
            if self._later is not None:
                self._later.append((line, text))
            elif line.is_default or (line.is_host and sets_host):
                self._later = [(line, text)]
            else:
                self._added = self._added + text
                sets_host = sets_host or line.is_host
        if sets_host:
            self._removed = editor.removed_with_host

    def apply(self, lines: bytes) -> bytes:
        return self._edit(lines, b"")

    def apply_to_request(self, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        """Return the client's lines, and those that the balancer itself adds (`ours`)."""
        if self._removed_of_ours:
            ours = without_fields(ours, self._removed_of_ours)
        return self._edit(lines, ours), ours

    def _edit(self, lines: bytes, ours: bytes) -> bytes:
        if self._removed:
            lines = without_fields(lines, self._removed)
        lines = lines + self._added
        if self._later is not None:
            for line, text in self._later:
                if line.is_host:
                    lines = without_fields(lines, _HOST)
                if not line.is_default or not field_values(lines + ours, line.name):
                    lines = lines + text
        return lines


class HeaderEditor:
    """Has the effect of its `steps`, one after the other. Names are not case-sensitive.

    A step applies `remove`, then `set`, then `add`, then `default`. A line is skipped if the request gives it an empty
    value. Host then stays as it was, because a request needs one. `captures` are the groups of the route's
    `path_regex`. `constant` lacks the lines that depend on the request.

    Raises ValueError for fields that cannot be edited, and for names or values that would break the format of the head.
    """

    __slots__ = (
        "_needs_client",
        "_needs_only_view",
        "_needs_site",
        "_needs_user",
        "constant",
        "lines",
        "removed",
        "removed_of_ours",
        "removed_with_host",
        "varies",
    )

    def __init__(self, *steps: HeaderEdits, captures: Sequence[str] = ()) -> None:
        removed: set[str] = set()
        lines: list[_Line] = []
        for step in steps:
            _check_step(step)
            replaced = {name.lower() for name in [*step.remove, *step.set]} - {"host"}
            removed |= replaced
            lines = [line for line in lines if not has_field(line.start, field_names(replaced))]
            for fields, is_default in [(step.set, False), (step.add, False), (step.default, True)]:
                lines += [_Line(name, value, captures, is_default=is_default) for name, value in fields.items()]
        self.lines: list[_Line] = lines
        self.removed: Names = field_names(removed)
        self.removed_with_host: Names = self.removed + _HOST
        self.removed_of_ours: Names = field_names(filter(is_written, removed))
        self.varies = not all(line.constant for line in lines)
        needs = {name for line in lines for name in line.needs}
        self._needs_client = "client" in needs
        self._needs_site = not needs.isdisjoint(_OF_SITE)
        self._needs_user = any(name == "user" or name.startswith("map.") for name in needs)
        self._needs_only_view = needs - {"client"} <= _OF_SITE
        self.constant = FieldChanges(self, None)

    def for_request(self, values: RequestValues) -> FieldChanges:
        return FieldChanges(self, values) if self.varies else self.constant

    def request_edit(self, values: RequestValues) -> RequestEdit:
        """Many sites set X-Real-IP to `{client}` and Host to `{host}`. All requests of a visit get the same edit."""
        if not self._needs_only_view:
            return self.for_request(values.for_backends() if self._needs_user else values).apply_to_request
        view = values.view
        key: object = view.address if self._needs_client else view.authority
        latest = _LATEST.get(key)
        if latest is None or latest.editor is not self or (self._needs_site and not latest.has_site_of(view)):
            if len(_LATEST) >= CLIENTS_REMEMBERED:
                _LATEST.clear()
            latest = _LatestEdit(self, view, self.for_request(values).apply_to_request)
            _LATEST[key] = latest
        return latest.edit


class _LatestEdit:
    __slots__ = ("_authority", "_port", "_scheme", "edit", "editor")

    def __init__(self, editor: HeaderEditor, view: ClientView, edit: RequestEdit) -> None:
        self.editor = editor
        self.edit = edit
        self._scheme = view.scheme
        self._authority = view.authority
        self._port = view.port

    def has_site_of(self, view: ClientView) -> bool:
        return view.authority == self._authority and view.scheme == self._scheme and view.port == self._port


_LATEST: Final[dict[object, _LatestEdit]] = {}  # by client, or else by host; one table bounds the memory of all routes


def _check_step(step: HeaderEdits) -> None:
    for name in step.remove:
        _check(name, "", replaced=False)
    for name, value in step.set.items():
        _check(name, value, replaced=True)
    for name, value in [*step.add.items(), *step.default.items()]:
        _check(name, value, replaced=False)


def _check(name: str, value: str, *, replaced: bool) -> None:
    if _name(name) is None:
        raise ValueError(f"{name!r} is no field name")
    if _value(value) is None:
        raise ValueError(f"the value of {name} has a line break or NUL")
    if name.lower() in UNEDITABLE_FIELDS:
        raise ValueError(f"{name} frames messages or belongs to one connection and cannot be edited")
    if name.lower() in SET_ONLY_FIELDS and not replaced:
        raise ValueError(f"{name} can be set, but neither added nor removed: a request has exactly one")
