"""The files of `jwt` and `oidc`, as people save them."""

from pathlib import Path

import pytest

from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.file_contents import read_replaced
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig
from balancer.daemon.loading.login_files import FILE_BYTES, LOGIN_PREFIX
from balancer.protocols.logins.check_keys import problem_of

FILE = """
listeners: {web: {bind: "127.0.0.1:80"}}
routes:
  - name: app
    respond: {status: 200}
    jwt: {issuer: shop, audiences: shop, keys_file: keys}
    oidc: {issuer: "https://id.example", client_id: a, groups: a, client_secret_file: client, secret_file: seal}
"""
TEXTS = {"keys": f'{{"kty": "oct", "k": "{"A" * 44}"}}', "client": "hunter2", "seal": "s" * 32}


@pytest.mark.ci
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_editor_does_not_change_a_secret(tmp_path: Path, encoding: str) -> None:
    for name, text in {**TEXTS, "file": FILE}.items():
        (tmp_path / name).write_text(f"{text} \r\n\r\n", encoding)
    answer = loader_main.read(str(tmp_path / "file"))
    assert isinstance(answer, GoodConfig), answer
    assert answer.files.pop(SYSTEM_AUTHORITIES)
    assert answer.files == {str(tmp_path / name): text.encode() for name, text in TEXTS.items()}
    assert read_replaced([f"{LOGIN_PREFIX}keys_file:{tmp_path}/keys"]).files.items() < answer.files.items()


def test_keys_are_checked_as_workers_read_them() -> None:
    assert problem_of(TEXTS["keys"].encode()) == ""
    assert "the list is empty" in problem_of(b'{"keys": []}')


def test_each_missing_file_is_reported_at_its_key(tmp_path: Path) -> None:
    (tmp_path / "file").write_text(FILE)
    answer = loader_main.read(str(tmp_path / "file"))
    assert isinstance(answer, BadConfig)
    for problem, key in zip(answer.problems, ("keys_file", "client_secret_file", "secret_file"), strict=True):
        assert f".{key}: " in problem


@pytest.mark.parametrize(
    ("key", "text", "message"),
    [
        pytest.param("keys_file", "hunter2", "expected a key set", marks=pytest.mark.ci),
        ("client_secret_file", "\n", "is empty"),
        ("client_secret_file", "wiki\nhunter2", "several lines"),
        ("secret_file", f"{'s' * 32}\nhunter2", "at least 32"),
        ("secret_file", f"# the secret for the cookies of our wiki\n{'s' * 32}", "no comment"),
        pytest.param("secret_file", "\0" * 65, "zero bytes", id="zeroed"),
        ("ca", "hunter2", "PEM"),
        pytest.param("ca", "a" * (FILE_BYTES + 1), "larger than", id="large"),
    ],
)
def test_an_unusable_file_replaces_nothing(tmp_path: Path, key: str, text: str, message: str) -> None:
    path = tmp_path / "a:b"
    path.write_text(text)
    answer = read_replaced([f"{LOGIN_PREFIX}{key}:{path}"])
    assert not answer.files
    assert message in answer.problems[0]
    assert "hunter2" not in answer.problems[0]
