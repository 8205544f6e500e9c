"""Features that depend on the client, used by several simultaneous requests on one HTTP/2 connection."""

import asyncio
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from websockets.asyncio.client import connect

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, with_open_twins
from tests.support.network.certificates import authority, issued
from tests.support.origins.reported_origin import ReportedOrigin
from tests.support.origins.websocket_origin import running_websocket_origins

HTTP_1_1_REQUIRED = 13
STREAMS = 20
ALICE, BOB = ("x-forwarded-for", "192.0.2.1"), ("x-forwarded-for", "192.0.2.2")


def challenge(talk: Talk, message: Message) -> bool:
    """Ask the client for a login of the kind that the path names: /login/NTLM."""
    talk.send(ok(b"who are you?", f"WWW-Authenticate: {message.target.split('/')[-1]}", status="401 Unauthorized"))
    return True


def answer(talk: Talk, message: Message) -> bool:
    """Answer a request for /SIZE/TEXT with this text, repeated up to this size."""
    _, size, text = message.target.split("/")[-3:]
    talk.send(ok(text.encode() * int(size)))
    return True


@pytest.fixture(scope="module")
def origins() -> Iterator[dict[str, Origin]]:
    made = {"login": Origin(), "reported": ReportedOrigin(), "web": Origin()}
    made["login"].fallback = challenge
    made["web"].fallback = answer
    yield made
    for origin in made.values():
        origin.close()


@pytest.fixture(scope="module")
def echo() -> Iterator[int]:
    """The port of a WebSocket server that returns each message."""
    with running_websocket_origins(1) as ports:
        yield ports[0]


