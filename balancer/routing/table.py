"""The routing table. The first route whose conditions are all true gets the request."""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from balancer.config.model import Match
from balancer.protocols.http1.message import ALLOW, RequestHead
from balancer.routing.case_guards import add_spellings, follow_case, guards_in_any_case
from balancer.routing.condition import Condition, Request
from balancer.routing.guards import Guards
from balancer.routing.letter_case import CaseSpellings
from balancer.routing.match import compile_beside_paths, compile_methods, compile_paths, needs_values, parts_of
from balancer.routing.method_guards import check_unknown_method, may_test_method
from balancer.routing.path_beginnings import ANY, ByBeginning, beginnings
from balancer.routing.path_guards import check_readings

# The cached route lists of all hosts together may have this many entries, 8 bytes each. This is enough for 10,000 hosts
# if 25 routes apply to all hosts.
MERGED_ENTRIES_MAX: Final = 262_144
INDEXED_FROM: Final = 32
"""With at least this many candidate routes, an index of their paths is faster than trying the routes one by one."""
_USUAL: Final = frozenset(ALLOW.split(b", "))


class _Entry[T]:
    """One route. `order` is its position in the list of all routes."""

    __slots__ = ("beginnings", "conditions", "hosts", "inner_methods", "methods", "order", "paths", "target")

    def __init__(self, order: int, match: Match, target: T) -> None:
        self.order = order
        self.target = target
        self.hosts = match.hosts
        self.methods = compile_methods(match.methods)
        self.paths = compile_paths(match.path, match.path_prefix, match.path_regex)
        self.conditions: tuple[Condition, ...] = compile_beside_paths(match)
        self.inner_methods = _inner_methods(match)  # the methods in `any` and `not`
        self.beginnings = beginnings(match)  # the beginnings of its paths

    @property
    def takes_all(self) -> bool:
        return self.methods is None and not self.paths and not self.conditions

    def allowed(self, request: Request, client: str) -> Collection[bytes]:
        """Return the methods that would make this request match the route. Empty if the route does not test methods."""
        if self.inner_methods:
            methods = self.methods or _USUAL | self.inner_methods
            return [method for method in methods if self._holds(request.with_method(method), client)]
        return self.methods if self.methods is not None and self._holds(request, client) else ()

    def _holds(self, request: Request, client: str) -> bool:
        return all(test.holds(request, client) for test in self.paths) and self.meets_conditions(request, client)

    def meets_conditions(self, request: Request, client: str) -> bool:
        return all(condition(request, client) for condition in self.conditions)


class _Candidates[T]:
    """Routes that may take requests for a host, in order. A long list has an index of its paths.

    If `parts` are given, the candidates of all parts are used.
    """

    __slots__ = ("_by_beginning", "_first", "_others", "_parts", "entries")

    def __init__(self, entries: list[_Entry[T]], parts: tuple[_Candidates[T], ...] = ()) -> None:
        self.entries = entries
        self._parts = parts
        self._first: list[_Entry[T]] = entries  # tried one after the other, before the path is read
        self._others: list[_Entry[T]] = []  # later routes whose paths can begin with anything
        self._by_beginning: ByBeginning | None = None
        if len(entries) < INDEXED_FROM:
            return
        count = next((place for place, entry in enumerate(entries) if entry.beginnings != ANY), len(entries))
        self._first = entries[:count]
        self._others = [entry for entry in entries[count:] if entry.beginnings == ANY]
        places: dict[bytes, list[int]] = {}
        for place in range(count, len(entries)):
            for text in entries[place].beginnings - ANY:
                places.setdefault(text, []).append(place)
        self._by_beginning = ByBeginning(places)

    @property
    def all(self) -> list[_Entry[T]]:
        return [*self.entries, *(entry for part in self._parts for entry in part.entries)]

    @property
    def size(self) -> int:
        """The number of references in this object. Its parts are not counted, because the table keeps them anyway."""
        return len(self.entries) + len(self._parts)

    def find(self, request: Request, client: str) -> _Entry[T] | None:
        found = _first(self._first, request, client)
        if found is not None:
            return found
        if self._by_beginning is not None:
            found = _first([self.entries[place] for place in self._by_beginning.of(request.path)], request, client)
            others = self._others
            if found is not None:
                others = others[: bisect_left(others, found.order, key=_order)]
            return _first(others, request, client) or found
        for part in self._parts:
            other = part.find(request, client)
            if other is not None and (found is None or other.order < found.order):
                found = other
        return found


