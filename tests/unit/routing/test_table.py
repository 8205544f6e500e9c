"""The routing table: order, hosts, methods, cost."""

import pytest

from balancer.config.model import Match
from balancer.errors import ProtocolError
from balancer.routing import table as table_module
from balancer.routing.guards import Guards
from balancer.routing.table import RoutingTable
from tests.support.samples.requests import FakeRequest


def find(routes: list[Match], host: bytes = b"", target: bytes = b"/", method: bytes = b"GET") -> int | None:
    table = RoutingTable((match, index) for index, match in enumerate(routes))
    return table.find(FakeRequest(target, host=host, method=method), "")


def guarded(routes: list[tuple[Match, str]]) -> RoutingTable[str]:
    """Each route has a guard that the others lack."""
    guards = {name: Guards(name=name, match=match, checks=(name,)) for match, name in routes}
    return RoutingTable(routes, guards_of=guards.__getitem__)


def test_the_first_matching_route_in_the_order_of_the_file_wins() -> None:
    routes = [Match(path_prefix="/a"), Match(hosts=("h",)), Match(hosts=("*.h",), path="/b"), Match()]
    assert find(routes, b"h", b"/a/x") == 0
    assert find(routes, b"h", b"/c") == 1
    assert find(routes, b"x.h", b"/b") == 2
    assert find(routes, b"x.h", b"/c") == 3
    assert find(routes, b"", b"/c") == 3


def test_the_table_returns_none_without_a_matching_route() -> None:
    assert find([]) is None
    assert find([Match(hosts=("h",))], b"other") is None
    assert find([Match(path="/a")], b"h", b"/b") is None


@pytest.mark.parametrize(
    ("host", "taken"),
    [
        (b"a.example.com", True),
        (b"a.b.example.com", True),
        (b"example.com", False),
        (b".example.com", False),
        (b"aexample.com", False),
        (b"a.example.org", False),
        (b"example.com.evil", False),
        (b"com", False),
        (b"", False),
    ],
)
def test_a_wildcard_matches_all_names_below_a_domain_but_not_the_domain(host: bytes, taken: bool) -> None:
    assert (find([Match(hosts=("*.example.com",))], host) == 0) is taken


def test_an_exact_host_does_not_hide_wildcards_and_routes_for_all_hosts() -> None:
    routes = [
        Match(hosts=("*.b.c",), path="/1"),
        Match(hosts=("a.b.c",), path="/2"),
        Match(hosts=("*.c", "a.b.c"), path="/3"),
        Match(path="/4"),
    ]
    for index in range(4):
        assert find(routes, b"a.b.c", b"/%d" % (index + 1)) == index
    assert find(routes, b"z.c", b"/3") == 2
    assert find(routes, b"z.c", b"/1") is None


def test_a_first_route_for_all_requests_is_found_without_reading_the_request() -> None:
    class Untouchable:
        def __getattr__(self, name: str) -> object:
            raise AssertionError(name)

    table: RoutingTable[str] = RoutingTable([(Match(path_prefix="/"), "all"), (Match(path="/a"), "never")])
    assert table.find(Untouchable(), "") == "all"


def test_the_path_is_not_read_if_the_host_alone_decides() -> None:
    table = RoutingTable([(Match(hosts=("h",)), 0), (Match(path="/a"), 1)])
    request = FakeRequest(host=b"h")
    assert table.find(request, "") == 0
    assert request.touched == set()


@pytest.mark.parametrize(
    "target",
    [
        b"/admin%2Fx",
        b"/admin%5cx",
        b"/a;b/..%2Fadmin",
        b"/..;/admin/x",
        b"/admin/x%2Fy/../../users",
        b"/admin//../users",
        b"/a/;x/../admin",
    ],
)
def test_a_path_is_refused_if_a_backend_could_read_it_as_a_path_of_another_route(target: bytes) -> None:
    routes = [(Match(path_prefix="/admin"), "denied"), (Match(), "all")]
    with pytest.raises(ProtocolError, match="its path has route all, and route denied"):
        guarded(routes).find(FakeRequest(target), "")
    assert RoutingTable(routes).find(FakeRequest(target), "") == "all"


