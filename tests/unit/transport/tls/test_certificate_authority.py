"""The certificates of a cluster's authority: their purposes, and when they are replaced."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from balancer.config.model import ClusterTls
from balancer.transport.tls.certificate_authority import LIFE, YOUNG, Authority, AuthorityError
from balancer.transport.tls.member_tls import MemberTls
from balancer.transport.tls.x509 import read_certificates
from tests.support.network.certificates import authority, issued, openssl

NOW = datetime.now(UTC).replace(microsecond=0)
HOSTS = ("10.0.0.1", "n1.example", "::1")


@pytest.fixture(scope="module")
def ours() -> Authority:
    return Authority.create(NOW)


def test_the_certificate_of_a_member_is_valid_for_its_hosts_and_for_clients(ours: Authority, tmp_path: Path) -> None:
    made = ours.member("n1", HOSTS, NOW)
    [certificate] = read_certificates(made.certificate)
    assert certificate.names == HOSTS
    assert (certificate.serves, certificate.connects) == (True, True)
    for name, content in (("ca", ours.certificate), ("cert", made.certificate), ("key", made.key)):
        (tmp_path / name).write_bytes(content)
    MemberTls(ClusterTls(**{name: str(tmp_path / name) for name in ("ca", "cert", "key")}))  # makes a handshake
    openssl("verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", tmp_path / "ca", tmp_path / "cert")


def test_a_client_certificate_has_the_name_of_its_user_and_is_not_for_servers(ours: Authority) -> None:
    [certificate] = read_certificates(ours.client("jörg", NOW).certificate)
    assert (certificate.title, certificate.serves, certificate.connects) == ("jörg", False, True)


def test_the_certificate_of_a_member_has_no_common_name(ours: Authority) -> None:
    assert b"\x55\x04\x03" not in read_certificates(ours.member("root", HOSTS, NOW).certificate)[0].subject


def test_no_certificate_outlives_its_authority(ours: Authority) -> None:
    assert ours.member("n1", HOSTS, NOW).ends == NOW + LIFE
    assert ours.client("a", ours.ends - timedelta(days=5)).ends == ours.ends


def test_a_certificate_is_replaced_when_it_is_old_or_incomplete(ours: Authority) -> None:
    made = ours.member("n1", HOSTS, NOW)
    pair = made.certificate, made.key
    assert ours.renewal_reason(*pair, HOSTS, NOW) == ""
    assert ours.renewal_reason(*pair, HOSTS[:1], NOW + YOUNG - timedelta(days=1)) == ""
    assert "ends on" in ours.renewal_reason(*pair, HOSTS, NOW + YOUNG)
    assert ours.renewal_reason(*pair, (*HOSTS, "10.0.0.9"), NOW) == "the old one was not for 10.0.0.9"
    assert "key of the old one was missing" in ours.renewal_reason(made.certificate, b"", HOSTS, NOW)
    assert "another key" in ours.renewal_reason(made.certificate, ours.client("a", NOW).key, HOSTS, NOW)


def test_certificates_of_other_authorities_are_never_replaced(ours: Authority) -> None:
    foreign, client = issued("10.0.0.1"), ours.client("a", NOW)
    with pytest.raises(AuthorityError, match="is not a certificate of this authority"):
        ours.renewal_reason(foreign.cert, foreign.key, HOSTS, NOW)
    with pytest.raises(AuthorityError, match="is the certificate of a client"):
        ours.renewal_reason(client.certificate, client.key, HOSTS, NOW)


def test_an_authority_made_by_another_program_can_be_used() -> None:
    foreign, other = authority(), Authority.create(NOW)
    both = other.certificate + foreign.cert  # while an authority is replaced, the file contains both
    assert Authority.load(both, foreign.key).certificate == foreign.cert
    with pytest.raises(AuthorityError, match="is not the key of the authority"):
        Authority.load(foreign.cert, other.key)
    with pytest.raises(AuthorityError, match="has no PEM private key"):
        Authority.load(foreign.cert, b"")


def test_members_trust_an_old_and_a_new_authority_with_the_same_name(tmp_path: Path) -> None:
    """While an authority is replaced, some members still have certificates of the old one."""
    old, new = Authority.create(NOW), Authority.create(NOW)
    (tmp_path / "ca").write_bytes(old.certificate + new.certificate)
    tls = []
    for signer in (old, new):
        made, name = signer.member("n1", HOSTS, NOW), str(len(tls))
        (tmp_path / f"{name}.pem").write_bytes(made.certificate)
        (tmp_path / f"{name}.key").write_bytes(made.key)
        files = (str(tmp_path / each) for each in ("ca", f"{name}.pem", f"{name}.key"))
        tls.append(MemberTls(ClusterTls(**dict(zip(("ca", "cert", "key"), files, strict=True)))))
    for server, client in (tls, tls[::-1]):
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        near = client.to_members().wrap_bio(to_client, to_server, server_hostname="10.0.0.1")
        far = server.for_members().wrap_bio(to_server, to_client, server_side=True)
        for side in (near, far, near, far):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        assert far.getpeercert()
