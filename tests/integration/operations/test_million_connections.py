"""A worker has the same memory and descriptors after many connections, however they end.

Mostly the worker closes first. So TIME_WAIT is on its side, and does not use up the ephemeral ports of the machine.
"""

import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from balancer.transport.scheduling.timers import SLOT, SLOTS
from balancer.transport.sockets.socket_state import RESET
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, descriptors_of, resident
from tests.support.network.certificates import authority, client_hello, issued
from tests.support.origins.echo_origin import running_origins
from tests.support.running.tiers import scaled

pytestmark = [pytest.mark.full, pytest.mark.timeout(3600)]

CONNECTIONS = scaled(100_000)  # a million with `--scale=10`
WARM_UP = 2 * SLOTS * SLOT  # seconds; each slot of the timer wheel keeps its table once it was used
ROUND = 100  # connections in `one_round`
GROWTH_MAX = 4 << 20  # bytes; in a million connections, 4 for each, or 140 for each with TLS


def request(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n".encode()


ANSWERED = 82 * [request("/hello")] + 4 * [request("/kept?size=6")] + 3 * [request("/closed?size=6&as=close")]
RESET_AFTER = [b"", request("/hello"), request("/large?size=300000"), request("/hello")[:20]]
ABANDONED_AFTER = [b"", request("/hello")[:20]]


def rest_of(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(65536), b""))


def one_round(daemon: Daemon, context: ssl.SSLContext, hello: bytes) -> None:
    plain, secure = daemon.address("web"), daemon.address("secure")
    with ExitStack() as stack:

        def opened(address: tuple[str, int], messages: list[bytes]) -> Iterator[socket.socket]:
            for message in messages:
                sock = stack.enter_context(socket.socket())
                sock.settimeout(PATIENCE)
                sock.connect(address)
                sock.sendall(message)
                yield sock

        waiting = list(opened(plain, ANSWERED))
        for sock in (*opened(plain, RESET_AFTER), *opened(secure, [hello])):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        for sock in (*opened(plain, ABANDONED_AFTER), *opened(secure, [b"no TLS\r\n\r\n"])):
            sock.close()
        for ending, sock in zip(("close_notify", "FIN", "reset"), opened(secure, 3 * [b""]), strict=True):
            tls = stack.enter_context(context.wrap_socket(sock, server_hostname="a.test"))
            tls.sendall(request("/hello"))
            assert rest_of(tls).endswith(HELLO)
            if ending == "close_notify":
                tls.unwrap()
            elif ending == "reset":
                tls.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        for sock in waiting:
            assert rest_of(sock).startswith(b"HTTP/1.1 200 ")


def test_many_connections_leak_no_memory_and_no_descriptor(tmp_path: Path) -> None:
    pair, hello = issued("a.test"), client_hello()
    context = ssl.create_default_context(cafile=authority().cert_path)
    with running_origins(1) as ports:
        settings = configuration(workers=1, ports=ports)
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        settings["listeners"]["secure"] = {"bind": "127.0.0.1:0", "tls": tls}
        settings["pools"]["origins"]["keepalive"] = {"idle": "1s"}
        with Daemon(settings, tmp_path) as daemon:
            worker = daemon.workers()[0]
            descriptors = descriptors_of(worker)

            def memory_after(connections: int) -> int:
                for _ in range(connections // ROUND):
                    one_round(daemon, context, hello)
                assert wait_until(lambda: descriptors_of(worker) <= descriptors, PATIENCE)
                memory = resident(worker)
                print(f"{connections} more connections: {memory // 1024} KiB, {descriptors_of(worker)} descriptors")
                return memory

            warm = time.monotonic() + WARM_UP
            while time.monotonic() < warm:
                one_round(daemon, context, hello)
            before = memory_after(0)
            after = [memory_after(CONNECTIONS // 10) for _ in range(10)]
            assert daemon.workers() == {0: worker}
            assert after[-1] - before < GROWTH_MAX
