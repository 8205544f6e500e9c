"""Lists how the balancer changes the header fields of a request and of its response.

The changes come from a comparison of the fields before and after the real edits.

Invariant: a user cannot confirm a guess of a hidden value by sending it in the request. The list is the same for a
right and a wrong guess.
"""

from collections.abc import Iterator, Sequence
from typing import Final, Literal

from balancer.config import model
from balancer.diagnosis.explaining.explanation import FieldChange
from balancer.diagnosis.explaining.secrecy import Secrecy
from balancer.protocols.http1.forwarding import Edit
from balancer.routing.host_edits import name_for

NEW_ID: Final = b"(a new ID)"
"""A placeholder for the X-Request-Id that a worker would create."""

_OF_BACKEND: Final = b"of-the-backend"  # a placeholder for any value in the response of a backend
_MADE_PRIVATE: Final = f"{_OF_BACKEND.decode()}, private"  # its Cache-Control behind a login

type Fields = dict[str, tuple[str, list[str]]]
"""Maps the lower-case name of each field to its name as written, and its values."""


class FieldChanges:
    """The header changes for one request to `host`. `route` is None if the request has no route."""

    def __init__(self, listener: model.Listener, route: model.Route | None, host: bytes, secrecy: Secrecy) -> None:
        name = name_for(listener.hosts, host.decode("latin-1"))
        of_host = None if name is None else listener.hosts[name]
        parts = (listener.headers, of_host, None if route is None else route.headers)
        self._request = [part.request for part in parts if part is not None]
        self._response = [part.response for part in parts if part is not None]
        if route is not None and isinstance(route.action, model.RespondAction):
            self._response.append(model.HeaderEdits(add=route.action.headers))
        self._secrecy = secrecy

    def of_request(self, received: bytes, sent: bytes) -> list[FieldChange]:
        """Compare the head that the client sends with the head that the backend gets."""
        replaced = {name.lower() for edits in self._request for name in (*edits.set, *edits.remove)}
        before, after = _fields(received), _fields(sent)
        changes = [FieldChange("remove", name) for key, (name, _) in before.items() if key not in after]
        for key, (name, values) in after.items():
            old = before[key][1] if key in before and key not in replaced else []
            kept = len(old) if values[: len(old)] == old else 0
            changes += self._written("add" if kept else "set", name, values[kept:], self._request)
        return changes

    def of_response(self, edit: Edit | None) -> list[FieldChange]:
        """Return what `edit` does to any response of a backend or a file."""
        if edit is None:
            return []
        written = _fields(edit(b""))
        names = {name.lower(): name for edits in self._response for name in (*edits.remove, *edits.set)}
        probe = b"".join(b"\r\n%b: %b" % (key.encode("ascii"), _OF_BACKEND) for key in names | written)
        after = _fields(edit(probe))
        kept = {key for key, (_, values) in after.items() if _OF_BACKEND.decode() in values[0]}
        changes = [FieldChange("remove", name) for key, name in names.items() if key not in kept | written.keys()]
        for key, (name, values) in written.items():
            # The backend's unchanged field has displaced one line. CORS merges its Vary with that field instead.
            if key in kept and _OF_BACKEND.decode() in after[key][1] and len(after[key][1]) <= len(values):
                changes += self._written("default", name, values, self._response)
            elif key in kept and after[key][1] == [_MADE_PRIVATE] and self._has_default(key):
                configured = [value.removesuffix(", private") for value in values]
                changes += self._written("default", name, configured, self._response)
                if configured != values:
                    changes.append(FieldChange("add", name, "private"))
            else:
                changes += self._written("add" if key in kept else "set", name, values, self._response)
        return changes

    def _has_default(self, key: str) -> bool:
        return any(name.lower() == key for edits in self._response for name in edits.default)

    def of_own_response(self, fields: bytes) -> list[FieldChange]:
        """Return the `fields` of a response that the balancer writes itself. Each line ends with CRLF."""
        found = _fields(b"\r\n" + fields).values()
        return [change for name, values in found for change in self._written("set", name, values, self._response)]

    def _written(
        self,
        first: Literal["set", "add", "default"],
        name: str,
        values: Sequence[str],
        edits: Sequence[model.HeaderEdits],
    ) -> Iterator[FieldChange]:
        pairs = (pair for each in edits for pair in (*each.set.items(), *each.add.items(), *each.default.items()))
        visible = all(self._secrecy.shows_field(name, text) for other, text in pairs if other.lower() == name.lower())
        for place, value in enumerate(values):
            yield FieldChange("add" if place else first, name, value if visible else None)


def _fields(lines: bytes) -> Fields:
    """Return the fields that follow the first CRLF."""
    fields: Fields = {}
    for line in filter(None, lines.split(b"\r\n")[1:]):
        name, _, value = line.decode("utf-8", "backslashreplace").partition(":")
        fields.setdefault(name.lower(), (name, []))[1].append(value.strip(" \t"))
    return fields
