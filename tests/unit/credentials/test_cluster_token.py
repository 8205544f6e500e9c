"""The cluster token: its file, the derived keys, and sealed values."""

import base64
import errno
import hmac
import os
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from balancer.cli.cluster.command import command
from balancer.client.environment import read_password
from balancer.credentials.cluster_token import (
    ClusterToken,
    Purpose,
    SealError,
    TokenError,
    new_token,
    parse_token,
    read_token,
)

OLD, NEW = "0123456789abcdef" * 4, "fedcba9876543210" * 4


def test_the_command_writes_a_private_token_and_replaces_none(tmp_path: Path) -> None:
    path = tmp_path / "cluster.token"
    assert CliRunner().invoke(command, ["token", str(path)]).exit_code == 0
    first = read_token(str(path))
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    again = CliRunner().invoke(command, ["token", str(path)])
    assert again.exit_code == 1
    assert "exists" in again.output
    assert read_token(str(path)) == first


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "has no token"),
        ("hunter2\n", "file:1: the token has 7 characters, but needs at least 32"),
        (f"{OLD}\n{'ab' * 20}\n", "file:2: the token is not random"),
        (f"{OLD} {NEW}", "has spaces"),
        (f"{OLD}\n{NEW}\n{OLD}x", "has 3 tokens"),
        (f'"balancer-cluster-{OLD}"', "such as a quote"),
        (base64.encodebytes(f"balancer-cluster-{OLD}".encode()).decode(), "encoded in base64"),
        ("x" * 5000, "too large"),
    ],
)
def test_an_unusable_file_is_refused_without_showing_it(content: str, message: str) -> None:
    with pytest.raises(TokenError, match=message) as refused:
        parse_token(content.encode(), "file")
    assert "hunter2" not in str(refused.value)
    assert OLD not in str(refused.value)


def test_comments_and_line_ends_are_ignored() -> None:
    assert parse_token(f"# new\r\n{NEW}\r\n\r\n {OLD} \r\n".encode(), "file").tokens == (NEW, OLD)


def test_keys_are_those_of_rfc_5869_and_differ_by_purpose() -> None:
    token = ClusterToken((OLD,))
    extracted = hmac.digest(bytes(32), OLD.encode(), "sha256")
    assert token.keys(Purpose.SIGNING) == (hmac.digest(extracted, b"balancer cluster 1 signing\x01", "sha256"),)
    assert len({token.keys(purpose) for purpose in Purpose}) == len(Purpose)
    assert OLD not in repr(token)


def test_a_sealed_value_opens_only_with_its_token_purpose_and_name() -> None:
    token = ClusterToken((OLD,))
    sealed = token.seal(Purpose.SECRETS, "site.key", b"private")
    assert b"private" not in sealed
    assert token.unseal(Purpose.SECRETS, "site.key", sealed) == (b"private", False)
    assert ClusterToken((NEW, OLD)).unseal(Purpose.SECRETS, "site.key", sealed) == (b"private", True)
    for opener, purpose, name, value in (
        (ClusterToken((NEW,)), Purpose.SECRETS, "site.key", sealed),
        (token, Purpose.SESSIONS, "site.key", sealed),
        (token, Purpose.SECRETS, "other.key", sealed),
        (token, Purpose.SECRETS, "site.key", sealed[:-1]),
        (token, Purpose.SECRETS, "site.key", b""),
    ):
        with pytest.raises(SealError):
            opener.unseal(purpose, name, value)


def test_a_rotation_puts_the_new_token_first_and_keeps_the_mode(tmp_path: Path) -> None:
    path = tmp_path / "cluster.token"
    path.write_text(OLD)
    path.chmod(0o640)

    def statuses(*options: str) -> list[int]:
        return [CliRunner().invoke(command, ["token", str(path), *options]).exit_code for _ in range(2)]

    assert "Keep a copy" in CliRunner().invoke(command, ["token", str(path), "--rotate"]).output
    assert statuses("--rotate") == [1, 1]
    new, old = read_token(str(path)).tokens
    assert old == OLD
    assert statuses("--finish", "--admin", f"unix:{tmp_path}/no-daemon") == [2, 2]
    assert statuses("--finish", "--force") == [0, 1]
    assert read_token(str(path)).tokens == (new,)
    assert stat.S_IMODE(path.stat().st_mode) == 0o640


def test_a_mounted_file_must_be_finished_at_its_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "cluster.token"
    path.write_text(f"{NEW}\n{OLD}\n")
    monkeypatch.setattr(os, "replace", Mock(side_effect=OSError(errno.EBUSY, "Device or resource busy")))
    done = CliRunner().invoke(command, ["token", str(path), "--finish", "--force"])
    assert (done.exit_code, read_token(str(path)).tokens) == (1, (NEW, OLD))
    assert "delete the second token at its source" in done.output


@pytest.mark.parametrize(
    "words",
    [
        "--user root --password-file cluster.token kv get key",
        "user add ann --new-password-file cluster.token",
        "user add ann --new-password-file -",
    ],
)
def test_no_command_sends_the_token_as_a_password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: str) -> None:
    monkeypatch.chdir(tmp_path)
    token = new_token()
    Path("cluster.token").write_text(f"# ours\n{token}\n")
    done = CliRunner().invoke(command, ["--endpoints", f"unix:{tmp_path}/no-member", *words.split()], input=token)
    assert "this is the cluster token, which must not be sent" in done.output
    assert token not in done.output


def test_a_password_may_begin_like_a_token(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("balancer-cluster-password\n")
    assert read_password(str(tmp_path / "password")) == "balancer-cluster-password"
