"""Results that functions remember have a limited number, so that requests and reloads cannot use up the memory."""

import random
from typing import Any

import pytest

from balancer.config.model import HeaderEdits, RouteHeaders
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.network_sets import _short_set, networks_of
from balancer.routing import edits, header_editor
from balancer.routing.networks import AccessList, _ipv6_identity, access_list, client_identity, ip_number
from balancer.routing.rewrite import normal_prefixes
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate


@pytest.mark.parametrize(
    ("remembers", "text", "most"),
    [
        (client_identity, "2001:db8:{}:{}::1", 1024),
        (ip_number, "10.0.{}.{}", 1024),
        (lambda text: normal_prefixes(text, ""), "/{}/{}", 1024),
        (lambda text: networks_of((text,)), "10.0.{}.{}/32", 64),
        (lambda text: access_list((text,), ()), "10.0.{}.{}/32", 16),
    ],
    ids=["clients", "addresses", "prefixes", "networks", "access lists"],
)
def test_the_number_of_remembered_results_is_limited(remembers: Any, text: str, most: int) -> None:
    caches = (_ipv6_identity, ip_number, normal_prefixes, _short_set, access_list)
    for cache in caches:
        cache.cache_clear()
    for number in range(most + 10):
        remembers(text.format(*divmod(number, 256)))
    assert most in [cache.cache_info().currsize for cache in caches]


def test_an_access_list_remembers_only_recent_clients() -> None:
    clients = AccessList((), ("10.0.1.0/24",))
    for number in range(1100):
        high, low = divmod(number, 256)
        assert [clients.admits(f"10.0.{high}.{low}") for _ in range(2)] == [high != 1] * 2
    assert len(clients._deny._recent) <= 1024


def test_routes_share_few_editors_and_keep_the_order_of_their_fields() -> None:
    for number in range(50):
        for first, second in ("AB", "BA"):
            headers = RouteHeaders(response=HeaderEdits(set={first: str(number), second: str(number)}))
            edit = edits.RouteEdits.of(headers).edit_response
            assert edit is not None
            assert edit(b"").decode() == f"\r\n{first}: {number}\r\n{second}: {number}"
    assert len(edits._EDITORS) <= 64


def test_a_remembered_edit_belongs_to_its_client_and_its_editor() -> None:
    head = RequestHead(b"GET / HTTP/1.1\r\n\r\n", 14, b"GET", b"/", 1)
    editors = {name: header_editor.HeaderEditor(HeaderEdits(set={name: "{client}"})) for name in "AB"}
    for number in range(1100):
        client = "10.0.{}.{}".format(*divmod(number, 256))
        values = RequestValues(head, ClientView(client, b"http", b""), b"", NoCertificate())
        for name in "AABA":
            assert editors[name].request_edit(values)(b"", b"")[0].decode() == f"\r\n{name}: {client}"
    assert len(header_editor._LATEST) <= 1024


@pytest.mark.parametrize(
    "text", ["{host}", "{client} {host}", "{scheme}://{host}:{port}", "{client}:{port}", "{host} {method}"]
)
def test_a_remembered_edit_has_the_values_of_each_request(text: str) -> None:
    rng = random.Random(1)
    editor = header_editor.HeaderEditor(HeaderEdits(set={"A": text}))
    choices = {
        "client": ["10.0.0.1", "10.0.0.2"],
        "scheme": ["http", "https"],
        "host": ["a.example", "b.example"],
        "port": ["80", "8443"],
        "method": ["GET", "PUT"],
    }
    for _ in range(300):
        facts = {name: rng.choice(some) for name, some in choices.items()}
        view = ClientView(facts["client"], *[facts[name].encode() for name in ("scheme", "host", "port")])
        head = RequestHead(b"GET / HTTP/1.1\r\n\r\n", 14, facts["method"].encode(), b"/", 1)
        edit = editor.request_edit(RequestValues(head, view, b"", NoCertificate()))
        assert edit(b"", b"")[0].decode() == "\r\nA: " + text.format(**facts)
