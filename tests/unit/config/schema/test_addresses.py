"""Addresses, hosts, networks and header fields: their normal forms, and errors that show a correct form."""

import re
import unicodedata
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.schema import addresses
from balancer.config.schema.pools import Backend


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("0.0.0.0:8080", ("0.0.0.0", 8080)),
        ("127.0.0.1:0", ("127.0.0.1", 0)),
        ("[::]:80", ("::", 80)),
        ("[0:0::1]:443", ("::1", 443)),
    ],
)
def test_binds_are_ip_addresses_with_ports(text: str, found: tuple[str, int]) -> None:
    assert addresses.bind_address(text) == found


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("8080", "such as 0.0.0.0:8080"),
        ("127.0.0.1", "has no port"),
        (":80", "write 0.0.0.0:80"),
        ("*:80", "write 0.0.0.0:80"),
        ("localhost:80", "write the address itself"),
        ("web:80", "not an IP address"),
        ("::1:80", "must be in brackets"),
        ("[::1]", "has no port"),
        ("[::1", "has no port"),
        ("[10.0.0.1]:80", "brackets hold an IPv6 address"),
        ("10.0.0.1:65536", "a port is 0 to 65535"),
        ("10.0.0.1:x", "a port is 0 to 65535"),
        ("10.0.0.1:-1", "a port is 0 to 65535"),
        ("10.0.0.01:80", "not an IP address"),
    ],
)
def test_the_error_for_a_wrong_listen_address_shows_a_correct_address(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.bind_address(text)


@pytest.mark.parametrize(
    ("text", "found"),
    [("10.0.0.1:80", ("10.0.0.1", 80)), ("App.internal.:80", ("app.internal.", 80)), ("[::1]:80", ("::1", 80))],
)
def test_backends_are_addresses_or_names(text: str, found: tuple[str, int]) -> None:
    assert addresses.backend_address(text) == found


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("0.0.0.0:8080:", "write 0.0.0.0:8080"),
        ("0.0.0.0:8080 ssl", "write 0.0.0.0:8080"),
        ("http://0.0.0.0:8080/", "write 0.0.0.0:8080"),
        ("[::1]:80;", "write [::1]:80"),
        ("443 ssl http2", "such as 0.0.0.0:443, and tls and http2 as keys of the listener"),
        ("0.0.0.0:443 ssl crt a.pem alpn h2", "write 0.0.0.0:443, and tls and http2 as keys of the listener"),
        ("80;", "such as 0.0.0.0:80"),
        ("::1:80", "an IPv6 address must be in brackets"),
        ("fe80::1", "an IPv6 address must be in brackets"),
        ("0.0.0.0:http", "has the port `http`"),
    ],
)
def test_the_error_for_an_address_in_the_syntax_of_another_product_shows_ours(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=re.escape(right)):
        addresses.bind_address(text)


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("http://app:80/x", "write host:port, such as app:80"),
        ("https://app", "such as app:80"),
        ("app:0", "a port is 1 to 65535"),
        ("app", "has no port"),
        ("a+b:80", "not a host name"),
        ("app:80 weight=5 backup", 'mapping, such as {address: "app:80", weight'),
        ("server a 10.0.0.1:80 check", 'mapping, such as {address: "10.0.0.1:80"};'),
        ("-a:80", "not a host name"),
        ("10.0.0.256:80", "4 parts"),
        ("straße.de:80", "xn--"),
        (f"{'ä' * 80}.de:80", "xn--..."),
    ],
)
def test_the_error_for_a_wrong_backend_shows_a_correct_backend(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.backend_address(text)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("10.0.0.2", ("10.0.0.2", 53)),
        ("127.0.0.1:8600", ("127.0.0.1", 8600)),
        ("::1", ("::1", 53)),
        ("[::1]", ("::1", 53)),
        ("[::1]:54", ("::1", 54)),
    ],
)
def test_name_servers_are_addresses_with_or_without_a_port(text: str, found: tuple[str, int]) -> None:
    assert addresses.name_server(text) == found


