"""The distribution balancer-client works without the daemon's package, and all clients share locks."""

import subprocess
import sys
import tomllib
from pathlib import Path

import httptools
import msgspec
import pytest

from balancer.client import NotAcquiredError, blocking
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.etcd.etcd_thread import ThreadedEtcd
from tests.support.network.certificates import issued, tls_files


@pytest.fixture(scope="module")
def installed(project: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with only the client and its dependencies."""
    folder = tmp_path_factory.mktemp("client")
    build = [sys.executable, "setup.py", "-q", "build_py", "--build-lib", folder]
    subprocess.run(build, cwd=project / ".ci" / "client", check=True, timeout=120)
    for module in (httptools, msgspec):
        (folder / module.__name__).symlink_to(module.__path__[0])
    return folder


def output(installed: Path, code: str) -> str:
    done = subprocess.run([sys.executable, "-SEc", code], cwd=installed, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


def test_the_client_alone_shares_locks_with_that_of_the_daemon(installed: Path) -> None:
    with ThreadedEtcd() as etcd, blocking.Coordination(etcd.url) as client, client.lock("taken") as grant:
        code = f"""
import balancer_client.once
from balancer_client import *
client = blocking.Coordination({etcd.url!r})
with client.lock("free"):
    print(client.lock("taken").holder().token)
"""
        assert output(installed, code) == str(grant.token)


def test_certificates_load_without_calls_of_linux(installed: Path) -> None:
    files = tls_files(issued(common_name="alice", usage="clientAuth"))
    code = f"""
import os
del os.register_at_fork, os.fork
vars(os).pop("memfd_create", None)  # conda's builds lack it anyway
from balancer_client import Tls
Tls(**{files!r}).context()
os.access = lambda *_: False  # a system without /dev/fd
print(Tls(**{files!r}).context().cert_store_stats()["x509"])
"""
    assert output(installed, code) == "1"


def test_the_client_has_the_lower_bounds_of_the_daemon(project: Path) -> None:
    client, daemon = (tomllib.loads((project / name / "pyproject.toml").read_text()) for name in (".ci/client", "."))
    assert set(client["project"]["dependencies"]) < set(daemon["project"]["dependencies"])


def test_the_client_of_the_baseline_and_this_one_exclude_each_other(tmp_path: Path) -> None:
    Installation(tmp_path).put_commit(BASELINE)
    code = """
import asyncio, os, sys
import balancer.client
from balancer.client.errors import NotAcquiredError
assert os.path.samefile(balancer.__path__[0], "balancer")
async def main():
    async with balancer.client.Coordination(sys.argv[1]) as client, client.lock("old", ttl=600):
        for name in ("new", "shared", "semaphore"):
            try:
                async with client.lock(name, timeout=0.05):
                    print("acquired", flush=True)
            except NotAcquiredError:
                print("excluded", flush=True)
        sys.stdin.read()
asyncio.run(main())
"""
    with ThreadedEtcd() as etcd, blocking.Coordination(etcd.url) as client, client.lock("new"):
        client.lock("shared", shared=True).acquire()
        client.semaphore("semaphore", 3).acquire()
        program = [sys.executable, "-c", code, etcd.url]
        with subprocess.Popen(program, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as released:
            assert [released.stdout.readline() for _ in range(3)] == 3 * [b"excluded\n"]
            for lock in (client.lock("old"), client.lock("old", shared=True), client.semaphore("old", 3)):
                with pytest.raises(NotAcquiredError):
                    lock.acquire(timeout=0)
        assert client.lock("old").holder() is None
