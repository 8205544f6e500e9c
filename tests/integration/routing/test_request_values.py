"""Routes can use values of the request in header fields, redirects and fixed answers."""

import ssl
from collections.abc import Iterator
from urllib.parse import unquote

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.support.daemons.scripted import Origin, Scene, Talk, ok, request
from tests.support.network.certificates import authority, issued

SENT = {
    "X-Real-IP": "{client}",
    "X-Url": "{scheme}://{header.Host}{target}",
    "X-Session": "{cookie.session}",
    "X-Certificate": "{tls.subject}",
    "X-SSL-Cert": "{tls.certificate}",
    "X-SSL-Client-Verify": "{tls.verify}",
    "X-Id": "{request_id}",
    "X-Json": '{"a":{"b":1}}',
}


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pair = issued("a")
    tls = {
        "certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}],
        "client_ca": str(authority("client authority").cert_path),
        "client_auth": "optional",
    }
    old = {"path_regex": "/old/(?P<year>[0-9]+)(/.*)?", "methods": "GET"}
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "headers": {"response": {"set": {"X-Seen": "{client} {request_id}"}}}},
                "tls": {"bind": "127.0.0.1:0", "tls": tls},
            },
            "routes": [
                {"name": "old", "match": old, "redirect": "https://{host}/{year}?from={2}"},
                {"name": "who", "match": {"path": "/who"}, "respond": {"headers": {"X-You": "{client}"}}},
                {"name": "all", "pool": "app", "headers": {"request": {"set": SENT}}},
            ],
            "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        tmp_path_factory.mktemp("values"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def test_header_fields_for_backends_and_clients_can_contain_values_of_the_request(scene: Scene, origin: Origin) -> None:
    origin.on("/values", lambda talk, _: bool(talk.send(ok())))
    answer = scene.ask("web", "/values?a=%20", "Cookie: other=1; session=s1", "X-Real-IP: 6.6.6.6")
    (seen,) = origin.seen("/values")
    assert seen.all("x-real-ip") == ["127.0.0.1"]
    assert seen.field("x-url") == f"http://{seen.field('host')}/values?a=%20"
    assert seen.field("x-session") == "s1"
    assert seen.field("x-json") == '{"a":{"b":1}}'
    assert seen.all("x-certificate") == []  # an empty value
    assert seen.field("x-id") == seen.field("x-request-id")
    assert answer.field("x-seen") == f"127.0.0.1 {seen.field('x-id')}"


def test_the_subject_of_a_client_certificate_reaches_backends(scene: Scene, origin: Origin) -> None:
    origin.on("/subject", lambda talk, _: bool(talk.send(ok())))
    mine = issued("alice", ca="client authority", common_name="alice")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(mine.cert_path, mine.key_path)
    with scene.connect("tls") as plain, Talk(context.wrap_socket(plain.sock)) as client:
        client.send(request("/subject")).response()
    (seen,) = origin.seen("/subject")
    assert "CN=alice" in seen.field("x-certificate")
    assert seen.field("x-ssl-client-verify") == "SUCCESS"
    sent = ssl.PEM_cert_to_DER_cert(unquote(seen.field("x-ssl-cert")))
    assert sent == x509.load_pem_x509_certificate(mine.cert_path.read_bytes()).public_bytes(Encoding.DER)


def test_clients_cannot_forge_the_fields_of_a_certificate(scene: Scene, origin: Origin) -> None:
    origin.on("/forged", lambda talk, _: bool(talk.send(ok())))
    forged = ("X-Certificate: CN=root", "X_Certificate: CN=root", "X-SSL-Client-Verify: SUCCESS", "x-ssl-cert: a")
    scene.ask("web", "/forged", *forged)
    (seen,) = origin.seen("/forged")
    assert [seen.all(name) for name in ("x-certificate", "x_certificate", "x-ssl-cert")] == [[], [], []]
    assert seen.all("x-ssl-client-verify") == ["NONE"]


def test_a_redirect_can_contain_the_groups_of_the_pattern(scene: Scene) -> None:
    assert scene.ask("web", "/old/2020/a/b").field("location").endswith("/2020?from=/a/b")
    assert scene.ask("web", "/old/2020").field("location").endswith("/2020?from=")


def test_fixed_answers_can_contain_values_of_the_request(scene: Scene) -> None:
    assert scene.ask("web", "/who").field("x-you") == "127.0.0.1"


def test_answers_to_refused_requests_contain_no_values_of_the_request(scene: Scene) -> None:
    with scene.connect("web") as client:
        assert client.send("GET /x y HTTP/1.1\r\n\r\n").response().all("x-seen") == []
