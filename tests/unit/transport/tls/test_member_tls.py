"""The TLS contexts of a member: which files they accept, and how they use replaced files."""

import asyncio
import contextlib
import errno
import os
import shutil
import ssl
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from balancer.config.model import ClusterTls
from balancer.transport.tls import member_tls
from balancer.transport.tls.listener_context import ListenerContext
from balancer.transport.tls.member_tls import HTTP, ZOOKEEPER, MemberTls
from tests.support.network.certificates import Pair, authority, issued


def put(folder: Path, pair: Pair | None = None, *, ca: str = "test authority", **more: bool) -> ClusterTls:
    pair = pair or issued("127.0.0.1", ca=ca)
    for name, path in {"ca.pem": authority(ca).cert_path, "n1.pem": pair.cert_path, "n1.key": pair.key_path}.items():
        shutil.copy(path, folder / name)
    return ClusterTls(ca=str(folder / "ca.pem"), cert=str(folder / "n1.pem"), key=str(folder / "n1.key"), **more)


def damage(path: Path) -> None:
    """Insert a byte that is not valid in base64."""
    path.write_bytes(path.read_bytes().replace(b"\nMII", b"\n\xffMII", 1))


def renewed(tls: MemberTls) -> list[str]:
    """Return the reports of two reads of the files."""
    return [tls.renew(), tls.renew()]


# ---- files


def certificate_for_clients(tls: MemberTls) -> ssl.SSLContext:
    """Each connection has a context of its own, but they share this one."""
    context = tls.for_clients()
    assert isinstance(context, ListenerContext)
    (shared,) = context.certificates.contexts.values()
    return shared


def test_members_always_need_a_certificate_and_clients_only_if_configured(tmp_path: Path) -> None:
    settings = put(tmp_path)
    tls = MemberTls(settings)
    assert tls.required
    assert tls._contexts.own.names == ("127.0.0.1",)
    assert tls.for_members().verify_mode is tls.for_clients().verify_mode is ssl.CERT_REQUIRED
    assert tls.for_members().num_tickets == 0, "a resumed session would hide that a certificate has expired"
    to = tls.to_members()
    assert (to.verify_mode, to.check_hostname, to.minimum_version) == (ssl.CERT_REQUIRED, True, ssl.TLSVersion.TLSv1_2)
    free = MemberTls(ClusterTls(ca=settings.ca, cert=settings.cert, key=settings.key, client_auth="optional"))
    assert free.for_clients().verify_mode is ssl.CERT_OPTIONAL
    assert free.for_members().verify_mode is ssl.CERT_REQUIRED


@pytest.mark.parametrize(
    ("spoil", "file", "words"),
    [
        (lambda folder: (folder / "n1.key").unlink(), "n1.key", "cannot be read: No such file"),
        (lambda folder: (folder / "ca.pem").write_text("x"), "ca.pem", "holds no PEM certificate"),
        (lambda folder: (folder / "ca.pem").write_bytes(bytes(2**20 + 1)), "ca.pem", "is larger than 1 MiB"),
        (lambda folder: damage(folder / "n1.pem"), "n1.pem", "holds no usable PEM certificate"),
        (lambda folder: shutil.copy(issued("a").key_path, folder / "n1.key"), "n1.key", "is not the key of"),
        (lambda folder: put(folder, issued("a", usage="clientAuth")), "n1.pem", "is only for clients"),
        (lambda folder: put(folder, issued("a", usage="serverAuth")), "n1.pem", "is only for servers"),
        (lambda folder: shutil.copy(authority("x").cert_path, folder / "ca.pem"), "n1.pem", "must have signed it"),
    ],
    ids=["missing", "no pem", "large", "damaged", "other key", "for clients", "for servers", "other authority"],
)
def test_an_unusable_file_is_named(tmp_path: Path, spoil: Callable[[Path], object], file: str, words: str) -> None:
    settings = put(tmp_path)
    spoil(tmp_path)
    with pytest.raises(ValueError, match=words) as error:
        MemberTls(settings)
    assert str(error.value).startswith(str(tmp_path / file))


def test_an_expired_certificate_is_accepted_until_new_files_arrive(tmp_path: Path) -> None:
    tls = MemberTls(put(tmp_path, issued("127.0.0.1", expired=True)))
    put(tmp_path)
    assert renewed(tls) == ["", ""]
    assert tls._contexts.own.ends > time.time()


