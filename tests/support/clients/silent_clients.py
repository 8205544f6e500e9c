"""Clients of HTTP/2 and HTTP/3 that ask for responses, and then take none of their content."""

import select
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from operator import call
from typing import Protocol

from tests.support.clients.frame_client import FrameClient
from tests.support.clients.http3_client import Http3Client
from tests.support.clients.visitors import (
    STREAM_WINDOW,
    connect_tls,
    new_address,
    request_over_http2,
    request_over_http3,
)
from tests.support.daemons.scripted import PATIENCE, CutError, Talk
from tests.support.network.readable import is_readable

_POLL_SECONDS = 0.5
_CONNECTING = 16  # clients at a time


class SilentClient(Protocol):
    def poll(self) -> bool:
        """Return whether the server has ended all requests, or the connection."""

    def close(self) -> None: ...


class ZeroWindow:
    """HTTP/2: reads its socket, but gives its streams no credit."""

    def __init__(self, port: int, host: str, paths: Sequence[str]) -> None:
        self._client = FrameClient(Talk(connect_tls(port, host, "h2")), window=0)
        self._streams = request_over_http2(self._client, host, paths)

    def poll(self) -> bool:
        talk = self._client.talk
        try:
            while talk.buffer or is_readable(talk.sock, 0):
                self._client.next()
        except CutError:
            return True
        return self._client.reset_streams.issuperset(self._streams)

    def close(self) -> None:
        self._client.close()


class UnreadSocket:
    """HTTP/2: has a browser's windows, but does not read its socket."""

    def __init__(self, port: int, host: str, paths: Sequence[str]) -> None:
        sock = connect_tls(port, host, "h2", queue_bytes=4096)
        self._client = FrameClient(Talk(sock), STREAM_WINDOW)
        self._hangup = select.poll()
        self._hangup.register(sock, select.POLLRDHUP)
        request_over_http2(self._client, host, paths)

    def poll(self) -> bool:
        return bool(self._hangup.poll(0))

    def close(self) -> None:
        self._client.close()


class ZeroWindowHttp3:
    """HTTP/3: acknowledges packets, but gives its streams no credit."""

    def __init__(self, port: int, host: str, paths: Sequence[str]) -> None:
        # The client's own idle timeout would look like an end by the server.
        self._client = Http3Client(port, host, source=new_address(), max_stream_data=0, idle_timeout=3600)
        self._client.wait(lambda: self._client.connected, PATIENCE)
        self._responses = request_over_http3(self._client, paths)
        self._client.step()

    def poll(self) -> bool:
        self._client.step()
        return self._client.closed is not None or all(response.has_ended for response in self._responses)

    def close(self) -> None:
        self._client.close()


@contextmanager
def silent_clients(factories: Sequence[Callable[[], SilentClient]]) -> Iterator[list[SilentClient]]:
    """Connect all clients. Yields a list, from which a thread removes each client that the server has ended."""
    waiting: list[SilentClient] = []
    stopping = threading.Event()

    def poll_all() -> None:
        while not stopping.wait(_POLL_SECONDS):
            for client in waiting.copy():
                if client.poll():
                    waiting.remove(client)

    with ExitStack() as connections, ThreadPoolExecutor(1 + _CONNECTING) as threads:
        polling = threads.submit(poll_all)
        try:
            for client in threads.map(call, factories):
                connections.callback(client.close)
                waiting.append(client)
            yield waiting
        finally:
            stopping.set()
            polling.result()
