"""How much of a disk the collected bodies leave free."""

import asyncio
import os
from contextlib import closing
from types import SimpleNamespace

import pytest

from balancer.proxy.upstream.body_buffer import BodyBuffer

MIB = 1024 * 1024


@pytest.mark.parametrize(("disk_mib", "reserve_mib"), [(100, 5), (250_000, 1024), (4_000_000, 1024)])
async def test_a_body_may_use_all_of_a_disk_but_its_reserve(monkeypatch, tmp_path, disk_mib, reserve_mib):
    disk = SimpleNamespace(f_frsize=MIB, f_blocks=disk_mib, f_bavail=reserve_mib + 1)
    monkeypatch.setattr(os, "fstatvfs", lambda _: disk)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with closing(BodyBuffer(asyncio.get_running_loop())) as buffer:
        buffer.add(bytes(MIB), last=False)
        await buffer.save()
        assert buffer.waiting == 0

        disk.f_bavail -= 1
        buffer.add(b"rest", last=True)
        with pytest.raises(OSError, match="No space left"):
            await buffer.save()
        assert b"".join([piece async for piece in buffer.pieces()]) == bytes(MIB) + b"rest"


async def test_a_file_system_without_a_size_is_not_full(monkeypatch, tmp_path):
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_frsize=4096, f_blocks=0, f_bavail=0))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with closing(BodyBuffer(asyncio.get_running_loop())) as buffer:
        buffer.add(bytes(MIB), last=False)
        await buffer.save()
        assert buffer.waiting == 0
