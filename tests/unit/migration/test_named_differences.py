"""Differences that no single word of the original causes. Each needs a note."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported


@pytest.mark.parametrize(
    ("router", "is_named"),
    [
        ("rule: Path(`/`)", True),
        ("rule: Host(`a.example`), priority: 1", True),
        ("rule: Host(`a.example`)", False),
        ("rule: Path(`/`), priority: 1000", False),
    ],
)
def test_a_router_that_now_outranks_containers_is_named(tmp_path: Path, router: str, is_named: bool) -> None:
    (tmp_path / "routes.yml").write_text(f"http:\n  routers:\n    rest: {{{router}, service: noop@internal}}\n")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {docker: {}, file: {filename: routes.yml}}\n"
    assert ("comes before all containers" in imported(own, tmp_path, "traefik.yml").omissions) is is_named


def test_the_fields_that_a_redirect_to_https_loses_are_named(tmp_path: Path) -> None:
    text = """
    server { listen 80; add_header Access-Control-Allow-Origin *; return 308 https://$host$request_uri; }
    server { listen 443 ssl; ssl_certificate a.pem; ssl_certificate_key a.key; return 204; }
    """
    assert "do not have these fields: Access-Control-Allow-Origin." in imported(text, tmp_path, "nginx.conf").remarks


@pytest.mark.parametrize(("change", "cuts_names"), [(r"/api(/)?(.*) /\2", True), (r"/api/(.*) /\1", False)])
def test_the_differences_of_a_removed_prefix_are_named(tmp_path: Path, change: str, cuts_names: bool) -> None:
    text = f"listen web\n  mode http\n  bind :80\n  http-request replace-path {change}\n  server a 127.0.0.1:3000\n"
    remarks = imported(text, tmp_path, "haproxy.cfg").remarks
    assert "gets the removed prefix back" in remarks
    assert ("longer names such as /apix" in remarks) is cuts_names


def test_a_restored_prefix_is_named_for_caddy_too(tmp_path: Path) -> None:
    text = ":80 {\n  handle_path /api/* {\n    reverse_proxy 127.0.0.1:3000\n  }\n}\n"
    assert "gets the removed prefix back, unlike in Caddy" in imported(text, tmp_path, "Caddyfile").remarks