class RoutingTable[T]:
    """Routes in order of priority, each with its target.

    A lookup costs O(labels + routes), for any number of hosts. `labels` is the number of labels in the requested host,
    but at most the number of labels in the longest wildcard. `routes` is the number of routes that may apply to this
    host, and whose paths begin like the path of the request.

    Exact names and the parent domains of wildcards are keys of dictionaries. At the first request for a host, all
    routes that may apply to this host are merged into one list, which is cached. Only configured names become keys,
    never names that clients invent.

    If `needs_values` is true, some conditions test texts with values of the request. Requests must then be objects of
    the type RequestValues.
    """

    __slots__ = (
        "_all",
        "_cases",
        "_count",
        "_exact",
        "_for_all_hosts",
        "_guards_of",
        "_labels_max",
        "_merged",
        "_merged_below",
        "_merged_size",
        "_parts",
        "_strict",
        "_tests_methods",
        "_wild",
        "needs_values",
    )

    def __init__(
        self,
        routes: Iterable[tuple[Match, T]] = (),
        *,
        guards_of: Callable[[T], Guards] | None = None,
        strict: bool = True,
    ) -> None:
        self._strict = strict
        self._tests_methods = False
        self._cases = CaseSpellings()
        self._guards_of = guards_of
        self._all: _Entry[T] | None = None  # the first route, if it takes all requests
        self._exact: dict[bytes, list[_Entry[T]]] = {}
        self._wild: dict[bytes, list[_Entry[T]]] = {}  # by the part after "*."
        self._labels_max = 0  # the highest number of labels in the keys of _wild
        self._for_all_hosts: list[_Entry[T]] = []
        self._merged: dict[bytes, _Candidates[T]] = {}  # by exact host
        self._merged_below: dict[bytes, _Candidates[T]] = {}  # by the longest key of _wild that covers the host
        self._merged_size = 0
        self._parts: dict[
            bytes, _Candidates[T]
        ] = {}  # long lists, by host, "*." with the parent domain, or b"" for all
        self._count = 0
        self.needs_values = False
        for match, target in routes:
            self.add(match, target)

    def add(self, match: Match, target: T) -> None:
        """Add a route with the lowest priority. Used to build a long table in steps, before the first request.

        Raises ProtocolError, ValueError or re.error for conditions that validation does not allow.
        """
        entry = _Entry(self._count, match, target)
        self._count += 1
        self._tests_methods = self._tests_methods or may_test_method(match)
        self.needs_values = self.needs_values or needs_values(match)
        if self._guards_of is not None and self._strict:
            add_spellings(self._cases, self._guards_of(target))
        self._merged.clear()
        self._merged_below.clear()
        self._merged_size = 0
        self._parts.clear()
        if not entry.hosts:
            self._for_all_hosts.append(entry)
            if entry.order == 0 and entry.takes_all:
                self._all = entry
        for host in entry.hosts:
            name = host.encode("utf-8")
            if name.startswith(b"*."):
                self._wild.setdefault(name[2:], []).append(entry)
                self._labels_max = max(self._labels_max, name.count(b"."))
            else:
                self._exact.setdefault(name, []).append(entry)

    def find(self, request: Request, client: str) -> T | None:
        """Return the target of the first matching route, or None. `client` is the client's address as text.

        Raises ProtocolError if a route needs the path and the path cannot be normalised. With `guards_of`, it also
        does so for `method_guards`, and if it is `strict`, for `case_guards` and `path_guards`.
        """
        if self._all is not None:
            return self._all.target
        host = _host_of(request)
        candidates = self._merged.get(host)
        if candidates is None:
            candidates = self._candidates(host)
        found = candidates.find(request, client)
        if found is None:
            return None
        if self._guards_of is None:
            return found.target
        if self._cases.is_used:
            others = self._cases.of(_tested_path_of(request))
            if others and (path := follow_case(request, client, self._guards_of(found.target), others, self._exactly)):
                found = candidates.find(request.with_path(path), client) or found
        if self._strict and _unusual_path_of(request):
            check_readings(request, client, self._guards_of(found.target), self._guards_for)
        if self._tests_methods and request.has_unknown_method:
            check_unknown_method(request, client, self._guards_of(found.target), self._guards_for)
        return found.target

    def _guards_for(self, request: Request, client: str) -> Guards | None:
        return guards_in_any_case(request, client, self._cases, self._exactly)

    def _exactly(self, request: Request, client: str) -> Guards | None:
        found = self._candidates(request.host).find(request, client)
        return None if found is None or self._guards_of is None else self._guards_of(found.target)

    def allowed_methods(self, request: Request, client: str) -> tuple[bytes, ...]:
        """Return the sorted methods that would make this request match a route. Used for the Allow field of a 405."""
        methods: set[bytes] = set()
        for entry in self._candidates(request.host).all:
            methods.update(entry.allowed(request, client))
        return tuple(sorted(methods))

    def _candidates(self, host: bytes) -> _Candidates[T]:
        parents = self._wild_parents(host)
        if host in self._exact:
            known, key = self._merged, host
        else:
            known, key = self._merged_below, parents[0] if parents else b""
        merged = known.get(key)
        if merged is None:
            merged = self._merge(host, parents)
            self._remember(known, key, merged)
        return merged

    def _remember(self, known: dict[bytes, _Candidates[T]], key: bytes, merged: _Candidates[T]) -> None:
        self._merged_size += merged.size
        if self._merged_size > MERGED_ENTRIES_MAX:
            self._merged.clear()
            self._merged_below.clear()
            self._merged_size = merged.size
        known[key] = merged

    def _wild_parents(self, host: bytes) -> Sequence[bytes]:
        """Return the keys of _wild that cover `host`, the longest first. All are suffixes of the longest key."""
        if not self._wild:
            return ()
        labels = host.rsplit(b".", self._labels_max)
        if not labels[0]:
            return ()  # the name begins with a dot, so the star would match nothing
        tails = (b".".join(labels[start:]) for start in range(1, len(labels)))
        return [tail for tail in tails if tail in self._wild]

    def _merge(self, host: bytes, parents: Sequence[bytes]) -> _Candidates[T]:
        lists: dict[bytes, list[_Entry[T]]] = {host: self._exact.get(host, [])} if host else {}
        lists.update((b"*." + parent, self._wild[parent]) for parent in parents)
        lists[b""] = self._for_all_hosts
        if sum(map(len, lists.values())) >= INDEXED_FROM:
            return _Candidates([], tuple(self._part(key, entries) for key, entries in lists.items() if entries))
        entries = {entry.order: entry for some in lists.values() for entry in some}
        merged: list[_Entry[T]] = []
        for order in sorted(entries):
            merged.append(entries[order])
            if entries[order].takes_all:
                break  # later routes get no requests
        return _Candidates(merged)

    def _part(self, key: bytes, entries: list[_Entry[T]]) -> _Candidates[T]:
        """Return the candidates of one list. Its index is made once for all hosts."""
        found = self._parts.get(key)
        if found is None:
            found = self._parts[key] = _Candidates(entries)
        return found


