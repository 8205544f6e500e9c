"""Conditions of one route."""

import pytest

from balancer.config.model import Match
from balancer.errors import ProtocolError
from balancer.routing.match import compile_conditions, compile_methods, normal_pattern
from tests.support.samples.requests import FakeRequest


def holds(match: Match, target: bytes = b"/", client: str = "", **fields: bytes) -> bool:
    request = FakeRequest(target, fields={name.replace("_", "-").encode(): [value] for name, value in fields.items()})
    return all(condition(request, client) for condition in compile_conditions(match))


@pytest.mark.parametrize(
    ("prefix", "target", "taken"),
    [
        ("/v1", b"/v1", True),
        ("/v1", b"/v1/", True),
        ("/v1", b"/v1/x", True),
        ("/v1", b"/v1?x", True),
        ("/v1", b"/v10", False),
        ("/v1", b"/v", False),
        ("/v1", b"/V1", False),
        ("/v1", b"/x/../v1/y", True),
        ("/v1", b"/%761", True),
        ("/v1", b"/v1%2Fx", False),
        ("/v1/", b"/v1/x", True),
        ("/v1/", b"/v1/", True),
        ("/v1/", b"/v1", False),
        ("/", b"/anything", True),
        ("/", b"*", True),
        ("/v1", b"*", False),
        ("/café", b"/caf%c3%a9/x", True),
        ("/a b", b"/a%20b", True),
        ("/a;v=1", b"/a;v=1", True),
        ("/a;v=1", b"/a;v=1/x", True),
        ("/a;v=1", b"/a;v=10", False),
        ("/a;v=1", b"/a/x", False),
        ("/v1*", b"/v1", True),
        ("/v1*", b"/v10", True),
        ("/v1*", b"/v1/x", True),
        ("/v1*", b"/v", False),
        ("/v1/*", b"/v1", False),
        ("/v1/*", b"/v1/x", True),
        ("/*", b"/anything", True),
        ("/a;v=1*", b"/a;v=10", True),
    ],
)
def test_path_prefix_matches_only_whole_segments(prefix: str, target: bytes, taken: bool) -> None:
    assert holds(Match(path_prefix=prefix), target) is taken


def test_a_path_prefix_of_a_single_slash_matches_every_path() -> None:
    assert compile_conditions(Match(path_prefix="/")) == ()
    assert compile_conditions(Match()) == ()


@pytest.mark.parametrize(
    ("path", "target", "taken"),
    [("/a", b"/a", True), ("/a", b"/a?q", True), ("/a", b"/a/", False), ("/a", b"/./a", True), ("*", b"*", True)],
)
def test_the_condition_path_needs_an_exact_match(path: str, target: bytes, taken: bool) -> None:
    assert holds(Match(path=path), target) is taken


@pytest.mark.parametrize(
    ("regex", "target", "taken"),
    [
        (r"/items/\d+", b"/items/42", True),
        (r"/items/\d+", b"/items/42/x", False),
        (r"/items/\d+", b"/x/items/42", False),
        (r"/a|/b", b"/b", True),
        (r"/a;v=\d", b"/a;v=1", True),
        (r"/a;v=\d", b"/a", False),
    ],
)
def test_path_regex_matches_the_whole_path(regex: str, target: bytes, taken: bool) -> None:
    assert holds(Match(path_regex=regex), target) is taken


