"""The header fields that describe the client to a backend. They agree with each other in every form that frameworks
read.
"""

import pytest

from balancer.config.model import ListenerLimits
from balancer.protocols.http1.client_fields import Forwarder
from balancer.protocols.http1.host_fields import HostFields
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.proxy_fields import NAMES
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from tests.support.running.rows import failing

TRUSTED = TrustedProxies(["10.0.0.0/8", "unix"])


def forwarder(
    peer: str = "1.2.3.4", scheme: bytes = b"http", *, forwarded: bool = False, via: bytes = b""
) -> Forwarder:
    return Forwarder(peer=peer, hosts=HostFields(scheme, LoopMark(via, via=True)), proxies=TRUSTED, forwarded=forwarded)


def request(*lines: str, host: str = "h") -> RequestHead:
    text = "\r\n".join(["GET /x HTTP/1.1", f"Host: {host}", *lines, "", ""])
    return parse_request_head(text.encode("latin-1"), ListenerLimits())


def sent(by: Forwarder, *lines: str, host: str = "h") -> list[str]:
    """Return the fields that `by` writes for a request with these lines."""
    return by.block(request(*lines, host=host)).decode("latin-1").split("\r\n")[1:]


def named(client: str, scheme: str, host: str, port: str) -> list[str]:
    return [
        f"X-Forwarded-For: {client}",
        f"X-Forwarded-Proto: {scheme}",
        f"X-Forwarded-Host: {host}",
        f"X-Forwarded-Port: {port}",
    ]


def test_forwarding_fields_of_one_request_do_not_affect_the_next_request() -> None:
    by = forwarder("10.1.1.1")
    plain = named("10.1.1.1", "http", "h", "80")
    for lines, expected in (
        ([], plain),
        (["X-Forwarded-For: 9.9.9.9"], named("9.9.9.9, 10.1.1.1", "http", "h", "80")),
        (["Via: 1.1 other"], [*plain, "Via: 1.1 other"]),
        (["CDN-Loop: other"], [*plain, "CDN-Loop: other"]),
        (["Connection: close"], plain),
    ):
        assert sent(by, *lines) == expected


def test_ipv4_addresses_are_written_as_ipv4() -> None:
    by = forwarder("10.1.1.1")
    lines = ["X-Forwarded-For: x, ::ffff:9.9.9.9", "X-Real-IP: ::ffff:9.9.9.9"]
    assert sent(by, *lines) == [*named("x, 9.9.9.9, 10.1.1.1", "http", "h", "80"), "X-Real-IP: 9.9.9.9"]
    assert sent(by, 'Forwarded: for="[::ffff:9.9.9.9]"') == [
        *named("9.9.9.9, 10.1.1.1", "http", "h", "80"),
        "Forwarded: for=9.9.9.9;proto=http;host=h, for=10.1.1.1",
    ]


def test_forwarding_fields_of_an_untrusted_peer_are_replaced() -> None:
    lines = ["X-Forwarded-For: 9.9.9.9", "X-Forwarded-Proto: https", "X-Real-IP: 9", "Forwarded: for=9"]
    by = forwarder(via=b"edge")
    assert sent(by, *lines) == [*named("1.2.3.4", "http", "h", "80"), "Via: 1.1 edge"]
    assert sent(by, *lines, host="other") == [*named("1.2.3.4", "http", "other", "80"), "Via: 1.1 edge"]


def test_no_field_about_the_client_from_an_untrusted_peer_is_forwarded() -> None:
    def check(name: str) -> None:
        for spelling in (name, name.upper(), name.replace("-", "_"), name.replace("-", "_", 1)):
            head = request(f"{spelling}: on", "A: b")
            assert len(head.cuts) == 1, spelling
            assert forwarder().block(head).decode().split("\r\n")[1:] == named("1.2.3.4", "http", "h", "80")

    rows = [
        *(
            "X-Forwarded-Ssl",
            "X-Forwarded-Scheme",
            "X-Forwarded-Protocol",
            "X-Forwarded-Prefix",
            "X-Forwarded-Server",
        ),
        *(
            "X-Forwarded-User",
            "X-Forwarded-Tls-Client-Cert",
            "x-forwarded-",
            *(name.decode() for name in sorted(NAMES)),
        ),
    ]
    assert failing(check, rows) == []


def test_forwarding_fields_with_an_underscore_are_always_removed() -> None:
    """A trusted proxy may have removed only the names with hyphens. Backends that follow CGI do not distinguish the two
    forms.
    """
    lines = ["X-Forwarded-For: 9.9.9.9", "X_Forwarded_For: 6.6.6.6", "X_Forwarded-Prefix: /evil", "Client_IP: 6"]
    assert sent(forwarder("10.1.1.1"), *lines) == named("9.9.9.9, 10.1.1.1", "http", "h", "80")


@pytest.mark.parametrize(
    ("host", "scheme", "port"),
    [
        *(("shop.example", b"http", "80"), ("shop.example", b"https", "443"), ("shop.example:8080", b"http", "8080")),
        *(("[::1]", b"https", "443"), ("[::1]:0443", b"https", "443"), ("shop.example:", b"http", "80")),
    ],
)
def test_the_forwarded_port_is_the_port_in_the_clients_url(host: str, scheme: bytes, port: str) -> None:
    assert sent(forwarder(scheme=scheme), host=host) == named("1.2.3.4", scheme.decode(), host, port)


