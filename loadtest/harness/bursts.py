"""Bursts of new clients at a busy proxy: how long the last one waits for its answer.

A proxy that accepts one connection in each turn of its loop lets them wait, because a busy turn is long.
"""

import asyncio
import signal
import subprocess
import time

from loadtest.harness.load import LOAD_CORE, Request, wrk_argv, wrk_errors, wrk_result
from loadtest.harness.origin import FILES
from loadtest.harness.processes import RunError, on_core, running
from loadtest.harness.proxies import RunningProxy

BUSY_CLIENTS, NEW_CLIENTS = 500, 300
_BURSTS = 4
_CONNECT_SECONDS = 0.5  # for wrk to start and connect
_BURST_SECONDS_MAX = 30
_REQUEST = b"GET /64 HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n"


def longest_wait(proxy: RunningProxy) -> float:
    """The seconds of the slowest burst, while wrk keeps the proxy busy. Raises RunError if a request fails."""
    argv = wrk_argv(Request("/64"), proxy, (_BURSTS + 2) * _BURST_SECONDS_MAX, "", BUSY_CLIENTS)
    with running(argv, core=LOAD_CORE, folder=proxy.folder, stdout=subprocess.PIPE) as wrk, on_core(LOAD_CORE):
        time.sleep(_CONNECT_SECONDS)
        burst(proxy.plain_port, 1)  # the kernel queues it behind the busy clients, so they are all accepted afterwards
        seconds = max(burst(proxy.plain_port, NEW_CLIENTS) for _ in range(_BURSTS))
        wrk.send_signal(signal.SIGINT)
        result = wrk_result(wrk.communicate()[0].decode())
    if result is None or not result["requests"] or wrk_errors(result):
        raise RunError(f"the busy clients of {proxy.name} failed: {result}")
    return seconds


def burst(port: int, clients: int) -> float:
    """The seconds until all clients have connected and received an answer. Raises RunError."""
    try:
        return asyncio.run(_burst(port, clients))
    except OSError as failure:
        raise RunError(f"a new client got no answer: {failure!r}") from failure


async def _burst(port: int, clients: int) -> float:
    began = time.monotonic()
    async with asyncio.timeout(_BURST_SECONDS_MAX):
        await asyncio.gather(*(_client(port) for _ in range(clients)))
    return time.monotonic() - began


async def _client(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(_REQUEST)
        answer = await reader.read()
    finally:
        writer.close()
    if not answer.startswith(b"HTTP/1.1 200 ") or not answer.endswith(b"d" * FILES["/64"]):
        raise RunError(f"a new client got {answer[:60]!r} instead of the file")
