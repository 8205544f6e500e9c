"""The address, scheme and host of a client, from the header fields in which trusted proxies report them."""

from itertools import product
from operator import attrgetter

import pytest

from balancer.config.model import ListenerLimits
from balancer.protocols.http1 import client_view
from balancer.protocols.http1.client_view import ClientView, through_proxies
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.trusted_proxies import TrustedProxies

TRUSTED = TrustedProxies(["10.0.0.0/8", "2001:db8::/32"])


def seen(*lines: str, host: str = "h", proxies: TrustedProxies = TRUSTED) -> ClientView:
    text = "\r\n".join(["GET /x HTTP/1.1", f"Host: {host}", *lines, "", ""])
    return through_proxies(
        parse_request_head(text.encode("latin-1"), ListenerLimits(uri_bytes=65536)), "10.1.1.1", b"http", proxies
    )


@pytest.mark.parametrize(
    ("chain", "client"),
    [
        ("9.9.9.9, 10.2.2.2", "9.9.9.9"),
        ("6.6.6.6, 9.9.9.9, 10.2.2.2", "9.9.9.9"),
        ("10.3.3.3, 10.2.2.2", "10.3.3.3"),
        (" , 9.9.9.9,,\t10.2.2.2 ,", "9.9.9.9"),
        *(("9.9.9.9:4711", "9.9.9.9"), ("6.6.6.6, 9.9.9.9:4711, 10.2.2.2:80", "9.9.9.9")),
        *(("[2001:db9::9]", "2001:db9::9"), ("[2001:db9::9]:4711", "2001:db9::9"), ("2001:db9::9", "2001:db9::9")),
        *(('"[2001:db9::9]:4711"', "2001:db9::9"), ('fe80::1%" "status":"500"', "fe80::1")),
        *(("unknown", "unknown"), ("9.9.9.9, unknown, 10.2.2.2", "unknown"), ("junk, 10.2.2.2", "unknown")),
        *(
            ("\xff", "unknown"),
            ("9.9.9.9.9", "unknown"),
            ("9" * 5000, "unknown"),
            ("[::1", "unknown"),
            ("[::1]x", "unknown"),
            ("9.9.9.9, unix:", "unknown"),
        ),
    ],
)
def test_the_client_is_the_last_address_that_belongs_to_no_trusted_proxy(chain: str, client: str) -> None:
    assert seen(f"X-Forwarded-For: {chain}").address == client


def test_a_client_stays_unknown_if_its_proxy_reports_it_as_unknown() -> None:
    """If the proxy counted as the client, a route for the network of the proxies would also serve strangers."""
    assert seen("X-Forwarded-For: unknown, 10.2.2.2").address == "unknown"
    assert seen("Forwarded: for=_hidden").address == "unknown"


def test_trusted_unix_sockets_are_skipped_in_the_list_of_proxies() -> None:
    both = TrustedProxies(["10.0.0.0/8", "unix"])
    assert seen("X-Forwarded-For: 9.9.9.9, unix:", proxies=both).address == "9.9.9.9"


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["Forwarded: for=9.9.9.9;proto=https;host=shop.example"], ("9.9.9.9", b"https", b"shop.example", b"443")),
        (
            ['forwarded: For="9.9.9.9:81" ; Proto="HTTPS";HOST="Shop.example:8443", for=10.2.2.2;proto=http'],
            ("9.9.9.9", b"https", b"Shop.example:8443", b"8443"),
        ),
        (["Forwarded: for=6.6.6.6;host=evil", "Forwarded: for=9.9.9.9"], ("9.9.9.9", b"http", b"h", b"80")),
        (["Forwarded: for=9.9.9.9, for=10.2.2.2;proto=https"], ("9.9.9.9", b"https", b"h", b"443")),
        (["Forwarded: proto=https"], ("10.1.1.1", b"https", b"h", b"443")),
        (['Forwarded: for="', "Forwarded: for=9.9.9.9;proto=https"], ("9.9.9.9", b"https", b"h", b"443")),
        (["Forwarded: ;;=;,"], ("10.1.1.1", b"http", b"h", b"80")),
        (["X-Real-IP: 9.9.9.9", "X-Forwarded-Proto: https"], ("9.9.9.9", b"https", b"h", b"443")),
        (
            ["X-Forwarded-For: 9.9.9.9", "Forwarded: for=6.6.6.6;host=evil;proto=https"],
            ("9.9.9.9", b"https", b"h", b"443"),
        ),
        (["Forwarded: proto=https", "X-Forwarded-Proto: http"], ("10.1.1.1", b"http", b"h", b"80")),
    ],
)
def test_the_fields_forwarded_and_x_real_ip_are_fallbacks_for_x_forwarded_for(
    lines: list[str], expected: tuple[str, bytes, bytes, bytes]
) -> None:
    view = seen(*lines)
    assert (view.address, view.scheme, view.authority, view.port) == expected


