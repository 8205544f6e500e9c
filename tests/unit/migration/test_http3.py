"""The result has HTTP/3 where the original asks for it and the listener can have it, and announces nothing else."""

from pathlib import Path
from typing import Any

import pytest

from balancer.config.load import load
from tests.support.samples.imported import Result, imported

SITE = "ssl_certificate a.pem; ssl_certificate_key a.key; location / { proxy_pass http://a:1; }"
BOTH = "listen 443 ssl; listen 443 quic reuseport;"
ANNOUNCED = """'h3=":443"; ma=86400, quic=":443"; v="46,43"'"""
TCP, QUIC = "bind :443 ssl crt a.pem", "bind quic4@:443 ssl crt a.pem alpn h3"
ELSEWHERE = "with the same address and port"


def http3(made: Result) -> dict[str, Any]:
    """Address -> `http3` of its listener. The file must be valid, have no closed part, and announce nothing itself."""
    load(made.text.encode(), "balancer.yaml", {})
    assert "h3=" not in str(made.tree)
    assert "closed" not in made.omissions
    found = [(each["bind"], each["http3"]) for each in made.listeners.values() if "http3" in each]
    return {address: value for bind, value in found for address in ([bind] if isinstance(bind, str) else bind)}


def at_443(value: Any) -> dict[str, Any]:
    return {"0.0.0.0:443": value} if value else {}


def nginx(folder: Path, *servers: str, more: str = "") -> Result:
    blocks = "".join(f"server {{ {each} {SITE} }}\n" for each in servers)
    return imported(f"http {{\n{blocks}}}\n{more}", folder, "nginx.conf")


@pytest.mark.parametrize(
    ("lines", "value", "note"),
    [
        (f"{BOTH} http3 on; quic_retry on; quic_gso on; quic_host_key k;", "on", ""),
        (f"{BOTH} http3_max_concurrent_streams 50;", {"max_streams": "50"}, ""),
        (f"{BOTH} listen 80; listen 8443 ssl;", "on", ""),
        (f"{BOTH} listen 10.0.0.1:443 ssl; listen 10.0.0.1:443 quic;", "on", ""),
        (f"{BOTH} http3 off;", None, ""),
        ("listen 443 ssl; http3 on; http3_max_concurrent_streams 50;", None, ""),
        ("listen 443 ssl; listen 8443 quic;", None, ELSEWHERE),
        ("listen 443 ssl; listen 127.0.0.1:443 quic;", None, ELSEWHERE),
        ("listen 443 ssl proxy_protocol; listen 443 quic;", None, "PROXY protocol"),
        (f"{BOTH} ssl_verify_client on; ssl_client_certificate ca.pem;", None, "client certificates"),
    ],
)
def test_nginx(lines: str, value: Any, note: str, tmp_path: Path) -> None:
    made = nginx(tmp_path, f"{lines} add_header Alt-Svc {ANNOUNCED} always;")
    assert http3(made) == at_443(value)
    assert note in made.omissions if note else not made.omissions
    assert ("missing libraries" in made.remarks) is bool(value)
    assert "Alt-Svc" not in str(made.tree)


def test_a_server_with_only_quic_is_not_served_without_tls(tmp_path: Path) -> None:
    alone = nginx(tmp_path, "listen 443 quic;")
    beside = nginx(tmp_path, "listen 443 quic; return 204;", "listen 443 ssl;")
    for made in (alone, beside):
        assert (list(made.listeners), http3(made)) == (["https"], at_443("on"))
        assert ["pool" in route for route in made.routes] == [True]
        assert "only HTTP/3" in made.omissions


@pytest.mark.parametrize(
    ("stream", "lines"), [("443; ssl_preread on", "listen 127.0.0.1:8443 ssl; listen 443 quic;"), ("443 udp", BOTH)]
)
def test_a_stream_keeps_its_port(stream: str, lines: str, tmp_path: Path) -> None:
    made = nginx(tmp_path, lines, more=f"stream {{ server {{ listen {stream}; proxy_pass 10.0.0.1:8443; }} }}")
    assert (len(made.listeners), http3(made)) == (2, {})
    assert "http3" in made.omissions.lower().replace("/", "")


