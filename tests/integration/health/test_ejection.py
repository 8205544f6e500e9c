"""Ejection and health checks in a real daemon. `tests/virtual/` checks their rules and times."""

from collections.abc import Iterator
from contextlib import closing
from itertools import count

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, Script, Talk, eventually, ok, request


def answering(body: bytes, status: str = "200 OK") -> Script:
    return lambda talk, _: bool(talk.send(ok(body, status=status)))


@pytest.fixture(scope="module")
def bad() -> Iterator[Origin]:
    with Origin() as origin:
        origin.fallback = answering(b"bad")
        yield origin


@pytest.fixture(scope="module")
def scene(bad: Origin, refusing: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with Origin() as good:
        good.fallback = answering(b"good")
        pair = [{"name": "bad", "address": f"127.0.0.1:{bad.port}"}, {"address": f"127.0.0.1:{good.port}"}]
        check = {"path": "/healthz", "interval": "200ms", "fast_interval": "50ms", "timeout": "1m"}
        strict = {"backends": pair[:1], "outlier_detection": {"consecutive_failures": 1}, "keepalive": {"idle": "1h"}}
        pools = {
            "ejecting": {"backends": pair, "retry": {}, "outlier_detection": {}},
            "checked": {"backends": pair, "health_check": check},
            "spare": {"backends": [f"127.0.0.1:{refusing}", {**pair[1], "backup": True}], "retry": {}},
            "get": strict,
            "post": strict,
        }
        routes = [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools]
        file = {"workers": 2, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}
        with closing(Scene(file, tmp_path_factory.mktemp("ejection"))) as made:
            yield made
            assert "Traceback" not in made.daemon.stderr


def is_up(scene: Scene, pool: str) -> bool:
    return scene.metric("balancer_backend_up", pool=pool, backend="bad") == 1


def test_a_failing_backend_is_ejected_and_returns_after_it_works_again(scene: Scene, bad: Origin) -> None:
    def is_ejected() -> bool:
        assert scene.ask("web", "/ejecting").body == b"good"
        return not is_up(scene, "ejecting")

    bad.on("/ejecting", lambda talk, _: talk.reset())
    assert eventually(is_ejected)
    bad.on("/ejecting", answering(b"bad"))
    assert eventually(lambda: scene.ask("web", "/ejecting").body == b"bad" and is_up(scene, "ejecting"))


def test_a_backend_that_fails_its_checks_gets_nothing_until_it_passes_them(scene: Scene, bad: Origin) -> None:
    def serving() -> set[bytes]:
        return {scene.ask("web", "/checked").body for _ in range(4)}

    bad.on("/healthz", answering(b"", "503 Sick"))
    assert eventually(lambda: not is_up(scene, "checked") and serving() == {b"good"})
    bad.on("/healthz", answering(b""))
    assert eventually(lambda: serving() == {b"good", b"bad"})


def test_a_backup_gets_the_request_that_a_backend_refuses(scene: Scene) -> None:
    assert scene.ask("web", "/spare", method="POST", body=b"abc").body == b"good"


@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("POST", 502)])
def test_a_reset_of_a_reused_connection_counts_against_the_backend(
    scene: Scene, bad: Origin, method: str, status: int
) -> None:
    """A GET is sent again, so its client does not notice."""
    pool, numbers = method.lower(), count(1)

    def reset_second(talk: Talk, _: Message) -> bool | None:
        return talk.reset() if next(numbers) == 2 else bool(talk.send(ok()))

    bad.on(f"/{pool}", reset_second)
    with scene.connect("web") as client:
        assert [client.send(request(f"/{pool}", method=method)).response().status for _ in range(2)] == [200, status]
    assert eventually(lambda: scene.metric("balancer_ejections_detected_total", pool=pool) == 1)
