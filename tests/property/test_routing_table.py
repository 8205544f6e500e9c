"""The routing table finds the same route as a search that tries all routes in order."""

import re

from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.config.model import Match
from balancer.errors import ProtocolError
from balancer.protocols.http1.target import normalise_path
from balancer.routing import table as table_module
from balancer.routing.guards import Guards
from balancer.routing.table import RoutingTable
from tests.support.samples.requests import FakeRequest

UNTIMED = settings(deadline=None)  # the duration of an example depends only on the machine

LABELS = st.sampled_from(["a", "b", "com"])
NAMES = st.lists(LABELS, min_size=1, max_size=4).map(".".join)
HOSTS = st.one_of(NAMES, NAMES.map(lambda name: f"*.{name}"))
PATHS = st.sampled_from([None, "/", "/a", "/a*", "/a/b", "/b"])
METHODS = st.lists(st.sampled_from(["GET", "POST"]), max_size=2, unique=True).map(tuple)
PARTS = (
    *(Match(path_prefix=path) for path in ("/", "/a", "/b")),
    Match(hosts=("a", "*.b")),
    Match(methods=("GET",)),
    Match(methods=("POST",), headers={"x": "1"}),
    Match(any=((Match(path_prefix="/a/b"), Match(client=("10.0.0.0/8",))),), none=(Match(methods=("PUT",)),)),
)
SOME_PARTS = st.lists(st.sampled_from(PARTS), min_size=1, max_size=3).map(tuple)
MATCHES = st.builds(
    Match,
    hosts=st.lists(HOSTS, max_size=3).map(tuple),
    path_prefix=PATHS,
    methods=METHODS,
    path_regex=st.sampled_from([None, None, "/a/.*", "/(a|b).*", ".*"]),
    headers=st.sampled_from([{}, {}, {"x": "1"}, {"x": "*"}]),
    client=st.sampled_from([(), (), ("10.0.0.0/8",)]),
    any=st.just(()) | st.tuples(SOME_PARTS),
    none=st.just(()) | SOME_PARTS,
)
REQUESTS = st.builds(
    FakeRequest,
    st.sampled_from([b"/", b"/a", b"/ab", b"/a/b/c", b"/b?x=1", b"*"]),
    method=st.sampled_from([b"GET", b"HEAD", b"POST", b"PUT"]),
    host=st.one_of(NAMES.map(str.encode), st.sampled_from([b"", b"x", b".com", b"a.com.x"])),
    fields=st.sampled_from([{}, {b"x": [b"1"]}, {b"x": [b"2"]}]),
)


def host_matches(patterns: tuple[str, ...], host: str) -> bool:
    def one(pattern: str) -> bool:
        if pattern.startswith("*."):
            return host.endswith(pattern[1:]) and host != pattern[1:] and not host.startswith(".")
        return host == pattern

    return not patterns or any(map(one, patterns))


def method_matches(methods: tuple[str, ...], method: str) -> bool:
    return not methods or method in methods or (method == "HEAD" and "GET" in methods)


def meets(match: Match, request: FakeRequest, client: str, method: str) -> bool:
    """Whether a request meets the conditions of a route. This is independent of the tested code."""
    path, prefix, wanted = request.path.decode(), match.path_prefix, match.headers.get("x")
    values = request.field(b"x")
    return (
        host_matches(match.hosts, request.host.decode())
        and method_matches(match.methods, method)
        and (prefix in (None, "/") or f"{path}/".startswith(prefix[:-1] if prefix.endswith("*") else f"{prefix}/"))
        and (match.path_regex is None or re.fullmatch(match.path_regex, path) is not None)
        and (wanted is None or (bool(values) if wanted == "*" else wanted.encode() in values))
        and (not match.client or client.startswith("10."))
        and all(any(meets(part, request, client, method) for part in group) for group in match.any)
        and not any(meets(part, request, client, method) for part in match.none)
    )


def names_methods(match: Match) -> bool:
    inner = (*(part for group in match.any for part in group), *match.none)
    return bool(match.methods) or any(map(names_methods, inner))


@given(st.lists(MATCHES, max_size=12), st.lists(REQUESTS, min_size=1, max_size=8), st.sampled_from(["", "10.1.1.1"]))
@UNTIMED
def test_the_table_finds_the_same_route_as_a_search_in_order(
    matches: list[Match], requests: list[FakeRequest], client: str
) -> None:
    table = RoutingTable((match, index) for index, match in enumerate(matches))
    for request in requests:
        method = request.method.decode()
        expected = next((index for index, match in enumerate(matches) if meets(match, request, client, method)), None)
        assert table.find(request, client) == expected
        if expected is None:
            names = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
            near = [match for match in matches if names_methods(match)]
            allowed = [name for name in names if any(meets(match, request, client, name) for match in near)]
            assert table.allowed_methods(request, client) == tuple(name.encode() for name in allowed)


@given(st.lists(MATCHES, max_size=12), st.lists(REQUESTS, min_size=1, max_size=8))
@UNTIMED
def test_a_table_finds_the_same_route_with_and_without_the_path_index(
    matches: list[Match], requests: list[FakeRequest]
) -> None:
    plain = RoutingTable((match, index) for index, match in enumerate(matches))
    before, table_module.INDEXED_FROM = table_module.INDEXED_FROM, 1
    try:
        indexed = RoutingTable((match, index) for index, match in enumerate(matches))
        for request in requests:
            assert indexed.find(request, "10.1.1.1") == plain.find(request, "10.1.1.1")
    finally:
        table_module.INDEXED_FROM = before


SEGMENTS = st.sampled_from([b"", b".", b"..", b"admin", b"a", b"%2e%2e", b"%61dmin", b"admin%2Fa", b"..%2Fadmin"])
PARAMETERS = st.sampled_from([b"", b"", b";", b";x", b";x=1;y", b";x%2F..", b";admin"])
NESTED = st.lists(st.tuples(SEGMENTS, PARAMETERS).map(b"".join), min_size=1, max_size=6).map(
    lambda segments: b"/" + b"/".join(segments)
)


def as_a_servlet_container_reads(path: bytes) -> bytes:
    """Return the path as Tomcat reads it: without parameters, then decoded, then normalised."""
    bare = b"/".join(segment.partition(b";")[0] for segment in path.split(b"/"))
    return normalise_path(bare)


@given(NESTED)
@UNTIMED
def test_no_interpretation_of_a_path_bypasses_a_route_that_denies_it(path: bytes) -> None:
    routes = [(Match(path_prefix="/admin"), "denied"), (Match(), "all")]
    table = RoutingTable(routes, guards_of=lambda name: Guards(checks=(name,)))
    try:
        found = table.find(FakeRequest(path), "")
    except ProtocolError:
        return
    assert (found == "denied") == is_admin(as_a_servlet_container_reads(path))
    assert found == "denied" or not is_admin(normalise_path(path)), "a backend that knows no parameters"


def is_admin(path: bytes) -> bool:
    return path == b"/admin" or path.startswith(b"/admin/")
