"""An answer that arrives while this process stalls is not late."""

import asyncio
import socket
import time

from balancer.client.deadline import Deadline


def test_a_waiting_answer_is_read_before_the_deadline_expires() -> None:
    async def scenario() -> None:
        ours, theirs = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=ours)
        expired = asyncio.Event()
        with theirs:
            Deadline(0.01, expired.set)
            theirs.send(b"answer")
            time.sleep(0.02)  # the stall
            assert await reader.read(6) == b"answer"
            assert not expired.is_set()
            await expired.wait()
        writer.close()
        await writer.wait_closed()

    asyncio.run(scenario())
