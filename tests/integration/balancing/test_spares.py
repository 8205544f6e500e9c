"""If no other backend has served a request, the backups of its pool get it, and then the fallback of its route."""

from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, Talk, ok

REQUESTS = 12  # more than it takes to eject a backend: nothing may change by that


def _reset(talk: Talk, _: Message) -> bool:
    talk.reset()
    return False


@pytest.fixture(scope="module")
def spare() -> Iterator[Origin]:
    with Origin() as origin:
        origin.fallback = lambda talk, _: bool(talk.send(ok(b"spare")))
        yield origin


@pytest.fixture(scope="module")
def failing() -> Iterator[Origin]:
    """A backend that resets the connection of every request."""
    with Origin() as origin:
        origin.fallback = _reset
        yield origin


@pytest.fixture(scope="module")
def scene(spare: Origin, failing: Origin, refusing: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    dead = [{"name": f"dead{number}", "address": f"127.0.0.{number}:{refusing}"} for number in (1, 2)]
    resets = {"name": "resets", "address": f"127.0.0.1:{failing.port}"}
    backup = {"name": "backup", "address": f"127.0.0.1:{spare.port}", "backup": True}
    pools = {
        "refused": {"backends": [*dead, backup]},
        "alone": {"backends": [dead[0], backup]},
        "reset": {"backends": [resets, backup], "outlier_detection": "off"},
        "dead": {"backends": dead},
        "well": {"backends": [f"127.0.0.1:{spare.port}", {**resets, "backup": True}], "retry": "off"},
        "lost": {"backends": [*dead, {**dead[0], "name": "dead3", "backup": True}]},
        "failing": {"backends": [resets], "outlier_detection": "off"},
        "spare": {"backends": [f"127.0.0.1:{spare.port}"]},
    }
    pools = {name: {"retry": {}, "outlier_detection": {}, **pool} for name, pool in pools.items()}
    routes = [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools]
    for name in ("dead", "lost", "failing"):
        routes.append({"name": f"{name}-saved", "match": {"path_prefix": f"/saved/{name}"}, "pool": name})
        routes[-1]["fallback"] = "spare"
    scene = Scene(
        {"listeners": {"plain": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools},
        tmp_path_factory.mktemp("spares"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("pool", ["refused", "alone", "saved/dead", "saved/lost"])
def test_backups_serve_all_requests_while_no_other_backend_is_reachable(scene: Scene, pool: str, method: str) -> None:
    answers = [scene.ask("plain", f"/{pool}", method=method, body=b"abc" * (method == "POST")) for _ in range(REQUESTS)]
    assert {(answer.status, answer.body) for answer in answers} == {(200, b"spare")}


@pytest.mark.parametrize("pool", ["reset", "saved/failing"])
def test_a_failed_request_goes_to_a_backup_only_if_it_may_be_repeated(scene: Scene, spare: Origin, pool: str) -> None:
    assert {scene.ask("plain", f"/{pool}").status for _ in range(REQUESTS)} == {200}
    assert scene.ask("plain", f"/{pool}/post", method="POST", body=b"abc").status == 502
    assert not spare.seen(f"/{pool}/post")


def test_without_a_backup_requests_to_unreachable_backends_fail(scene: Scene) -> None:
    assert {scene.ask("plain", "/dead").status for _ in range(REQUESTS)} <= {502, 503}


def test_a_backup_gets_nothing_while_others_serve(scene: Scene) -> None:
    assert {scene.ask("plain", "/well").status for _ in range(REQUESTS)} == {200}


@pytest.mark.ci
def test_a_503_from_a_fallback_reaches_the_client_and_does_not_count_as_a_failure(scene: Scene, spare: Origin) -> None:
    path = "/saved/dead/page"
    spare.on(path, lambda talk, _: bool(talk.send(ok(b"back soon", status="503 Service Unavailable"))))
    answers = [scene.ask("plain", path) for _ in range(REQUESTS)]
    assert {(answer.status, answer.body) for answer in answers} == {(503, b"back soon")}
    assert len(spare.seen(path)) == REQUESTS
    assert scene.metric("balancer_ejections_detected_total", pool="spare") == 0
