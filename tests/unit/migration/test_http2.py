"""The result has settings for HTTP/2 only if the original has them."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.samples.imported import Result, imported

NGINX = "http {{ {http} server {{ listen {listen}; {site} location / {{ proxy_pass http://a:1; }} }} {more} }}"
TLS = "ssl_certificate a.pem; ssl_certificate_key a.key;"
ALL = "frontend web\n  bind {bind}\n  default_backend app\nbackend app\n  server a a:1\n"
TRAEFIK = """
entryPoints: {{websecure: {{address: ":443", {point}}}}}
providers: {{file: {{directory: dynamic}}}}
"""
ROUTER = """
http:
  routers: {app: {rule: Host(`a.example`), service: app, tls: {}}}
  services: {app: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
"""


def http2(made: Result) -> Any:
    """Return the key `http2` of the only listener."""
    (listener,) = made.listeners.values()
    return listener.get("http2")


@pytest.mark.parametrize(
    ("listen", "site", "http", "written"),
    [
        ("443 ssl http2", "", "", None),
        ("443 ssl", "http2 on;", "", None),
        ("443 ssl", "", "http2 on;", None),
        ("443 ssl", "", "", None),
        ("443 ssl", "http2 off;", "", "off"),
        ("443 ssl", "http2 on;", "http2 off;", None),
        ("443 ssl", "http2 on;", "http2_max_concurrent_streams 256;", {"max_streams": "256"}),
        ("443 ssl", "keepalive_time 30m;", "", {"max_age": "30m"}),
        ("443 ssl", "http2 off; keepalive_time 30m;", "", "off"),
        ("80 http2", "", "", "on"),
        ("80", "http2 on;", "", "on"),
        ("80", "keepalive_time 30m;", "", None),
        ("80", "http2 off;", "", None),
    ],
)
def test_http2_settings_of_nginx_are_imported(
    tmp_path: Path, listen: str, site: str, http: str, written: object
) -> None:
    text = NGINX.format(http=http, listen=listen, site=site + TLS, more="")
    assert http2(imported(text, tmp_path, "nginx.conf")) == written


def test_one_nginx_site_with_http2_enables_it_for_its_whole_address(tmp_path: Path) -> None:
    other = f"server {{ listen 443 ssl; server_name b; http2 off; {TLS} return 204; }}"
    text = NGINX.format(http="", listen="443 ssl", site="http2 on;" + TLS, more=other)
    made = imported(text, tmp_path, "nginx.conf")
    assert http2(made) is None
    assert "HTTP/2" not in made.remarks


def test_http2_of_an_nginx_site_with_two_ports_applies_to_the_port_with_tls(tmp_path: Path) -> None:
    text = NGINX.format(http="", listen="80; listen 443 ssl", site="http2 on;" + TLS, more="")
    made = imported(text, tmp_path, "nginx.conf")
    assert [listener.get("http2") for listener in made.listeners.values()] == [None, None]


def test_a_difference_from_the_default_of_nginx_causes_a_note(tmp_path: Path) -> None:
    text = NGINX.format(http="", listen="443 ssl", site=TLS, more="")
    assert "`http2: off` of a listener prevents this" in imported(text, tmp_path, "nginx.conf").remarks


def test_a_commented_out_site_without_certificates_keeps_its_http2_settings(tmp_path: Path) -> None:
    text = NGINX.format(http="", listen="443 ssl", site="http2 on; http2_max_concurrent_streams 9;", more="")
    made = imported(text, tmp_path, "nginx.conf")
    assert http2(made) is None
    assert "  http2: {max_streams: 9}" in made.text


@pytest.mark.parametrize(
    ("bind", "written"),
    [
        (":443 ssl crt a.pem", None),
        (":443 ssl crt a.pem alpn h2,http/1.1", None),
        (":443 ssl crt a.pem alpn http/1.1", "off"),
        (":443 ssl crt a.pem no-alpn", "off"),
        (":80", None),
        (":80 proto h2", "on"),
    ],
)
def test_http2_settings_of_haproxy_are_imported(tmp_path: Path, bind: str, written: object) -> None:
    assert http2(imported(ALL.format(bind=bind), tmp_path, "haproxy.cfg")) == written


def test_the_stream_limit_of_haproxy_is_imported(tmp_path: Path) -> None:
    text = "global\n  tune.h2.max-concurrent-streams 50\n" + ALL.format(bind=":443 ssl crt a.pem")
    assert http2(imported(text, tmp_path, "haproxy.cfg")) == {"max_streams": "50"}


def test_tcp_listeners_keep_the_protocols_that_clients_can_choose(tmp_path: Path) -> None:
    text = "defaults\n  mode tcp\n" + ALL.format(bind=":443 ssl crt a.pem alpn h2,http/1.1")
    (listener,) = imported(text, tmp_path, "haproxy.cfg").listeners.values()
    assert listener["tcp"] == {"pool": "app", "alpn": ["h2", "http/1.1"]}
    text = f"stream {{ server {{ listen 443 ssl; ssl_alpn h2; {TLS} proxy_pass a:1; }} }}"
    made = imported(text, tmp_path, "nginx.conf")
    (listener,) = made.listeners.values()
    assert listener["tcp"]["alpn"] == ["h2"]
    assert made.omissions == ""


@pytest.mark.parametrize(
    ("options", "site", "written"),
    [
        ("protocols h1 h2", "https://a.example", None),
        ("protocols h1", "https://a.example", "off"),
        ("protocols h1 h2 h2c", "http://a.example", "on"),
        ("protocols h1 h2", "http://a.example", None),
        ("trusted_proxies static private_ranges", "https://a.example", None),
    ],
)
def test_http2_settings_of_caddy_are_imported(tmp_path: Path, options: str, site: str, written: object) -> None:
    tls = "tls a.pem a.key\n" if site.startswith("https:") else ""
    text = f"{{\n servers {{\n  {options}\n }}\n auto_https off\n}}\n{site} {{\n {tls} reverse_proxy a:1\n}}\n"
    assert http2(imported(text, tmp_path, "Caddyfile")) == written


def test_options_of_caddy_can_apply_to_one_address(tmp_path: Path) -> None:
    options = "{\n auto_https off\n servers :8443 {\n  protocols h1\n }\n}\n"
    site = "https://a.example {\n tls a.pem a.key\n reverse_proxy a:1\n}\n"
    made = imported(options + site, tmp_path, "Caddyfile")
    assert http2(made) is None


@pytest.mark.parametrize(
    ("point", "tls", "written"),
    [
        ("http2: {maxConcurrentStreams: 250}", "", {"max_streams": "250"}),
        ("transport: {keepAliveMaxTime: 10m}", "", {"max_age": "10m"}),
        ("", "tls: {options: {default: {alpnProtocols: [http/1.1]}}}", "off"),
        ("", "tls: {options: {other: {alpnProtocols: [http/1.1]}}}", None),
        ("http: {tls: {options: other}}", "tls: {options: {other: {alpnProtocols: [http/1.1]}}}", "off"),
        ("", "tls: {options: {default: {alpnProtocols: [h2, http/1.1]}}}", None),
    ],
)
def test_http2_settings_of_traefik_are_imported(tmp_path: Path, point: str, tls: str, written: object) -> None:
    folder = tmp_path / "dynamic"
    folder.mkdir()
    certificates = "tls: {certificates: [{certFile: a.pem, keyFile: a.key}], "
    text = tls.replace("tls: {", certificates) if tls else certificates + "}"
    (folder / "app.yml").write_text(f"{ROUTER}\n{text}\n")
    assert http2(imported(TRAEFIK.format(point=point), tmp_path, "traefik.yml")) == written


def test_the_limit_for_requests_of_a_connection_is_written(tmp_path: Path) -> None:
    text = NGINX.format(http="keepalive_requests 500;", listen="443 ssl http2", site=TLS, more="")
    assert imported(text, tmp_path, "nginx.conf").listeners["https"]["limits"]["max_requests_per_connection"] == "500"