@pytest.mark.parametrize(("text", "right"), [("ns.example.com:53", "not an IP address"), ("10.0.0.2:x", "1 to 65535")])
def test_the_error_for_a_wrong_name_server_shows_a_correct_name_server(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.name_server(text)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("API.Example.com.", "api.example.com"),
        ("*.Example.com", "*.example.com"),
        ("10.0.0.1", "10.0.0.1"),
        ("[0::1]", "[::1]"),
        ("a_b.example", "a_b.example"),
    ],
)
def test_a_host_pattern_becomes_lower_case_and_loses_its_final_dot(text: str, found: str) -> None:
    assert addresses.host_pattern(text) == found


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("*", "leave hosts out"),
        ("example.com:80", "write `example.com`"),
        ("[::1]:80", r"write `\[::1\]`"),
        ("::1", "in brackets"),
        ("[x]", "not an IPv6 address"),
        ("a.*.com", "whole first label"),
        ("*a.com", "whole first label"),
        ("*.10.0.0.1", "no names below"),
        ("http://a", "path or path_prefix"),
        ("a/b", "path or path_prefix"),
        ("1.2.3.999", "4 parts"),
    ],
)
def test_the_error_for_a_wrong_host_pattern_shows_a_correct_pattern(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.host_pattern(text)


@pytest.mark.parametrize(("text", "found"), [("App.x", "app.x"), ("10.0.0.1", "10.0.0.1"), ("::1", "::1")])
def test_server_names_have_no_port(text: str, found: str) -> None:
    assert addresses.server_name(text) == found


def test_a_server_name_with_a_port_is_refused() -> None:
    with pytest.raises(ValueError, match="has a port"):
        addresses.server_name("a:443")


@pytest.mark.parametrize(
    ("text", "found"), [("App.x", "app.x"), ("App.x:81", "app.x:81"), ("[::1]", "[::1]"), ("[0::1]:81", "[::1]:81")]
)
def test_an_authority_may_have_a_port(text: str, found: str) -> None:
    assert addresses.authority(text) == found


@pytest.mark.parametrize(
    ("text", "found"),
    [("10.0.0.0/8", "10.0.0.0/8"), ("10.0.0.1", "10.0.0.1/32"), ("fd00::/8", "fd00::/8"), ("::1", "::1/128")],
)
def test_networks_are_written_in_cidr_notation(text: str, found: str) -> None:
    assert addresses.network(text) == found


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("10.1.2.3/8", r"did you mean 10\.0\.0\.0/8"),
        ("10.0.0.0/33", "such as 10.0.0.0/8"),
        ("lan", "not a network"),
        ("office.example.com", "host names are not looked up"),
        ("10.1.0.0/16;", r"write 10\.1\.0\.0/16$"),
        ("10.1.0.0/16, ::1", r'write a list: \[10\.1\.0\.0/16, "::1"\]'),
        ("10.1.*", r"write 10\.1\.0\.0/16$"),
        ("10.999.*", "such as 10.0.0.0/8"),
        ("10.0.0.2-10.0.0.5", r"write a list: \[10\.0\.0\.2/31, 10\.0\.0\.4/31\]"),
        ("10.0.0.1-10.0.0.254", "write its networks"),
        ("10.0.0.9-::1", "such as 10.0.0.0/8"),
        ("private_ranges", r"write \[10\.0\.0\.0/8, 172"),
    ],
)
def test_the_error_for_a_wrong_network_shows_a_correct_network(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.network(text)


@pytest.mark.parametrize("text", ["X-A", "x_a", "a.b", "A1~"])
def test_header_names_are_tokens(text: str) -> None:
    assert addresses.header_name(text) == text


@pytest.mark.parametrize("text", ["", "a b", "a:", "é", "a\n", "x" * 300])
def test_invalid_header_names_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a header name"):
        addresses.header_name(text)


@pytest.mark.parametrize("text", ["", "a b", "a\tb", "ü", "max-age=1"])
def test_valid_header_values_are_not_changed(text: str) -> None:
    assert addresses.header_value(text) == text


@pytest.mark.parametrize(
    ("text", "right"),
    [("a\r\nX: y", "line break"), ("a\0", "control"), ("\x7f", "control"), (" a", "blanks"), ("x" * 9000, "8,192")],
)
def test_a_bad_header_value_is_refused(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.header_value(text)


@given(st.text())
def test_no_accepted_header_value_contains_a_line_break(text: str) -> None:
    try:
        value = addresses.header_value(text)
    except ValueError:
        return
    assert not set(value) & {"\r", "\n", "\0"}


@pytest.mark.parametrize(
    ("text", "right"),
    [("get", "did you mean GET"), ("TRACE", "refused"), ("connect", "refused"), ("Fetch", "capitals")],
)
def test_the_error_for_a_wrong_method_shows_a_correct_method(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.method(text)


@pytest.mark.parametrize(
    "text", ["web", "10.0.0.1:80", "[::1]:80", "unix:/run/a.sock", "a-b_c.d", "x" * 128, "订" * 42]
)
def test_valid_names_are_not_changed(text: str) -> None:
    assert addresses.name(text) == text


@pytest.mark.parametrize(
    "text", ["订单", "Café", "Ζήνων-2", "заказы", "ชำระเงิน", "नमस्ते", "می\u200cخواهم", "주문", "حساب١", "x/café"]
)
def test_names_can_use_any_script_and_are_normalised(text: str) -> None:
    for form in ("NFC", "NFD"):
        assert addresses.name(unicodedata.normalize(form, text)) == unicodedata.normalize("NFC", text)


@pytest.mark.parametrize(
    "text", ["", "-", "a b", "a\n", 'a"b', "“a”", "a\u00a0b", "a\u200cb", "\u200c", "订 单", "–x", "a\ud800", "a，b"]
)
def test_invalid_names_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="cannot be a name"):
        addresses.name(text)


@pytest.mark.parametrize(
    ("text", "near"), [("my pool", "my-pool"), ("Заказы и счета ✅", "Заказы-и-счета"), ("-x", "x"), ("“订单”", "订单")]
)
def test_the_error_for_a_wrong_name_shows_a_correct_name(text: str, near: str) -> None:
    with pytest.raises(ValueError, match=f"such as `{near}`$"):
        addresses.name(text)


@pytest.mark.parametrize("text", ["x" * 129, "订" * 43])
def test_the_length_of_a_name_is_limited(text: str) -> None:
    with pytest.raises(ValueError, match="128 bytes of UTF-8"):
        addresses.name(text)


@pytest.mark.parametrize("text", ["www-data", "_x", "1000", "svc$"])
def test_a_system_account_can_be_a_name_or_a_number(text: str) -> None:
    assert addresses.account(text) == text


@pytest.mark.parametrize("text", ["", "a b", "-1", "a/b"])
def test_invalid_accounts_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="account"):
        addresses.account(text)


@pytest.mark.parametrize("text", ["/", "/a/b", "/a/", "/caf%C3%A9", "/café", "/..."])
def test_valid_paths_are_not_changed(text: str) -> None:
    assert addresses.url_path(text) == text


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("a", "write `/a`"),
        ("/a?b", "match it with query"),
        ("/a#b", "fragment"),
        ("/a/../b", "resolved"),
        ("/.", "resolved"),
        ("/a\\b", "backslash"),
        ("/%zz", "hex digits"),
        ("/%00", "hex digits"),
        ("/\x01", "control"),
    ],
)
def test_a_path_that_no_request_can_have_is_refused(text: str, right: str) -> None:
    with pytest.raises(ValueError, match=right):
        addresses.url_path(text)


