"""An application for containers, which needs only the standard library: it answers its host name.

After SIGTERM it accepts no connections, finishes its requests, and ends. Each answer then closes its connection.
"""

import asyncio
import signal
import socket
import sys

PAUSE = 0.002  # seconds that an answer takes


async def main(port: int) -> None:
    """Serve until SIGTERM."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    idle: set[asyncio.StreamWriter] = set()
    conversations: set[asyncio.Task[None]] = set()
    body = socket.gethostname().encode()

    async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        conversations.add(task)
        try:
            while not stopping.is_set():
                idle.add(writer)
                await reader.readuntil(b"\r\n\r\n")
                idle.discard(writer)
                await asyncio.sleep(PAUSE)
                close = b"Connection: close\r\n" if stopping.is_set() else b""
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n%b\r\n%b" % (len(body), close, body))
                await writer.drain()
        except asyncio.IncompleteReadError, OSError:
            pass
        finally:
            idle.discard(writer)
            writer.close()
            conversations.discard(task)

    server = await asyncio.start_server(converse, "0.0.0.0", port)
    await stopping.wait()
    server.close()
    for writer in list(idle):
        writer.close()
    if conversations:
        await asyncio.wait(conversations, timeout=10)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
