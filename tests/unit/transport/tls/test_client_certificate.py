"""The values of the certificate of a client."""

import hashlib
import ssl
from typing import Any
from urllib.parse import unquote

from balancer.config.model.value_names import VALUES
from balancer.transport.tls.client_certificate import ClientCertificate, subject_of
from tests.support.network.certificates import issued


def test_the_parts_of_a_subject_are_reversed_and_special_characters_are_escaped() -> None:
    certificate = {
        "subject": (
            (("countryName", "DE"),),
            (("organizationName", "Müller, Söhne"),),
            (("commonName", "#alice"), ("emailAddress", "a@b.example")),
        )
    }
    assert subject_of(certificate).decode() == "CN=\\#alice+emailAddress=a@b.example,O=Müller\\, Söhne,C=DE"


def test_without_a_certificate_there_is_no_subject() -> None:
    assert subject_of(None) == subject_of({}) == b""


class Handshake:
    """The part of an `ssl.SSLObject` that these tests need. `fields` is None if the client sent no certificate."""

    def __init__(self, der: bytes, fields: dict[str, Any]) -> None:
        self.der = der
        self.fields = fields

    def getpeercert(self, binary: bool = False) -> Any:
        """The certificate."""
        return self.der if binary else self.fields


def test_all_tls_values_are_read_from_a_client_certificate() -> None:
    pem = issued("alice", common_name="alice").cert_path.read_text()
    der = ssl.PEM_cert_to_DER_cert(pem[: pem.index("-----END CERTIFICATE-----") + 26])
    fields = {
        "subject": ((("organizationName", "Example"),), (("commonName", "alice"),)),
        "issuer": ((("commonName", "Clients"),),),
        "serialNumber": "0A1B",
        "subjectAltName": (("DNS", "a.example"), ("URI", "spiffe://a,DNS:root"), ("IP Address", "192.0.2.1")),
    }
    certificate = ClientCertificate(Handshake(der, fields))  # type: ignore[arg-type]
    found = {name: certificate.value(name.removeprefix("tls.")).decode() for name in VALUES if name.startswith("tls.")}
    text = found.pop("tls.certificate")
    assert not set(text) & set("\n +/=")
    assert ssl.PEM_cert_to_DER_cert(unquote(text)) == der
    assert found == {
        "tls.subject": "CN=alice,O=Example",
        "tls.common_name": "alice",
        "tls.san": "DNS:a.example,URI:spiffe://a\\,DNS:root,IP:192.0.2.1",
        "tls.issuer": "CN=Clients",
        "tls.serial": "0A1B",
        "tls.fingerprint": hashlib.sha256(der).hexdigest(),
        "tls.verify": "SUCCESS",
    }


def test_without_a_certificate_all_values_except_verify_are_empty() -> None:
    for handshake in (None, Handshake(b"", {})):
        certificate = ClientCertificate(handshake)  # type: ignore[arg-type]
        values = {name: certificate.value(name.removeprefix("tls.")) for name in VALUES if name.startswith("tls.")}
        assert {name for name, value in values.items() if value} == {"tls.verify"}
        assert values["tls.verify"] == b"NONE"


def test_a_connection_without_a_finished_handshake_has_no_certificate() -> None:
    """OpenSSL returns to this state after a fatal error."""
    tls = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="a")
    assert ClientCertificate(tls).value("verify") == b"NONE"