@pytest.mark.parametrize(
    ("line", "scheme"),
    [
        *(
            ("X-Forwarded-Proto: HTTPS", b"https"),
            ("X-Forwarded-Proto: wss", b"https"),
            ("X-Forwarded-Proto: ", b"http"),
        ),
        *(("X-Forwarded-Proto: javascript", b"http"), ("X-Forwarded-Ssl: on", b"https"), ("X-Scheme: https", b"https")),
        *(
            ("Front-End-Https: on", b"https"),
            ("X-Forwarded-Protocol: ssl", b"https"),
            ("X-Forwarded-Ssl: off", b"http"),
            ("X-Forwarded-Ssl: x, on", b"http"),
        ),
        ("X-Forwarded-Proto: https, http", b"https"),
    ],
)
def test_every_usual_field_for_the_scheme_is_used(line: str, scheme: bytes) -> None:
    view = seen(line)
    assert (view.scheme, view.port) == (scheme, client_view.PORTS[scheme])


def test_scheme_and_host_are_taken_from_the_same_list_position_as_the_client() -> None:
    """Each proxy appends to these lists. So the client may have invented the entries before its own."""
    chain = "X-Forwarded-For: 6.6.6.6, 9.9.9.9, 10.2.2.2"
    view = seen(chain, "X-Forwarded-Proto: https, http, https", "X-Forwarded-Host: evil, shop.example:81, inner")
    assert (view.scheme, view.host, view.port) == (b"http", b"shop.example", b"81")
    view = seen("X-Forwarded-For: 9.9.9.9", "X-Forwarded-Host: evil, shop.example", "X-Forwarded-Proto: https,http")
    assert (view.scheme, view.host) == (b"https", b"shop.example")
    assert seen(chain, "X-Forwarded-Port: 1, 8443").port == b"1"


@pytest.mark.parametrize("host", ["a b", "evil/path", "a@b", "[::1", "x" * 300, "a:99999"])
def test_an_invalid_forwarded_host_is_ignored(host: str) -> None:
    assert seen(f"X-Forwarded-Host: {host}", host="Shop.example.").host == b"shop.example"


@pytest.mark.parametrize(("others", "client"), [(7, "9.9.9.9"), (8, "10.1.1.1")])
def test_only_eight_parameters_of_an_element_of_forwarded_are_read(others: int, client: str) -> None:
    assert seen(f"Forwarded: {'a=1;' * others}for=9.9.9.9").address == client


@pytest.mark.parametrize(("port", "read"), [("1", b"1"), ("0443", b"443"), ("65535", b"65535")])
def test_a_port_has_five_digits_at_most(port: str, read: bytes) -> None:
    assert seen(f"X-Forwarded-Port: {port}", host="h:81").port == read


@pytest.mark.parametrize("port", ["", "0", "65536", "-1", "8443x", "000443", "1" * 30])
def test_an_invalid_forwarded_port_is_ignored(port: str) -> None:
    assert seen(f"X-Forwarded-Port: {port}", host="h:81").port == b"81"


class CountingProxies(TrustedProxies):
    """Counts the addresses that are checked."""

    __slots__ = ("asked",)

    def __init__(self) -> None:
        super().__init__(["10.0.0.0/8"])
        self.asked = 0

    def trusts_peer(self, address: str) -> bool:
        self.asked += 1
        return super().trusts_peer(address)


@pytest.mark.parametrize("lines", [1, 50])
@pytest.mark.parametrize(("before", "name", "entry"), [("", "X-Forwarded-For", ""), ("for=", "Forwarded", "for=")])
def test_only_a_limited_number_of_proxies_is_evaluated(lines: int, before: str, name: str, entry: str) -> None:
    proxies = CountingProxies()
    line = f"{name}: {before}9.9.9.9" + f", {entry}10.3.3.3" * (2_500 // lines)
    view = seen(*[line] * lines, f"{name}: {entry}10.2.2.2", proxies=proxies)
    assert (view.address, proxies.asked) == ("10.3.3.3", 32)


@pytest.mark.parametrize("trusted_for", [(), ("scheme", "host")])
def test_the_quick_way_agrees_with_the_general_one(trusted_for: tuple[str, ...], monkeypatch) -> None:
    lines = [f"X-Forwarded-For: {value}" for value in ("9.9.9.9", "10.2.2.2:80", "junk", "", "8.8.8.8, 10.2.2.2")]
    lines += [f"X-Forwarded-{field}" for field in ("Proto: https", "Proto: HTTP", "Ssl: on", "Host: a:1", "Port: 2")]
    lines += ["X-Real-IP: 7.7.7.7", "Forwarded: for=6.6.6.6;proto=https"]
    proxies = TrustedProxies(["10.0.0.0/8"], trusted_for)

    def views() -> list[object]:
        parts = attrgetter(*ClientView.__slots__)
        return [parts(seen(*fields, proxies=proxies)) for fields in product(lines, repeat=3)]

    quick = views()
    monkeypatch.setattr(client_view, "_usual_view", lambda *_: None)
    assert quick == views()
