"""TLS contexts in real handshakes over loopback, and the messages for unusable files."""

import asyncio
import os
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest
import uvloop

from balancer.config import model
from balancer.transport.tls.contexts import CertificateContext, client_context, hold_unread, server_context
from balancer.transport.tls.x509 import read_certificates
from tests.support.network.certificates import Pair, authority, issued, openssl
from tests.support.running.polling import until
from tests.support.running.rows import failing

PATIENCE = 20.0


@dataclass
class Meeting:
    """What both sides of a connection have seen."""

    names: tuple[str, ...]
    version: str | None
    cipher: str
    alpn: str | None
    client: dict[str, Any] | None
    resumed: bool
    session: ssl.SSLSession | None
    certificate: bytes | None  # the server's, in DER


def meet(
    server: ssl.SSLContext, client: ssl.SSLContext, name: str | None = None, session: ssl.SSLSession | None = None
) -> Meeting:
    """Connect over loopback, and let the server send a byte back. Raises the error of either side."""

    def serve() -> dict[str, Any] | None:
        connection, _ = listening.accept()
        connection.settimeout(PATIENCE)
        with connection, server.wrap_socket(connection, server_side=True) as secured:
            secured.sendall(secured.recv(1))
            return secured.getpeercert()

    with socket.create_server(("127.0.0.1", 0)) as listening, ThreadPoolExecutor(1) as pool:
        listening.settimeout(PATIENCE)
        served = pool.submit(serve)
        try:
            with socket.create_connection(listening.getsockname(), PATIENCE) as plain:
                with client.wrap_socket(plain, server_hostname=name, session=session) as secured:
                    secured.sendall(b"x")
                    if secured.recv(1) != b"x":
                        raise ConnectionResetError("the server closed the connection")
                    names = tuple(value for _, value in (secured.getpeercert() or {}).get("subjectAltName", ()))
                    cipher = (secured.cipher() or ("",))[0]
                    return Meeting(
                        names,
                        secured.version(),
                        cipher,
                        secured.selected_alpn_protocol(),
                        served.result(PATIENCE),
                        bool(secured.session_reused),
                        secured.session,
                        secured.getpeercert(binary_form=True),
                    )
        except ssl.SSLCertVerificationError:
            raise
        except OSError:
            if (error := served.exception(PATIENCE)) is not None and isinstance(error, ssl.SSLError):
                raise error from None
            raise


def listener(*pairs: Pair, **more: Any) -> ssl.SSLContext:
    """Return a server context with these certificates."""
    files: dict[str, bytes] = {}
    certificates = []
    for number, pair in enumerate(pairs):
        files |= {f"{number}.pem": pair.cert, f"{number}.key": pair.key}
        certificates.append(model.Certificate(cert=f"{number}.pem", key=f"{number}.key"))
    files["ca.pem"] = authority().cert
    return server_context(model.ListenerTls(certificates=tuple(certificates), **more), files)


def visitor(**more: Any) -> ssl.SSLContext:
    """Return the context of a usual client that trusts the test authority."""
    context = ssl.create_default_context(cadata=authority().cert.decode())
    context.check_hostname = more.pop("check_hostname", True)
    for key, value in more.items():
        setattr(context, key, value)
    return context


def with_certificate(pair: Pair) -> ssl.SSLContext:
    context = visitor(check_hostname=False)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    return context


@pytest.fixture(scope="module")
def several() -> ssl.SSLContext:
    """Return three certificates: for unknown names, for an exact name, and for a wildcard and more names."""
    return listener(issued("first.test"), issued("a.wild.test"), issued("*.wild.test", "Other.Test"))


@pytest.mark.parametrize(
    ("asked", "got"),
    [
        ("first.test", ("first.test",)),
        ("a.wild.test", ("a.wild.test",)),
        ("A.WILD.test", ("a.wild.test",)),
        ("b.wild.test", ("*.wild.test", "Other.Test")),
        ("B.Wild.Test", ("*.wild.test", "Other.Test")),
        ("other.test", ("*.wild.test", "Other.Test")),
        ("x.b.wild.test", ("first.test",)),
        ("wild.test", ("first.test",)),
        ("unknown.test", ("first.test",)),
        (None, ("first.test",)),
    ],
)
def test_a_client_gets_the_certificate_for_the_name_that_it_asks_for(
    several: ssl.SSLContext, asked: str | None, got: tuple[str, ...]
) -> None:
    assert meet(several, visitor(check_hostname=False), asked).names == got


