"""The limit of an overloaded pool in a real daemon. `tests/virtual/test_overload.py` checks the rules.

The backend answers nothing during the overload, so the result does not depend on any rate.
"""

import os
import signal
from contextlib import ExitStack, closing
from pathlib import Path

from balancer.telemetry.metrics import CONCURRENCY_LIMIT
from tests.support.daemons.scripted import Origin, Scene, eventually, request

CROWD = 20


def has_to_wait(scene: Scene) -> bool:
    """Send a crowd whose requests all time out. Return whether any of them was queued."""
    before = scene.metric("balancer_queued_total")
    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect("web", source=f"127.0.0.{10 + n}")) for n in range(CROWD)]
        for client in clients:
            client.send(request("/page"))
        assert {client.response().status for client in clients} == {504}
    return scene.metric("balancer_queued_total") > before


def test_the_limit_begins_returns_after_its_workers_were_killed_and_ends(tmp_path: Path) -> None:
    with Origin() as origin:
        origin.on("/page", lambda talk, _: not talk.rest())
        pool = {"backends": [f"127.0.0.1:{origin.port}"], "adaptive_concurrency": True, "queue_timeout": "1h"}
        file = {
            "workers": 2,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [
                {"name": "page", "match": {"path": "/page"}, "pool": "app", "timeouts": {"first_byte": "20ms"}},
                {"name": "all", "pool": "app"},
            ],
            "pools": {"app": pool},
        }
        with closing(Scene(file, tmp_path)) as scene:
            daemon = scene.daemon

            def is_limited() -> bool:
                """Only a living leader reports the limit."""
                return scene.metric(CONCURRENCY_LIMIT) > 0

            assert eventually(lambda: has_to_wait(scene) and is_limited())
            for number, pid in daemon.workers().items():  # one of them leads
                os.kill(pid, signal.SIGKILL)
                assert eventually(lambda number=number: daemon.events("worker.became_ready", worker=number)[1:])
                assert eventually(lambda: has_to_wait(scene) and is_limited())
            assert scene.ask("web", "/other").status == 200
            assert eventually(lambda: not is_limited())
            assert "Traceback" not in daemon.stderr
