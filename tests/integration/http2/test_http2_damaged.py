"""Damaged HTTP/2 connections against a real daemon: no worker dies, nothing stays in flight, and others are served."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import pytest

from tests.fuzz.http2_frames import converse, damage
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, ok
from tests.support.running.tiers import scaled

SEED = 20261220
AT_ONCE = 8


@pytest.fixture
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    def answer(talk: Talk, request: Message) -> bool:
        talk.send(ok(b"x" * (len(request.body) * 100)))
        return True

    with Origin() as origin:
        origin.fallback = answer
        scene = Scene(
            {
                "workers": 1,
                "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
                "routes": [{"name": "all", "pool": "all", "forward_auth": {"pool": "all"}}],
                "pools": {"all": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "1s"}}},
            },
            tmp_path_factory.mktemp("damaged"),
        )
        yield scene
        scene.close()


def converse_with(scene: Scene, number: int) -> None:
    """Send a damaged session, read all or a part of the answer, and close the connection."""
    rng = Random((SEED << 64) + number)
    units = converse(rng).units
    if rng.random() < 0.8:
        damage(rng, units)
    with socket.create_connection(scene.daemon.address("web"), 10) as sock, suppress(OSError):
        for unit in units:
            sock.sendall(unit)
            if rng.random() < 0.2:
                sock.settimeout(0.02)
                with suppress(TimeoutError):
                    sock.recv(100_000)
                sock.settimeout(10)
        if rng.random() < 0.5:
            sock.settimeout(0.05)
            while sock.recv(100_000):
                pass


@pytest.mark.ci
@pytest.mark.parametrize("count", [300, pytest.param(scaled(2_000), marks=[pytest.mark.full, pytest.mark.timeout(0)])])
def test_damaged_connections_leave_nothing_behind(scene: Scene, count: int) -> None:
    with ThreadPoolExecutor(AT_ONCE) as pool:
        for done in [pool.submit(converse_with, scene, number) for number in range(count)]:
            done.result()
    assert scene.ask("web").status == 200
    scene.assert_at_rest()
    assert "Warning" not in scene.daemon.stderr
    assert scene.metric("balancer_http2_requests_total", listener="web") > count
