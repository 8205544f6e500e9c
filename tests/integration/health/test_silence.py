"""A backend that stops answering gets only single requests, long before any timeout, until it answers again."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok

AT_ONCE = 16
TRIALS_MAX = 6  # trials in the first minute, much longer than any test here


class Backend:
    """A backend that answers at once. While `goes_on` is not set, its answers wait for this event."""

    def __init__(self) -> None:
        self.origin = Origin()
        self.origin.fallback = self._script
        self.served = 0
        self.goes_on = threading.Event()
        self.goes_on.set()

    def _script(self, talk: Talk, message: Message) -> bool:
        self.served += 1
        self.goes_on.wait(PATIENCE)
        return bool(talk.send(ok()))

    def close(self) -> None:
        self.goes_on.set()
        self.origin.close()


class World:
    """Two backends behind a balancer with one worker and default settings for silence."""

    def __init__(self, folder: Path) -> None:
        self.backends = [Backend(), Backend()]
        addresses = [f"127.0.0.1:{backend.origin.port}" for backend in self.backends]
        pool = {
            "backends": [{"name": f"b{number}", "address": address} for number, address in enumerate(addresses)],
            "retry": "off",
            "outlier_detection": {},
        }
        self.scene = Scene(
            {
                "workers": 1,
                "listeners": {"plain": {"bind": "127.0.0.1:0"}},
                "routes": [{"name": "all", "pool": "app"}],
                "pools": {"app": pool},
            },
            folder,
        )

    def silences(self) -> float:
        return sum(self.scene.metric("balancer_backend_silences_total", backend=name) for name in ("b0", "b1"))

    def shares_evenly(self) -> bool:
        """Whether each backend gets half of the next requests, give or take one."""
        before = [backend.served for backend in self.backends]
        assert [self.scene.ask("plain").status for _ in range(10)] == [200] * 10
        return all(4 <= backend.served - count <= 6 for backend, count in zip(self.backends, before, strict=True))

    def close(self) -> None:
        self.scene.close()
        for backend in self.backends:
            backend.close()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    made = World(tmp_path)
    yield made
    made.close()


def test_a_hanging_backend_gets_only_single_requests_until_it_answers(world: World) -> None:
    hanging, other = world.backends
    assert world.shares_evenly()
    hanging.goes_on.clear()
    earlier = hanging.served + other.served
    with ThreadPoolExecutor(2 * AT_ONCE) as clients:
        waiting = [clients.submit(world.scene.ask, "plain") for _ in range(AT_ONCE)]
        assert eventually(lambda: hanging.served + other.served == earlier + AT_ONCE and world.silences() >= 1)
        before = hanging.served, other.served
        waiting += [clients.submit(world.scene.ask, "plain") for _ in range(AT_ONCE)]
        assert eventually(lambda: hanging.served + other.served == sum(before) + AT_ONCE)
        assert hanging.served - before[0] <= TRIALS_MAX
        assert "backend.fell_silent" in world.scene.daemon.stderr
        hanging.goes_on.set()
        assert [each.result(PATIENCE).status for each in waiting] == [200] * 2 * AT_ONCE
    assert eventually(world.shares_evenly)
