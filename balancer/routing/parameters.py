"""The rule for semicolons in a path, such as `/cart;jsessionid=1` or the file `/a;b.txt`.

Routes are chosen without them, guards also see the whole name (`readings`), and a new URL keeps them. This module has
the last part, for redirects and rewrites alike.
"""

from collections.abc import Callable, Mapping

Captures = Mapping[str, bytes]


def capture_whole(match: Callable[[bytes], Captures | None], path: bytes, bare: Captures) -> tuple[Captures, bytes]:
    """Return the groups of the whole path, as in nginx, and b"". If the pattern allows no parameters, return the `bare`
    groups, which lack them, and the segment for `with_last_parameters`.
    """
    groups = match(path)
    if groups or not bare:
        return groups or bare, b""
    return bare, path[path.rfind(b"/") :]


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