@pytest.mark.parametrize("newest", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_the_server_name_selects_the_certificate_in_both_versions_of_tls(
    several: ssl.SSLContext, newest: ssl.TLSVersion
) -> None:
    meeting = meet(several, visitor(maximum_version=newest), "b.wild.test")
    assert meeting.names == ("*.wild.test", "Other.Test")
    assert meeting.version == {ssl.TLSVersion.TLSv1_2: "TLSv1.2", ssl.TLSVersion.TLSv1_3: "TLSv1.3"}[newest]
    assert meeting.alpn is None
    assert "GCM" in meeting.cipher or "CHACHA20" in meeting.cipher


def test_the_common_name_selects_a_certificate_only_if_it_has_no_other_names() -> None:
    context = listener(issued("first.test"), issued(common_name="Old.Test"), issued("san.test", common_name="cn.test"))
    client = visitor(check_hostname=False)
    first = meet(context, client, "first.test").names
    assert meet(context, client, "old.test").names == ()
    assert meet(context, client, "cn.test").names == first


@pytest.mark.parametrize("key", ["rsa", "ed25519"])
def test_all_common_types_of_keys_can_be_used(key: str) -> None:
    assert meet(listener(issued("k.test", key=key)), visitor(), "k.test").names == ("k.test",)


def test_a_key_that_no_client_can_use_is_refused_before_the_first_client() -> None:
    """TLS has no way to sign with this curve, but OpenSSL loads the key."""
    with pytest.raises(ValueError, match=r"0\.pem cannot serve TLS"):
        listener(issued("k.test", key="secp256k1"))


def key_type(meeting: Meeting) -> str:
    """Return the key type of the certificate that the client received."""
    assert meeting.certificate is not None
    [found] = read_certificates(ssl.DER_cert_to_PEM_cert(meeting.certificate).encode())
    return found.key_type


ONLY_RSA = "ECDHE-RSA-AES128-GCM-SHA256"
ONLY_ECDSA = "ECDHE-ECDSA-AES128-GCM-SHA256"


@pytest.mark.parametrize("rsa_first", [True, False])
@pytest.mark.parametrize("name", ["a.test", None, "unknown.test"])
def test_each_client_gets_the_certificate_whose_key_it_can_use(name: str | None, rsa_first: bool) -> None:
    pairs = [issued("a.test", key="rsa"), issued("a.test"), issued("b.test")]
    if not rsa_first:
        pairs[:2] = reversed(pairs[:2])
    context = listener(*pairs)
    for ciphers, got in ((ONLY_RSA, "RSA"), (ONLY_ECDSA, "ECDSA"), ("ECDHE+AESGCM", "ECDSA")):
        client = visitor(check_hostname=False, maximum_version=ssl.TLSVersion.TLSv1_2)
        client.set_ciphers(ciphers)
        meeting = meet(context, client, name)
        assert (key_type(meeting), meeting.names) == (got, ("a.test",))
    assert key_type(meet(context, visitor(check_hostname=False), name)) == "ECDSA"


@pytest.mark.parametrize("bits", ["128", "256"])
def test_the_client_chooses_the_cipher(bits: str) -> None:
    other = "256" if bits == "128" else "128"
    client = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    client.set_ciphers(f"ECDHE+AES{bits}:ECDHE+AES{other}")
    assert f"AES{bits}" in meet(listener(issued("a.test")), client, "a.test").cipher


def test_a_client_that_prefers_rsa_still_gets_the_faster_ecdsa_key() -> None:
    client = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    client.set_ciphers(f"{ONLY_RSA}:{ONLY_ECDSA}")
    assert key_type(meet(listener(issued("a.test", key="rsa"), issued("a.test")), client, "a.test")) == "ECDSA"


def test_a_wildcard_certificate_serves_clients_that_cannot_use_the_exact_certificate() -> None:
    context = listener(issued("first.test"), issued("*.wild.test", key="rsa"), issued("a.wild.test"))
    old = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    old.set_ciphers(ONLY_RSA)
    assert meet(context, old, "a.wild.test").names == ("*.wild.test",)
    assert meet(context, visitor(), "a.wild.test").names == ("a.wild.test",)


def test_a_name_that_only_one_certificate_covers_is_served_with_this_certificate() -> None:
    context = listener(issued("a.test", "www.a.test", key="rsa"), issued("a.test"))
    assert meet(context, visitor(), "www.a.test").names == ("a.test", "www.a.test")
    assert key_type(meet(context, visitor(), "a.test")) == "ECDSA"


def test_client_certificates_are_required_with_both_rsa_and_ecdsa_server_keys() -> None:
    context = listener(issued("a.test", key="rsa"), issued("a.test"), client_ca="ca.pem")
    for ciphers in (ONLY_RSA, ONLY_ECDSA):
        client = with_certificate(issued("me.test", usage="clientAuth"))
        client.maximum_version = ssl.TLSVersion.TLSv1_2
        client.set_ciphers(ciphers)
        assert meet(context, client, "a.test").client
        bare = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
        bare.set_ciphers(ciphers)
        with pytest.raises(ssl.SSLError):
            meet(context, bare, "a.test")


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2), (0, 2, 1), (1, 2, 0), (2, 0, 1)])
def test_a_chain_is_sent_in_issuer_order_whatever_its_order_in_the_file(order: tuple[int, ...]) -> None:
    site = issued("chain.test", ca="middle below upper below root")
    above = [authority("middle below upper below root"), authority("upper below root")]
    pems = [site.cert, *(each.cert for each in above)]
    files = {"c": b"".join(pems[place] for place in order), "k": site.key}
    context = server_context(model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),)), files)
    client = ssl.create_default_context(cadata=authority("root").cert.decode())
    assert meet(context, client, "chain.test").names == ("chain.test",)
    [pair] = next(one for one in context.certificates.contexts.values() if isinstance(one, CertificateContext)).pairs
    assert [each.title for each in pair.chain] == ["chain.test", "middle below upper below root", "upper below root"]
    assert bool(pair.misplaced) == (order != (0, 1, 2))