def _inner_methods(match: Match) -> frozenset[bytes]:
    """Return the methods that conditions inside `any` and `not` test. The result is empty for almost all routes."""
    found: set[bytes] = set()
    for part in parts_of(match):
        found.update(compile_methods(part.methods) or (), _inner_methods(part))
    return frozenset(found)


def _order[T](entry: _Entry[T]) -> int:
    return entry.order


# Both branches give the same value. Compiled code reads a RequestHead directly, but searches a Protocol by name.


def _host_of(request: Request) -> bytes:
    if isinstance(request, RequestHead):
        return request.host
    return request.host


def _path_of(request: Request) -> bytes:
    if isinstance(request, RequestHead):
        return request.path
    return request.path


def _tested_path_of(request: Request) -> bytes:
    if isinstance(request, RequestHead):
        return request.tested_path
    return request.tested_path


def _unusual_path_of(request: Request) -> bytes:
    if isinstance(request, RequestHead):
        return request.unusual_path
    return request.unusual_path


def _first[T](candidates: list[_Entry[T]], request: Request, client: str) -> _Entry[T] | None:
    """Return the first route that matches. The path is read only if a route needs it, because that can fail."""
    path: bytes | None = None
    for entry in candidates:
        if entry.methods is not None and request.method not in entry.methods:
            continue
        for test in entry.paths:
            if path is None:
                path = _path_of(request)
            if not test.accepts(request.path_with_parameters if test.sees_parameters else path):
                break
        else:
            if entry.meets_conditions(request, client):
                return entry
    return None
