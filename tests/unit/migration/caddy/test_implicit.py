"""What Caddy does although no line of the Caddyfile says so."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported


@pytest.mark.parametrize(("root", "is_hidden"), [(".", True), ("..", True), ("{folder}", True), ("public", False)])
def test_the_file_server_hides_the_caddyfile(tmp_path: Path, root: str, is_hidden: bool) -> None:
    made = imported(f":80 {{\nroot * {root.format(folder=tmp_path)}\nfile_server\n}}\n", tmp_path, "Caddyfile")
    assert ("Caddyfile" in str(made.routes[0].get("match"))) is is_hidden
    assert ["files" in route for route in made.routes] == [False] * is_hidden + [True]


@pytest.mark.parametrize("name", ["X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host"])
def test_the_proxy_replaces_forwarded_fields_of_request_header(tmp_path: Path, name: str) -> None:
    """Otherwise each client could choose the address that the backend sees."""
    text = f":80 {{\nrequest_header {name} {{header.X-Claim}}\nreverse_proxy :3000\n}}\n"
    made = imported(text, tmp_path, "Caddyfile")
    assert "X-Claim" not in str(made.tree)
    assert f"passes this {name} on only for `trusted_proxies`" in made.omissions