@pytest.fixture(scope="module")
def scene(origins: dict[str, Origin], echo: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pair = issued("site.test", "raw.test")
    pools: dict[str, Any] = {
        name: {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "1s"}}
        for name, origin in origins.items()
    }
    pools["reported"]["proxy_protocol"] = "v2"
    pools["socket"] = {"backends": [f"127.0.0.1:{echo}"], "keepalive": {"idle": "1s"}}
    pools["whole"] = {**pools["web"], "buffer_requests": "1MiB"}
    one = {"address": f"127.0.0.1:{origins['web'].port}", "max_connections": 1}
    pools["one"] = {**pools["web"], "backends": [one], "queue_timeout": "60s"}
    pools["watched"] = {**pools["web"], "outlier_detection": {"latency": True}, "timeouts": {"body_idle": "300ms"}}
    plain = {"bind": "127.0.0.1:0", "http2": True}
    behind = {**plain, "trusted_proxies": ["127.0.0.1"]}
    certificates = [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]
    scene = Scene(
        with_open_twins(
            {
                "workers": 1,
                "rate_limits": {"paced": {"requests": "2/s", "burst": 1, "wait": "2s"}},
                "listeners": {
                    "plain": plain,
                    "behind": behind,
                    "few": {**behind, "limits": {"max_connections_per_client": 2}},
                    "identified": {
                        "bind": "127.0.0.1:0",
                        "tls": {"certificates": certificates, "client_ca": str(authority().cert_path)},
                        "headers": {"response": {"set": {"X-User": "{tls.common_name}"}}},
                    },
                    "secure": {
                        "bind": "127.0.0.1:0",
                        "tls": {"certificates": certificates, "passthrough": {"raw.test": "web"}},
                    },
                },
                "routes": [
                    *(
                        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name}
                        for name in ("login", "reported")
                    ),
                    {"name": "small", "match": {"path_prefix": "/small"}, "pool": "web", "compress": True},
                    {"name": "paced", "match": {"path_prefix": "/paced"}, "pool": "web", "rate_limits": "paced"},
                    {"name": "socket", "match": {"path": "/socket"}, "pool": "socket"},
                    {"name": "whole", "match": {"path_prefix": "/whole"}, "pool": "whole"},
                    {"name": "one", "match": {"path_prefix": "/one"}, "pool": "one"},
                    {"name": "watched", "match": {"path_prefix": "/watched"}, "pool": "watched"},
                    {"name": "all", "pool": "web"},
                ],
                "pools": pools,
            }
        ),
        tmp_path_factory.mktemp("http2"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def client_of(scene: Scene, listener: str) -> Http2Client:
    return Http2Client.connect(scene.daemon.address(listener))


# ---- logins of whole connections


@pytest.mark.ci
@pytest.mark.parametrize("scheme", ["NTLM", "ntlm"])
def test_clients_must_use_http1_if_the_backend_asks_for_a_per_connection_login(scene: Scene, scheme: str) -> None:
    with client_of(scene, "plain") as client:
        assert client.ask(f"/login/{scheme}").reset == HTTP_1_1_REQUIRED
        assert client.ask("/1/still-usable").body == b"still-usable"
    line = scene.logged(target=f"/login/{scheme}")
    assert (line["status"], line["reason"], line["attempts"]) == (0, "connection_login", 1)


def test_a_client_must_use_http1_if_it_sends_a_per_connection_login(scene: Scene, origins: dict[str, Origin]) -> None:
    with client_of(scene, "plain") as client:
        assert client.ask("/1/sent", ("authorization", "Negotiate TlRMTVNTUAAB")).reset == HTTP_1_1_REQUIRED
        assert client.ask("/1/other", ("authorization", "Basic abc")).status == 200
        for offer in ("Basic", "Negotiate", "Negotiate,NTLM"):
            assert client.ask(f"/login/{offer}").status == 401
    assert not origins["web"].seen("/1/sent")


@pytest.mark.real_part("curl")
def test_curl_repeats_a_request_over_http1_if_its_login_needs_this(scene: Scene) -> None:
    host, port = scene.daemon.address("secure")
    report = ["--write-out", "%{http_version} %{http_code}", "--output", "/dev/null"]
    command = ["curl", "--silent", "--insecure", "--http2", *report, f"https://{host}:{port}/login/NTLM"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True)
    assert done.stdout == "1.1 401"


# ---- connections that begin with the address of a client


def test_connections_with_a_proxy_header_are_used_again_by_the_same_client(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    with client_of(scene, "plain") as client:
        used = []
        for _ in range(3):
            streams = [client.begin("/reported") for _ in range(STREAMS)]
            used.append({json.loads(client.answer(stream).body)["connection"] for stream in streams})
        assert len(set.union(*used)) <= STREAMS
    assert eventually(lambda: not origins["reported"].open_connections())


def test_clients_of_a_trusted_proxy_never_share_a_connection_with_a_proxy_header(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    with client_of(scene, "behind") as proxy:
        for _ in range(3):
            streams = [(proxy.begin("/reported", who), who[1]) for _ in range(STREAMS // 2) for who in (ALICE, BOB)]
            for stream, client in streams:
                told = json.loads(proxy.answer(stream).body)
                assert told["ends"][0] == client
                assert told["for"].startswith(client)
        assert eventually(lambda: not origins["reported"].open_connections())


def test_streams_of_a_trusted_proxy_count_toward_the_limit_of_each_original_client(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    def wait(talk: Talk, _: Message) -> bool:
        return bool(talk.more()) and False

    origins["web"].on("/wait", wait)
    with client_of(scene, "few") as proxy:
        waiting = [proxy.begin("/wait", ALICE) for _ in range(2)]
        assert eventually(lambda: len(origins["web"].seen("/wait")) == 2)
        assert proxy.ask("/1/a", ALICE).status == 429
        assert proxy.ask("/1/a", BOB).status == 200
        for stream in waiting:
            proxy.reset(stream)
        assert eventually(lambda: proxy.ask("/1/a", ALICE).status == 200)


# ---- waiting and slow streams


def test_a_client_can_wait_for_status_100_before_it_sends_its_body(scene: Scene, origins: dict[str, Origin]) -> None:
    origins["web"].on("/patient", lambda talk, message: bool(talk.send(ok(message.body))))
    with client_of(scene, "plain") as client:
        stream = client.begin("/patient", ("expect", "100-continue"), method="POST", end=False)
        got = client.answers[stream]
        client.wait(lambda: bool(got.interim))
        client.send(stream, b"hello", end=True)
        assert client.answer(stream).body == b"hello"
        assert [status for status, _ in got.interim] == [100]


@pytest.mark.parametrize("path", ["/patient", "/whole/patient"])
def test_the_backend_gets_the_whole_body_even_before_the_stream_has_ended(
    scene: Scene, origins: dict[str, Origin], path: str
) -> None:
    """The frame that ends the stream may come much later. The backend gets the whole body before that frame."""
    origins["web"].on(path, lambda talk, message: bool(talk.send(ok(message.body))))
    with client_of(scene, "plain") as client:
        stream = client.begin(path, ("content-length", "5"), method="POST", end=False)
        for part in (b"hel", b"lo"):
            client.send(stream, part)
            assert client.ask("/1/later").status == 200  # so the part has arrived alone
        assert client.answer(stream).body == b"hello"
        assert client.ask("/1/last").status == 200


@pytest.mark.parametrize("listener", ["plain", "secure"])
def test_a_body_of_many_tiny_frames_arrives_whole(scene: Scene, origins: dict[str, Origin], listener: str) -> None:
    """The balancer reads them in several steps."""
    origins["web"].on("/tiny", lambda talk, message: bool(talk.send(ok(message.body))))
    tls = trusting() if listener == "secure" else None
    with Http2Client.connect(scene.daemon.address(listener), tls, "site.test") as client:
        stream = client.begin("/tiny", method="POST", host="site.test", end=False)
        for at in range(15_000):
            client.state.send_data(stream, b"%d" % (at % 10), end_stream=at == 14_999)
        client.flush()
        assert client.answer(stream).body == b"0123456789" * 1500


def test_waiting_streams_do_not_hold_up_others(scene: Scene, origins: dict[str, Origin]) -> None:
    """Some streams wait at a rate limit, and some in the queue of a full pool."""
    may_answer = threading.Event()
    origins["web"].on("/one/slow", lambda talk, _: may_answer.wait(PATIENCE) and bool(talk.send(ok(b"slow"))))
    with client_of(scene, "plain") as client:
        start = time.monotonic()
        delayed = [client.begin("/paced/1/paced") for _ in range(3)]
        queued = [client.begin("/one/slow") for _ in range(3)]
        given_up = client.begin("/one/slow")
        assert client.ask("/1/quick").body == b"quick"
        due = 1 + int(2 * (time.monotonic() - start))  # by the rate; more than one only on a busy machine
        assert not any(client.answers[stream].complete for stream in (*delayed[due:], *queued[1:]))
        client.reset(given_up)
        assert scene.logged(target="/one/slow", status=499)["reason"] == "client_gone_in_queue"
        may_answer.set()
        assert [client.answer(stream).body for stream in (*delayed, *queued)] == [b"paced"] * 3 + [b"slow"] * 3


def test_a_client_that_does_not_read_its_response_does_not_harm_the_backend(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    """The backend cannot send the rest of the response. It still serves other clients, and does not count as silent or
    slow.
    """
    origins["web"].on("/watched/long", lambda talk, _: bool(talk.send(ok(bytes(1_000_000)))))
    with client_of(scene, "plain") as client:
        slow = [client.begin("/watched/long") for _ in range(3)]
        client.held.update(slow)
        for stream in slow:
            client.head(stream)
        until = time.monotonic() + 0.7  # longer than a client may keep a backend waiting without being noticed
        while time.monotonic() < until:
            assert client.ask("/watched/1/other").body == b"other"
        for stream in slow:
            client.release(stream)
            assert len(client.answer(stream).body) == 1_000_000
    names = ("backend.fell_silent", "backend.slowed", "backend.ejected", "backend.ejection_detected")
    assert not [event for event in scene.daemon.events() if event["event"] in names]


def test_nothing_is_left_after_many_streams_that_end_in_every_way(scene: Scene, origins: dict[str, Origin]) -> None:
    """At the end, the fixture `scene` checks that nothing is in flight."""
    rng = Random(7)
    body = rng.randbytes(200_000)

    def moody(talk: Talk, message: Message) -> bool:
        ending = message.target.rpartition("/")[2]
        if ending == "reset":
            talk.reset()
        elif ending == "half":
            talk.send(ok(body)[:100_000]).reset()
        else:
            return bool(talk.send(ok(body)))
        return False

    for ending in ("whole", "reset", "half"):
        origins["web"].on(f"/moody/{ending}", moody)
    for _ in range(3):
        with client_of(scene, "plain") as client:
            for _ in range(60):
                upload = rng.random() < 0.4
                stream = client.begin(f"/moody/{rng.choice(['whole', 'reset', 'half'])}", method="PUT", end=not upload)
                if upload:
                    client.send(stream, body[: rng.randrange(40_000)], end=rng.random() < 0.7)
                if rng.random() < 0.3:
                    client.reset(stream)
                elif not upload and rng.random() < 0.5:
                    client.answer(stream)
            # The connection closes while some are under way.


# ---- several requests on a stream object, one after the other


def test_the_rest_of_a_cancelled_response_never_reaches_the_next_request(
    scene: Scene, origins: dict[str, Origin]
) -> None:
    """A thread compresses long responses, and may finish when the next request is already under way."""
    sent = threading.Event()
    secret = Random(1).randbytes(30_000).hex().encode()

    def answer_at_once(talk: Talk, _: Message) -> bool:
        talk.send(ok(secret, "Content-Type: text/plain"))
        sent.set()
        return True

    def answer_late(talk: Talk, _: Message) -> bool:
        time.sleep(0.05)
        return bool(talk.send(ok(b"mine")))

    origins["web"].on("/small/secret", answer_at_once)
    origins["web"].on("/late", answer_late)
    with client_of(scene, "plain") as client:
        for _ in range(10):
            sent.clear()
            stream = client.begin("/small/secret", ("accept-encoding", "gzip"))
            assert sent.wait(PATIENCE)
            client.reset(stream)
            assert client.ask("/late").body == b"mine"


# ---- names, protocols and logs


def trusting() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    context.check_hostname = False
    return context


def test_a_request_for_a_tls_passthrough_host_gets_421(scene: Scene) -> None:
    address = scene.daemon.address("secure")
    with Http2Client.connect(address, trusting(), "site.test") as client:
        assert client.ask("/1/a", host="site.test").status == 200
        assert client.ask("/1/a", host="raw.test").status == 421
        assert client.ask("/1/a", host="RAW.test:443").status == 421
        assert client.ask("/1/b", host="site.test").status == 200


def test_every_stream_knows_the_certificate_of_its_client(scene: Scene) -> None:
    context, pair = trusting(), issued(common_name="alice")
    context.load_cert_chain(pair.cert_path, pair.key_path)
    with Http2Client.connect(scene.daemon.address("identified"), context, "site.test") as client:
        streams = [client.begin("/1/a") for _ in range(3)]
        assert [client.answer(stream).field("x-user") for stream in streams] == ["alice"] * 3


def test_the_log_and_the_metrics_show_the_protocol(scene: Scene) -> None:
    with client_of(scene, "plain") as client:
        client.ask("/1/over-two")
    scene.ask("plain", "/1/over-one")
    assert scene.logged(target="/1/over-two")["protocol"] == "HTTP/2.0"
    assert "protocol" not in scene.logged(target="/1/over-one")
    assert scene.metric("balancer_http2_requests_total", listener="plain") >= 1


@pytest.mark.parametrize("protocols", [[], ["http/1.1"]], ids=["no-alpn", "as-browsers"])
def test_websockets_work_where_clients_can_use_http2(scene: Scene, protocols: list[str]) -> None:
    """Browsers offer only HTTP/1.1 in the handshake for a WebSocket."""

    async def scenario() -> None:
        context = trusting()
        if protocols:
            context.set_alpn_protocols(protocols)
        host, port = scene.daemon.address("secure")
        async with connect(f"wss://{host}:{port}/socket", ssl=context, proxy=None) as connection:
            await connection.send("hello")
            assert await connection.recv() == "hello"

    asyncio.run(scenario())
