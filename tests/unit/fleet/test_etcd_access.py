"""Passwords and certificates for an etcd are read when they are needed, even if only root may read them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from balancer.client.errors import NotReachedError
from balancer.config.model import Etcd, PoolTls
from balancer.daemon.secret_files import read_credential
from balancer.fleet.link import password_of, tls_of
from tests.support.network.certificates import authority, issued

URL = "https://etcd:2379"


def test_a_new_password_is_used_at_the_next_log_in(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    password = password_of(Etcd(endpoints=(URL,), user="lb", password_file=str(secret)), read_credential)
    with pytest.raises(NotReachedError, match="secret: No such file"):
        password()
    for word in ("one", "two"):
        secret.write_text(f"{word}\n")
        assert password() == word


def test_renewed_certificates_are_used_once_they_fit_together(tmp_path: Path) -> None:
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    old, new = issued("old"), issued("new")
    cert.write_bytes(old.cert)
    key.write_bytes(old.key)
    files = PoolTls(ca=str(authority().cert_path), cert=str(cert), key=str(key))
    tls = tls_of(Etcd(endpoints=(URL,), tls=files), read_credential)
    assert tls is not None
    first = tls.context()
    assert tls.context() is first
    cert.write_bytes(new.cert)  # the key is not replaced yet
    assert tls.context() is first
    key.write_bytes(new.key)
    assert tls.context() is not first


@pytest.mark.ci
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_files_of_root_are_read_by_a_daemon_that_became_another_user(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("word\n")
    secret.chmod(0o600)
    script = (
        "import os\nfrom balancer.config.model import Etcd\n"
        "from balancer.fleet.link import password_of\nfrom balancer.daemon.secret_files import read_credential\n"
        "from balancer.daemon.privileges.privileges import become, find_account\nbecome(find_account('nobody', None))\n"
        f"settings = Etcd(endpoints=(), user='lb', password_file={str(secret)!r})\n"
        "print(password_of(settings, read_credential)(), os.geteuid() != 0)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=30, check=True)
    assert done.stdout == "word True\n"