def test_an_rsa_key_serves_tls_1_2() -> None:
    client = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    assert meet(listener(issued("k.test", key="rsa")), client, "k.test").cipher.startswith("ECDHE-RSA-")


def test_http_1_1_is_selected_if_the_client_offers_it() -> None:
    client = visitor()
    client.set_alpn_protocols(["h2", "http/1.1"])
    assert meet(listener(issued("a.test")), client, "a.test").alpn == "http/1.1"


def test_a_client_that_does_not_support_the_minimum_version_is_refused() -> None:
    client = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    with pytest.raises(ssl.SSLError):
        meet(listener(issued("a.test"), min_version="1.3"), client, "a.test")
    assert meet(listener(issued("a.test"), min_version="1.2"), client, "a.test").version == "TLSv1.2"


def test_ciphers_without_forward_secrecy_are_refused() -> None:
    client = visitor(maximum_version=ssl.TLSVersion.TLSv1_2)
    client.set_ciphers("AES128-GCM-SHA256:ECDHE-RSA-AES128-SHA")
    with pytest.raises(ssl.SSLError):
        meet(listener(issued("a.test", key="rsa")), client, "a.test")


def test_compression_and_renegotiation_are_off() -> None:
    for context in (listener(issued("a.test")), client_context(model.PoolTls(verify=False), {})):
        assert context.options & ssl.OP_NO_COMPRESSION
        assert context.options & ssl.OP_NO_RENEGOTIATION