@pytest.mark.parametrize("text", ["", "a\0b", "/" + "x" * 107])
def test_a_socket_path_that_is_too_long_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="Unix socket"):
        addresses.unix_path(text)


@pytest.mark.parametrize(
    "parse",
    [
        addresses.bind_address,
        addresses.backend_address,
        addresses.host_pattern,
        addresses.network,
        addresses.authority,
        addresses.server_name,
        addresses.url_path,
        addresses.method,
        addresses.name,
    ],
)
def test_any_text_is_accepted_or_refused_with_a_reason(parse: Callable[[str], object]) -> None:
    @given(st.text(max_size=40) | st.from_regex(r"[\[\]:.*0-9a-f/]{0,12}", fullmatch=True))
    def check(text: str) -> None:
        try:
            parse(text)
        except ValueError as error:
            assert str(error)  # noqa: PT017

    check()


def test_the_error_for_a_backend_with_https_shows_its_port_and_the_key_for_tls() -> None:
    for url, address in (
        ("https://app", "app:443"),
        ("https://app:8443/x", "app:8443"),
        ("https://[::1]", "[::1]:443"),
    ):
        with pytest.raises(ValueError, match=re.escape(f"such as {address}, and give the pool `tls: {{}}`")):
            Backend.model_validate({"address": url})


@pytest.mark.parametrize("form", ["{}.0.0.1", "10.0.0.{}"])
def test_the_parts_of_an_ipv4_address_go_to_255_without_leading_zeros(form: str) -> None:
    for host in map(form.format, range(256)):
        assert addresses.backend_address(f"{host}:80") == (host, 80)
        assert addresses.host_pattern(host) == host
    for host in map(form.format, ("256", "260", "300", "1000", "00", "01", "010", "1.1")):
        with pytest.raises(ValueError, match="0 to 255"):
            addresses.backend_address(f"{host}:80")
        with pytest.raises(ValueError, match="0 to 255"):
            addresses.host_pattern(host)
