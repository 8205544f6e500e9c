"""Detection of unreachable routes: simple cases are found, and no reachable route is reported."""

from dataclasses import dataclass
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.checks import unreachable_routes
from balancer.config.checks.unreachable_routes import covers, first_covers
from balancer.config.guarded_paths.probes import below_prefix
from balancer.config.model import Match
from tests.support.running.tiers import examples

PREFIXES = (Match(path_prefix="/a"), Match(path_prefix="/b"))


@pytest.mark.parametrize(
    ("above", "below"),
    [
        (Match(), Match()),
        (Match(), Match(hosts=("a.b",), path="/x", methods=("GET",), headers={"a": "1"}, client=("10.0.0.0/8",))),
        (Match(hosts=("*.b",)), Match(hosts=("a.b", "*.a.b"))),
        (Match(hosts=("*.b",)), Match(hosts=("*.b",))),
        (Match(hosts=("a", "b")), Match(hosts=("b",))),
        (Match(path_prefix="/"), Match(path="/x")),
        (Match(path_prefix="/a"), Match(path_prefix="/a/b")),
        (Match(path_prefix="/a"), Match(path="/a")),
        (Match(path_prefix="/a/"), Match(path_prefix="/a/b")),
        (Match(path_prefix="/a"), Match(path_prefix="/a", path_regex=".*x")),
        (Match(path="/a"), Match(path="/a", methods=("GET",))),
        (Match(path_regex="/x.*"), Match(path_regex="/x.*")),
        (Match(methods=("GET", "POST")), Match(methods=("POST", "HEAD"))),
        (Match(headers={"x": "*"}), Match(headers={"x": "1", "y": "2"})),
        (Match(query={"x": "1"}), Match(query={"x": "1"})),
        (Match(client=("10.0.0.0/8",)), Match(client=("10.1.0.0/16", "10.2.0.1/32"))),
        (Match(cookies={"a": "*"}), Match(cookies={"a": "1"})),
        (Match(headers_regex={"a": "x.*"}), Match(headers_regex={"a": "x.*"}, query={"b": "1"})),
        (Match(any=(PREFIXES,)), Match(path="/a/x")),
        (Match(any=(PREFIXES,)), Match(any=((Match(path="/b"), Match(path_prefix="/a/x")),))),
        (Match(path_prefix="/a"), Match(any=((Match(path="/a"), Match(path="/a/x")),))),
        (Match(path="/a", none=(Match(methods=("GET",)),)), Match(path="/a", none=(Match(methods=("GET", "PUT")),))),
    ],
)
def test_a_wider_route_covers_a_narrower_one(above: Match, below: Match) -> None:
    assert covers(above, below)
    assert first_covers([("above", above), ("below", below)]) == {"below": "above"}


@pytest.mark.parametrize(
    ("above", "below"),
    [
        (Match(hosts=("a",)), Match()),
        (Match(hosts=("*.b",)), Match(hosts=("b",))),
        (Match(hosts=("*.b",)), Match(hosts=("a.b", "c"))),
        (Match(hosts=("*.b",)), Match(hosts=("ab",))),
        (Match(path="/a"), Match(path_prefix="/a")),
        (Match(path_prefix="/a"), Match(path_prefix="/ab")),
        (Match(path_prefix="/a/"), Match(path="/a")),
        (Match(path_prefix="/a/"), Match(path_prefix="/a")),
        (Match(path_prefix="/a"), Match(path_regex="/a/.*")),
        (Match(path_regex="/a.*"), Match(path_prefix="/a")),
        (Match(methods=("GET",)), Match()),
        (Match(methods=("HEAD",)), Match(methods=("GET",))),
        (Match(headers={"x": "1"}), Match(headers={"x": "*"})),
        (Match(headers={"x": "1"}), Match(query={"x": "1"})),
        (Match(client=("10.0.0.0/8",)), Match(client=("10.0.0.0/8", "11.0.0.0/8"))),
        (Match(client=("::/0",)), Match(client=("10.0.0.0/8",))),
        (Match(client=("10.0.0.0/8",)), Match()),
        (Match(headers_regex={"a": "x.*"}), Match(headers={"a": "*"})),
        (Match(any=(PREFIXES,)), Match(path="/c")),
        (Match(path="/a"), Match(any=((Match(path="/a"), Match(path="/b")),))),
        (Match(none=(Match(path="/a"),)), Match()),
        (Match(none=(Match(path_prefix="/a"),)), Match(none=(Match(path="/a"),))),
    ],
)
def test_a_route_that_matches_fewer_requests_does_not_cover_another(above: Match, below: Match) -> None:
    assert not covers(above, below)
    assert first_covers([("above", above), ("below", below)]) == {}


