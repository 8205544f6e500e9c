"""The path for the backend if a route removes or replaces a prefix."""

import functools

from balancer.config.model import Rewrite
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.protocols.http1.target import normalise_path, other_readings, split_query, without_parameters
from balancer.routing.match import normal_pattern

# This many pairs of prefixes are remembered. If a configuration has more, some are computed again for each request.
PREFIXES_REMEMBERED = 1024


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
    readings = other_readings(path)
    if readings:
        prefixes = (prefix, *other_readings(prefix))
        for reading in readings:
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
