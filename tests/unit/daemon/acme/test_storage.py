"""The files of automatic certificates: who may read them, and what happens if they are damaged."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from balancer.config.model.acme import Acme, ExternalAccount
from balancer.daemon.acme import storage
from balancer.daemon.acme.messages import Account
from balancer.daemon.acme.schedule import Schedule
from balancer.daemon.acme.wanted import Wanted


def wanted(folder: Path, **more: object) -> Wanted:
    return Wanted("*.a.com", Acme(storage=str(folder), **more))  # type: ignore[arg-type]


def test_staging_certificates_and_real_certificates_have_separate_folders(tmp_path: Path) -> None:
    real, test = wanted(tmp_path), wanted(tmp_path, authority="https://localhost:14000/dir")
    assert real.path == f"{tmp_path}/acme-v02.api.letsencrypt.org-directory/_.a.com.pem"
    assert test.path == f"{tmp_path}/localhost-14000-dir/_.a.com.pem"
    assert real.shared_name == "acme-v02.api.letsencrypt.org-directory/_.a.com"


def test_saved_files_can_be_read_again_and_damaged_files_count_as_missing(tmp_path: Path) -> None:
    one = wanted(tmp_path, email="me@a.com")
    assert (storage.read_schedule(one), storage.read_account(one), storage.read(one.path)) == (None, None, b"")
    storage.write_schedule(one, Schedule(failures=2))
    storage.write_account(one, Account("key", "url"))
    assert storage.read_schedule(one) == Schedule(failures=2)
    assert storage.read_account(one) == Account("key", "url")
    customer = ExternalAccount(key_id="../x", key_file="k")
    for other in (wanted(tmp_path, email="you@a.com"), wanted(tmp_path, email="me@a.com", external_account=customer)):
        assert storage.read_account(other) is None, "an account belongs to one address and one customer"
    for path in tmp_path.rglob("*.*"):
        if path.is_file():
            assert path.stat().st_mode & 0o777 == 0o600
            path.write_bytes(b"{")
    assert (storage.read_schedule(one), storage.read_account(one)) == (None, None)


AS_NOBODY = """
import sys
from msgspec.structs import replace
from balancer.config.load import load
from balancer.config.model.config import RootPaths
from balancer.daemon.acme import storage
from balancer.daemon.privileges.privileges import become, find_account
acme = f"{{agree_to_terms: true, hosts: a.com, storage: {sys.argv[1]}}}"
text = f"listeners: {{a: {{bind: '127.0.0.1:1', tls: {{acme: {acme}}}}}}}"
config = load(f"{text}\\nroutes: [{{name: a, respond: {{status: 204}}}}]".encode(), "f", {}).config
become(find_account("nobody", None))
storage.make_ready(replace(config, root_paths=RootPaths("nobody", to_create=frozenset(sys.argv[1:]))))
print(open(f"{sys.argv[1]}/authority/a.com.pem").read())
"""


@pytest.mark.ci
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
@pytest.mark.parametrize("has_other_files", [False, True])
def test_a_daemon_with_a_new_user_takes_over_only_the_files_of_a_daemon(has_other_files: bool) -> None:
    with TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        base = Path(name, "certificates")
        storage.write(str(base / "authority" / "a.com.pem"), b"certificate")
        outside = Path(name, "outside")
        storage.write(str(outside), b"secret")
        storage.write(str(base / "authority" / "me@a.com.account"), b"{}")
        base.chmod(0o755 if has_other_files else 0o700)
        if has_other_files:
            storage.write(str(base / "private" / "key.pem"), b"key")
        (base / "authority" / "link").symlink_to(outside)
        os.link(outside, base / "authority" / "hard")
        done = subprocess.run([sys.executable, "-c", AS_NOBODY, base], capture_output=True, text=True, check=False)
        assert done.stdout == "certificate\n", done.stderr
        assert outside.stat().st_uid == 0, "links give nothing away"
        if has_other_files:
            assert [each.stat().st_uid for each in (base, base / "private", base / "private/key.pem")] == [0, 0, 0]
