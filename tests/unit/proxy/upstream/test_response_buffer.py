"""Random writes and reads of a buffer with real threads, on a disk that fails at times."""

import asyncio
import errno
import os
from pathlib import Path
from random import Random

import pytest

from balancer.proxy.upstream.buffer_space import BufferSpace
from balancer.proxy.upstream.response_buffer import BLOCK, ResponseBuffer
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry
from tests.support.running.polling import until

LIMIT = 12 * BLOCK


@pytest.mark.parametrize("failure_rate", [0.0, 0.02, 0.3])
@pytest.mark.parametrize("seed", range(3))
async def test_all_bytes_leave_in_order(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, seed: int, failure_rate: float
) -> None:
    rng, disk_rng, pwrite = Random(seed), Random(seed), os.pwrite

    def unreliable_write(descriptor: int, data: memoryview, offset: int) -> int:
        if disk_rng.random() < failure_rate:
            raise OSError(errno.EIO, "Input/output error")
        return pwrite(descriptor, data[:50_000], offset)

    monkeypatch.setattr(os, "pwrite", unreliable_write)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    registry = Registry()
    used = registry.cells(metrics.BUFFER_SPACE_USED)
    space = BufferSpace(registry)
    assert space.try_begin_response("app")
    buffer = ResponseBuffer(asyncio.get_running_loop(), space, "app", LIMIT)
    buffer.watch(lambda: None)
    body, added, taken = rng.randbytes(100 * BLOCK), 0, bytearray()
    while len(taken) < len(body):
        if buffer.has_room and rng.random() < 0.7:
            piece = body[added : added + rng.choice([1, 5000, BLOCK, 250_000])]
            added += len(piece)
            buffer.add(piece)
        elif rng.random() < 0.3:
            taken += buffer.take(rng.choice([1, 4 * BLOCK]))
        await asyncio.sleep(rng.choice([0, 0, 0.0005]))
        assert buffer.size == added - len(taken)
        assert used[0] <= LIMIT
    assert taken == body
    buffer.close()
    await until(lambda: used[0] == 0)
