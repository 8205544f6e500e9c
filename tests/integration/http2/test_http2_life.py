"""HTTP/2 connections while the daemon changes: no request is lost, and each connection ends as clients expect it."""

import signal
import socket
import ssl
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.clients.frame_client import FrameClient, credit
from tests.support.clients.frames import DATA, END_STREAM, GOAWAY, RST_STREAM
from tests.support.clients.http2_load import Http2Load
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, client_ports_of, configuration, get, in_flight, metric
from tests.support.daemons.reloads import ConfigFile, by_request
from tests.support.daemons.scripted import Origin, Talk, ok
from tests.support.daemons.shared_daemon import SharedDaemon, shared_daemon
from tests.support.network.certificates import issued
from tests.support.network.ports import free_ports


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedDaemon]:
    with shared_daemon(tmp_path_factory.mktemp("http2")) as shared:
        yield shared


class SlowOrigin(Origin):
    """Answers requests for /slow when `go` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.go = threading.Event()
        self.on("/slow", lambda talk, _: self.go.wait(PATIENCE) and bool(talk.send(ok())))


def listeners(**more: Any) -> dict[str, Any]:
    """Return the listeners `web` without TLS and `secure` with TLS, both with HTTP/2. `more` has further settings."""
    pair = issued("test.example")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    secure = {"bind": "127.0.0.1:0", "tls": tls, **more}
    return {"web": {"bind": "127.0.0.1:0", "http2": True, **more}, "secure": secure}


def connect(daemon: Daemon, listener: str = "web") -> FrameClient:
    """Return a client without TLS."""
    return FrameClient(Talk(socket.create_connection(daemon.address(listener), timeout=PATIENCE)))


def tls_client(daemon: Daemon) -> ssl.SSLSocket:
    """Return a client of `secure` that has chosen HTTP/2 and has sent nothing yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context.wrap_socket(socket.create_connection(daemon.address("secure"), timeout=PATIENCE))


def goaway(client: FrameClient) -> int:
    """Return the number of the last stream that the final GOAWAY frame names."""
    last, code = struct.unpack(">II", client.until(GOAWAY).payload[:8])
    assert code == 0
    return goaway(client) if last == 2**31 - 1 else int(last)


def change(daemon: Daemon, new: dict[str, Any]) -> None:
    """Reload the configuration. The reload must succeed."""
    ConfigFile(daemon).write(daemon.with_defaults(yaml.safe_dump(new)))
    assert by_request(daemon).ok


# ---- reloads


def test_reloads_and_drains_under_load_lose_nothing(shared: SharedDaemon, origins: list[int]) -> None:
    def at(number: int) -> dict[str, Any]:
        new = configuration(ports=origins[number % 2 :][:1], listeners=listeners(forwarded=number % 2 == 0))
        new["pools"]["origins"]["strategy"] = "round_robin" if number % 3 else "weighted"
        return new

    daemon = shared.begin(at(0))
    with ExitStack() as stack:
        loads = [
            stack.enter_context(Http2Load(daemon.address(name), clients=1, together=3, target="/?size=100", tls=tls))
            for name, tls in (("web", False), ("secure", True))
        ]
        for number in range(1, 3):
            for load in loads:
                load.go_on(6)
            change(daemon, at(number))
        for load in loads:
            load.go_on(6)
    for load in loads:
        assert (load.failures, load.connected) == ([], 1), "no connection was closed"
    assert in_flight(daemon) == 0


