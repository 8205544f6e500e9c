"""Decides whether a file that is served under another path than its own needs the guards of another route.

Such a file is the index of a folder, a page without its extension, a script with PATH_INFO, or a fallback.
Invariant: without a `guarded_path`, `applies` is false for each request. So most files cost no second search.
"""

import re
from collections.abc import Sequence
from functools import cached_property
from itertools import takewhile
from operator import eq
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from balancer.config.model import Match
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.target import SIGNS, normalise_path
from balancer.routing.condition import Condition, Request
from balancer.routing.guards import Guards, only_paths
from balancer.routing.host_edits import name_for
from balancer.routing.match import compile_match, needs_values, parts_of
from balancer.routing.values import RequestValues

PATHS_REMEMBERED: Final = 1024  # for each route; clients can invent the paths of scripts
_BEFORE_PATH_INFO: Final = re.compile(rb"\.php(?=/|%2F)")


def before_rewrite(file: bytes, path: bytes, rewritten: bytes) -> bytes:
    """Return the path by which a client would name `file`, or b"" if the route's rewrite leaves none.

    A request for `path` has become `rewritten`, and has led to `file`. All paths are decoded.
    """
    shared = sum(takewhile(bool, map(eq, rewritten, file, strict=False)))  # the length of their common beginning
    rest = rewritten[shared:]
    return path.removesuffix(rest) + file[shared:] if path.endswith(rest) else b""


class FileGuards:
    """The guards for the files of one route. `routes` has those of a listener in order, with `own` among them."""

    def __init__(self, own: Guards, routes: Sequence[Guards]) -> None:
        self._own = own
        self._routes = routes
        self._known: dict[bytes, bytes] = {}

    @cached_property
    def are_possible(self) -> bool:
        """Whether any path can have further guards. The first use is O(routes)."""
        earlier, later = self._stricter
        return bool(earlier or later)

    def guarded_path(self, file: bytes) -> bytes:
        """Return the decoded path `file` as routes see it, or b"" if no request for it can get further guards."""
        known = self._known.get(file)
        if known is None:
            if len(self._known) >= PATHS_REMEMBERED:
                self._known.clear()
            path = normalise_path(quote(file, safe=b"/" + SIGNS).encode("ascii"))
            request = RequestHead(b"", 0, b"GET", path, 1)
            earlier, later = self._stricter
            conditions = earlier if self._keeps(request) else earlier + later
            known = self._known[file] = path if any(holds(request, "") for holds in conditions) else b""
        return known

    def applies(self, other: Guards, request: RequestValues, path: bytes, *, is_fallback: bool) -> bool:
        """Whether `request` must pass `other`, the guards of its file's own `path`."""
        if not other.exceeds(self._own):
            return False
        # Sites refuse /index.php to everybody, so that each page has only one URL.
        if is_fallback and _refuses_name(other, request, path):
            return False
        is_index = path.startswith(request.path)
        if is_index and not _is_exact(self._own.match):
            return True
        if self._takes_any_script(request.path):
            return True
        # The route has chosen this file. Before a route that covers the request too, it is a deliberate exception.
        return not other.covers(request, request.view.address)

    def _takes_any_script(self, path: bytes) -> bool:
        """Whether `path` has PATH_INFO, and the route ignores the script's name, as in `/secret.php/a.css`."""
        renamed = _BEFORE_PATH_INFO.sub(b"x.php", path, count=1)
        return renamed != path and self._own.covers_path(RequestHead(b"", 0, b"GET", renamed, 1), "")

    def _keeps(self, request: Request) -> bool:
        """Whether the route certainly takes a request again if only its path changes to that of `request`."""
        match = self._own.match
        if not _tests_path(replace(match, path=None, path_prefix=None, path_regex=None)):
            return self._own.covers_path(request, "")
        return replace(match, hosts=(), methods=()) == only_paths(match) and self._own.covers_path(request, "")

    @cached_property
    def _stricter(self) -> tuple[list[Condition], list[Condition]]:
        """The paths of the routes with further guards: those before this route, and those after it."""
        position = next(at for at, each in enumerate(self._routes) if each is self._own)
        # Only a test of the path can decide differently for the file than for the request.
        earlier = [each for each in self._routes[:position] if _tests_path(each.match)]
        later = self._routes[position + 1 :] if _tests_path(self._own.match) else ()
        return self._stricter_paths(earlier), self._stricter_paths(later)

    def _stricter_paths(self, routes: Sequence[Guards]) -> list[Condition]:
        own = self._own
        stricter = [each for each in routes if _overlap(each.match.hosts, own.match.hosts) and each.exceeds(own)]
        return [compile_match(only_paths(match)) for each in stricter for match in each.spellings()]


def _refuses_name(guards: Guards, request: RequestValues, path: bytes) -> bool:
    """Whether `path` is refused for its name alone. A test of `{target}` may have matched the query instead."""
    if not guards.refuses_all:
        return False
    without_query = request.of_head(request.head.with_target(path))
    return not request.query or guards.covers(without_query, request.view.address)


def _tests_path(match: Match) -> bool:
    if match.path or match.path_prefix or match.path_regex:
        return True
    return needs_values(match) or any(map(_tests_path, parts_of(match)))


def _is_exact(match: Match) -> bool:
    return match.path is not None or any(all(map(_is_exact, group)) for group in match.any)


def _overlap(hosts: Sequence[str], others: Sequence[str]) -> bool:
    if not hosts or not others:
        return True
    return any(name_for(hosts, host) for host in others) or any(name_for(others, host) for host in hosts)
