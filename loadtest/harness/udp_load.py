"""An open-loop load over UDP. One thread plays the clients and the backends, so it knows whether all has arrived."""

import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

SESSION, QUERY, DATAGRAM = MODES = ("session", "query", "datagram")
CLIENTS = 20
PAYLOAD = bytes(range(100))
_BACKENDS = 3
_BUFFER_BYTES = 4 * 1024 * 1024
_LOST_AFTER = 2.0  # seconds after the last planned time


@contextmanager
def open_backends() -> Iterator[list[socket.socket]]:
    """The sockets of the backends. They are read only during `play`."""
    with ExitStack() as stack:
        backends = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(_BACKENDS)]
        for backend in backends:
            backend.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            backend.bind(("127.0.0.1", 0))
        yield backends


@contextmanager
def open_clients(mode: str, port: int) -> Iterator[list[socket.socket]]:
    """The clients that outlast a call of `play`, and so keep their sessions. The mode QUERY has none."""
    with ExitStack() as stack:
        yield [] if mode == QUERY else [stack.enter_context(_client(port)) for _ in range(CLIENTS)]


def _client(port: int) -> socket.socket:
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.connect(("127.0.0.1", port))
    return client


def expected(mode: str, times: Sequence[int]) -> int:
    """How many datagrams a proxy must forward, in both directions together."""
    return len(times) if mode == DATAGRAM else 2 * len(times)


def play(
    mode: str, port: int, clients: Sequence[socket.socket], backends: Sequence[socket.socket], times: Sequence[int]
) -> int:
    """Send a datagram at each of the times, in nanoseconds from now. Returns how many datagrams arrived intact.

    Each query has a new client. In the other modes `clients` take turns. Backends echo, except in the mode DATAGRAM.
    """
    with select.epoll() as poller:
        kept = (*clients, *backends)
        sockets = {sock.fileno(): sock for sock in kept}
        for descriptor in sockets:
            poller.register(descriptor, select.EPOLLIN)

        def new_client() -> socket.socket:
            client = _client(port)
            sockets[client.fileno()] = client
            poller.register(client, select.EPOLLIN)
            return client

        def receive(descriptor: int) -> bool:
            sock = sockets[descriptor]
            datagram, source = sock.recvfrom(2 * len(PAYLOAD))
            if sock in backends and mode != DATAGRAM:
                sock.sendto(datagram, source)
            elif mode == QUERY:
                sockets.pop(descriptor).close()
            return datagram == PAYLOAD

        try:
            began, sent, arrived = time.monotonic(), 0, 0
            while arrived < expected(mode, times):
                due = times[sent] / 1e9 if sent < len(times) else times[-1] / 1e9 + _LOST_AFTER
                wait = began + due - time.monotonic()
                # epoll would round the wait up to a millisecond, and so send in bursts.
                if select.select([poller], [], [], max(wait, 0.0))[0]:
                    arrived += sum(receive(descriptor) for descriptor, _ in poller.poll(0))
                elif sent < len(times):
                    (clients[sent % CLIENTS] if clients else new_client()).send(PAYLOAD)
                    sent += 1
                else:
                    break
            return arrived
        finally:
            for sock in sockets.values():
                if sock not in kept:
                    sock.close()