@pytest.mark.parametrize("regex", ["/(a|a)*b", "(/[a-z]+)+x", ".*a.*b.*c.*", "(.*)/(.*)/(.*)/(.*)[.]php"])
@pytest.mark.timeout(30)  # an engine that backtracks would need minutes or much longer for each of these patterns
def test_no_path_makes_a_regular_expression_slow(regex: str) -> None:
    for piece in (b"a", b"/a", b"/"):
        assert not holds(Match(path_regex=regex), b"/" + piece * (8_000 // len(piece)))


@pytest.mark.parametrize("path", ["/a\\b", "/%00", "/%zz"])
def test_a_pattern_that_no_request_can_have_is_refused(path: str) -> None:
    with pytest.raises(ProtocolError):
        normal_pattern(path)


def test_a_route_for_get_also_accepts_head_and_no_other_method() -> None:
    assert compile_methods(()) is None
    assert compile_methods(("GET", "POST")) == {b"GET", b"HEAD", b"POST"}
    assert compile_methods(("POST",)) == {b"POST"}
    assert compile_methods(("HEAD",)) == {b"HEAD"}


@pytest.mark.parametrize(
    ("cidrs", "client", "taken"),
    [
        (("10.0.0.0/8",), "10.1.2.3", True),
        (("10.0.0.0/8",), "11.1.2.3", False),
        (("10.0.0.0/8",), "::ffff:10.1.2.3", True),
        (("::ffff:10.0.0.0/104",), "10.1.2.3", True),
        (("::ffff:10.0.0.0/104",), "11.1.2.3", False),
        (("::ffff:0.0.0.0/96",), "10.1.2.3", True),
        (("::/96",), "0.0.0.1", False),
        (("::/0",), "10.1.2.3", False),
        (("0.0.0.0/0",), "2001:db8::1", False),
        (("2001:db8::/32",), "2001:db8::1", True),
        (("fe80::/10",), "fe80::1%eth0", True),
        (("192.0.2.7",), "192.0.2.7", True),
        (("192.0.2.7/24",), "192.0.2.200", True),
        (("10.0.0.0/8", "192.0.2.0/24"), "192.0.2.9", True),
        (("0.0.0.0/0", "::/0"), "", False),
        (("0.0.0.0/0",), "unknown", False),
    ],
)
def test_the_condition_client_matches_addresses_in_its_networks(
    cidrs: tuple[str, ...], client: str, taken: bool
) -> None:
    assert holds(Match(client=cidrs), b"/", client) is taken


@pytest.mark.parametrize(
    ("query", "target", "taken"),
    [
        ({"a": "1"}, b"/?a=1", True),
        ({"a": "1"}, b"/?a=2", False),
        ({"a": "1"}, b"/?a=2&a=1", True),
        ({"a": "1"}, b"/?b=1", False),
        ({"a": "1"}, b"/", False),
        ({"a": "*"}, b"/?a", True),
        ({"a": "*"}, b"/?a=", True),
        ({"a": "*"}, b"/?b", False),
        ({"a": ""}, b"/?a", True),
        ({"a": "x y"}, b"/?a=x+y", True),
        ({"a": "x y"}, b"/?a=x%20y", True),
        ({"a": "x+y"}, b"/?a=x%2By", True),
        ({"a": "%41"}, b"/?a=%2541", True),
        ({"a": "A"}, b"/?a=%2541", False),
        ({"ä": "ö"}, b"/?%c3%a4=%c3%b6", True),
        ({"a": "1", "b": "2"}, b"/?b=2&&a=1", True),
        ({"a": "1", "b": "2"}, b"/?a=1", False),
    ],
)
def test_query_parameters_are_decoded_once_before_the_comparison(
    query: dict[str, str], target: bytes, taken: bool
) -> None:
    assert holds(Match(query=query), target) is taken


def test_fields_are_compared_exactly_or_for_presence() -> None:
    assert holds(Match(headers={"x-canary": "1"}), x_canary=b"1")
    assert not holds(Match(headers={"x-canary": "1"}), x_canary=b"12")
    assert not holds(Match(headers={"x-canary": "1"}))
    assert holds(Match(headers={"X-Canary": "*"}), x_canary=b"")
    assert not holds(Match(headers={"x-canary": "*"}))
    assert not holds(Match(headers={"x-canary": "1", "x-b": "*"}), x_canary=b"1")


def test_a_condition_is_true_if_one_of_several_values_of_a_field_matches() -> None:
    (condition,) = compile_conditions(Match(headers={"x": "2"}))
    assert condition(FakeRequest(fields={b"x": [b"1", b"2"]}), "")


def test_fields_and_query_are_not_read_if_the_path_does_not_match() -> None:
    conditions = compile_conditions(Match(path="/a", headers={"x": "1"}, query={"q": "1"}))
    request = FakeRequest(b"/b")
    assert not all(condition(request, "") for condition in conditions)
    assert request.touched == {"path"}


@pytest.mark.parametrize(
    ("match", "taken"),
    [
        (Match(cookies={"a": "1"}), True),
        (Match(cookies={"a": "2"}), True),  # one of two values
        (Match(cookies={"a": "1=2"}), False),
        (Match(cookies={"b": "x=y"}), True),
        (Match(cookies={"b": "*", "c": ""}), True),
        (Match(cookies={"d": "*"}), False),
        (Match(cookies={"A": "1"}), False),
        (Match(cookies_regex={"a": "[2-9]", "b": "x.*"}), True),
        (Match(cookies_regex={"b": "x"}), False),
    ],
)
def test_cookies_are_compared_by_name(match: Match, taken: bool) -> None:
    request = FakeRequest(fields={b"cookie": [b"a=1; b=x=y;c=", b"a=2;nothing"]})
    assert all(condition(request, "") for condition in compile_conditions(match)) is taken


def test_patterns_match_whole_values() -> None:
    assert holds(Match(headers_regex={"User-Agent": "(?i).*bot.*"}), user_agent=b"a GoogleBot/2")
    assert not holds(Match(headers_regex={"user-agent": "bot"}), user_agent=b"GoogleBot/2")
    assert not holds(Match(headers_regex={"user-agent": ".*"}))
    assert holds(Match(query_regex={"a": "[0-9]+ ?"}), b"/?a=x&a=12+")
    assert not holds(Match(query_regex={"a": "[0-9]+"}), b"/?a=x")


def test_values_that_would_make_a_pattern_slow_do_not_match() -> None:
    pattern = Match(headers_regex={"x": "a*"}, query_regex={"a": ".*"})
    assert holds(pattern, b"/?" + b"a=1&" * 32, x=b"a" * 8192)
    assert not holds(pattern, b"/?" + b"a=1&" * 33, x=b"a")
    assert not holds(pattern, b"/?a=1", x=b"a" * 8193)


def test_conditions_can_have_alternatives_and_exceptions() -> None:
    either = Match(any=((Match(path_prefix="/a"), Match(path="/b", methods=("POST",))),))
    assert holds(either, b"/a/x")
    assert not holds(either, b"/b")
    assert not holds(Match(path_prefix="/a", none=(Match(path="/a/b"), Match(path="/a/c"))), b"/a/c")
    assert holds(Match(path_prefix="/a", none=(Match(path="/a/b"), Match(path="/a/c"))), b"/a/d")


@pytest.mark.parametrize(
    ("host", "found"), [(b"a.test", True), (b"x.b.test", True), (b"b.test", False), (b".b.test", False), (b"c", False)]
)
def test_alternatives_can_have_hosts(host: bytes, found: bool) -> None:
    match = Match(any=((Match(hosts=("a.test", "*.b.test")),),))
    request = FakeRequest(host=host)
    assert all(condition(request, "") for condition in compile_conditions(match)) == found


def test_a_list_of_paths_can_contain_parameters() -> None:
    both = Match(any=((Match(path="/a;v=1"), Match(path="/a;v=2")),))
    assert [target for target in (b"/a;v=1", b"/a", b"/a;v=2") if holds(both, target)] == [b"/a;v=1", b"/a;v=2"]
    match = Match(any=((Match(path="/a;v=1"), Match(path="/b")),))
    assert [target for target in (b"/a;v=1", b"/a", b"/a;v=2", b"/b;v=1") if holds(match, target)] == [
        b"/a;v=1",
        b"/b;v=1",
    ]


@pytest.mark.parametrize(
    ("paths", "taken"),
    [
        (("/a", "/b"), [b"/a", b"/a/x", b"/b/"]),
        (("/c", "/a/"), [b"/a/x"]),
        (("/", "/x"), [b"/a", b"/a/x", b"/b/", b"/c1"]),
        (("/c*", "/a/"), [b"/a/x", b"/c1"]),
    ],
)
def test_lists_of_prefixes_match_whole_segments(paths: tuple[str, ...], taken: list[bytes]) -> None:
    match = Match(any=(tuple(Match(path_prefix=path) for path in paths),))
    assert [target for target in (b"/a", b"/a/x", b"/b/", b"/c1") if holds(match, target)] == taken


def test_a_list_of_paths_matches_exactly_these_paths() -> None:
    listed = Match(any=((Match(path="/a"), Match(path="/b c")),))
    targets = (b"/a", b"/b%20c", b"/a/", b"/c")
    assert [holds(listed, target) for target in targets] == [True, True, False, False]


def test_each_path_in_a_list_keeps_its_further_conditions() -> None:
    listed = Match(any=((Match(path="/a", headers={"x": "1"}), Match(path="/b", headers={"x": "2"})),))
    assert holds(listed, b"/a", x=b"1")
    assert not holds(listed, b"/a", x=b"2")


def test_an_alternative_with_two_conditions_matches_only_if_both_are_true() -> None:
    either = Match(any=((Match(path="/a", headers={"x": "1"}), Match(path="/b")),))
    assert not holds(either, b"/a")
    assert not holds(either, b"/c", x=b"1")


def test_long_values_and_long_lists_of_values_match_no_pattern() -> None:
    """Clients choose both, and each costs time in the event loop."""
    field, query = Match(headers_regex={"x": "a*"}), Match(query_regex={"q": "a"})
    assert [holds(field, x=b"a" * length) for length in (8192, 8193)] == [True, False]
    assert [holds(query, b"/?" + b"q=a&" * count) for count in (32, 33)] == [True, False]
