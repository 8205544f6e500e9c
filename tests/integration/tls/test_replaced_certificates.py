"""Programs renew certificates. All workers use the new files without a reload, as soon as certificate and key match."""

import os
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.certificates import Pair, authority, issued

PATIENCE = 60.0
CONNECTIONS = 12  # enough to come to both workers


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Certificates in ordinary files, behind links as certbot makes them, and behind a link to a folder as in
    Kubernetes.
    """
    folder = tmp_path_factory.mktemp("replaced")
    for name in ("plain", "half"):
        write(folder / name, issued(f"{name}.test"))
    write(folder / "archive" / "1", issued("live.test"))
    (folder / "live").mkdir()
    for part in ("cert.pem", "key.pem"):
        (folder / "live" / part).symlink_to(folder / "archive" / "1" / part)
    write(folder / "mounted" / "..1", issued("mounted.test"))
    (folder / "mounted" / "..data").symlink_to("..1")
    for part in ("cert.pem", "key.pem"):
        (folder / "mounted" / part).symlink_to(f"..data/{part}")
    return folder


@pytest.fixture(scope="module")
def daemon(folder: Path) -> Iterator[Daemon]:
    names = ("plain", "half", "live", "mounted")
    certificates = [{"cert": str(folder / name / "cert.pem"), "key": str(folder / name / "key.pem")} for name in names]
    configuration = {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0", "tls": {"certificates": certificates}}},
        "routes": [{"name": "all", "respond": {"body": "hello"}}],
        "pools": {},
    }
    with Daemon(configuration, folder) as daemon:
        yield daemon


def write(folder: Path, pair: Pair) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "cert.pem").write_bytes(pair.cert)
    (folder / "key.pem").write_bytes(pair.key)


def served(daemon: Daemon, name: str) -> set[bytes]:
    """The certificates that clients get on several connections."""
    context = ssl.create_default_context(cadata=authority().cert.decode())
    context.check_hostname = False
    found = set()
    for _ in range(CONNECTIONS):
        with socket.create_connection(daemon.address("web"), PATIENCE) as plain:
            with context.wrap_socket(plain, server_hostname=name) as secured:
                found.add(ssl.DER_cert_to_PEM_cert(secured.getpeercert(binary_form=True) or b"").encode())
    return found


def comes_into_use(daemon: Daemon, name: str, pair: Pair) -> bool:
    wanted = {ssl.DER_cert_to_PEM_cert(ssl.PEM_cert_to_DER_cert(pair.cert.decode())).encode()}
    return wait_until(lambda: served(daemon, name) == wanted, PATIENCE)


@pytest.mark.ci
def test_all_workers_use_certificate_files_that_are_overwritten(daemon: Daemon, folder: Path) -> None:
    renewed = issued("plain.test", "www.plain.test")
    write(folder / "plain", renewed)
    assert comes_into_use(daemon, "www.plain.test", renewed)
    assert daemon.events("config.reloaded")[-1]["changes"] == ["listener web: its TLS files have changed"]


@pytest.mark.ci
def test_a_certificate_is_renewed_if_its_link_leads_to_another_file(daemon: Daemon, folder: Path) -> None:
    """Certbot changes its links in the folder `live` in this way."""
    renewed = issued("live.test", "new.live.test")
    write(folder / "archive" / "2", renewed)
    for part in ("cert.pem", "key.pem"):
        (folder / "next").symlink_to(folder / "archive" / "2" / part)
        os.replace(folder / "next", folder / "live" / part)
    assert comes_into_use(daemon, "live.test", renewed)


@pytest.mark.ci
def test_a_certificate_is_renewed_if_kubernetes_replaces_its_secret(daemon: Daemon, folder: Path) -> None:
    renewed = issued("mounted.test", "new.mounted.test")
    write(folder / "mounted" / "..2", renewed)
    (folder / "mounted" / "..next").symlink_to("..2")
    os.replace(folder / "mounted" / "..next", folder / "mounted" / "..data")
    assert comes_into_use(daemon, "mounted.test", renewed)


@pytest.mark.ci
def test_the_old_certificate_stays_in_use_until_the_new_key_exists(daemon: Daemon, folder: Path) -> None:
    before, renewed, other = issued("half.test"), issued("half.test", "new.half.test"), issued("plain.test", "x.test")
    (folder / "half" / "cert.pem").write_bytes(renewed.cert)
    write(folder / "plain", other)
    assert comes_into_use(daemon, "plain.test", other), "what fits is not held up"
    assert comes_into_use(daemon, "half.test", before)
    (folder / "half" / "key.pem").write_bytes(renewed.key)
    assert comes_into_use(daemon, "half.test", renewed)


@pytest.mark.ci
def test_the_metric_shows_the_expiry_of_the_certificate_in_use(daemon: Daemon, folder: Path) -> None:
    path = str(folder / "plain" / "cert.pem")
    family = "balancer_certificate_expiry_timestamp_seconds"
    ends = scrape(daemon.admin, family, file=path, purpose="server")
    assert abs(ends - time.time() - 30 * 86400) < 3600
    renewed = issued("plain.test", days=60)
    write(folder / "plain", renewed)
    assert wait_until(lambda: scrape(daemon.admin, family, file=path) > ends + 29 * 86400, PATIENCE)
