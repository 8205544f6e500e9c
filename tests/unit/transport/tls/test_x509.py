"""The content of certificates, compared with the results of the command `openssl` and of the ssl module."""

import ssl
import subprocess
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from balancer.transport.tls.x509 import Certificate, read_certificates, read_der
from tests.support.network.certificates import authority, issued, openssl
from tests.support.real_parts.programs import require_program

SYSTEM = Path(ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt")


def asked(pem: bytes, *options: str) -> str:
    """Return the output of `openssl x509`."""
    command = [str(require_program("openssl")), "x509", "-noout", *options]
    return subprocess.run(command, input=pem, capture_output=True, check=True, timeout=60).stdout.decode().strip()


def only(pem: bytes) -> Certificate:
    [found] = read_certificates(pem)
    return found


@pytest.mark.parametrize("key", ["ec", "rsa", "ed25519"])
def test_the_names_and_dates_and_key_type_match_the_output_of_openssl(key: str) -> None:
    pair = issued("Shop.Example", "*.shop.example", "192.0.2.1", "2001:db8::1", common_name="other", key=key)
    found = only(pair.cert)
    assert found.names == ("shop.example", "*.shop.example", "192.0.2.1", "2001:db8::1")
    assert found.title == "shop.example"
    assert found.key_type == {"ec": "ECDSA", "rsa": "RSA", "ed25519": "Ed25519"}[key]
    begins, ends = (ssl.cert_time_to_seconds(line.partition("=")[2]) for line in asked(pair.cert, "-dates").split("\n"))
    assert (found.begins, found.ends) == (begins, ends)
    assert not found.self_signed


def test_usual_keys_need_no_test_handshake() -> None:
    usual = {key: only(issued("a.test", key=key).cert).usual for key in ("ec", "rsa", "secp256k1", "ed25519")}
    assert usual == {"ec": True, "rsa": True, "secp256k1": False, "ed25519": False}
    assert not only(authority().cert).usual, "its key may only sign certificates"


def test_the_common_name_is_used_only_if_a_certificate_has_no_other_names() -> None:
    assert only(issued(common_name="Old.Example").cert).names == ("old.example",)
    assert only(issued("127.0.0.1", common_name="old.example").cert).names == ("127.0.0.1",)


@pytest.mark.parametrize(
    ("usage", "serves"), [("serverAuth", True), ("clientAuth", False), ("emailProtection,anyExtendedKeyUsage", True)]
)
def test_the_usage_of_a_certificate_shows_whether_servers_may_use_it(usage: str, serves: bool) -> None:
    assert only(issued("a.test", usage=usage).cert).serves is serves
    assert only(authority().cert).serves


@pytest.mark.parametrize(
    ("usage", "connects"), [("serverAuth", False), ("clientAuth", True), ("emailProtection,anyExtendedKeyUsage", True)]
)
def test_the_usage_of_a_certificate_shows_whether_clients_may_use_it(usage: str, connects: bool) -> None:
    found = only(issued("a.test", usage=usage).cert)
    assert found.connects is connects
    assert read_der(ssl.PEM_cert_to_DER_cert(found.pem.decode())) == replace(found, pem=b"")


def test_a_certificate_covers_its_names_and_addresses() -> None:
    found = only(issued("n1.test", "*.shop.test", "192.0.2.1", "2001:db8::1").cert)
    assert all(found.covers(host) for host in ("n1.test", "N1.Test.", "a.shop.test", "192.0.2.1", "2001:db8:0::1"))
    assert not any(found.covers(host) for host in ("", "shop.test", "a.b.shop.test", "*.shop", "192.0.2.2", "test"))


def test_the_issuer_of_a_certificate_is_the_subject_of_its_authority() -> None:
    site = only(issued("a.test").cert)
    root = only(authority().cert)
    assert site.issuer == root.subject == root.issuer
    assert root.self_signed


def test_a_certificate_with_an_unknown_critical_extension_needs_a_test_handshake(tmp_path: Path) -> None:
    """Clients refuse such a certificate. So a test handshake is necessary to find this."""
    openssl(
        *("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=a.test", "-days", "30"),
        *("-addext", "1.2.3.4=critical,DER:0500", "-keyout", tmp_path / "key", "-out", tmp_path / "cert"),
    )
    assert not only((tmp_path / "cert").read_bytes()).usual


@pytest.mark.parametrize("year", [1999, 2049, 2050, 9999])
def test_dates_of_all_centuries_are_read(year: int, tmp_path: Path) -> None:
    """From 2050 on, certificates have years with four digits."""
    end = f"{year}0607080910Z"
    config = tmp_path / "ca.cnf"
    (tmp_path / "index").touch()
    config.write_text(
        f"[ca]\ndefault_ca=d\n[d]\ndatabase={tmp_path}/index\nnew_certs_dir={tmp_path}\nrand_serial=yes\n"
        "default_md=sha256\npolicy=p\n[p]\ncommonName=supplied\n"
    )
    signer, request, cert = authority(), tmp_path / "request", tmp_path / "cert"
    openssl("req", "-new", "-key", signer.key_path, "-subj", "/CN=x", "-out", request)
    openssl(
        *("ca", "-batch", "-notext", "-config", config, "-cert", signer.cert_path, "-keyfile", signer.key_path),
        *("-startdate", "19700101000000Z", "-enddate", end, "-in", request, "-out", cert),
    )
    assert only(cert.read_bytes()).ends == datetime(year, 6, 7, 8, 9, 10, tzinfo=UTC).timestamp()


@pytest.mark.skipif(not SYSTEM.exists(), reason="this machine trusts no authorities")
def test_every_authority_that_this_machine_trusts_can_be_read() -> None:
    pem = SYSTEM.read_bytes()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(SYSTEM)
    ends = sorted(ssl.cert_time_to_seconds(str(one["notAfter"])) for one in context.get_ca_certs())
    assert sorted(one.ends for one in read_certificates(pem)) == ends


def test_text_around_and_between_the_blocks_does_not_matter() -> None:
    first, second = issued("a.test").cert, issued("b.test").cert
    pem = b"\xff Zertifikat\r\n" + first.replace(b"\n", b"\r\n") + b"subject=/CN=b\n" + second
    assert [one.names for one in read_certificates(pem)] == [("a.test",), ("b.test",)]


@pytest.mark.parametrize("length", [1, 40, 200, 400])
def test_the_error_for_an_incomplete_certificate_names_the_certificate(length: int) -> None:
    good = issued("a.test").cert
    der = ssl.PEM_cert_to_DER_cert(good.decode())
    cut = ssl.DER_cert_to_PEM_cert(der[:length]).encode()
    with pytest.raises(ValueError, match="certificate 2 of the file cannot be read"):
        read_certificates(good + cut)


@given(st.data())
def test_a_damaged_certificate_is_read_or_raises_a_value_error(data: st.DataObject) -> None:
    der = bytearray(ssl.PEM_cert_to_DER_cert(issued("a.test").cert.decode()))
    for _ in range(data.draw(st.integers(1, 4))):
        der[data.draw(st.integers(0, len(der) - 1))] = data.draw(st.integers(0, 255))
    with suppress(ValueError):
        read_certificates(ssl.DER_cert_to_PEM_cert(bytes(der)).encode())