@pytest.mark.parametrize("newest", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_required_client_certificate_must_be_present_and_valid(newest: ssl.TLSVersion) -> None:
    context = listener(issued("first.test"), issued("second.test"), client_ca="ca.pem")
    good = with_certificate(issued("me.test", usage="clientAuth"))
    strange = with_certificate(issued("me.test", ca="another authority"))
    for name in ("first.test", "second.test"):
        for client in (good, strange, bare := visitor()):
            client.maximum_version = newest
        assert (meet(context, good, name).client or {})["subjectAltName"] == (("DNS", "me.test"),)
        for client in (strange, bare):
            with pytest.raises(ssl.SSLError):
                meet(context, client, name)


def test_an_optional_client_certificate_may_be_missing_but_not_wrong() -> None:
    context = listener(issued("a.test"), client_ca="ca.pem", client_auth="optional")
    assert not meet(context, visitor(), "a.test").client
    assert meet(context, with_certificate(issued("me.test", usage="clientAuth")), "a.test").client
    with pytest.raises(ssl.SSLError):
        meet(context, with_certificate(issued("me.test", ca="another authority")), "a.test")


@pytest.mark.parametrize("name", ["first.test", "second.test"])
def test_a_session_is_resumed_also_with_a_client_certificate(name: str) -> None:
    context = listener(issued("first.test"), issued("second.test"), client_ca="ca.pem")
    client = with_certificate(issued("me.test", usage="clientAuth"))
    client.maximum_version = ssl.TLSVersion.TLSv1_2  # with 1.3, the server sends its tickets after the handshake
    first = meet(context, client, name)
    again = meet(context, client, name, first.session)
    assert (first.resumed, again.resumed) == (False, True)
    assert again.client == first.client


def wrong(**files: bytes) -> str:
    """Return the error message for a certificate `c.pem` and a key `c.key` with these contents."""
    named = {name.replace("_", "."): content for name, content in files.items()}
    with pytest.raises(ValueError) as caught:
        server_context(
            model.ListenerTls(certificates=(model.Certificate(cert="c.pem", key="c.key"),), client_ca="ca.pem"),
            {"ca.pem": authority().cert, **named},
        )
    return str(caught.value)


def cut(pem: bytes) -> bytes:
    """Return the PEM without its middle lines."""
    lines = pem.splitlines(keepends=True)
    return b"".join(lines[:2] + lines[-1:])


def test_each_error_of_a_certificate_file_names_the_file() -> None:
    good, other = issued("a.test"), issued("b.test")
    assert wrong(c_key=good.key) == "c.pem was not read; it must be a PEM file"
    assert wrong(c_pem=b"", c_key=good.key).startswith("c.pem holds no PEM certificate; it must have a line -----BEGIN")
    assert wrong(c_pem=good.key, c_key=good.key).startswith("c.pem holds no PEM certificate")
    assert wrong(c_pem=good.cert, c_key=good.cert).startswith("c.key holds no PEM private key")
    assert wrong(c_pem=cut(good.cert), c_key=good.key).startswith("c.pem holds no usable PEM certificate")
    assert wrong(c_pem=good.cert[:-20], c_key=good.key).startswith("c.pem has no complete PEM certificate")
    assert wrong(c_pem=good.cert, c_key=cut(good.key)).startswith("c.pem and c.key cannot be used")
    assert wrong(c_pem=good.cert, c_key=other.key) == "c.key is not the key of the certificate in c.pem"
    assert wrong(c_pem=good.cert, c_key=good.key, ca_pem=b"none").startswith("ca.pem holds no PEM certificate")
    assert wrong(c_pem=good.cert, c_key=good.key, ca_pem=cut(good.cert)).startswith("ca.pem is no usable PEM file of")


def test_a_key_of_another_type_than_the_certificate_is_refused() -> None:
    assert "c.key" in wrong(c_pem=issued("a.test").cert, c_key=issued("k.test", key="rsa").key)


def test_an_encrypted_key_is_refused_without_asking_for_a_passphrase(tmp_path: Path) -> None:
    pair, encrypted = issued("a.test"), tmp_path / "encrypted.key"
    openssl("pkey", "-in", pair.key_path, "-aes256", "-passout", "pass:x", "-out", encrypted)
    refusal = wrong(c_pem=pair.cert, c_key=encrypted.read_bytes())
    assert refusal == "c.key is encrypted; decrypt it, since the daemon has no passphrase"


def test_an_expired_certificate_is_still_served() -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="expired"):
        meet(listener(issued("old.test", expired=True)), visitor(), "old.test")


def test_a_certificate_only_for_clients_cannot_serve() -> None:
    pair = issued("me.test", usage="clientAuth")
    assert wrong(c_pem=pair.cert, c_key=pair.key).startswith("c.pem cannot serve TLS")


def test_a_listener_without_certificates_is_refused() -> None:
    with pytest.raises(ValueError, match="at least one cert and key"):
        server_context(model.ListenerTls(certificates=()), {})


def test_text_around_the_pem_blocks_may_be_in_any_encoding() -> None:
    pair = issued("a.test")
    noisy = Pair(pair.cert_path, pair.key_path)
    files = {"c": "Zertifikat für a.test\n".encode("latin-1") + noisy.cert, "k": b"# \xff\n" + noisy.key}
    context = server_context(model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),)), files)
    assert meet(context, visitor(), "a.test").names == ("a.test",)