def test_the_first_route_that_covers_a_later_route_is_returned() -> None:
    routes = [("a", Match(path_prefix="/x")), ("b", Match()), ("c", Match(path="/x/y")), ("d", Match(path="/z"))]
    assert first_covers(routes) == {"c": "a", "d": "b"}


def test_the_search_for_unreachable_routes_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unreachable_routes, "COMPARISONS_MAX", 10)
    routes = [(f"r{index}", Match(headers={"x": str(index)})) for index in range(100)]
    assert first_covers([*routes, ("last", Match(headers={"x": "0"}))]) == {}


@dataclass
class Request:
    """The parts of a request that conditions test."""

    host: str
    path: str
    method: str


HOSTS = ["a.b", "c.a.b", "b"]
PATHS = ["/", "/x", "/x/", "/x/y", "/xy"]
METHODS = ["GET", "HEAD", "POST"]
REQUESTS = [Request(*parts) for parts in product(HOSTS, PATHS, METHODS)]


def meets(match: Match, request: Request) -> bool:
    """Whether `request` meets the conditions. This simple code is independent of the tested code."""
    host = not match.hosts or any(
        request.host == pattern or (pattern[0] == "*" and request.host.endswith(pattern[1:])) for pattern in match.hosts
    )
    prefix = match.path_prefix
    path = match.path is None or match.path == request.path
    if prefix is not None:
        path = path and (prefix == request.path or f"{request.path}/".startswith(f"{prefix.rstrip('/')}/"))
        if prefix == "/x/":
            path = path and request.path != "/x"
        if prefix.endswith("*"):
            path = request.path.startswith(prefix[:-1]) and match.path in (None, request.path)
    methods = {*match.methods, "HEAD"} if "GET" in match.methods else match.methods
    return (
        host
        and path
        and (not match.methods or request.method in methods)
        and all(any(meets(part, request) for part in group) for group in match.any)
        and not any(meets(part, request) for part in match.none)
    )


PARTS = (
    *(Match(path_prefix=path) for path in ("/", "/x", "/x/y")),
    *(Match(hosts=(host,)) for host in ("a.b", "*.b")),
    *(Match(methods=(method,)) for method in METHODS),
    Match(path="/x", methods=("GET",)),
    Match(any=((Match(path="/x"), Match(hosts=("b",))),), none=(Match(methods=("HEAD",)),)),
)
SOME_PARTS = st.lists(st.sampled_from(PARTS), min_size=1, max_size=2).map(tuple)
MATCHES = st.builds(
    Match,
    hosts=st.lists(st.sampled_from([*HOSTS, "*.b", "*.a.b"]), max_size=2).map(tuple),
    path=st.none() | st.sampled_from(PATHS),
    path_prefix=st.none() | st.sampled_from(["/", "/x", "/x/", "/x/y", "/*", "/x*"]),
    methods=st.lists(st.sampled_from(METHODS), max_size=2).map(tuple),
    any=st.lists(SOME_PARTS, max_size=2).map(tuple),
    none=st.just(()) | SOME_PARTS,
)


@pytest.mark.ci
@examples(300, small=100)
@given(st.lists(MATCHES, min_size=2, max_size=6))
def test_a_route_that_is_reported_as_unreachable_gets_no_request(matches: list[Match]) -> None:
    routes = [(f"r{index}", match) for index, match in enumerate(matches)]
    unreachable = first_covers(routes)
    for request in REQUESTS:
        taken = next((name for name, match in routes if meets(match, request)), None)
        assert taken not in unreachable


def test_a_path_prefix_covers_only_whole_segments() -> None:
    assert below_prefix("/", "/anything")
    assert not below_prefix("/a", "/ab")
    assert below_prefix("/a*", "/ab")
