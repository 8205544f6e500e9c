"""Kubeconfigs as people save them, and the files of a service account."""

from pathlib import Path

import pytest

from balancer.cli.local_config import read_local_config
from balancer.config.load import load
from balancer.config.model.private_files import private_files
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.sources.kubernetes.credentials import (
    CA,
    CERT,
    KEY,
    SERVICE_ACCOUNT,
    Credentials,
    CredentialsError,
    of_kubeconfig,
    of_service_account,
)

SAVED = """\
apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: Y2E=
    insecure-skip-tls-verify: false
    server: https://api.example:6443/
  name: home
contexts:
- context: {cluster: home, user: me}
  name: 2024
- context: {cluster: home, user: cloud}
  name: cloud
- context: {cluster: home, user: files, namespace: prod}
  name: files
current-context: 2024
kind: Config
preferences: {}
users:
- name: me
  user:
    exec: null
    token: s3cret
- name: cloud
  user: {exec: {command: cloud-login}}
- name: files
  user: {client-certificate: me.pem, client-key-data: a2V5}
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_only_the_chosen_context_counts(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "k").write_text(SAVED, encoding=encoding, newline="\r\n")
    (tmp_path / "me.pem").write_text("cert")
    expected = Credentials(url="https://api.example:6443", namespace="default", token="s3cret", pem={CA: b"ca"})
    assert of_kubeconfig(tmp_path / "k", None) == expected
    other = of_kubeconfig(tmp_path / "k", "files")
    assert (other.namespace, other.token, other.pem) == ("prod", "", {CA: b"ca", CERT: b"cert", KEY: b"key"})


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("context: 2024", "context: cloud", "`exec` is not supported; the balancer runs no program"),
        ("context: 2024", "context: x", "no context 'x'; the file has: 2024, cloud, files"),
        ("context: 2024", 'context: ""', "write `context`"),
        ("context: 2024", "context: files", "me.pem cannot be read"),
        ("verify: false", "verify: true", "write `certificate-authority`"),
        ("Y2E=", "DATA+OMITTED", "--flatten"),
        ("Y2E=", "-----BEGIN", "not base64"),
        ("https://", "http://", "without encryption"),
        ("https://", "https://me:s3cret@", "not an address"),
        ("s3cret", "s3cret: x", "k:22: this is not valid YAML"),
        ("s3cret", "Bearer s3cret", "one word"),
        ("s3cret", "[s3cret]", "single value"),
        ("exec: null", "client-key-data: a2V5", "write both"),
        ("exec: null", "tokenFile: .", "not a regular file"),
        ("users:", "users:\n- s3cret", "list of mappings"),
        pytest.param(SAVED, "s3cret", "not a kubeconfig", id="a token"),
        pytest.param(SAVED, "", "is empty", id="empty"),
    ],
)
def test_check_reports_a_mistake_once_and_quotes_no_secret(tmp_path: Path, old: str, new: str, message: str) -> None:
    (tmp_path / "k").write_text(SAVED.replace(old, new))
    pool = "{backends_from: {kubernetes: {service: shop, kubeconfig: k}}}"
    text = f"listeners: {{w: {{bind: 127.0.0.1:80}}}}\nroutes: [{{name: r, pool: a}}]\npools: {{a: {pool}, b: {pool}}}"
    [problem] = check_named_files(load(text.encode(), "f.yaml", {}, base=str(tmp_path)))
    assert message in problem.message
    assert "s3cret" not in problem.message.replace(str(tmp_path), "")


def test_a_service_account(tmp_path: Path) -> None:
    environ = {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "6443"}
    with pytest.raises(CredentialsError, match="write `kubeconfig`"):
        of_service_account({}, tmp_path)
    with pytest.raises(CredentialsError, match="automountServiceAccountToken"):
        of_service_account(environ, tmp_path)
    for name in ("token", "namespace", "ca.crt"):
        (tmp_path / name).write_text(name)
    expected = Credentials(url="https://[fd00::1]:6443", namespace="namespace", token="token", pem={CA: b"ca.crt"})
    assert of_service_account(environ, tmp_path) == expected


@pytest.mark.parametrize(
    ("text", "secrets"),
    [
        (
            "users: [{name: a, user: {tokenFile: t}}, {name: b, user: {client-key: /k, client-certificate: c}}]",
            ["t", "/k"],
        ),
        ("users: [{name: a}, {name: b, user: 1}, {name: c, user: {tokenFile: t, client-key: []}}]", ["t"]),
        ("users: 1", []),
        ("[", []),
    ],
)
def test_the_tokens_and_keys_of_all_users_are_private(tmp_path: Path, text: str, secrets: list[str]) -> None:
    (tmp_path / "kube").mkdir()
    (tmp_path / "kube/config").write_text(text)
    (tmp_path / "f.yaml").write_text(
        "listeners: {web: {bind: 127.0.0.1:80}}\nroutes: [{name: all, pool: a}]\npools:\n"
        "  a: {backends_from: {kubernetes: {service: a, kubeconfig: kube/config}}}\n"
        "  b: {backends_from: {kubernetes: b}}\n"
    )
    found = set(map(Path, private_files(read_local_config(str(tmp_path / "f.yaml")).config)))
    assert found == {SERVICE_ACCOUNT / "token", *(tmp_path / "kube" / name for name in ("config", *secrets))}