def test_replaced_files_are_used_once_two_reads_return_the_same_content(tmp_path: Path) -> None:
    tls = MemberTls(put(tmp_path))
    before = tls.for_members(), certificate_for_clients(tls), tls.to_members()
    assert renewed(tls) == ["", ""]
    assert (tls.for_members(), certificate_for_clients(tls), tls.to_members()) == before
    put(tmp_path, issued("127.0.0.1", "n1.test"))
    assert tls.renew() == ""
    assert tls.for_members() is before[0]
    assert tls.renew() == ""
    assert tls._contexts.own.names == ("127.0.0.1", "n1.test")
    assert not {tls.for_members(), certificate_for_clients(tls), tls.to_members()} & {*before}


def test_files_that_do_not_match_yet_change_nothing(tmp_path: Path) -> None:
    tls = MemberTls(put(tmp_path))
    before, other = tls.for_members(), issued("127.0.0.1", "n1.test")
    shutil.copy(other.cert_path, tmp_path / "n1.pem")
    assert tls.renew() == ""
    assert "is not the key of the certificate" in tls.renew()
    assert "is not the key of the certificate" in tls.renew()
    (tmp_path / "n1.key").unlink()
    assert "cannot be read" in tls.renew()
    put(tmp_path, issued("127.0.0.1", expired=True))
    assert "has expired" in renewed(tls)[1]
    assert tls.for_members() is before
    put(tmp_path, other)
    assert renewed(tls) == ["", ""]
    assert tls._contexts.own.names == ("127.0.0.1", "n1.test")


def test_new_files_are_tried_again_after_a_lack_of_descriptors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    tls = MemberTls(put(tmp_path))
    put(tmp_path, issued("127.0.0.1", "n1.test"))
    assert tls.renew() == ""
    with monkeypatch.context() as full:
        full.setattr(os, "memfd_create", fail, raising=False)
        assert "Too many open files" in tls.renew()
    assert tls.renew() == ""
    assert tls._contexts.own.names == ("127.0.0.1", "n1.test")


def test_each_problem_is_reported_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_tls, "EVERY", 0.001)
    tls = MemberTls(put(tmp_path))
    reported: list[str] = []
    looks: list[str] = []
    renew = tls.renew
    monkeypatch.setattr(tls, "renew", lambda: looks.append(renew()) or looks[-1])

    async def test() -> None:
        following = asyncio.ensure_future(tls.follow(reported.append))
        (tmp_path / "ca.pem").write_text("half")
        async with asyncio.timeout(20):
            while len([look for look in looks if look]) < 4:
                await asyncio.sleep(0.001)
            put(tmp_path, issued("127.0.0.1", "n1.test"))
            while tls._contexts.own.names == ("127.0.0.1",):
                await asyncio.sleep(0.001)
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following

    asyncio.run(test())
    assert len(reported) == 1
    assert "ca.pem holds no PEM certificate" in reported[0]


def test_members_trust_only_chains_that_end_at_a_root(tmp_path: Path) -> None:
    tls = MemberTls(put(tmp_path))
    for context in (tls.to_members(), tls.for_members(), tls.for_clients()):
        assert ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN not in context.verify_flags


# ---- TLS 1.2


def shaken(
    server: ssl.SSLContext, client: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> list[ssl.SSLObject]:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [client.wrap_bio(down, up, False, "127.0.0.1", session), server.wrap_bio(up, down, server_side=True)]
    for side in sides * 4:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return sides


@pytest.mark.parametrize("alpn", [HTTP, ZOOKEEPER])
def test_only_clients_have_tls_1_2_with_good_ciphers_and_without_resumption(
    tmp_path: Path, alpn: tuple[str, ...]
) -> None:
    tls = MemberTls(put(tmp_path))
    for ca in ("test authority", "x"):
        files = put(tmp_path, ca=ca)
        assert renewed(tls) == ["", ""]
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.load_verify_locations(files.ca)
        client.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(ssl.SSLError, match="DID_NOT_RETURN_A_CERTIFICATE"):
            shaken(tls.for_clients(alpn), client)
        client.load_cert_chain(files.cert, files.key)
        first = shaken(tls.for_clients(alpn), client)
        again = shaken(tls.for_clients(alpn), client, first[0].session)
        assert (again[1].version(), again[1].session_reused) == ("TLSv1.2", False)
        with pytest.raises(ssl.SSLError, match="UNSUPPORTED_PROTOCOL"):
            shaken(tls.for_members(), client)
        client.set_ciphers("ALL:!ECDHE+AESGCM:!ECDHE+CHACHA20")
        with pytest.raises(ssl.SSLError, match="NO_SHARED_CIPHER"):
            shaken(tls.for_clients(alpn), client)