def test_pem_files_are_read_in_each_unicode_encoding_and_with_each_line_end() -> None:
    pair = issued("a.test")

    def check(encoding: str) -> None:
        for end in ("\n", "\r\n", "\r"):
            texts = {"c": pair.cert.decode(), "k": pair.key.decode()}
            files = {name: text.replace("\n", end).encode(encoding) for name, text in texts.items()}
            server_context(model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),)), files)
            client_context(model.PoolTls(ca="c"), files)

    assert failing(check, ["utf-8-sig", "utf-16", "utf-32"]) == []


def test_no_descriptor_stays_open() -> None:
    before = len(os.listdir("/proc/self/fd"))
    listener(issued("a.test"), issued("b.test"))
    wrong(c_pem=issued("a.test").cert, c_key=issued("b.test").key)
    assert len(os.listdir("/proc/self/fd")) == before


def test_a_backend_is_verified_against_the_given_authority_and_name() -> None:
    backend = listener(issued("api.internal", "127.0.0.1"))
    context = client_context(model.PoolTls(ca="ca.pem"), {"ca.pem": authority().cert})
    meeting = meet(backend, context, "api.internal")
    assert (meeting.alpn, meeting.names[0]) == ("http/1.1", "api.internal")
    assert meet(backend, context, "127.0.0.1").names[0] == "api.internal"
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        meet(backend, context, "other.internal")
    stranger = client_context(model.PoolTls(ca="ca.pem"), {"ca.pem": authority("another authority").cert})
    with pytest.raises(ssl.SSLCertVerificationError):
        meet(backend, stranger, "api.internal")


def test_the_authorities_of_the_system_are_the_default() -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        meet(listener(issued("api.internal")), client_context(model.PoolTls(), {}), "api.internal")


def test_verification_can_be_turned_off() -> None:
    backend = listener(issued("api.internal"))
    assert meet(backend, client_context(model.PoolTls(verify=False), {}), "whatever.test").version
    assert meet(backend, client_context(model.PoolTls(verify=False), {})).version


def test_a_backend_gets_the_configured_client_certificate() -> None:
    backend = listener(issued("api.internal"), client_ca="ca.pem")
    pair = issued("balancer.test", usage="clientAuth")
    files = {"ca.pem": authority().cert, "c.pem": pair.cert, "c.key": pair.key, "both.pem": pair.cert + pair.key}
    for tls in (
        model.PoolTls(ca="ca.pem", cert="c.pem", key="c.key"),
        model.PoolTls(ca="ca.pem", cert="both.pem"),
    ):
        client = meet(backend, client_context(tls, files), "api.internal").client
        assert client is not None
        assert client["subjectAltName"] == (("DNS", "balancer.test"),)


def test_a_client_certificate_that_cannot_be_used_names_its_file() -> None:
    pair, other = issued("a.test"), issued("b.test")
    files = {"c.pem": pair.cert, "c.key": other.key}
    with pytest.raises(ValueError, match=r"c\.key is not the key of the certificate in c\.pem"):
        client_context(model.PoolTls(cert="c.pem", key="c.key"), files)
    with pytest.raises(ValueError, match=r"nowhere\.pem was not read"):
        client_context(model.PoolTls(ca="nowhere.pem"), files)


class Reader(asyncio.Protocol):
    """Counts the received bytes, and records how the connection ended. It can pause at the first bytes."""

    def __init__(self, pause: float = 0.0) -> None:
        self.pause = pause
        self.received = 0
        self.eof = False
        self.ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        hold_unread(transport)

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        if self.pause:
            self.transport.pause_reading()
            asyncio.get_running_loop().call_later(self.pause, self.transport.resume_reading)
            self.pause = 0.0

    def eof_received(self) -> None:
        self.eof = True

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set_result(exc)


def end_at_once(secured: ssl.SSLSocket, *, properly: bool) -> None:
    """Send a FIN without waiting for the other side. With `properly`, send a close_notify first."""
    secured.settimeout(0)
    if properly:
        with suppress(ssl.SSLWantReadError):
            secured.unwrap()
    with socket.socket(fileno=secured.detach()) as plain:
        plain.shutdown(socket.SHUT_WR)
        plain.settimeout(PATIENCE)
        with suppress(OSError):
            while plain.recv(65536):
                pass


