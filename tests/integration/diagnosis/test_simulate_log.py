"""`balancer simulate` replays the access log of a real daemon."""

import asyncio
import json
import math
import subprocess
import sys
from collections.abc import Mapping
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon

PATIENCE = 120.0


async def serve(
    slots: asyncio.Semaphore, rng: Random, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answer after a log-normal time with the median 100 ms. The target /broken gets the status 500."""
    with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            async with slots:
                await asyncio.sleep(rng.lognormvariate(math.log(0.1), 0.5))
            writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % (500 if b"/broken" in head else 200))


async def ask(address: tuple[str, int], target: str, after: float = 0.0) -> None:
    await asyncio.sleep(after)
    reader, writer = await asyncio.open_connection(*address)
    with closing(writer):
        writer.write(f"GET {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
        await reader.read()


async def write_log(folder: Path, slots: Mapping[str, int], strategy: str, requests: list[tuple[str, float]]) -> None:
    """Send `requests`, each with its target and its time. The daemon logs them as json and as logfmt."""
    folder.mkdir(exist_ok=True)
    async with AsyncExitStack() as stack:
        backends = []
        for name, count in slots.items():
            server = await asyncio.start_server(partial(serve, asyncio.Semaphore(count), Random(name)), "127.0.0.1", 0)
            await stack.enter_async_context(server)
            backends.append({"name": name, "address": f"127.0.0.1:{server.sockets[0].getsockname()[1]}"})
        logfmt = {"format": "logfmt", "path": str(folder / "logfmt.log")}
        configuration = {
            "workers": 1,
            "log": {"access": str(folder / "json.log")},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [
                {"name": "broken", "match": {"path": "/broken"}, "pool": "web", "access_log": logfmt},
                {"name": "all", "pool": "web"},
            ],
            "pools": {"web": {"strategy": strategy, "backends": backends, "outlier_detection": "off", "retry": "off"}},
        }
        daemon = stack.enter_context(Daemon(configuration, folder))
        address = daemon.address("web")
        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(*(ask(address, target, after) for target, after in requests))
        assert await asyncio.to_thread(daemon.stop) == 0


def simulated(folder: Path, *options: str) -> dict[str, Any]:
    words = ["simulate", str(folder / "json.log"), "--config", str(folder / "balancer.yaml"), "--json", *options]
    result = CliRunner().invoke(main, words)
    assert result.exit_code == 0, result.output
    found: dict[str, Any] = json.loads(result.stdout)
    return found | {row["name"]: row for row in found["rows"]}


def test_both_formats_of_a_real_log_are_replayed_from_stdin(tmp_path: Path) -> None:
    requests = [("/", number / 100) for number in range(36)] + [("/broken", 0.4)] * 4
    asyncio.run(write_log(tmp_path, {"a": 100, "b": 100}, "round_robin", requests))
    log = (tmp_path / "json.log").read_bytes() + (tmp_path / "logfmt.log").read_bytes()
    words = [sys.executable, "-m", "balancer", "simulate", "-", "--config", str(tmp_path / "balancer.yaml"), "--json"]
    found = json.loads(subprocess.run(words, input=log, capture_output=True, check=True, timeout=PATIENCE).stdout)
    logged, again = found["rows"][:2]
    assert (logged["name"], again["name"], set(found["backends"])) == ("logged", "round_robin", {"a", "b"})
    assert (logged["requests"], logged["errors"]) == (again["requests"], again["errors"]) == (40, 0.1)
    assert min(logged["p50_ms"], again["p50_ms"]) > 5  # the backends sleep, so no machine is faster


@pytest.mark.full
def test_the_log_of_one_strategy_predicts_the_times_of_another(tmp_path: Path) -> None:
    """This test needs a quiet machine."""
    rng, slots = Random(1), {"small": 2, "large": 16}
    requests = [("/", rng.uniform(0, 90)) for _ in range(2500)]
    for strategy in ("round_robin", "least_connections"):
        asyncio.run(write_log(tmp_path / strategy, slots, strategy, requests))
    found, real = simulated(tmp_path / "round_robin"), simulated(tmp_path / "least_connections")["logged"]
    pairs = {"round_robin": found["logged"], "least_connections": real}
    for strategy, logged in pairs.items():
        print(
            strategy, *(f"{key}: {logged[key]} real, {found[strategy][key]} simulated;" for key in ("p50_ms", "p99_ms"))
        )
    assert [found["backends"][name]["slots"] for name in slots] == [2, None]
    for key in ("p50_ms", "p99_ms"):
        assert found["least_connections"][key] == pytest.approx(real[key], rel=0.15)
