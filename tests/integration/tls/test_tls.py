"""TLS with clients and with backends: names, versions, client certificates, large bodies, and all failed handshakes."""

import hashlib
import json
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from random import Random
from typing import Any

import pytest

from balancer.transport.sockets.layer.extension import TLS_MISSING
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.scripted import (
    PATIENCE,
    CutError,
    Message,
    Origin,
    Scene,
    Talk,
    elapsed_since,
    eventually,
    ok,
    request,
    with_open_twins,
)
from tests.support.network.certificates import authority, issued

LARGE = 16 * 1024 * 1024


def server_side(*names: str, ca: str = "test authority", client_ca: str = "") -> ssl.SSLContext:
    """The TLS settings of a backend."""
    pair = issued(*names, ca=ca)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    if client_ca:
        context.load_verify_locations(authority(client_ca).cert_path)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def several_sites() -> ssl.SSLContext:
    """The TLS settings of a server with the sites one.test and two.test. It refuses other names."""
    context = server_side("one.test", "two.test")

    def choose(_: object, name: str | None, __: object) -> int | None:
        return None if name in ("one.test", "two.test") else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    context.sni_callback = choose  # type: ignore[assignment]
    return context


def client_side(
    *, version: ssl.TLSVersion | None = None, certificate: str = "", alpn: tuple[str, ...] = ()
) -> ssl.SSLContext:
    """The settings of a client that trusts our test authority. `certificate` is the authority of the client's own
    certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority().cert_path)
    if version is not None:
        context.minimum_version = context.maximum_version = version
    if certificate:
        pair = issued("client.test", ca=certificate)
        context.load_cert_chain(pair.cert_path, pair.key_path)
    if alpn:
        context.set_alpn_protocols(list(alpn))
    return context


@pytest.fixture(scope="module")
def origins() -> Iterator[dict[str, Origin]]:
    made = {
        "plain": Origin(),
        "good": Origin(tls=server_side("backend.test", "127.0.0.1")),
        "strange": Origin(tls=server_side("backend.test", "127.0.0.1", ca="strangers")),
        "asking": Origin(tls=server_side("backend.test", client_ca="test authority")),
        "sites": Origin(tls=several_sites()),
    }
    yield made
    for origin in made.values():
        origin.close()


@pytest.fixture(scope="module")
def speaks_plainly() -> Iterator[int]:
    """The port of a backend without TLS. It answers a handshake with status 400, as usual servers do."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            with suppress(OSError):
                while True:
                    sock, _ = listener.accept()
                    with Talk(sock) as talk:
                        talk.more()
                        talk.send(ok(status="400 Bad Request"))

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(PATIENCE)


def listeners() -> dict[str, object]:
    def files(*names: str) -> dict[str, str]:
        pair = issued(*names)
        return {"cert": str(pair.cert_path), "key": str(pair.key_path)}

    first, exact, wild = files("first.test"), files("exact.wild.test"), files("*.wild.test")
    client_ca = str(authority("client authority").cert_path)
    bind = {"bind": "127.0.0.1:0"}
    return {
        "plain": bind,
        "tls": {**bind, "tls": {"certificates": [first, wild, exact]}, "timeouts": {"head": "900ms"}},
        "late": {**bind, "timeouts": {"head": "1s", "body_idle": "1s", "keepalive_idle": "1s"}},
        "late-tls": {**bind, "tls": {"certificates": [first]}, "timeouts": {"head": "1s"}},
        "late-header": {**bind, "proxy_protocol": "127.0.0.1", "timeouts": {"head": "1s"}},
        "half": {**bind, "tls": {"certificates": [first]}, "half_close": "allow"},
        # h2load makes all handshakes in one thread before it asks, which takes long on a busy machine.
        "modern": {**bind, "tls": {"certificates": [first], "min_version": "1.3"}, "timeouts": {"head": "5m"}},
        "required": {**bind, "tls": {"certificates": [first], "client_ca": client_ca}},
        "optional": {**bind, "tls": {"certificates": [first], "client_ca": client_ca, "client_auth": "optional"}},
    }


