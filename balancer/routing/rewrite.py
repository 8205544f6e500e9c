"""The path for the backend if a route removes or replaces a prefix, or builds a new path from a pattern."""

import functools
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from balancer.config.model import Rewrite
from balancer.config.model.value_names import PLACEHOLDER
from balancer.config.schema.path_pattern import capturing_matcher
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import (
    find_dot_segment,
    normalise_path,
    readable_otherwise,
    split_query,
    without_parameters,
)
from balancer.routing.match import normal_pattern
from balancer.routing.parameters import capture_whole, carries_parameters, enclosed, with_last_parameters
from balancer.routing.readings import Reader, readings

# This many pairs of prefixes are remembered. If a configuration has more, some are computed again for each request.
PREFIXES_REMEMBERED: Final = 1024
_CUT_ESCAPE: Final = re.compile(rb"%.?\Z").search
_SLASHES: Final = re.compile(rb"//+")
_LONE_PERCENT: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_LEAVES_FOLDER: Final = re.compile(rb"[/\\]\.\.?(?:[/\\;?#]|\Z)|[\x00-\x1f]").search  # in a decoded path
_OF_FUNCTION: Final = "python."

type Values = Mapping[str, bytes] | None
"""What the function of the route has returned."""


class Rewriter:
    """The `rewrite` of one route. With `strict`, it refuses ambiguous paths, as `rewrite_target` describes.

    If the new path `names_file`, its groups lose `;jsessionid=1`, with which the file would not be found.
    """

    __slots__ = ("_below", "_new_below", "_new_path", "_rewrite", "_strict")

    def __init__(self, rewrite: Rewrite, *, strict: bool, names_file: bool = False) -> None:
        self._rewrite = rewrite
        self._strict = strict
        self._new_path = (
            None if rewrite.to is None else _NewPath(rewrite.regex, rewrite.to, rewrite.must_match, names_file)
        )
        self._below = b""  # the prefix with a slash, if there is one
        self._new_below = b""
        if rewrite.strip_prefix:
            prefix, replacement = normal_prefixes(rewrite.strip_prefix, rewrite.replace_prefix)
            self._below = prefix + b"/"
            self._new_below = replacement + b"/"

    def target(self, target: bytes, values: Values = None) -> bytes:
        """Return the path and the query for the backend. Raises ProtocolError."""
        if self._below:
            target = rewrite_target(self._rewrite, target, strict=self._strict)
        return target if self._new_path is None else self._new_path.target(target, values)

    def target_of(self, head: RequestHead, values: Values = None) -> bytes:
        """Like `target`, and quick for a path that is already normalised."""
        target = head.target
        if not self._below or self._new_path is not None or not target.startswith(self._below):
            return self.target(target, values)
        path = head.path
        is_normal = target.startswith(path) and (len(target) == len(path) or target[len(path)] == ord("?"))
        if not is_normal or readable_otherwise(path):
            return self.target(target)
        return self._new_below + target[len(self._below) :]