def test_another_announced_port_becomes_advice_and_other_protocols_stay(tmp_path: Path) -> None:
    made = nginx(tmp_path, f"""{BOTH} add_header Alt-Svc 'h3=":8443", h3=":$server_port", h2="a.onion:443"';""")
    assert http3(made) == at_443("on")
    assert "`http3: {port: 8443}`" in made.remarks
    assert """'h2="a.onion:443"'""" in str(made.tree)


@pytest.mark.parametrize(
    ("top", "lines", "value", "note"),
    [
        ("limited-quic", f"{QUIC} quic-force-retry\n{TCP}\nquic-initial send-retry", "on", ""),
        ("no-quic", f"{TCP}\n{QUIC}", None, ""),
        ("tune.quic.listen off", f"{TCP}\n{QUIC}", None, ""),
        ("", TCP, None, ""),
        ("", f"{TCP}\nbind quic4@:8443 ssl crt a.pem", None, "same address"),
        ("", f"{QUIC}\nfrontend other\n{TCP}", None, "same address"),
        ("", f"{TCP} accept-proxy\n{QUIC}", None, "same address"),
        ("", f"{TCP}\n{QUIC} verify required ca-file ca.pem", None, "same address"),
        ("", f"{TCP}\n{QUIC} interface eth1", None, "same address"),
        ("", f"{TCP} verify required ca-file c\n{QUIC} verify required ca-file c", None, "client certificates"),
        ("", f"{TCP}\n{QUIC}\nquic-initial reject if {{ src 10.0.0.0/8 }}", None, "quic-initial"),
    ],
)
def test_haproxy(top: str, lines: str, value: Any, note: str, tmp_path: Path) -> None:
    rest = f"http-response set-header alt-svc {ANNOUNCED}\ndefault_backend a\nbackend a\nserver s a:1\n"
    made = imported(f"global\n{top}\nfrontend web\n{lines}\n{rest}", tmp_path, "haproxy.cfg")
    assert http3(made) == at_443(value)
    assert note in made.omissions if note else "quic" not in made.omissions
    assert ("'remove': ['alt-svc']" in str(made.tree)) is not bool(value)


@pytest.mark.parametrize("address", ["quic6@:443", "quic6@:::443", "quic6@[::]:443"])
def test_haproxy_with_ipv6(address: str, tmp_path: Path) -> None:
    text = f"listen web\nbind :::443 v6only ssl crt a.pem\nbind {address} ssl crt a.pem\nserver s a:1\n"
    assert http3(imported(text, tmp_path, "haproxy.cfg")) == {"[::]:443": "on"}


@pytest.mark.parametrize(
    ("option", "value"), [("protocols h1 h2 h3", "on"), ("protocols h1 h2", None), ("max_header_size 8KB", None)]
)
def test_caddy(option: str, value: Any, tmp_path: Path) -> None:
    site = 'a.example.com, http://b.example.com {\nheader Alt-Svc `h3=":443"`\nreverse_proxy a:1\n}\n'
    made = imported(f"{{\nservers {{\n{option}\n}}\n}}\n{site}", tmp_path, "Caddyfile")
    assert (http3(made), made.omissions) == (at_443(value), "")


@pytest.mark.parametrize(
    ("option", "ports", "due"),
    [
        ("http3", None, {"0.0.0.0:8443": "on"}),
        ("http3=false", None, {}),
        ("http3.advertisedPort=443", None, {"0.0.0.0:8443": {"port": "443"}}),
        ("http3.advertisedPort=8443", None, {"0.0.0.0:8443": "on"}),
        ("http3.advertisedPort=443", ["443:8443", "443:8443/udp"], at_443("on")),
        ("http3.advertisedPort=8443", ["443:8443", "443:8443/udp"], at_443("on")),
        ("http3.advertisedPort=444", ["443:8443", "444:8443/udp"], {}),
        ("http3", ["443:8443"], {}),
    ],
)
def test_traefik(option: str, ports: list[str] | None, due: dict[str, Any], tmp_path: Path) -> None:
    point = ("address=:8443", "http.tls.certresolver=le", option)
    command = ["--providers.docker", "--certificatesresolvers.le.acme.tlschallenge=true"]
    command += [f"--entrypoints.websecure.{each}" for each in point]
    network = f"ports: {ports}" if ports else "network_mode: host"
    text = f"services:\n  traefik:\n    image: traefik:v3\n    command: {command}\n    {network}\n"
    made = imported(text, tmp_path, "compose.yaml")
    assert http3(made) == due
    assert ("HTTP/3 is left out" in made.omissions) is bool(ports and not due)
