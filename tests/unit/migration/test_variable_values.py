"""Variables whose values decide how a line is read."""

from pathlib import Path

import pytest

from tests.support.samples.imported import imported

_HTTPS = 'listen web\n mode http\n bind :443 ssl crt "${CERT}"\n server a a:80\n'


@pytest.mark.parametrize(("environ", "backends"), [({}, ["a:1", "b:1"]), ({"APPS": "c:1"}, ["c:1"])])
def test_a_default_can_have_several_words(tmp_path: Path, environ: dict[str, str], backends: list[str]) -> None:
    result = imported(":80 {\n reverse_proxy {$APPS:a:1 b:1}\n}\n", tmp_path, "Caddyfile", **environ)
    assert [pool["backends"] for pool in result.pools.values()] == [backends]
    assert "present value of the variable APPS" in result.remarks


def test_a_quoted_variable_stays_a_reference(tmp_path: Path) -> None:
    assert "${TEXT:-a b}" in imported(':80 {\n respond "{$TEXT:a b}"\n}\n', tmp_path, "Caddyfile").text


@pytest.mark.parametrize("environ", [{}, {"CERT": "/absent/site.pem"}])
def test_a_variable_can_name_a_certificate(tmp_path: Path, environ: dict[str, str]) -> None:
    result = imported(_HTTPS, tmp_path, "haproxy.cfg", **environ)
    assert "${CERT" in str([each["tls"] for each in result.listeners.values()])
    assert not result.omissions


def test_a_variable_can_name_a_folder_of_certificates(tmp_path: Path) -> None:
    (tmp_path / "a.pem").touch()
    (tmp_path / "a.pem.key").touch()
    assert "${CERT}/a.pem.key" in imported(_HTTPS, tmp_path, "haproxy.cfg", CERT=str(tmp_path)).text