class _NewPath:
    """Fills the groups of a pattern, and the values of a function, into a new path.

    Invariant: each adds text only at its own place. It cannot add a dot segment, an escape, a query or a parameter of
    the query, and cannot turn later text into parameters. Groups come from the normalised path, which has only visible
    ASCII characters.
    """

    __slots__ = (
        "_carries_parameters",
        "_has_values",
        "_keeps_query",
        "_matcher",
        "_must_match",
        "_names_file",
        "_path",
        "_query",
        "_sees_parameters",
    )

    def __init__(self, regex: str | None, to: str, must_match: bool, names_file: bool) -> None:
        self._matcher = capturing_matcher(".*" if regex is None else regex)
        self._must_match = must_match
        self._sees_parameters = ";" in (regex or "")
        self._keeps_query = not to.endswith("?")
        path, _, query = to.removesuffix("?").partition("?")
        self._path, self._query = _pieces(path), _pieces(query)
        self._has_values = any(name.startswith(_OF_FUNCTION) for _, name in self._path + self._query)
        groups = [name for _, name in self._path + self._query if not name.startswith(_OF_FUNCTION)]
        self._names_file = names_file
        self._carries_parameters = not names_file and carries_parameters(to, groups)

    def target(self, target: bytes, values: Values) -> bytes:
        raw, own_query = split_query(target)
        if not raw.startswith(b"/"):
            return target  # the target `*` of OPTIONS
        normal = normalise_path(raw)
        has_parameters = b";" in normal and not self._sees_parameters
        groups = self._matcher.groups(without_parameters(normal) if has_parameters else normal)
        if groups is None:
            if self._must_match:
                raise ProtocolError(BAD_REQUEST, "the path matches path_regex only with its parameters")
            return target
        last_segment = b""
        if has_parameters:
            whole, last_segment = capture_whole(self._matcher.groups, normal, groups, carries=self._carries_parameters)
            groups = self._enclosed(whole)
        path = query = b""
        if self._has_values:
            path = self._path_with_values(groups, values)
        else:
            for text, name in self._path:
                path = b"%b%b%b" % (path, text, self._checked(groups.get(name, b"")) if name else b"")
        for text, name in self._query:
            if name.startswith(_OF_FUNCTION):
                query += text + quote(_value(name, values), safe="/:@,").encode("ascii")
            elif text or name:
                query = b"%b%b%b" % (query, text, _for_query(self._checked(groups.get(name, b""))))
        if not path.startswith(b"/"):
            path = b"/" + path
        if last_segment and not self._names_file:
            path = with_last_parameters(path, last_segment)
        if b"//" in path:
            path = _SLASHES.sub(b"/", path)
        if b"." in path and find_dot_segment(path) is not None:
            raise ProtocolError(BAD_REQUEST, "the rewritten path has a segment . or ..")
        if own_query and self._keeps_query:
            query = b"%b&%b" % (query, own_query) if query else own_query
        return b"%b?%b" % (path, query) if query else path

    def _enclosed(self, groups: Mapping[str, bytes]) -> dict[str, bytes]:
        safe = dict(groups)
        rest = b""
        for text, name in reversed(self._path):
            if name in safe:
                safe[name] = enclosed(safe[name], rest)
            filling = b"value" if name.startswith(_OF_FUNCTION) else safe.get(name, b"")
            rest = text + filling + rest
        return safe

    def _path_with_values(self, groups: Mapping[str, bytes], values: Values) -> bytes:
        path = b""
        empty_at = []
        for text, name in self._path:
            path += text
            if not name.startswith(_OF_FUNCTION):
                path += self._checked(groups.get(name, b""))
                continue
            value = _value(name, values)
            if path.endswith(b"/") and not _decoded(value).strip(b"/\\"):
                empty_at.append(len(path))
            else:
                # Escapes stay, because `request.path` has them.
                path += quote(_LONE_PERCENT.sub(b"%25", value), safe="%/:@,!$&'()*+=").encode("ascii")
        # Without its segment, /tenants/{python.id}/{1} would let the client choose the tenant.
        if any(path[at : at + 1] == b"/" for at in empty_at):
            raise ProtocolError(BAD_REQUEST, "a value of the function leaves a segment of the rewritten path empty")
        if _LEAVES_FOLDER(b"/" + _decoded(path)) is not None:
            raise ProtocolError(BAD_REQUEST, "the rewritten path has a segment . or .., or a control character")
        return path

    def _checked(self, group: bytes) -> bytes:
        if b"%" in group and _CUT_ESCAPE(group) is not None:
            raise ProtocolError(BAD_REQUEST, "a group for the rewritten path has half an escape")
        return group


def _value(name: str, values: Values) -> bytes:
    value = None if values is None else values.get(name.removeprefix(_OF_FUNCTION))
    if value is None:
        raise ProtocolError(BAD_REQUEST, f"the rewritten path lacks the value {name}")
    return value