def test_new_streams_use_the_new_configuration_at_once(shared: SharedDaemon) -> None:
    """This includes connections that always have a stream under way. Old settings do not stay in memory."""
    with ExitStack() as stack:
        origins = [stack.enter_context(SlowOrigin()) for _ in range(2)]
        first, second = (f"127.0.0.1:{origin.port}" for origin in origins)
        new = configuration(ports=[origins[0].port], listeners=listeners())
        daemon = shared.begin(new)

        def is_known(backend: str) -> bool:
            return f'backend="{backend}"' in get(daemon.admin_address, "/metrics")[1].decode()

        client = stack.enter_context(connect(daemon))
        client.send(client.request(1, "/slow"))
        assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
        new["routes"][0]["respond"]["body"] = "other"
        new["pools"]["origins"]["backends"] = [second]
        change(daemon, new)
        assert client.ask(3, "/hello") == (200, b"other")
        client.send(client.request(5, "/slow"))
        assert wait_until(lambda: origins[1].seen("/slow"), PATIENCE)
        assert is_known(first)
        origins[0].go.set()
        assert client.answer(1) == (200, b"ok")
        assert wait_until(lambda: not is_known(first), PATIENCE)
        assert in_flight(daemon) == 1, "the second stream is still under way"
        origins[1].go.set()
        assert client.answer(5) == (200, b"ok")


@pytest.mark.ci
def test_clients_of_a_removed_listener_lose_no_request(shared: SharedDaemon) -> None:
    port = free_ports(1)[0]
    old = {"bind": f"127.0.0.1:{port}", "http2": True}
    daemon = shared.begin(configuration(listeners={**listeners(), "old": old}))
    with Http2Load(("127.0.0.1", port), clients=4, target="/hello", body=HELLO) as load:
        load.go_on(20)
        change(daemon, configuration(listeners=listeners()))
        assert wait_until(lambda: load.kinds().get("refused", 0) >= 4, PATIENCE)
    assert set(load.kinds()) == {"refused"}


# ---- the end of a connection


def test_a_connection_ends_after_the_last_response(shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(listeners=listeners(limits={"max_requests_per_connection": 2})))
    with connect(daemon) as client:
        assert client.ask(1, "/hello") == (200, HELLO)
        assert client.ask(3, "/hello") == (200, HELLO)
        assert goaway(client) == 3
        assert client.talk.rest() == (b"", "fin")


def test_a_goaway_waits_for_streams_under_way(shared: SharedDaemon) -> None:
    """Some clients give up their open streams when they receive a GOAWAY."""
    limits = {"max_requests_per_connection": 1}
    with SlowOrigin() as origin:
        daemon = shared.begin(configuration(ports=[origin.port], listeners=listeners(limits=limits)))
        with connect(daemon) as client:
            client.send(client.request(1, "/slow"))
            assert client.ask(3, "/hello") == (200, HELLO)
            origin.go.set()
            assert client.answer(1) == (200, b"ok")
            assert goaway(client) == 3


@pytest.mark.ci
def test_a_goaway_does_not_wait_forever_for_a_client_that_opens_streams(shared: SharedDaemon) -> None:
    limits = {"max_requests_per_connection": 1}
    with SlowOrigin() as origin:
        daemon = shared.begin(configuration(ports=[origin.port], listeners=listeners(limits=limits)))
        with connect(daemon) as client:
            client.send(client.request(1, "/slow"))
            frame = client.next()
            for stream in range(3, 1000, 2):
                client.send(client.request(stream, "/hello"))
                while frame.kind != GOAWAY and not (frame.stream == stream and frame.flags & END_STREAM):
                    frame = client.next()
                if frame.kind == GOAWAY:
                    break
                time.sleep(0.15)  # the balancer waits for such a pause between streams
            assert frame.kind == GOAWAY
            assert in_flight(daemon) == 1


@pytest.mark.ci
def test_a_busy_client_gets_the_ends_of_all_responses_before_a_goaway(shared: SharedDaemon) -> None:
    """Otherwise, Chromium would lose requests. The client opens a stream whenever one ends, as scripts of pages do."""
    daemon = shared.begin(configuration(listeners=listeners(http2={"max_age": "1s"})))
    with connect(daemon) as client:
        under_way = set(range(1, 9, 2))
        newest = max(under_way)
        client.send(credit(0, 2**30))  # enough for all responses
        client.send(b"".join(client.request(stream, "/hello") for stream in under_way))
        while (frame := client.next()).kind != GOAWAY:
            if frame.stream and frame.flags & END_STREAM:
                under_way.remove(frame.stream)
                newest += 2
                under_way.add(newest)
                client.send(client.request(newest, "/hello"))
        assert len(under_way) == 4
        while under_way:  # these requests have waited, and are served now
            frame = client.next()
            if frame.stream and frame.flags & END_STREAM:
                under_way.remove(frame.stream)
        assert goaway(client) == newest