def test_fields_of_a_trusted_proxy_are_forwarded_with_the_proxy_address_appended() -> None:
    lines = ["X-Forwarded-For: 9.9.9.9", "X-Forwarded-For: 8.8.8.8", "X-Forwarded-Proto: https", "X-Forwarded-Host: o"]
    expected = named("9.9.9.9, 8.8.8.8, 10.1.1.1", "https", "o", "443")
    assert sent(forwarder("10.1.1.1"), *lines) == expected
    assert sent(forwarder("10.1.1.1"), *lines, "X-Forwarded-Port: 8443") == [*expected[:3], "X-Forwarded-Port: 8443"]


def test_the_standard_forwarded_field_agrees_with_the_x_forwarded_fields() -> None:
    by = forwarder("10.1.1.1", forwarded=True)
    lines = [
        "X-Forwarded-For: 6.6.6.6, 2001:db8::9, 10.2.2.2",
        "X-Forwarded-Proto: https",
        "Forwarded: for=6;proto=http",
    ]
    assert sent(by, *lines, host="h:81")[-1] == (
        'Forwarded: for="[2001:db8::9]";proto=https;host="h:81", for=10.2.2.2, for=10.1.1.1'
    )
    assert sent(forwarder(forwarded=True))[-1] == "Forwarded: for=1.2.3.4;proto=http;host=h"
    assert sent(forwarder(forwarded=True), host="a;b=c")[-1] == 'Forwarded: for=1.2.3.4;proto=http;host="a;b=c"'


def test_x_forwarded_fields_are_derived_from_the_standard_forwarded_field() -> None:
    line = 'Forwarded: for="[2001:db8::9]:4711";proto=https;host="shop.example:8443";by=10.1.1.1'
    assert sent(forwarder("10.1.1.1"), line) == [
        *named("2001:db8::9, 10.1.1.1", "https", "shop.example:8443", "8443"),
        'Forwarded: for="[2001:db8::9]";proto=https;host="shop.example:8443", for=10.1.1.1',
    ]


def test_other_fields_of_a_trusted_proxy_are_forwarded_unless_they_conflict() -> None:
    lines = ["X-Forwarded-For: 9.9.9.9", "X-Forwarded-Proto: https", "X-Forwarded-Prefix: /a", "x-Forwarded-SSL: on"]
    more = [
        "X-Real-IP: 10.2.2.2",
        "X-Real-IP: 9.9.9.9",
        "X-Scheme: http",
        "Front-End-Https: Off",
        "X-Forwarded-User: u",
    ]
    assert sent(forwarder("10.1.1.1"), *lines, *more) == [
        *named("9.9.9.9, 10.1.1.1", "https", "h", "443"),
        *("X-Forwarded-Prefix: /a", "x-Forwarded-SSL: on", "X-Real-IP: 9.9.9.9", "X-Forwarded-User: u"),
    ]
    assert "X-Real-IP" not in "".join(sent(forwarder("10.1.1.1"), "X-Forwarded-For: unknown", "X-Real-IP: 9.9.9.9"))


def test_a_peer_on_a_unix_socket_is_forwarded_as_unknown() -> None:
    assert sent(forwarder("")) == named("unknown", "http", "h", "80")
    assert sent(forwarder(""), "X-Forwarded-For: 9.9.9.9") == named("9.9.9.9", "http", "h", "80")
    by = Forwarder(
        peer="", hosts=HostFields(b"http", LoopMark()), proxies=TrustedProxies(["0.0.0.0/0"]), forwarded=True
    )
    assert sent(by, "X-Forwarded-For: 9.9.9.9") == [
        *named("unknown", "http", "h", "80"),
        "Forwarded: for=unknown;proto=http;host=h",
    ]


def test_a_request_without_a_host_gets_no_forwarded_host() -> None:
    head = parse_request_head(b"GET /x HTTP/1.0\r\n\r\n", ListenerLimits())
    block = forwarder(forwarded=True).block(head)
    assert b"-Host" not in block
    assert block.endswith(b"\r\nX-Forwarded-Port: 80\r\nForwarded: for=1.2.3.4;proto=http")


def test_the_via_field_contains_the_http_version_of_each_request() -> None:
    by = forwarder(via=b"edge")
    for version in (b"1.1", b"1.0", b"1.1"):
        head = parse_request_head(b"GET /x HTTP/" + version + b"\r\nHost: h\r\n\r\n", ListenerLimits())
        assert by.block(head).endswith(b"\r\nVia: " + version + b" edge")


def test_via_has_the_version_of_each_request_on_a_connection() -> None:
    by = forwarder(forwarded=True, via=b"us")
    old = parse_request_head(b"GET /x HTTP/1.0\r\nHost: h\r\n\r\n", ListenerLimits())
    lines = [by.block(head).rpartition(b"\r\n")[2] for head in (old, request(), old, request())]
    assert lines == [b"Via: 1.0 us", b"Via: 1.1 us"] * 2


def test_later_requests_on_a_connection_reuse_the_cached_forwarding_fields() -> None:
    """Writing the fields for each request would add 70 % to its time. Fields of untrusted clients change nothing."""
    by = forwarder(forwarded=True)
    first = by.block(request())
    assert by.block(request()) is first
    assert by.block(request("X-Forwarded-For: 9.9.9.9")) is first
