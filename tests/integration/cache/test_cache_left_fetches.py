"""Requests of the cache whose clients have left: in a queue, with an endless body, and in a worker that stops."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import is_alive, wait_until
from tests.support.daemons.queries import descriptors_of
from tests.support.daemons.scripted import Origin, Scene, Talk, eventually, ok, request
from tests.support.origins.cached_site import FRESH, Held, Page, chunk, chunked, last_response

pytestmark = pytest.mark.ci


def file_for(origin: Origin, workers: int) -> dict[str, Any]:
    backend = {"address": f"127.0.0.1:{origin.port}", "max_connections": 1}
    return {
        "workers": workers,
        "shutdown_grace": "5m",
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [
            {"name": "impatient", "match": {"path_prefix": "/impatient"}, "pool": "app", "cache": {"wait": "50ms"}},
            {"name": "usual", "pool": "app", "cache": {"wait": "1m"}},
        ],
        "pools": {"app": {"backends": [backend], "queue_timeout": "5m", "keepalive": {"idle": "200ms"}}},
    }


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as made:
        yield made


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with closing(Scene(file_for(origin, 1), tmp_path_factory.mktemp("left_fetches"))) as made:
        yield made
        made.assert_at_rest()


def queued(scene: Scene, page: Page) -> Talk:
    """Return a client whose request waits in the queue."""
    before = scene.metric("balancer_queued_total")
    client = scene.connect("web").send(request(page.path))
    assert eventually(lambda: scene.metric("balancer_queued_total") > before)
    return client


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_queued_fetch_ends_with_its_client_unless_other_clients_wait_for_it(
    scene: Scene, origin: Origin, is_awaited: bool
) -> None:
    held, page = Held(), Page(origin, ok(b"page", FRESH))
    with scene.connect("web") as occupant, scene.connect("web") as other:
        occupant.send(request(Page(origin, held).path))
        held.asked()
        leaving = queued(scene, page)
        if is_awaited:
            read = scene.metric("balancer_bytes_total", direction="in")
            other.send(request(page.path))
            assert eventually(lambda: scene.metric("balancer_bytes_total", direction="in") > read)
        leaving.reset()
        line = scene.logged(target=page.path, ended_by="downstream")
        held.end(last_response(b""))
        assert scene.ask("web", Page(origin, ok()).path).status == 200
    assert [each.field("x-request-id") for each in page.requests] == ([line["id"]] if is_awaited else [])


@pytest.mark.full
def test_the_queue_serves_new_requests_first_after_clients_gave_up_on_fetches(origin: Origin, tmp_path: Path) -> None:
    with closing(Scene(file_for(origin, 1), tmp_path)) as scene, ExitStack() as stack:
        running = Held()
        stack.enter_context(scene.connect("web")).send(request(Page(origin, running).path))
        running.asked()
        for _ in range(4):
            following = Held()
            client = queued(scene, Page(origin, following))
            time.sleep(3)
            running.end(last_response(b"", status="404 Not Found"))  # an error does not count as a usual duration
            following.asked()
            client.reset()
            running = following
        old, new = Page(origin, ok()), Page(origin, ok())
        first = stack.enter_context(queued(scene, old))
        time.sleep(2.2)
        stack.enter_context(queued(scene, new))
        running.end(last_response(b"", status="404 Not Found"))
        first.response()
        assert [each.target for each in origin.requests[-2:]] == [new.path, old.path]


def test_an_endless_response_is_cancelled_after_its_client_has_disconnected(scene: Scene, origin: Origin) -> None:
    held = Held()
    with scene.connect("web") as client:
        client.send(request(Page(origin, held, prefix="/impatient").path))
        held.asked()
        held.send(chunked(FRESH) + chunk(b"line"))
        client.head()
        client.reset()

    def is_free() -> bool:
        held.send(chunk(b"line"))
        return not scene.metric("balancer_backend_in_flight")

    assert eventually(is_free)


def connections(scene: Scene, stack: ExitStack) -> Iterator[tuple[int, Talk]]:
    """Yield new connections, each with the process id of its worker."""
    counts = {pid: descriptors_of(pid) for pid in scene.daemon.workers().values()}
    while True:
        client = stack.enter_context(scene.connect("web"))
        assert eventually(lambda: sum(map(descriptors_of, counts)) > sum(counts.values()))
        worker = next(pid for pid, count in counts.items() if descriptors_of(pid) > count)
        counts[worker] += 1
        yield worker, client


def test_a_stopping_worker_finishes_a_body_that_clients_of_other_workers_read(origin: Origin, tmp_path: Path) -> None:
    held, body = Held(), os.urandom(500_000)
    page, whole = Page(origin, held), last_response(body, FRESH)
    with closing(Scene(file_for(origin, 2), tmp_path)) as scene, ExitStack() as stack:
        scene.ask("web", Page(origin, last_response(b"")).path)  # the workers have opened the store
        assert eventually(lambda: not scene.metric("balancer_downstream_connections"))
        clients = connections(scene, stack)
        fetching, first = next(clients)
        follower = next(client for worker, client in clients if worker != fetching)
        first.send(request(page.path))
        held.asked()
        held.send(whole[:200_000])
        follower.send(request(page.path)).head()
        first.reset()
        os.kill(scene.daemon.pid, signal.SIGTERM)
        assert eventually(lambda: scene.daemon.events("listener.closed"))
        wait_until(lambda: not is_alive(fetching), 3)
        held.end(whole[200_000:])
        assert follower.exactly(len(body)) == body
        assert eventually(lambda: not is_alive(fetching))