@pytest.mark.ci
@pytest.mark.real_part("curl")
def test_curl_loses_no_request_at_the_end_of_a_connection(shared: SharedDaemon, origins: list[int]) -> None:
    daemon = shared.begin(configuration(ports=origins, listeners=listeners(limits={"max_requests_per_connection": 3})))
    host, port = daemon.address("secure")
    url = f"https://{host}:{port}/[1-12]?size=0"
    command = ["curl", "-sk", "--http2", "-o", "/dev/null", "-w", "%{http_code}/%{num_connects} ", url]
    results = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout.split()
    assert set(results[1:]) == {"200/0", "200/1"}


@pytest.mark.ci
def test_connections_have_a_maximum_age(shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(listeners=listeners(http2={"max_age": "1s"})))
    with Http2Load(daemon.address("secure"), clients=4, target="/hello", body=HELLO, tls=True) as load:
        assert wait_until(lambda: load.connected >= 8, PATIENCE)
    assert load.failures == []


def test_an_idle_connection_ends_with_a_goaway(shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(listeners=listeners(timeouts={"keepalive_idle": "200ms"})))
    with connect(daemon) as client:
        assert client.ask(1, "/hello") == (200, HELLO)
        assert goaway(client) == 1
        assert client.talk.rest() == (b"", "fin")


@pytest.mark.ci
def test_the_setting_half_close_decides_if_a_half_closed_connection_is_served(shared: SharedDaemon) -> None:
    other = {"bind": "127.0.0.1:0", "http2": True, "half_close": "allow"}
    with SlowOrigin() as origin:
        daemon = shared.begin(configuration(ports=[origin.port], listeners={**listeners(), "other": other}))
        with connect(daemon, "web") as gone, connect(daemon, "other") as reading:
            for client in (gone, reading):
                client.send(client.request(1, "/slow"))
            assert wait_until(lambda: in_flight(daemon) == 2, PATIENCE)
            gone.talk.finish()
            assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
            reading.talk.finish()
            goaway(reading)
            origin.go.set()
            assert reading.until(DATA, 1).payload == b"ok"
            assert [client.talk.rest()[1] for client in (gone, reading)] == ["fin", "fin"]


@pytest.mark.ci
def test_a_stop_serves_streams_under_way(tmp_path: Path) -> None:
    """A client that never closes its connection does not delay the end of the daemon."""
    with ExitStack() as stack:
        origin = stack.enter_context(SlowOrigin())
        daemon = stack.enter_context(Daemon(configuration(ports=[origin.port], listeners=listeners()), tmp_path))
        waiting, idle, new = (stack.enter_context(connect(daemon)) for _ in range(3))
        secure = stack.enter_context(FrameClient(Talk(tls_client(daemon))))
        for client in (idle, secure):
            assert client.ask(1, "/hello") == (200, HELLO)
        waiting.send(waiting.request(1, "/slow"))
        assert wait_until(lambda: in_flight(daemon) == 1, PATIENCE)
        daemon.process.send_signal(signal.SIGTERM)
        for client in (idle, secure):
            assert goaway(client) == 1
        origin.go.set()
        assert waiting.answer(1) == (200, b"ok")
        assert goaway(waiting) == 1
        assert [client.talk.rest()[1] for client in (waiting, idle, new)] == ["fin"] * 3
        assert daemon.stop(timeout=10) == 0


