"""Ports in the conditions of nginx on the host."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported


def _site(condition: str, folder: Path) -> Result:
    return imported(f"server {{ if ({condition}) {{ return 204; }} return 403; }}", folder, "nginx.conf")


def test_a_port_is_compared(tmp_path: Path) -> None:
    result = _site("$http_host = a.example:8443", tmp_path)
    assert result.routes[0]["match"] == {"values": {"{header.Host}": "a.example:8443"}}


@pytest.mark.parametrize("test", ["!= a.example:8443", "~ :8443$", "~* :[0-9]+$", "= [::1]:8443"])
def test_any_test_of_a_port_sees_the_whole_field(tmp_path: Path, test: str) -> None:
    assert "{header.Host}" in str(_site(f"$http_host {test}", tmp_path).routes[0]["match"])


@pytest.mark.parametrize("test", ["= a.example", "~ ^(?:www|m)[.]"])
def test_an_ignored_port_is_named(tmp_path: Path, test: str) -> None:
    result = _site(f"$http_host {test}", tmp_path)
    assert "{header.Host}" not in result.text
    assert "ignores the port" in result.remarks


def test_the_variable_host_never_has_a_port(tmp_path: Path) -> None:
    assert [route["respond"] for route in _site("$host = a.example:8443", tmp_path).routes] == [{"status": "403"}]