@pytest.mark.parametrize("strict", [True, False])
def test_parameters_in_a_path_do_not_change_its_route(strict: bool) -> None:
    routes = [(Match(path_prefix="/admin"), "denied"), (Match(path="/login"), "login"), (Match(), "all")]
    table = guarded(routes) if strict else RoutingTable(routes)
    assert table.find(FakeRequest(b"/login;jsessionid=1A2B?next=/"), "") == "login"
    assert table.find(FakeRequest(b"/admin;a=b"), "") == "denied"
    assert table.find(FakeRequest(b"/admin;a=b/users;c"), "") == "denied"


def test_a_condition_for_path_parameters_does_not_bypass_other_routes() -> None:
    routes = [(Match(path="/map;v=1"), "old"), (Match(path_prefix="/map"), "map"), (Match(), "all")]
    assert RoutingTable(routes).find(FakeRequest(b"/map;v=1"), "") == "old"
    assert RoutingTable(routes).find(FakeRequest(b"/map;v=2"), "") == "map"
    with pytest.raises(ProtocolError, match="route old, and route map"):
        guarded(routes).find(FakeRequest(b"/map;v=1"), "")


def test_an_ambiguous_path_is_accepted_if_all_readings_have_the_same_route() -> None:
    table = guarded([(Match(path_prefix="/projects"), "projects"), (Match(), "all")])
    assert table.find(FakeRequest(b"/projects/group%2Fname;v=1"), "") == "projects"
    assert table.find(FakeRequest(b"/map/@52.5,13.4;z=3"), "") == "all"


def test_a_path_with_too_many_readings_is_refused() -> None:
    table = guarded([(Match(path_prefix="/admin"), "denied"), (Match(), "all")])
    assert table.find(FakeRequest(b"/a;b" * 256), "") == "all"
    with pytest.raises(ProtocolError, match="256 slashes"):
        table.find(FakeRequest(b"/a;b" * 257), "")


def test_a_route_for_get_also_takes_head_requests() -> None:
    routes = [Match(methods=("GET",)), Match(methods=("POST", "PUT"))]
    assert find(routes, method=b"GET") == 0
    assert find(routes, method=b"HEAD") == 0
    assert find(routes, method=b"PUT") == 1
    assert find(routes, method=b"get") is None
    assert find(routes, method=b"DELETE") is None


def test_allowed_methods_are_those_of_routes_that_match_except_for_the_method() -> None:
    table = RoutingTable(
        [
            (Match(path="/a", methods=("GET",)), 0),
            (Match(path="/a", methods=("PUT",)), 1),
            (Match(path="/b", methods=("POST",)), 2),
            (Match(hosts=("h",), methods=("PATCH",)), 3),
        ]
    )
    request = FakeRequest(b"/a", method=b"DELETE")
    assert table.find(request, "") is None
    assert table.allowed_methods(request, "") == (b"GET", b"HEAD", b"PUT")
    assert table.allowed_methods(FakeRequest(b"/a", method=b"DELETE", host=b"h"), "") == (
        b"GET",
        b"HEAD",
        b"PATCH",
        b"PUT",
    )
    assert table.allowed_methods(FakeRequest(b"/c", method=b"DELETE"), "") == ()


def test_conditions_can_use_the_address_of_the_client() -> None:
    table = RoutingTable([(Match(client=("10.0.0.0/8",)), "inside"), (Match(), "outside")])
    assert table.find(FakeRequest(), "10.0.0.1") == "inside"
    assert table.find(FakeRequest(), "192.0.2.1") == "outside"


def test_a_route_added_after_a_lookup_is_found() -> None:
    table: RoutingTable[int] = RoutingTable([(Match(hosts=("h",), path="/a"), 0)])
    assert table.find(FakeRequest(b"/b", host=b"h"), "") is None
    table.add(Match(hosts=("h",)), 1)
    assert table.find(FakeRequest(b"/b", host=b"h"), "") == 1