def test_at_the_end_of_the_grace_period_streams_are_reset_but_connections_are_not(tmp_path: Path) -> None:
    """So the client knows which requests it can repeat."""
    with SlowOrigin() as origin, ExitStack() as stack:
        new = configuration(ports=[origin.port], listeners=listeners(), shutdown_grace="1s", tunnel_grace="1s")
        daemon = stack.enter_context(Daemon(new, tmp_path))
        clients = connect(daemon), FrameClient(Talk(tls_client(daemon)))
        for client in clients:
            stack.enter_context(client).send(client.request(1, "/slow"))
        assert wait_until(lambda: in_flight(daemon) == 2, PATIENCE)
        daemon.process.send_signal(signal.SIGTERM)
        for client in clients:
            client.until(RST_STREAM, 1)
            assert goaway(client) == 1
            assert client.talk.rest() == (b"", "fin")
        assert daemon.stop(timeout=10) == 0


# ---- the beginning of a connection


@pytest.mark.ci
@pytest.mark.real_part("curl")
@pytest.mark.parametrize("listener", ["web", "secure"])
def test_a_refused_client_gets_its_answer_over_http2(shared: SharedDaemon, listener: str) -> None:
    daemon = shared.begin(configuration(listeners=listeners(limits={"max_connections": 1})))
    curl = [
        *("curl", "-sk", "-w", "%{http_version} %{http_code}", "-o", "/dev/null", "--max-time", "30"),
        "--http2" if listener == "secure" else "--http2-prior-knowledge",
        f"{daemon.listening[listener][0]}/hello",
    ]

    def asked() -> str:
        return subprocess.run(curl, capture_output=True, text=True, timeout=PATIENCE, check=False).stdout

    with tls_client(daemon) if listener == "secure" else socket.create_connection(daemon.address(listener)):
        assert wait_until(lambda: asked() == "2 503", PATIENCE)
    assert wait_until(lambda: asked() == "2 200", PATIENCE)


def test_a_listener_without_tls_still_serves_http1(shared: SharedDaemon) -> None:
    """This includes clients whose first bytes could also be the beginning of the HTTP/2 preface."""
    more = {"limits": {"max_connections": 3}, "timeouts": {"head": "1s"}}
    daemon = shared.begin(configuration(listeners=listeners(**more)))
    assert wait_until(lambda: not metric(daemon, "balancer_downstream_connections"), PATIENCE)  # of the last test
    with ExitStack() as stack:
        slow, silent, whole = (
            stack.enter_context(Talk(socket.create_connection(daemon.address("web"), timeout=PATIENCE)))
            for _ in range(3)
        )
        assert wait_until(lambda: metric(daemon, "balancer_downstream_connections") == 3, PATIENCE)
        refused = stack.enter_context(Talk(socket.create_connection(daemon.address("web"), timeout=PATIENCE)))
        assert wait_until(lambda: metric(daemon, "balancer_downstream_connections") == 4, PATIENCE)
        slow.send("P")
        silent.send("PRI")
        for client, expected in ((whole, 200), (refused, 503)):
            client.send("GET /hello HTTP/1.1\r\nHost: a\r\n\r\n")
            assert client.response().status == expected
        slow.send("ATCH /hello HTTP/1.1\r\nHost: a\r\n\r\n")
        assert [slow.response().status, silent.response().status] == [200, 408]


@pytest.mark.ci
def test_connections_spread_over_the_workers(shared: SharedDaemon) -> None:
    daemon = shared.begin(configuration(listeners=listeners()))
    with ExitStack() as stack:
        for _ in range(12):
            assert stack.enter_context(connect(daemon)).ask(1, "/hello") == (200, HELLO)
            assert stack.enter_context(FrameClient(Talk(tls_client(daemon)))).ask(1, "/hello") == (200, HELLO)
        ports = [daemon.address(name)[1] for name in ("web", "secure")]
        held = [sum(len(client_ports_of(pid, port)) for port in ports) for pid in daemon.workers().values()]
    assert sum(held) == 24
    assert min(held) >= 6
