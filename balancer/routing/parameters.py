"""The rule for semicolons in a path, such as `/cart;jsessionid=1` or the file `/a;b.txt`.

Routes are chosen without them, guards also see the whole name (`readings`), and a new URL keeps them. This module has
the last part, for redirects and rewrites alike.
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Final

from balancer.config.model.value_names import PLACEHOLDER

type Captures = Mapping[str, bytes]
_ASSIGNMENT: Final = re.compile(rb";[^/;=]*=").search  # such as ;jsessionid=1, which is hardly a part of a name
_BEGINS_HOST_OR_QUERY: Final = re.compile(r"\A[^/]*//\Z|[?#]|\{query\}").search
_ENDS_SEGMENT: Final = re.compile(r"[/?#]|\{query\}|\Z").match


def carries_parameters(url: str, groups: Collection[str]) -> bool:
    """Whether each group in the template `url` ends a segment of the path. `/{1}.jsp` and `?id={1}` do not."""
    places = [place for place in PLACEHOLDER.finditer(url) if place["name"] in groups]
    return all(_ENDS_SEGMENT(url, each.end()) and not _BEGINS_HOST_OR_QUERY(url[: each.start()]) for each in places)


def capture_whole(
    match: Callable[[bytes], Captures | None], path: bytes, bare: Captures, *, carries: bool
) -> tuple[Captures, bytes]:
    """Return the groups of the whole path, as in nginx, and b"". If the pattern or the new URL has no place for the
    parameters, return the `bare` groups, which lack them, and the segment for `with_last_parameters`.
    """
    if not bare:  # the pattern has no groups, or it demands parameters
        return match(path) or bare, b""
    groups = match(path) if carries or not _ASSIGNMENT(path) else None
    return (groups, b"") if groups else (bare, path[path.rfind(b"/") :])


def with_last_parameters(new_path: bytes, last_segment: bytes) -> bytes:
    """Parameters belong to their segment, so they return only if that also ends the new path."""
    name, semicolon, parameters = last_segment.partition(b";")
    return new_path + semicolon + parameters if new_path.endswith(name) else new_path


def enclosed(group: bytes, rest: bytes) -> bytes:
    """Escape the semicolons with which a group would change the `rest` of a new path.

    Tomcat would read `{1}.png` with `a.key;` as `a.key`, and `/{1}/a` with `;` as `/a`.
    """
    folders, slash, name = group.rpartition(b"/")
    if not rest or (rest.startswith(b"/") and not name.startswith(b";")):
        return group
    return folders + slash + name.replace(b";", b"%3B")
