"""The checks of files and folders that the settings for automatic certificates name."""

from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.daemon.loading.acme_checks import check_acme_files
from tests.support.network.certificates import authority


def found(folder: Path, acme: str, more: str = "", now: float = 0.0) -> list[tuple[str, str]]:
    """Return the last key of the place of each problem, and the message of the problem."""
    text = (
        f"listeners: {{web: {{bind: '127.0.0.1:443', tls: {{acme: {{agree_to_terms: true, {acme}}}}}}}}}\n"
        f"routes: [{{name: all, match: {{hosts: a.com}}, respond: {{status: 204}}}}]\n{more}"
    )
    config = load(text.encode(), "f.yaml", {}, base=str(folder)).config
    return [(str(place[-1]), message) for place, message, _ in check_acme_files(config, now)]


@pytest.mark.parametrize(
    ("acme", "key", "message"),
    [
        ("storage: text", "storage", "text is a file; write the path of a folder"),
        ("challenge: dns, dns_program: text", "dns_program", "is no program that can be run"),
        ("authority_ca: text", "authority_ca", "text"),
        ("shared_secret_file: text", "shared_secret_file", "is too short; `openssl rand -hex 32`"),
    ],
)
def test_wrong_files_are_reported(tmp_path: Path, acme: str, key: str, message: str) -> None:
    (tmp_path / "text").write_text("text\n")
    ((place, problem),) = found(tmp_path, acme, "coordination: {etcd: {endpoints: ['http://e:1']}}")
    assert place == key
    assert message in problem


def test_the_storage_folder_is_accepted_whether_it_exists_or_not(tmp_path: Path) -> None:
    assert found(tmp_path, "storage: new") == found(tmp_path, "storage: .") == []


def test_a_private_authority_that_has_expired_is_reported(tmp_path: Path) -> None:
    ((place, problem),) = found(tmp_path, f"authority_ca: {authority().cert_path}", now=9e9)
    assert place == "authority_ca"
    assert "the certificate of test authority expired on" in problem


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("{file: missing}", "missing cannot be read: No such file or directory"),
        ("{file: lines}", "lines must have only the value, as one line of ASCII"),
        ("{env: UNSET_DNS_TOKEN}", "the variable UNSET_DNS_TOKEN is not set"),
        ("{env: DNS_TOKEN}", ""),
    ],
)
def test_secrets_of_a_dns_provider_must_be_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str, message: str
) -> None:
    monkeypatch.setenv("DNS_TOKEN", "token")
    (tmp_path / "lines").write_text("# Cloudflare\ntoken\n")
    problems = found(
        tmp_path, f"challenge: dns, dns_provider: {{name: cloudflare, settings: {{auth_token: {setting}}}}}"
    )
    assert [(key, text.removeprefix(f"{tmp_path}/")) for key, text in problems] == [("auth_token", message)] * bool(
        message
    )
