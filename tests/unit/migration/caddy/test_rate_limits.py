"""The zones of `rate_limit`."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported


def limited(folder: Path, lines: str, matcher: str = "", beside: str = "") -> Result:
    zone = f"zone login {{\nevents 30\nwindow 10s\n{lines}\n}}\n{beside}"
    return imported(f":80 {{\nrate_limit {matcher} {{\n{zone}\n}}\nreverse_proxy app:80\n}}\n", folder, "Caddyfile")


@pytest.mark.parametrize(("matcher", "lines"), [("/auth/*", ""), ("", "match {\npath /auth/*\n}")])
def test_a_zone_limits_only_its_requests(tmp_path: Path, matcher: str, lines: str) -> None:
    result = limited(tmp_path, "key {remote_host}\n" + lines, matcher)
    assert result.tree["rate_limits"] == {"login": {"requests": "30/10s"}}
    assert [route.get("rate_limits") for route in result.routes] == [["login"], None]
    assert result.routes[0]["match"] == {"path_regex": "(?i)/auth/.*"}
    assert result.omissions == ""


@pytest.mark.parametrize("key", ["static", "{header.X-Key}"])
def test_a_key_is_never_empty(tmp_path: Path, key: str) -> None:
    assert limited(tmp_path, f"key {key}").tree["rate_limits"]["login"]["by"] == f"key:{key}"


@pytest.mark.parametrize("lines", ["key {http.vars.a}", "other 1", "window 7d", "events 0", "match {\nfile\n}"])
def test_a_zone_without_a_counterpart_is_named(tmp_path: Path, lines: str) -> None:
    result = limited(tmp_path, lines)
    assert "write it as `rate_limits`" in result.omissions
    assert "rate_limits" not in result.tree


def test_other_options_are_named(tmp_path: Path) -> None:
    assert "distributed: only zones" in limited(tmp_path, "key {remote_host}", beside="distributed").omissions
