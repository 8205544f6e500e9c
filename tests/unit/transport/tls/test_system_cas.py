"""Backends and the client trust the CAs of the operating system, and not those that came with Python."""

import shutil
import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from balancer.client import Tls
from balancer.config.model import PoolTls
from balancer.transport.tls import system_cas
from balancer.transport.tls.contexts import client_context
from tests.support.network.certificates import authority, issued, openssl

type NewContext = Callable[[], ssl.SSLContext]

CAS = ("bundled", "hashed", "named file", "named directory")
both_users = pytest.mark.parametrize(
    "new_context", [lambda: client_context(PoolTls(), {}), lambda: Tls().context()], ids=["backends", "client"]
)


def add(directory: Path, ca: str) -> None:
    directory.mkdir(exist_ok=True)
    shutil.copy(authority(ca).cert_path, directory)
    openssl("rehash", directory)


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The system's directory. One CA is in its bundle, and another one has only a file of its own."""
    directory = tmp_path / "certs"
    add(directory, "hashed")
    (directory / "bundle").write_bytes(authority("bundled").cert)
    monkeypatch.setattr(system_cas, "_BUNDLES", (str(tmp_path / "other system"), str(directory / "bundle")))
    monkeypatch.setattr(system_cas, "_DIRECTORIES", (str(directory),))
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    return directory


def trusts(context: ssl.SSLContext, ca: str) -> bool:
    pair = issued("a.test", ca=ca)
    served = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(pair.cert_path, pair.key_path)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname="a.test")
    for side in (client, served.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def trusted(context: ssl.SSLContext) -> set[str]:
    return {ca for ca in CAS if trusts(context, ca)}


@both_users
def test_only_the_cas_of_the_system_are_trusted(system: Path, new_context: NewContext) -> None:
    context = new_context()
    assert trusted(context) == {"bundled", "hashed"}
    assert context.cert_store_stats()["x509"] == 2


@both_users
def test_each_variable_replaces_its_own_place(
    system: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, new_context: NewContext
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(authority("named file").cert_path))
    assert trusted(new_context()) == {"named file", "hashed"}
    add(tmp_path / "named", "named directory")
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path}/missing:{tmp_path}/named")
    assert trusted(new_context()) == {"named file", "named directory"}
    monkeypatch.setenv("SSL_CERT_FILE", "")
    monkeypatch.setenv("SSL_CERT_DIR", "")
    assert trusted(new_context()) == set()


@both_users
def test_unusable_files_are_skipped(system: Path, new_context: NewContext) -> None:
    (system / "bundle").write_text("no certificate")
    (system / "00000000.0").write_text("nor this")
    (system / "00000001.0").symlink_to("removed")
    assert trusted(new_context()) == {"hashed"}


def test_handshakes_with_backends_read_no_files(system: Path) -> None:
    context = client_context(PoolTls(), {})
    shutil.rmtree(system)
    add(system, "named directory")
    assert trusted(context) == {"bundled", "hashed"}


def test_the_client_finds_an_added_ca_without_a_restart(system: Path) -> None:
    tls = Tls()
    assert not trusts(tls.context(), "named directory")
    add(system, "named directory")
    assert trusts(tls.context(), "named directory")
