"""A client that stops reading takes at most 256 KiB of a worker, also in a burst, and only until it leaves."""

import random
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk
from balancer.transport.sockets.layer.extension import TLS_MISSING
from tests.support.clients.frame_client import FrameClient
from tests.support.clients.visitors import STREAM_WINDOW, request_over_http2
from tests.support.daemons.queries import peak_memory, reset_peak_memory
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.network.certificates import issued

pytestmark = pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)

KIB = 1024
CLIENTS = 80
CONTENT = random.Random(1).randbytes(3 * KIB * KIB)
RESPONSES = {
    "/export": ok(CONTENT, "Connection: close"),
    "/chunks": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + encode_chunk([CONTENT]) + LAST_CHUNK,
}


def answer(talk: Talk, message: Message) -> bool:
    with suppress(OSError):
        talk.send(RESPONSES[message.target])
    return False


@pytest.fixture
def scene(origin: Origin, tmp_path: Path) -> Iterator[Scene]:
    for target in RESPONSES:
        origin.on(target, answer)
    folder = tmp_path / "public"
    folder.mkdir()
    (folder / "small.js").write_bytes(CONTENT[: KIB * KIB])
    (folder / "large.js").write_bytes(CONTENT)
    pair = issued("localhost")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    configuration = {
        "workers": 1,
        "listeners": {"plain": {"bind": "127.0.0.1:0"}, "secure": {"bind": "127.0.0.1:0", "tls": tls}},
        "routes": [{"match": {"path": list(RESPONSES)}, "pool": "app"}, {"files": str(folder)}],
        "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"]}},
    }
    made = Scene(configuration, tmp_path, environ={"TMPDIR": str(tmp_path)})
    yield made
    made.close()


def connect(scene: Scene, protocol: str) -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)  # as on a real network, so the kernel holds little
    sock.settimeout(PATIENCE)
    sock.connect(scene.daemon.address("plain" if protocol == "plain" else "secure"))
    if protocol == "plain":
        return sock
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context.wrap_socket(sock)


def send_request(sock: socket.socket, protocol: str, target: str) -> None:
    if protocol == "h2":
        request_over_http2(FrameClient(Talk(sock), STREAM_WINDOW), "localhost", [target])
    else:
        sock.sendall(request(target))


def warm_up(scene: Scene, protocol: str) -> None:
    """A worker's first client with TLS maps more than 1 MiB of libraries, which belong to no client."""
    with connect(scene, protocol) as sock:
        send_request(sock, protocol, "/missing")
        assert eventually(lambda: scene.metric("balancer_requests_total", code="4xx") == 1)


def anonymous_memory(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text("ascii").partition("RssAnon:")[2].split()[0]) * KIB


@pytest.mark.parametrize(
    ("protocol", "target"),
    [
        ("plain", "/export"),
        ("plain", "/chunks"),
        *((protocol, target) for protocol in ("http/1.1", "h2") for target in ("/small.js", "/large.js", "/export")),
    ],
)
def test_a_burst_of_slow_clients_takes_little_memory_and_returns_it(scene: Scene, protocol: str, target: str) -> None:
    [worker] = scene.daemon.workers().values()
    expected = scene.ask("plain", target).body
    assert CONTENT.startswith(expected)
    warm_up(scene, protocol)
    reset_peak_memory(worker)
    peak_before, before = peak_memory(worker), anonymous_memory(worker)
    with ExitStack() as stack:
        socks = [stack.enter_context(connect(scene, protocol)) for _ in range(CLIENTS)]
        for sock in socks:
            send_request(sock, protocol, target)
        assert eventually(
            lambda: scene.metric("balancer_bytes_total", direction="out") > len(expected) + CLIENTS * 64 * KIB
        )
        assert eventually(lambda: scene.metric("balancer_backend_in_flight") == 0)
        if protocol != "h2":
            assert Talk(socks[0]).response().body == expected
        each = (peak_memory(worker) - peak_before) // CLIENTS
        assert each < 256 * KIB
    assert eventually(lambda: anonymous_memory(worker) - before < 6 * KIB * KIB)