def _decoded(path: bytes) -> bytes:
    """Decode twice, as a backend behind a further proxy does."""
    return unquote_to_bytes(unquote_to_bytes(path))


def _for_query(group: bytes) -> bytes:
    return group if not group or group.isalnum() else quote(group, safe="%/:@,").encode("ascii")


def _pieces(template: str) -> list[tuple[bytes, str]]:
    """Return each fixed text of `template` with the name of the group after it. The last name is ""."""
    pieces, start = [], 0
    for found in PLACEHOLDER.finditer(template):
        if not found["literal"]:
            pieces.append((template[start : found.start()].encode("ascii"), found["name"]))
            start = found.end()
    return [*pieces, (template[start:].encode("ascii"), "")]


def rewrite_target(rewrite: Rewrite, target: bytes, *, strict: bool = False) -> bytes:
    """Remove or replace the prefix of a path. The prefix must end where a segment ends. A path without the prefix is
    not changed.

    The query stays, and the path begins with exactly one slash. The rest of the path usually keeps its original bytes.
    The normalised path is used instead in two cases. First, escapes, dot segments or double slashes may hide the
    prefix. Second, the rest may mean another path when the prefix is gone (`/v1/a/../../v1/b`). So a backend never
    receives a path outside of what the route covers.

    Raises ProtocolError if the path cannot be normalised. With `strict`, also raises ProtocolError if some backends
    would read the result as a path outside of the new prefix, such as `/..;/admin` below `/shop`.
    """
    raw, _ = split_query(target)
    if not raw.startswith(b"/"):
        return target  # the target `*` of OPTIONS
    prefix, replacement = normal_prefixes(rewrite.strip_prefix, rewrite.replace_prefix)
    normal = normalise_path(raw)
    matched = rest_after(prefix, normal)
    if matched is None:
        if b";" not in normal or rest_after(prefix, without_parameters(normal)) is None:
            return target
        path = _behind_parameters(prefix, replacement, normal)
    else:
        rest = rest_after(prefix, raw)
        if rest is None or normalise_path(replacement + rest or b"/") != (replacement + matched or b"/"):
            rest = matched
        path = replacement + rest or b"/"
    if strict and replacement:
        _check_stays_below(replacement, path)
    return path + target[len(raw) :]


def _check_stays_below(prefix: bytes, path: bytes) -> None:
    others = readings(path, Reader.REWRITE)
    if others:
        prefixes = [prefix] + [each.path for each in readings(prefix, Reader.REWRITE)]
        for _, reading in others:
            if all(rest_after(each, reading) is None for each in prefixes):
                raise ProtocolError(
                    BAD_REQUEST, f"read as {ascii(reading)[1:]} the rewritten path leaves {ascii(prefix)[1:]}"
                )


def _behind_parameters(prefix: bytes, replacement: bytes, path: bytes) -> bytes:
    """Replace a prefix whose segments have parameters, and drop the parameters.

    If nothing follows the prefix, the parameters of its last segment stay: `/app;s=1`.
    """
    segments = path.split(b"/")
    size = prefix.count(b"/") + 1
    if len(segments) > size:
        return b"/".join((replacement, *segments[size:]))
    return (replacement or b"/") + b";" + segments[-1].partition(b";")[2]


@functools.lru_cache(maxsize=PREFIXES_REMEMBERED)
def normal_prefixes(strip: str, replace: str) -> tuple[bytes, bytes]:
    """Return both prefixes, normalised and without a slash at the end. `/` becomes b""."""
    return normal_pattern(strip).rstrip(b"/"), normal_pattern(replace).rstrip(b"/") if replace else b""


def rest_after(prefix: bytes, path: bytes) -> bytes | None:
    """Return the part of `path` after `prefix`: b"", or a path with exactly one slash at the start.

    Returns None if `path` does not begin with the prefix.
    """
    if not path.startswith(prefix):
        return None
    rest = path[len(prefix) :]
    if not rest:
        return b""
    return b"/" + rest.lstrip(b"/") if rest.startswith(b"/") else None