def test_unknown_hosts_are_not_kept_in_memory() -> None:
    table = RoutingTable([(Match(hosts=("*.h", "x.h")), 0), (Match(path="/a"), 1)])
    for number in range(50):
        assert table.find(FakeRequest(host=b"n%d.h" % number), "") == 0
        assert table.find(FakeRequest(host=b"n%d" % number), "") is None
    assert set(table._merged) == set()
    assert set(table._merged_below) == {b"h", b""}


def test_the_index_of_routes_for_all_hosts_is_made_once() -> None:
    """A request for one host must not push out the index for another one."""
    hosts = ["a.test", "b.test", "*.c.test"]
    routes = [(Match(hosts=(host,), path="/own"), host) for host in hosts]
    common = [(Match(path_prefix=f"/p{number}"), number) for number in range(100)]
    table = RoutingTable([*routes, *common])
    for host in (b"a.test", b"b.test", b"x.c.test", b"other.test", b""):
        assert table.find(FakeRequest(b"/p99/x", host=host), "") == 99
    assert [len(part.entries) for part in table._parts.values() if len(part.entries) > 1] == [100]
    assert table._merged_size < 10
    assert table.find(FakeRequest(b"/own", host=b"x.c.test"), "") == "*.c.test"


def test_merged_lists_are_dropped_when_they_would_grow_too_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_module, "MERGED_ENTRIES_MAX", 10)
    hosts = [f"h{number}" for number in range(20)]
    routes = [(Match(hosts=(host,), path="/own"), host) for host in hosts]
    table = RoutingTable([*routes, (Match(path="/1"), "one"), (Match(path="/2"), "two")])
    for _ in range(2):
        for host in hosts:
            assert table.find(FakeRequest(b"/own", host=host.encode()), "") == host
            assert table.find(FakeRequest(b"/2", host=host.encode()), "") == "two"
            assert sum(each.size for each in table._merged.values()) <= 10


def test_the_allow_field_includes_methods_of_alternatives_and_exceptions() -> None:
    def allowed(match: Match, method: bytes = b"PUT", **fields: bytes) -> list[bytes]:
        table = RoutingTable([(match, 0)])
        request = FakeRequest(method=method, fields={name.encode(): [value] for name, value in fields.items()})
        assert table.find(request, "") is None
        return list(table.allowed_methods(request, ""))

    either = Match(any=((Match(methods=("GET", "BAN")), Match(headers={"x": "1"})),))
    assert allowed(either) == [b"BAN", b"GET", b"HEAD"]
    assert allowed(Match(methods=("GET", "POST"), none=(Match(methods=("GET",)),)), b"HEAD") == [b"POST"]
    assert allowed(Match(none=(Match(methods=("GET", "PUT")),))) == [b"DELETE", b"OPTIONS", b"PATCH", b"POST"]
    assert allowed(Match(path="/x", any=((Match(methods=("GET",)),),))) == []


def test_a_path_that_a_backend_may_read_as_an_excluded_path_is_refused() -> None:
    table = guarded([(Match(none=(Match(path_prefix="/admin"),)), "open")])
    assert table.find(FakeRequest(b"/x"), "") == "open"
    for target in (b"/admin%2Fx", b"/x/..;/admin"):
        with pytest.raises(ProtocolError):
            table.find(FakeRequest(target), "")


def test_routes_without_a_path_condition_keep_their_order_in_a_long_list() -> None:
    """Long lists have an index by the beginning of the path, in which such routes have no place."""
    paths = [Match(path_prefix=f"/{number}") for number in range(table_module.INDEXED_FROM)]
    routes = [Match(methods=("PUT",)), *paths, Match(methods=("POST",)), Match(path_prefix="/last"), Match()]
    post, last, rest = range(len(routes) - 3, len(routes))
    assert find(routes, target=b"/0", method=b"PUT") == 0
    assert find(routes, target=b"/0", method=b"POST") == 1
    assert find(routes, target=b"/last", method=b"POST") == post
    assert find(routes, target=b"/last") == last
    assert find(routes, target=b"/none") == rest
