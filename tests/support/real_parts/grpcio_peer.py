"""A program with a server and clients of grpcio, for the service in grpc_echo.proto.

It runs in a process of its own, because the threads of grpcio would disturb tests that fork. Its arguments are
the name of a function and its keyword arguments as JSON. It prints one line of JSON.
"""

import asyncio
import itertools
import json
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc

SECONDS = 120.0  # the deadline of each call
MESSAGES = 2000  # of a long stream; more than the allowance for frames without content


class Echo:
    """`journal` gets a line for each unary call. At the call number `dies_at`, the process is killed."""

    def __init__(self, journal: str, dies_at: int) -> None:
        self._journal = os.open(journal or os.devnull, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self._left = dies_at

    async def unary(self, request: bytes, context: Any) -> bytes:
        os.write(self._journal, request[:20] + b"\n")
        self._left -= 1
        if not self._left:
            os.kill(os.getpid(), signal.SIGKILL)
        context.set_trailing_metadata([each for each in context.invocation_metadata() if each[0] == "note-bin"])
        return request

    async def repeat(self, request: bytes, context: Any) -> AsyncIterator[bytes]:
        for _ in range(3):
            yield request

    async def join(self, requests: AsyncIterator[bytes], context: Any) -> bytes:
        return b"".join([request async for request in requests])

    async def chat(self, requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
        await context.send_initial_metadata(())
        async for request in requests:
            yield request

    async def refuse(self, requests: AsyncIterator[bytes], context: Any) -> None:
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not for you: 100 %")


async def serve(*, port: int = 0, cert: str = "", key: str = "", journal: str = "", dies_at: int = 0) -> None:
    """Print the port without TLS and the one with it. SIGTERM is a graceful stop."""
    echo, server = Echo(journal, dies_at), grpc.aio.server()
    methods = {
        "Unary": grpc.unary_unary_rpc_method_handler(echo.unary),
        "Repeat": grpc.unary_stream_rpc_method_handler(echo.repeat),
        "Join": grpc.stream_unary_rpc_method_handler(echo.join),
        "Chat": grpc.stream_stream_rpc_method_handler(echo.chat),
        "Refuse": grpc.stream_unary_rpc_method_handler(echo.refuse),
    }
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test.Echo", methods)])
    ports = [server.add_insecure_port(f"127.0.0.1:{port}")]
    if cert:
        credentials = grpc.ssl_server_credentials([(Path(key).read_bytes(), Path(cert).read_bytes())])
        ports.append(server.add_secure_port("127.0.0.1:0", credentials))
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    await server.start()
    print(json.dumps(ports), flush=True)
    await stopping.wait()
    await server.stop(SECONDS)


def _channel(target: str, ca: str = "") -> Any:
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]  # a connection for each channel
    if ca:
        return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(Path(ca).read_bytes()), options)
    return grpc.aio.insecure_channel(target, options)


async def try_all(*, target: str, ca: str = "") -> None:
    """Print for each kind of call whether its answer was right."""
    large, parts = bytes(range(256)) * 8000, [b"%d," % number for number in range(MESSAGES)]
    async with _channel(target, ca) as channel:
        unary = channel.unary_unary("/test.Echo/Unary")(large, timeout=SECONDS, metadata=[("note-bin", b"\0\xff")])
        right = {"unary": await unary == large, "metadata": (await unary.trailing_metadata())["note-bin"] == b"\0\xff"}
        repeat = channel.unary_stream("/test.Echo/Repeat")(large, timeout=SECONDS)
        right["server stream"] = [answer async for answer in repeat] == [large] * 3
        joined = await channel.stream_unary("/test.Echo/Join")(iter(parts), timeout=SECONDS)
        right["client stream"] = joined == b"".join(parts)

        chat, answers = channel.stream_stream("/test.Echo/Chat")(timeout=SECONDS), []
        await chat.initial_metadata()
        for part in parts[:100]:
            await chat.write(part)
            answers.append(await chat.read())
        await chat.done_writing()
        right["both streams"] = (answers, await chat.code()) == (parts[:100], grpc.StatusCode.OK)

    # This call uses the blocking client, so that both clients of grpcio are tried.
    right["early status"] = await asyncio.to_thread(_is_refused, target, ca, large)
    print(json.dumps(right))


def _is_refused(target: str, ca: str, large: bytes) -> bool:
    credentials = grpc.ssl_channel_credentials(Path(ca).read_bytes()) if ca else None
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(target, credentials, options) if ca else grpc.insecure_channel(target, options) as channel:
        error = channel.stream_unary("/test.Echo/Refuse").future(iter([large] * 2), timeout=SECONDS).exception()
        return (error.code(), error.details()) == (grpc.StatusCode.PERMISSION_DENIED, "not for you: 100 %")


async def load(*, target: str, calls: int, connections: int, at_once: int) -> None:
    """Make at least `calls` numbered calls, and go on until the standard input ends. `at_once` is per connection."""
    numbers, failed = itertools.count(), {}
    released = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
    made = 0

    async def call_on(channel: Any) -> None:
        nonlocal made
        unary = channel.unary_unary("/test.Echo/Unary")
        while made < calls or not released.done():
            made += 1
            request = b"%d" % next(numbers)
            try:
                if await unary(request, timeout=SECONDS) != request:
                    failed[request.decode()] = "the answer of another call"
            except grpc.RpcError as error:
                failed[request.decode()] = f"{error.code().name}: {error.details()}"

    channels = [_channel(target) for _ in range(connections)]
    await asyncio.gather(*(call_on(channel) for channel in channels for _ in range(at_once)))
    for channel in channels:
        await channel.close()
    print(json.dumps({"made": made, "failed": failed}))


if __name__ == "__main__":
    functions: dict[str, Any] = {"serve": serve, "try_all": try_all, "load": load}
    asyncio.run(functions[sys.argv[1]](**json.loads(sys.argv[2])))