@pytest.fixture(scope="module")
def scene(origins: dict[str, Origin], speaks_plainly: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    ca = str(authority().cert_path)
    pair = issued("balancer.test")

    def pool(origin: str, **tls: object) -> dict[str, object]:
        made: dict[str, object] = {
            "backends": [f"127.0.0.1:{origins[origin].port}"],
            "keepalive": {"idle": "20s"},
        }
        return {**made, "tls": tls} if tls else made

    pools = {
        "plain": pool("plain"),
        "verified": pool("good", ca=ca, server_name="backend.test"),
        "by-address": pool("good", ca=ca),
        "wrong-name": pool("good", ca=ca, server_name="other.test"),
        "strange": pool("strange", ca=ca, server_name="backend.test"),
        "unverified": pool("strange", verify=False),
        "not-tls": {"backends": [f"127.0.0.1:{speaks_plainly}"], "tls": {"verify": False}},
        "asking": pool("asking", ca=ca, server_name="backend.test", cert=str(pair.cert_path), key=str(pair.key_path)),
        "sites": pool("sites", ca=ca, server_name="{host}"),
        "unverified-sites": pool("sites", verify=False),
        "one-idle-site": {**pool("sites", verify=False), "keepalive": {"max_idle": 1}},
        "named-site": {**pool("sites", verify=False), "host": "two.test"},
        "asking-in-vain": pool("asking", ca=ca, server_name="backend.test"),
    }
    scene = Scene(
        with_open_twins(
            {
                "listeners": listeners(),
                "routes": [
                    {"name": "here", "match": {"path": "/here"}, "respond": {"body": "here"}},
                    {
                        "name": "dav",
                        "match": {"path_prefix": "/dav"},
                        "rewrite": {"strip_prefix": "/dav"},
                        "pool": "plain",
                    },
                    *({"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools),
                ],
                "pools": pools,
            }
        ),
        tmp_path_factory.mktemp("tls"),
    )
    yield scene
    try:
        scene.assert_at_rest(keeps_idle=True)
    finally:
        scene.close()


def connect(scene: Scene, listener: str, name: str = "first.test", context: ssl.SSLContext | None = None) -> Talk:
    """Open a TLS connection. The certificate of the server must be valid for `name`."""
    talk = scene.connect(listener)
    talk.sock = (context or client_side()).wrap_socket(talk.sock, server_hostname=name, suppress_ragged_eofs=False)
    return talk


# Towards clients.


@pytest.mark.parametrize(
    ("name", "served"),
    [
        ("exact.wild.test", "exact.wild.test"),
        ("EXACT.Wild.test", "exact.wild.test"),
        ("any.wild.test", "*.wild.test"),
        ("a.b.wild.test", "first.test"),
        ("wild.test", "first.test"),
        ("unknown.test", "first.test"),
        ("first.test", "first.test"),
        (None, "first.test"),
    ],
)
def test_the_certificate_is_chosen_by_name(scene: Scene, name: str | None, served: str) -> None:
    context = client_side()
    context.check_hostname = False
    with scene.connect("tls") as talk:
        talk.sock = wrapped = context.wrap_socket(talk.sock, server_hostname=name)
        certificate = wrapped.getpeercert()
        assert certificate
        assert certificate["subjectAltName"] == (("DNS", served),)
        assert talk.send(request("/plain/sni")).response().status == 200


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_both_versions_of_tls_are_supported(scene: Scene, version: ssl.TLSVersion) -> None:
    with connect(scene, "tls", context=client_side(version=version)) as talk:
        assert talk.send(request("/plain/version")).response().status == 200
        assert talk.send(request("/plain/version")).response().status == 200


def test_an_older_version_than_allowed_is_refused(scene: Scene) -> None:
    with pytest.raises(ssl.SSLError):
        connect(scene, "modern", context=client_side(version=ssl.TLSVersion.TLSv1_2))
    with connect(scene, "modern") as talk:
        assert talk.send(request("/plain/modern")).response().status == 200


@pytest.mark.parametrize(("offered", "chosen"), [(("http/1.1",), "http/1.1"), (("http/1.1", "h2"), "h2"), ((), None)])
def test_the_balancer_prefers_http2_if_the_client_offers_it(
    scene: Scene, offered: tuple[str, ...], chosen: str | None
) -> None:
    with connect(scene, "tls", context=client_side(alpn=offered)) as talk:
        assert isinstance(talk.sock, ssl.SSLSocket)
        assert talk.sock.selected_alpn_protocol() == chosen
        if chosen != "h2":
            assert talk.send(request("/plain/alpn")).response().status == 200


@pytest.mark.parametrize(
    ("listener", "certificate", "served"),
    [
        ("required", "client authority", True),
        ("required", "", False),
        ("required", "strangers", False),
        ("optional", "client authority", True),
        ("optional", "", True),
        ("optional", "strangers", False),
    ],
)
def test_client_certificates_are_verified_as_configured(
    scene: Scene, listener: str, certificate: str, served: bool
) -> None:
    try:
        with connect(scene, listener, context=client_side(certificate=certificate)) as talk:
            # In TLS 1.3 a client learns of its rejection only when it reads.
            status = talk.send(request("/plain/client")).response().status
    except OSError, CutError:
        status = 0
    assert status == (200 if served else 0)


def failure(scene: Scene, listener: str, reason: str) -> dict[str, Any]:
    """The logged event of a handshake that failed for this reason."""
    found: list[dict[str, Any]] = []

    def look() -> bool:
        events = [json.loads(line) for line in scene.daemon.stderr.splitlines() if "handshake_failed" in line]
        found[:] = [event for event in events if (event["listener"], event["reason"]) == (listener, reason)]
        return bool(found)

    assert eventually(look), scene.daemon.stderr
    return found[0]


def refusing(**changes: Any) -> ssl.SSLContext:
    """The settings of a client that uses TLS 1.2, unless `changes` has another version."""
    context = client_side(version=changes.pop("version", ssl.TLSVersion.TLSv1_2))
    if "ciphers" in changes:
        context.set_ciphers(changes["ciphers"])
    return context


@pytest.mark.parametrize(
    ("listener", "client", "alert", "reason", "words"),
    [
        ("required", refusing, "HANDSHAKE_FAILURE", "tls_certificate_missing", "but sent none"),
        (
            "required",
            lambda: client_side(version=ssl.TLSVersion.TLSv1_2, certificate="strangers"),
            "UNKNOWN_CA",
            "tls_certificate_refused",
            "unable to get local issuer certificate",
        ),
        ("modern", refusing, "PROTOCOL_VERSION", "tls_no_shared_version", "older versions"),
        ("tls", lambda: refusing(ciphers="AES128-SHA"), "HANDSHAKE_FAILURE", "tls_no_shared_cipher", "no cipher"),
    ],
    ids=["no certificate", "unknown authority", "old version", "no shared cipher"],
)
def test_a_refused_client_gets_a_tls_alert_and_the_log_has_the_reason(
    scene: Scene, listener: str, client: Callable[[], ssl.SSLContext], alert: str, reason: str, words: str
) -> None:
    with pytest.raises(ssl.SSLError) as caught:
        connect(scene, listener, context=client())
    assert str(caught.value.reason).endswith(f"ALERT_{alert}")
    event = failure(scene, listener, reason)
    assert words in event["detail"]
    assert event["client"] == "127.0.0.1"
    assert scene.ended(listener, reason) >= 1


def test_a_refused_tls_client_gets_an_alert_even_if_it_sends_requests(scene: Scene) -> None:
    """In TLS 1.3, a client sends its request before it knows about the refusal. This unread request must not destroy
    the alert.
    """
    context = client_side(version=ssl.TLSVersion.TLSv1_3)
    with connect(scene, "required", context=context) as talk:
        with pytest.raises(ssl.SSLError, match="certificate required"):
            for _ in range(1000):
                talk.send(request("/plain/refused"))
                talk.sock.settimeout(0.01)
                with suppress(TimeoutError):
                    talk.sock.recv(1)


def test_a_client_that_does_not_trust_the_certificate_is_logged(scene: Scene) -> None:
    context = ssl.create_default_context(cadata=authority("strangers").cert.decode())
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(scene, "tls", context=context)
    assert "unknown ca" in failure(scene, "tls", "tls_refused_by_client")["detail"]


@pytest.mark.parametrize(
    ("first", "words"),
    [(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", "PROXY protocol"), (b"SSH-2.0-OpenSSH\r\n", "SSH")],
)
def test_a_client_without_tls_is_logged_with_its_protocol(scene: Scene, first: bytes, words: str) -> None:
    listener = {"PROXY protocol": "required", "SSH": "optional"}[words]  # one line a minute for each
    with scene.connect(listener) as talk:
        talk.send(first).rest()
    assert words in failure(scene, listener, "tls_not_spoken")["detail"]


def test_a_connection_without_a_handshake_does_not_count_as_a_tls_failure(scene: Scene) -> None:
    scene.connect("modern").close()
    with connect(scene, "modern") as talk:
        assert talk.send(request("/plain/after")).response().status == 200
    assert scene.ended("modern", "tls_client_gone") == 0


@pytest.mark.real_part("h2load")
@pytest.mark.parametrize("clients", [300, pytest.param(3000, marks=[pytest.mark.full, pytest.mark.timeout(600)])])
def test_each_of_many_tls_clients_that_connect_at_once_gets_its_answer(scene: Scene, clients: int) -> None:
    load = f"ulimit -n 4096; exec h2load -n{clients} -c{clients} -m1 {scene.daemon.listening['modern'][0]}/here"
    shown = subprocess.run(["sh", "-c", load], capture_output=True, text=True, timeout=600, check=True).stdout
    assert f"status codes: {clients} 2xx" in shown, shown


def test_clients_do_not_time_out_because_the_worker_was_paused(scene: Scene) -> None:
    """The worker stops for longer than all timeouts. Meanwhile, the clients send the data for which it waits."""
    upload = request("/plain/late", method="POST", body=b"whole")
    rest = {
        "head": ("late", b"GET /here HT", b"TP/1.1\r\nHost: a\r\n\r\n"),
        "first": ("late", b"", request("/here")),
        "body": ("late", upload[:-3], upload[-3:]),
        "header": ("late-header", b"PROXY TCP4 192.0.2.1", b" 192.0.2.2 1 2\r\n" + request("/here")),
    }
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        client_side().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="first.test").do_handshake()
    [worker] = scene.daemon.workers().values()
    with ExitStack() as stack:
        began = time.monotonic()
        talks = {name: stack.enter_context(scene.connect(listener)) for name, (listener, _, _) in rest.items()}
        secure = stack.enter_context(scene.connect("late-tls"))
        for name, talk in talks.items():
            talk.send(rest[name][1])
        assert scene.ask("plain", "/here").status == 200  # so the worker has read all of this
        pause(worker)
        try:
            if time.monotonic() - began >= 1:
                pytest.skip("the machine is so busy that the timeouts ended before the pause")
            for name, talk in talks.items():
                talk.send(rest[name][2])
            secure.send(hello.read())
            time.sleep(1.1)  # the pause is what is tested
        finally:
            resume(worker)
        assert {name: talk.response().status for name, talk in talks.items()} == dict.fromkeys(rest, 200)
        assert secure.exactly(1) == b"\x16", "the handshake goes on"


def test_the_backend_gets_the_scheme_of_the_request(scene: Scene, origins: dict[str, Origin]) -> None:
    with connect(scene, "tls") as talk:
        talk.send(request("/plain/scheme")).response()
    assert origins["plain"].seen("/plain/scheme")[0].field("x-forwarded-proto") == "https"


@pytest.mark.parametrize(
    ("sent", "got"),
    [
        ("https://first.test/plain/b%20c", "http://first.test/plain/b%20c"),
        ("https://first.test:443/plain/b", "http://first.test/plain/b"),
        ("/plain/b", "/plain/b"),
        ("https://first.test/asking/b", "https://first.test/asking/b"),
        ("https://first.test/plain/../asking/b", "https://first.test/plain/../asking/b"),
        ("https://other.test/plain/b", "https://other.test/plain/b"),
    ],
)
def test_the_webdav_destination_is_translated_for_a_backend_without_tls(
    scene: Scene, origins: dict[str, Origin], sent: str, got: str
) -> None:
    """A destination below another route is not changed, because its access rules may differ. Nor is one on another
    host.
    """
    with connect(scene, "tls") as talk:
        fields = f"Host: first.test\r\nDestination: {sent}\r\nIf: <{sent}> (<urn:uuid:1>)"
        assert talk.send(f"MOVE /plain/a HTTP/1.1\r\n{fields}\r\n\r\n").response().status == 200
    seen = origins["plain"].seen("/plain/a")[-1]
    assert (seen.field("destination"), seen.field("if")) == (got, f"<{got}> (<urn:uuid:1>)")


@pytest.mark.parametrize(
    ("sent", "got"),
    [
        ("https://first.test/dav/b", "http://first.test/b"),
        ("https://other.test/b", "https://other.test/b"),
        ("https://first.test/plain/b", None),
        ("https://first.test/dav/../b", None),
        ("/container/object", "/container/object"),
    ],
)
def test_a_rewriting_route_refuses_a_webdav_destination_outside_its_prefix(
    scene: Scene, origins: dict[str, Origin], sent: str, got: str | None
) -> None:
    before = len(origins["plain"].seen("/moved"))
    with connect(scene, "tls") as talk:
        response = talk.send(f"COPY /dav/moved HTTP/1.1\r\nHost: first.test\r\nDestination: {sent}\r\n\r\n").response()
    passed = [each.field("destination") for each in origins["plain"].seen("/moved")[before:]]
    assert (response.status, passed) == ((502, []) if got is None else (200, [got]))


def test_tls_on_a_plain_port_is_refused(scene: Scene) -> None:
    with pytest.raises(ssl.SSLError):
        connect(scene, "plain")
    assert scene.logged(listener="plain", status=400)["reason"] == "bad_request"


def test_plain_http_on_a_tls_port_gets_400_and_the_connection_is_closed(scene: Scene) -> None:
    with scene.connect("tls") as talk:
        got, _ = talk.send(request("/plain/x")).rest()
    assert got.startswith(b"HTTP/1.1 400")
    assert b"https://" in got


def test_a_connection_whose_handshake_takes_too_long_is_closed(scene: Scene) -> None:
    start = time.monotonic()
    with scene.connect("tls") as talk:
        talk.send(b"\x16\x03\x01\x02\x00\x01")
        assert talk.rest()[0] == b""
    assert elapsed_since(start) > 0.7


def test_a_connection_without_a_request_after_its_handshake_is_closed(scene: Scene) -> None:
    with connect(scene, "tls") as talk:
        assert talk.rest() == (b"", "fin")


def test_a_refused_request_over_tls_gets_an_answer_with_connection_close(scene: Scene) -> None:
    with connect(scene, "tls") as talk:
        answer = talk.send("GET /plain/x HTTP/1.1\r\n\r\n").response()
        assert (answer.status, answer.field("connection")) == (400, "close")


def test_a_refusal_over_tls_reaches_a_client_that_reads_after_its_upload(scene: Scene) -> None:
    with connect(scene, "tls") as talk:
        talk.send("POST /plain/x HTTP/1.1\r\nContent-Length: 20971520\r\n\r\n")
        for _ in range(20):
            talk.send(bytes(1 << 20))
        assert talk.response().status == 400


def test_a_tls_client_that_resets_its_connection_cancels_its_request(scene: Scene, origins: dict[str, Origin]) -> None:
    gone = threading.Event()

    def script(talk: Talk, _: Message) -> None:
        talk.rest()
        gone.set()

    origins["plain"].on("/plain/gone", script)
    talk = connect(scene, "tls").send(request("/plain/gone"))
    assert eventually(lambda: origins["plain"].seen("/plain/gone"))
    talk.reset()
    assert gone.wait(PATIENCE)
    assert scene.logged(target="/plain/gone")["reason"] == "client_gone"


def test_a_tls_client_that_closes_its_side_counts_as_disconnected(scene: Scene, origins: dict[str, Origin]) -> None:
    origins["plain"].on("/plain/half", lambda talk, _: talk.rest() and None)
    with connect(scene, "tls") as talk:
        talk.send(request("/plain/half"))
        assert eventually(lambda: origins["plain"].seen("/plain/half"))
        assert isinstance(talk.sock, ssl.SSLSocket)
        with suppress(OSError):
            talk.sock.unwrap()
        assert scene.logged(target="/plain/half")["status"] == 499


# Large bodies.


@pytest.mark.parametrize("framing", ["length", "chunked"])
def test_large_bodies_pass_both_ways_over_tls_on_both_sides(
    scene: Scene, origins: dict[str, Origin], framing: str
) -> None:
    body, path = Random(11).randbytes(LARGE), f"/verified/large-{framing}"

    def script(talk: Talk, message: Message) -> bool:
        assert message.body == body
        if framing == "length":
            talk.send(ok(message.body))
        else:
            talk.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            for at in range(0, LARGE, 99_991):
                piece = body[at : at + 99_991]
                talk.send(b"%x\r\n%b\r\n" % (len(piece), piece))
            talk.send(b"0\r\n\r\n")
        return True

    origins["good"].on(path, script)
    with connect(scene, "tls") as talk:
        if framing == "length":
            sent = request(path, method="POST", body=body)
        else:
            sent = request(path, "Transfer-Encoding: chunked", method="POST")
            sent += b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        answer = talk.send(sent).response()
    assert answer.status == 200
    assert hashlib.sha256(answer.body).digest() == hashlib.sha256(body).digest()


def test_a_slow_reader_gets_the_whole_body_if_the_backend_ends_it_by_closing(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    """The backend sends everything and closes the connection while the client does not read."""
    body = Random(12).randbytes(6 << 20)

    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\n\r\n")
        talk.send(body)
        assert isinstance(talk.sock, ssl.SSLSocket)
        with suppress(OSError):
            talk.sock.unwrap()

    origins["good"].on("/verified/until-close", script)
    with connect(scene, "tls") as talk:
        talk.send(request("/verified/until-close"))
        threading.Event().wait(0.4)
        assert talk.response().body == body


@pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)
def test_the_setting_half_close_also_applies_to_tls(scene: Scene) -> None:
    with connect(scene, "half") as talk:
        talk.send(request("/plain/allowed"))
        socket.socket.shutdown(talk.sock, socket.SHUT_WR)  # the method of `ssl` would stop decrypting
        assert talk.response().status == 200


def test_a_body_is_incomplete_if_its_connection_ends_without_tls_close_notify(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    def script(talk: Talk, _: Message) -> None:
        talk.send("HTTP/1.1 200 OK\r\n\r\nhalf")
        talk.sock.shutdown(socket.SHUT_RDWR)  # no close_notify

    origins["good"].on("/verified/truncated", script)
    with connect(scene, "tls") as talk:
        talk.send(request("/verified/truncated"))
        with pytest.raises(CutError) as cut:
            talk.response()
    assert cut.value.how == "reset"
    assert scene.logged(target="/verified/truncated")["reason"] == "tls_truncated"


def test_a_tls_client_that_stops_reading_occupies_limited_memory(scene: Scene, origins: dict[str, Origin]) -> None:
    stopped = threading.Event()

    def script(talk: Talk, _: Message) -> None:
        talk.send(f"HTTP/1.1 200 OK\r\nX-Accel-Buffering: no\r\nContent-Length: {200 << 20}\r\n\r\n")
        talk.sock.settimeout(0.7)
        try:
            for _ in range(200):
                talk.send(b"s" * (1 << 20))
        except TimeoutError:
            stopped.set()

    origins["good"].on("/verified/endless", script)
    with connect(scene, "tls") as talk:
        talk.send(request("/verified/endless"))
        assert stopped.wait(PATIENCE), "all of it went somewhere"


# Towards backends.


@pytest.mark.parametrize("pool", ["verified", "by-address", "unverified", "asking"])
def test_tls_connections_to_backends_are_used_again(scene: Scene, pool: str) -> None:
    with scene.connect("plain") as talk:
        numbers = [talk.send(request(f"/{pool}/x")).response().field("x-connection") for _ in range(3)]
    assert len(set(numbers)) == 1


@pytest.mark.parametrize("pool", ["wrong-name", "strange", "not-tls"])
def test_a_backend_with_an_untrusted_certificate_causes_502(
    scene: Scene, origins: dict[str, Origin], pool: str
) -> None:
    answer = scene.ask("plain", f"/{pool}/x")
    assert answer.status == 502
    assert b"certificate" not in answer.raw_head + answer.body, "the client is told nothing of our insides"
    line = scene.logged(target=f"/{pool}/x")
    assert (line["reason"], line["phase"], line["ended_by"]) == ("tls_failed", "connect", "upstream")
    assert all(not origin.seen(f"/{pool}/x") for origin in origins.values()), "the request was not sent"
    assert scene.metric("balancer_upstream_connects_total", pool=pool, result="failed") == 1


@pytest.mark.parametrize("pool", ["sites", "unverified-sites"])
def test_a_backend_with_several_sites_gets_the_requested_host_as_tls_server_name(scene: Scene, pool: str) -> None:
    def ask(host: str) -> Message:
        with scene.connect("plain") as talk:
            return talk.send(f"GET /{pool}/x HTTP/1.1\r\nHost: {host}\r\n\r\n").response()

    one, two, again, other = (ask(host) for host in ("one.test", "Two.test.:81", "one.test:80", "other.test"))
    assert [one.status, two.status, again.status, other.status] == [200, 200, 200, 502]
    assert one.field("x-connection") == again.field("x-connection") != two.field("x-connection")
    assert scene.logged(target=f"/{pool}/x", status=502)["reason"] == "tls_name_refused"


def test_the_idle_connections_of_all_sites_have_one_limit(scene: Scene) -> None:
    def ask(host: str) -> str:
        with scene.connect("plain") as talk:
            request = f"GET /one-idle-site/x HTTP/1.1\r\nHost: {host}\r\n\r\n"
            return talk.send(request).response().field("x-connection")

    one, two, same, new = map(ask, ("one.test", "two.test", "two.test", "one.test"))
    assert two == same
    assert new not in (one, two)


def test_a_backend_with_several_sites_gets_the_tls_server_name_set_in_the_pool(scene: Scene) -> None:
    assert scene.ask("plain", "/named-site/x").status == 200


def test_clients_get_502_if_the_backend_requires_a_missing_client_certificate(scene: Scene) -> None:
    def names_tls() -> bool:  # the backend's reset can overtake its alert
        assert scene.ask("plain", "/asking-in-vain/x").status == 502
        return any(line["route"] == "asking-in-vain" and line["reason"] == "tls_failed" for line in scene.log())

    assert eventually(names_tls)


def test_failed_handshakes_cause_no_errors_in_the_log(scene: Scene) -> None:
    """Failed handshakes of clients and backends must not fill the log with tracebacks."""
    for _ in range(3):
        with scene.connect("tls") as talk:
            talk.send(b"\x16\x03\x01\xff\xff garbage that is no handshake").rest()
        scene.connect("tls").reset()
    assert scene.ask("plain", "/plain/alive").status == 200
    assert "Traceback" not in scene.daemon.stderr
    assert '"error"' not in scene.daemon.stderr