def read_from(
    new_loop: Callable[[], asyncio.AbstractEventLoop], parts: list[int], *, properly: bool, pause: float = 0.0
) -> Reader:
    """Return what a client sees of a backend that sends two parts of these sizes and then ends the connection."""
    backend = listener(issued("api.internal"))
    context = client_context(model.PoolTls(ca="ca.pem"), {"ca.pem": authority().cert})
    first_read = threading.Event()

    def serve() -> None:
        connection, _ = listening.accept()
        connection.settimeout(PATIENCE)
        secured = backend.wrap_socket(connection, server_side=True)
        for part in parts:
            secured.sendall(b"x" * part)
            assert first_read.wait(PATIENCE)
        end_at_once(secured, properly=properly)

    async def ask() -> Reader:
        loop = asyncio.get_running_loop()
        host, port = listening.getsockname()
        _, reader = await loop.create_connection(
            lambda: Reader(pause), host, port, ssl=context, server_hostname="api.internal"
        )
        async with asyncio.timeout(PATIENCE):
            await until(lambda: reader.received >= parts[0])
            first_read.set()
            await asyncio.wait([reader.ended])
        return reader

    with socket.create_server(("127.0.0.1", 0)) as listening, ThreadPoolExecutor(1) as pool:
        listening.settimeout(PATIENCE)
        served = pool.submit(serve)
        loop = new_loop()
        try:
            return loop.run_until_complete(ask())
        finally:
            first_read.set()
            loop.close()
            served.result(PATIENCE)


LOOPS = [asyncio.new_event_loop, uvloop.new_event_loop]


@pytest.mark.parametrize("properly", [True, False])
def test_uvloop_calls_eof_received_only_for_a_tls_close_notify(properly: bool) -> None:
    reader = read_from(uvloop.new_event_loop, [4], properly=properly)
    assert (reader.received, reader.eof) == (4, properly)


@pytest.mark.parametrize("new_loop", LOOPS)
@pytest.mark.parametrize("properly", [True, False])
def test_bytes_that_arrive_with_the_close_are_not_lost_while_reading_is_paused(
    new_loop: Callable[[], asyncio.AbstractEventLoop], properly: bool
) -> None:
    assert read_from(new_loop, [1000, 100_000], properly=properly, pause=0.3).received == 101_000


@pytest.mark.parametrize("new_loop", LOOPS)
def test_large_amounts_of_data_pass_through_the_smallest_read_buffer(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    assert read_from(new_loop, [1, 5_000_000], properly=True, pause=0.1).received == 5_000_001


def test_holding_unread_bytes_does_nothing_to_a_plain_transport() -> None:
    hold_unread(asyncio.Transport())


ISSUING, SIBLING = "issuing below root", "sibling below root"


def chain_of(ca: str, folder: Path) -> Pair:
    """Return a certificate for a.test, in one file with its intermediate authority."""
    pair, chain = issued("a.test", ca=ca), folder / f"{ca}.pem"
    chain.write_bytes(pair.cert + authority(ca).cert)
    return Pair(chain, pair.key_path)


@pytest.mark.parametrize("trusted", ["authority", "own certificate"])
def test_backends_can_be_verified_without_their_root(trusted: str, tmp_path: Path) -> None:
    ca = authority(ISSUING) if trusted == "authority" else issued("a.test", ca=ISSUING)
    client = client_context(model.PoolTls(ca="ca.pem"), {"ca.pem": ca.cert})
    assert meet(listener(chain_of(ISSUING, tmp_path)), client, "a.test").names == ("a.test",)
    refused = (
        (chain_of(SIBLING, tmp_path), "a.test"),
        (chain_of(ISSUING, tmp_path), "b.test"),
        (issued("a.test", ca=ISSUING, expired=True), "a.test"),
    )
    for pair, name in refused:
        with pytest.raises(ssl.SSLError):
            meet(listener(pair), client, name)


def test_an_intermediate_without_its_root_admits_no_clients(tmp_path: Path) -> None:
    own = issued("first.test")
    files = {"c.pem": own.cert, "c.key": own.key, "ca.pem": authority().cert + authority(ISSUING).cert}
    tls = model.ListenerTls(certificates=(model.Certificate(cert="c.pem", key="c.key"),), client_ca="ca.pem")
    server = server_context(tls, files)
    assert meet(server, with_certificate(issued("a.test"))).client
    with pytest.raises((ssl.SSLError, ConnectionError)):
        meet(server, with_certificate(chain_of(ISSUING, tmp_path)))
