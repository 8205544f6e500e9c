"""The watch reports each rotation of a log once, and gives logrotate time to create the new file."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.config.model import Config
from balancer.daemon.workers.log_rotation import RotationWatch
from balancer.transport.scheduling.threads import LookUpThreads
from tests.support.running.virtual_loop import run_virtually


def config(log: object) -> Config:
    text = f"log: {{access: '{log}'}}\nlisteners: {{a: {{bind: '127.0.0.1:80'}}}}\nroutes: [{{name: a, respond: {{}}}}]"
    return load(text.encode(), "f.yaml", {}).config


async def without_thread(_: object, work: Callable[[], object]) -> object:
    return work()


def test_each_change_of_a_path_is_reported_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LookUpThreads, "run", without_thread)
    path = tmp_path / "access.log"
    path.touch()
    reported: list[str] = []

    async def reports(seconds: float) -> int:
        reported.clear()
        await asyncio.sleep(seconds)
        return reported.count(str(path))

    async def play() -> None:
        watch = RotationWatch(reported.append)
        watch.configure(config(path))
        task = asyncio.create_task(watch.run())
        assert await reports(1.5) == 1, "it may have been rotated during the start"
        path.write_text("a line")
        assert await reports(10) == 0
        path.rename(tmp_path / "access.log.1")
        assert await reports(1) == 0, "logrotate may still create it"
        path.touch(0o400)
        assert await reports(1) == 1
        path.chmod(0o600)
        assert await reports(10) == 1, "the workers may be able to open it now"
        path.unlink()
        assert [await reports(2), await reports(10)] == [1, 0]
        watch.configure(config("stdout"))
        path.touch()
        assert await reports(10) == 0
        task.cancel()

    run_virtually(play())
