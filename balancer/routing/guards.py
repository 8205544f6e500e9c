"""What a route demands of its clients, and whether a request would get past the demands of another route.

A backend can see another path or host than the one by which the route was chosen. Invariant: the request then passes
the guards of the route for that path or host too, or it is refused. Hosts are decided here, paths in
`path_guards` and `case_guards`, and files in `file_guards`.
"""

from collections.abc import Callable, Collection, Mapping
from functools import cached_property
from http import HTTPStatus
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from balancer.config.model import LookupTable, Match, RespondAction, Rewrite
from balancer.config.model.value_names import needed_values
from balancer.errors import BAD_REQUEST, ProtocolError
from balancer.routing.condition import Condition
from balancer.routing.host_edits import name_for
from balancer.routing.match import compile_match, parts_of
from balancer.routing.path_beginnings import beginnings
from balancer.routing.spellings import usual_spelling

# How the names of a request's values begin.
_OF_CLIENT: Final = ("client", "user", "claim.", "tls.", "header.", "cookie.")

_PATH_AND_HOST: Final = frozenset(("path", "host", "header.host"))


class Guards(Struct, frozen=True, kw_only=True, dict=True):
    """The guards of one route at one listener."""

    name: str = ""
    match: Match = Match()
    action: object = None
    rewrite: Rewrite | None = None
    checks: tuple[object, ...] = ()  # the settings of its gates
    has_files: bool = False  # the decoded path names a file that is sent or run
    is_personal: bool = False  # a login or a function lets the response depend on the user
    has_allowlist: bool = False  # only some of the visitors behind a cache may get the response
    answers: bool = False  # it has a fixed response or a redirect, so no backend gets its requests
    refuses: bool = False  # that answer keeps clients out
    refuses_all: bool = False  # that refusal tests nothing but path and host

    def checks_more(self, passed: Guards) -> bool:
        return any(check not in passed.checks for check in self.checks)

    def exceeds(self, passed: Guards) -> bool:
        return self.refuses or self.checks_more(passed)

    def replaces_pages_of(self, host: bytes) -> bool:
        """Whether the route has a fixed page for exactly this host, such as "opening soon".

        A redirect or a wildcard does not count: a proxy that rewrites Host reports an alias, whose redirect would loop.
        """
        if not isinstance(self.action, RespondAction) or self.action.internal:
            return False
        return self.action.status < HTTPStatus.MULTIPLE_CHOICES and host.decode("latin-1") in self.match.hosts

    def spellings(self) -> list[Match]:
        """Return the conditions for the routing table. A guard for `/%40admin` also takes `/@admin`."""
        usual = usual_spelling(self.match) if self.checks or self.refuses else self.match
        return [self.match] if usual == self.match else [self.match, usual]

    @cached_property
    def covers(self) -> Condition:
        """Whether the route would get a request if no other route came first."""
        return compile_match(self.match)

    @cached_property
    def covers_path(self) -> Condition:
        return compile_match(only_paths(self.match))

    @cached_property
    def excludes(self) -> Condition:
        """Whether a request is one of the exceptions in `not`."""
        return compile_match(Match(any=(self.match.none,)))

    @cached_property
    def beginnings(self) -> frozenset[bytes]:
        return beginnings(self.match)


def only_paths(match: Match) -> Match:
    """Return a condition that tests only the path, and accepts at least what `match` accepts."""
    groups = tuple(tuple(map(only_paths, group)) for group in match.any)
    return Match(path=match.path, path_prefix=match.path_prefix, path_regex=match.path_regex, any=groups)


def follows_reported_host(host: bytes, own: Guards, other: Guards | None, sites: Collection[str]) -> bool:
    """Whether a request needs the route of the `host` that a proxy reports, in place of the route of its Host.

    `other` are the guards for `host`, and `sites` the hosts that any route names. A refusal of all unknown hosts does
    not count, because a proxy that rewrites Host reports such a name. Raises ProtocolError if neither route has the
    guards of both.
    """
    if own.answers:
        return False
    if other is None or other.refuses:
        return name_for(sites, host.decode("latin-1")) is not None
    if other.replaces_pages_of(host):
        return True
    if not other.checks_more(own):
        return False
    if own.checks_more(other):
        problem = f"Host has route {own.name}, and the reported host {ascii(host)[1:]} route {other.name}"
        raise ProtocolError(BAD_REQUEST, f"{problem}; give one of these routes the guards of both")
    return True


def stops_strangers(own: str, guards_for: Callable[[str], Guards | None]) -> bool:
    """Whether a request of the route `own` would be stopped if its client were in no network.

    `guards_for` routes the request for a client's address.
    """
    try:
        other = guards_for("")
    except ProtocolError:  # another reading of the path has a guard
        return True
    return other is None or (other.name != own and (other.answers or other.is_personal or other.has_allowlist))


def named_hosts(match: Match) -> set[str]:
    return set(match.hosts).union(*map(named_hosts, parts_of(match)))


def depends_on_client(match: Match, maps: Mapping[str, LookupTable]) -> bool:
    own = match.client, match.cookies, match.cookies_regex, match.headers, match.headers_regex
    if any(own) or any(name.startswith(_OF_CLIENT) for name in _values(match, maps) - {"header.host"}):
        return True
    return any(depends_on_client(part, maps) for part in parts_of(match))


def has_only_path_and_host(match: Match, maps: Mapping[str, LookupTable], *, is_negated: bool = False) -> bool:
    """`{target}` counts as the path, except in `not` and in a table, where it may demand a secret parameter."""
    rest = replace(match, hosts=(), path=None, path_prefix=None, path_regex=None)
    if replace(rest, values={}, values_regex={}, any=(), none=()) != Match():
        return False
    names = _values(match, maps) - _PATH_AND_HOST
    if names == {"target"} and not is_negated:
        names.clear()
    if not all(name.startswith("map.") for name in names):
        return False
    parts = parts_of(match)
    return all(has_only_path_and_host(part, maps, is_negated=is_negated or part in match.none) for part in parts)


def _values(match: Match, maps: Mapping[str, LookupTable]) -> set[str]:
    return {name.lower() for text in (*match.values, *match.values_regex) for name in needed_values(text, maps)}
