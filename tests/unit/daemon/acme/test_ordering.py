"""How the certificate process handles an authority's answers. The authority is a small server in this module."""

import json
import ssl
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.b64 import b64decode
from josepy.jwk import JWKEC

from balancer.daemon.acme.messages import Account, Advice, Authority, Challenge, Failed, Order, WhenToRenew
from balancer.daemon.acme.ordering import keys, orders
from tests.support.network.certificates import authority, issued

ANSWER_MAX = 20.0
ISSUING = "issuing below test authority"


class Refusing(BaseHTTPRequestHandler):
    """An authority that offers a directory, nonces and renewal times, but refuses every new account."""

    protocol_version = "HTTP/1.1"
    refusal: ClassVar[dict[str, str]] = {}
    fields: ClassVar[dict[str, str]] = {}
    meta: ClassVar[dict[str, object]] = {}
    ordered: ClassVar[list[dict[str, object]]] = []
    window: tuple[str, str] = ("2030-01-01T00:00:00Z", "2030-01-03T00:00:00Z")

    def do_GET(self) -> None:
        base = f"https://127.0.0.1:{self.server.server_port}"  # type: ignore[attr-defined]
        if self.path.startswith("/renewal/"):
            start, end = self.window
            self.answer(200, {"suggestedWindow": {"start": start, "end": end}}, {"Retry-After": "7200"})
            return
        names = ("newNonce", "newAccount", "newOrder", "revokeCert", "keyChange")
        directory = {name: f"{base}/{name}" for name in names}
        self.answer(200, {**directory, "renewalInfo": f"{base}/renewal", "meta": self.meta})

    def do_HEAD(self) -> None:
        self.answer(200, None)

    def do_POST(self) -> None:
        sent = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payload"]
        if self.path == "/newOrder":
            self.ordered.append(json.loads(b64decode(sent)))
        self.answer(429, self.refusal, {**self.fields, "Content-Type": "application/problem+json"})

    def answer(self, status: int, content: object, fields: dict[str, str] | None = None) -> None:
        body = b"" if content is None else json.dumps(content).encode()
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", "Replay-Nonce": "MTIz", **(fields or {})}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Nothing."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ThreadingHTTPServer]:
    made = ThreadingHTTPServer(("127.0.0.1", 0), Refusing)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = issued("127.0.0.1", ca=ISSUING)
    chain = tmp_path_factory.mktemp("authority") / "chain.pem"
    chain.write_bytes(pair.cert + authority(ISSUING).cert)
    context.load_cert_chain(chain, pair.key_path)
    made.socket = context.wrap_socket(made.socket, server_side=True)
    thread = threading.Thread(target=made.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
    thread.start()
    yield made
    made.shutdown()
    made.server_close()
    thread.join(ANSWER_MAX)


def place(server: ThreadingHTTPServer) -> Authority:
    return Authority(f"https://127.0.0.1:{server.server_port}/dir", authority().cert.decode())


def order(where: Authority) -> Order:
    return Order("a.com", where, None, None, None, "ecdsa", "http")


def nothing(challenge: Challenge) -> None:
    raise AssertionError(challenge)


def failed(where: Authority) -> Failed:
    answer = orders.order(order(where), nothing)
    assert isinstance(answer, Failed)
    return answer


def test_a_refusal_by_a_rate_limit_has_its_reason_and_its_pause(
    server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\r\norders"}
    monkeypatch.setattr(Refusing, "refusal", problem)
    monkeypatch.setattr(Refusing, "fields", {"Retry-After": "7200"})
    answer = failed(place(server))
    assert answer.reason == "the authority refused: too many  orders (rateLimited)"
    assert answer.wait == pytest.approx(7200, abs=ANSWER_MAX)


def test_other_refusals_demand_no_pause(server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Refusing, "refusal", {"type": "urn:ietf:params:acme:error:malformed", "detail": "x" * 9999})
    answer = failed(place(server))
    assert answer.wait == 0
    assert len(answer.reason) < 1000


def test_the_error_names_external_account_if_the_authority_requires_it(
    server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Refusing, "meta", {"externalAccountRequired": True})
    assert "set external_account" in failed(place(server)).reason


@pytest.mark.parametrize("reason", ["alreadyReplaced", "rateLimited"])
def test_a_renewal_names_the_old_certificate_unless_the_authority_objects(
    server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    monkeypatch.setattr(Refusing, "ordered", [])
    monkeypatch.setattr(Refusing, "refusal", {"type": f"urn:ietf:params:acme:error:{reason}"})
    account = Account(JWKEC(key=ec.generate_private_key(ec.SECP256R1())).json_dumps(), "https://a.com/account")
    renewal = msgspec.structs.replace(order(place(server)), account=account, replaces=issued("a.com").cert.decode())
    assert isinstance(orders.order(renewal, nothing), Failed)
    first, *others = Refusing.ordered
    key, _, serial = str(first.pop("replaces")).partition(".")
    certificate = x509.load_pem_x509_certificate(issued("a.com").cert)
    issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    assert (b64decode(key), int.from_bytes(b64decode(serial))) == (issuer, certificate.serial_number)
    assert others == ([first] if reason == "alreadyReplaced" else [])


def test_an_untrusted_or_unreachable_authority_is_reported(server: ThreadingHTTPServer) -> None:
    where = place(server)
    stranger = authority("strangers").cert.decode()
    assert "certificate verify failed" in failed(Authority(where.url, stranger)).reason


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"])
def test_without_authority_ca_the_cas_of_the_system_count(
    server: ThreadingHTTPServer, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    for name in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    where = Authority(place(server).url, "")
    assert "certificate verify failed" in failed(where).reason
    monkeypatch.setenv(variable, str(authority().cert_path))
    assert isinstance(orders.when_to_renew(WhenToRenew(where, issued("a.com").cert.decode())), Advice)
    assert "certificate verify failed" in failed(Authority(where.url, authority("strangers").cert.decode())).reason


def test_an_authority_can_be_verified_without_its_root(server: ThreadingHTTPServer) -> None:
    url, trusted = place(server).url, authority(ISSUING).cert.decode()
    assert isinstance(orders.when_to_renew(WhenToRenew(Authority(url, trusted), issued("a.com").cert.decode())), Advice)
    sibling = authority("sibling below test authority").cert.decode()
    assert "certificate verify failed" in failed(Authority(url, sibling)).reason
    assert "mismatch" in failed(Authority(url.replace("127.0.0.1", "localhost"), trusted)).reason


def test_the_renewal_time_follows_the_advice_of_the_authority(server: ThreadingHTTPServer) -> None:
    answer = orders.when_to_renew(WhenToRenew(place(server), issued("a.com").cert.decode()))
    assert isinstance(answer, Advice)
    assert 1893456000 <= answer.renew_at <= 1893628800  # from 1 to 3 January 2030
    assert answer.ask_again_at == pytest.approx(time.time() + 7200, abs=ANSWER_MAX)
    without_authority = keys.placeholder()
    assert isinstance(orders.when_to_renew(WhenToRenew(place(server), without_authority)), Failed)


def test_an_encrypted_key_can_be_decrypted_only_with_the_same_purpose_and_secret() -> None:
    sealed = keys.seal("secret", "a", "text")
    assert "text" not in sealed
    assert sealed != keys.seal("secret", "a", "text")
    assert keys.unseal("secret", "a", sealed) == "text"
    for secret, purpose, text in (("other", "a", sealed), ("secret", "b", sealed), ("secret", "a", "?")):
        with pytest.raises(ValueError, match="same shared_secret_file"):
            keys.unseal(secret, purpose, text)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("first_line", "said"),
    [("", "exit code 3: present a b"), ("#!/bin/sh\r\n", "carriage return"), ("\0", "Exec format error")],
)
def test_a_dns_program_starts_as_in_a_shell(tmp_path: Path, first_line: str, said: str) -> None:
    program = tmp_path / "record"
    program.write_text(f'{first_line}echo "$@"; exit 3\n')
    program.chmod(0o755)
    with pytest.raises(orders._OrderError, match=said):
        orders._run(str(program), "present", "a", "b")
