"""Lookup tables: which entry counts, and what its result contains."""

from types import SimpleNamespace

import pytest

from balancer.config.model import ListenerLimits, Match
from balancer.config.schema.tables import LookupTable, plain_table
from balancer.errors import ProtocolError
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.guards import Guards
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.table import RoutingTable
from balancer.routing.values import RequestValues


def values(tables: dict[str, dict[str, object]], target: str = "/", host: str = "a", **fields: str) -> RequestValues:
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    raw = f"GET {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n".encode("latin-1")
    head = parse_request_head(raw, ListenerLimits(uri_bytes=100_000))
    made = LookupTables({name: plain_table(LookupTable.model_validate(table)) for name, table in tables.items()})
    client = SimpleNamespace(certificate_value=lambda name: b"")
    return RequestValues(head, ClientView("10.0.0.1", b"http", head.host_field), b"id", client, tables=made)


@pytest.mark.parametrize(
    ("host", "result"),
    [
        ("example.com", b"exact"),
        ("EXAMPLE.com", b"exact"),
        ("a.b.example.com", b"below"),
        ("x.a.example.com", b"further below"),
        ("www.example.org", b"first pattern"),
        ("example.org", b"default"),
        ("aexample.com", b"last pattern"),
        (".example.com", b"last pattern"),
    ],
)
def test_results_are_looked_up_in_the_order_of_nginx(host: str, result: bytes) -> None:
    table: dict[str, object] = {
        "of": "{host}",
        "values": {"*.example.com": "below", "Example.com": "exact", "*.a.example.com": "further below"},
        "values_regex": {r"www\..*": "first pattern", r".*\.org": "{map.none}default", r".*\.com": "last pattern"},
        "default": "default",
    }
    assert values({"t": table}, host=host).get("map.t") == result


def test_a_result_can_contain_values_and_groups_and_other_tables() -> None:
    tables: dict[str, dict[str, object]] = {
        "year": {"of": "{path}", "values_regex": {"/blog/(?P<year>[0-9]+)/(.*)": "{year}:{2}:{map.kind}:{method}"}},
        "kind": {"of": "{header.Accept}", "values": {"": "none", "text/html": "page"}, "default": "{header.Accept}"},
    }
    assert values(tables, "/blog/2020/a;x=1/b").get("map.year") == b"2020:a/b:none:GET"
    assert values(tables, Accept="TEXT/html").get("map.kind") == b"page"
    assert values(tables, Accept="a/b").get("map.kind") == b"a/b"
    assert values(tables).get("map.year") == values(tables).get("map.unknown") == b""


@pytest.mark.parametrize("scheme", ["https", "HTTPS", "{scheme}"])
def test_a_client_cannot_change_the_host_of_a_url(scheme: str) -> None:
    table: dict[str, object] = {"of": "{path}", "values_regex": {"/x(.*)": scheme + "://new.example{1}"}}
    assert values({"t": table}, "/x.evil.example").get("map.t").endswith(b"://new.example/.evil.example")


def test_a_list_of_urls_stays_a_list() -> None:
    table: dict[str, object] = {"of": "{path}", "default": "https://a.example https://{host} 'self'"}
    assert values({"t": table}, host="b.example").get("map.t") == b"https://a.example https://b.example 'self'"


def test_paths_in_tables_can_be_written_without_percent_encoding() -> None:
    table: dict[str, object] = {"of": "{path}", "values": {"/Café au lait": "1", "/a%2fb": "2"}}
    assert values({"t": table}, "/caf%C3%A9%20au%20lait").get("map.t") == b"1"
    assert values({"t": table}, "/a%2Fb").get("map.t") == b"2"


def test_a_lookup_table_that_refers_to_itself_causes_no_endless_loop() -> None:
    tables: dict[str, dict[str, object]] = {
        "a": {"of": "{path}{map.b}", "default": "a{map.a}"},
        "b": {"of": "{path}", "values_regex": {"/(.*)": "{1}{map.a}"}},
    }
    assert values(tables, "/x").get("map.a") == b"a"


def test_a_result_is_computed_once_for_each_request() -> None:
    request = values({"t": {"of": "{path}", "values": {"/": "1"}}})
    assert request.get("map.t") == b"1"
    assert request.looked_up == {"t": b"1"}
    assert request.with_method(b"PUT").get("map.t") == b"1"


def test_long_texts_match_no_pattern() -> None:
    table: dict[str, object] = {"of": "{path}", "values_regex": {"/a*": "all"}, "default": "other"}
    assert values({"t": table}, "/" + "a" * 8191).get("map.t") == b"all"
    assert values({"t": table}, "/" + "a" * 8192).get("map.t") == b"other"


def test_lookup_tables_in_conditions_see_every_possible_reading_of_a_path() -> None:
    tables: dict[str, dict[str, object]] = {"zone": {"of": "{path}", "values_regex": {"/admin(/.*)?": "closed"}}}
    table = RoutingTable(
        [(Match(values={"{map.zone}": "closed"}), "denied"), (Match(values_regex={"{host}": "a|b"}), "all")],
        guards_of=lambda name: Guards(answers=name == "denied", refuses=name == "denied"),
    )
    assert table.needs_values
    assert table.find(values(tables, "/admin;x=1"), "") == "denied"
    assert table.find(values(tables, "/b"), "") == "all"
    assert table.find(values(tables, "/b", host="c"), "") is None
    with pytest.raises(ProtocolError):
        table.find(values(tables, "/admin%2Fb"), "")
