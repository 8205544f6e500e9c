"""Many clients that ask for the same page, over several workers, and backends that are down."""

import resource
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import Origin, Scene, Talk, eventually, ok, request
from tests.support.origins.cached_site import (
    FRESH,
    STALE,
    Held,
    Page,
    cache_status,
    chunk,
    chunked,
    last_response,
    not_modified,
)
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.ci

LARGE = Random(1).randbytes(900_000)


def file_for(origin: Origin, workers: int, **pool: Any) -> dict[str, Any]:
    return {
        "workers": workers,
        "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True, "timeouts": {"head": "5m"}}},
        "routes": [{"name": "usual", "pool": "app", "cache": {"wait": "1m"}}],
        "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "200ms"}, **pool}},
        "cache": {"size": "64MiB", "max_response": "1MiB"},
    }


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with closing(Scene(file_for(origin, 2), tmp_path_factory.mktemp("cache_crowds"))) as made:
        yield made
        made.assert_at_rest()


@contextmanager
def crowd(scene: Scene, page: Page, held: Held, count: int = 8) -> Iterator[list[Talk]]:
    """Clients that all wait for `page`. The request of the first one is at the backend."""
    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect("web")) for _ in range(count)]
        before = scene.metric("balancer_bytes_total", direction="in")
        clients[0].send(request(page.path))
        held.asked()
        for client in clients[1:]:
            client.send(request(page.path))
        sent = count * len(request(page.path))
        assert eventually(lambda: scene.metric("balancer_bytes_total", direction="in") >= before + sent, 60)
        yield clients


@pytest.mark.parametrize(("count", "workers"), [(200, 2), pytest.param(10_000, 4, marks=pytest.mark.full)])
def test_many_clients_of_one_page_cause_one_request_to_the_backend(
    origin: Origin, tmp_path: Path, count: int, workers: int
) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    held, body = Held(), LARGE[:10_000]
    page = Page(origin, held, ok(b"a second request"))
    with closing(Scene(file_for(origin, workers), tmp_path)) as scene:
        with crowd(scene, page, held, count) as clients:
            held.end(last_response(body, FRESH))
            responses = [client.response() for client in clients]
        assert all(each.body == body for each in responses)
        assert [cache_status(each) for each in responses] == ["fwd=miss; stored"] + ["fwd=miss; collapsed"] * (
            count - 1
        )
        assert len(page.requests) == 1
        scene.assert_at_rest()


def test_one_304_serves_all_waiting_clients(scene: Scene, origin: Origin) -> None:
    held = Held()
    page = Page(origin, ok(LARGE, *STALE, 'ETag: "1"'), held)
    scene.ask("web", page.path)
    with crowd(scene, page, held) as clients:
        held.end(not_modified(FRESH, "Connection: close"))
        assert all(client.response().body == LARGE for client in clients)
    assert len(page.requests) == 2


@pytest.mark.parametrize("has_begun", [False, True])
def test_the_cache_still_stores_a_response_if_the_first_client_disconnects(
    scene: Scene, origin: Origin, has_begun: bool
) -> None:
    held, whole = Held(), last_response(LARGE, FRESH)
    page = Page(origin, held)
    with crowd(scene, page, held) as (first, *others):
        held.send(whole[: 1000 if has_begun else 1])
        if has_begun:
            first.head()
        first.reset()
        scene.logged(target=page.path, ended_by="downstream", attempts=1)
        held.end(whole[1000 if has_begun else 1 :])
        assert all(client.response().body == LARGE for client in others)
    assert len(page.requests) == 1


def test_a_slow_client_does_not_delay_other_clients(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(LARGE, FRESH))
    with Http2Client.connect(scene.daemon.address("web")) as slow:
        stream = slow.begin(page.path)
        slow.held.add(stream)
        slow.head(stream)
        assert scene.ask("web", page.path).body == LARGE
        slow.release(stream)
        assert slow.answer(stream).body == LARGE
    assert len(page.requests) == 1


def test_waiting_clients_get_a_large_response_while_it_arrives(scene: Scene, origin: Origin) -> None:
    held, whole = Held(), last_response(LARGE, FRESH)
    page = Page(origin, held)
    with crowd(scene, page, held) as clients:
        held.send(whole[:-500_000])
        assert all(client.head().status == 200 and client.exactly(400_000) == LARGE[:400_000] for client in clients)
        held.end(whole[-500_000:])
        assert all(client.exactly(500_000) == LARGE[400_000:] for client in clients)
    assert len(page.requests) == 1


@pytest.mark.parametrize("second", [last_response(LARGE[::-1], FRESH), last_response(LARGE, FRESH, 'ETag: "2"'), b""])
def test_waiting_clients_notice_if_a_large_response_breaks_off(scene: Scene, origin: Origin, second: bytes) -> None:
    held = Held()
    page = Page(origin, held, lambda talk, _: not talk.send(second))
    with crowd(scene, page, held, 3) as clients:
        held.send(last_response(LARGE, FRESH)[:-500_000])
        assert all(client.head().status == 200 for client in clients)
        held.end()
        ends = [client.rest() for client in clients]
        assert all(LARGE.startswith(got) and how == "reset" for got, how in ends)
    scene.logged(target=page.path, cache="collapsed", reason="cache_body_lost")


@pytest.mark.parametrize("megabytes", [3, 40])  # above the limit for a response; above half the store
def test_no_client_loses_a_response_that_turns_out_too_large(scene: Scene, origin: Origin, megabytes: int) -> None:
    held, body = Held(), Random(2).randbytes(megabytes * 2**20)
    begun, rest = chunked(FRESH) + chunk(body[:200_000]), chunk(body[200_000:]) + chunk(b"")
    page = Page(origin, held, lambda talk, _: not talk.send(begun + rest))
    with crowd(scene, page, held, 3) as clients, ThreadPoolExecutor(3) as threads:
        held.send(begun)
        assert clients[0].more()
        held.end(rest)
        assert all(threads.map(lambda client: client.response().body == body, clients))


@pytest.mark.parametrize("failure", [b"", last_response(b"", status="503 Busy"), last_response(b"page", FRESH)[:-1]])
def test_a_waiting_request_fetches_the_page_if_the_first_request_fails(
    scene: Scene, origin: Origin, failure: bytes
) -> None:
    held = Held()
    page = Page(origin, held, ok(b"second", FRESH))
    with crowd(scene, page, held) as (_, *others):
        held.end(failure)
        assert {client.response().body for client in others} == {b"second"}
    assert len(page.requests) == 2


def test_requests_for_a_private_page_do_not_wait_for_each_other(scene: Scene, origin: Origin) -> None:
    first, second, private = Held(), Held(), "Cache-Control: private"
    page = Page(origin, ok(b"", private), first, second)
    with Http2Client.connect(scene.daemon.address("web")) as client:  # one connection, and so one worker
        client.ask(page.path)
        streams = [client.begin(page.path) for _ in range(2)]
        first.asked()
        second.asked()
        for held in (first, second):
            held.end(last_response(b"own", private))
        assert [client.answer(stream).body for stream in streams] == [b"own"] * 2


@pytest.mark.parametrize(("seconds", "workers"), [(3, 2), pytest.param(scaled(15), 4, marks=pytest.mark.full)])
def test_stored_pages_are_served_while_the_backends_are_down(tmp_path: Path, seconds: int, workers: int) -> None:
    with Origin() as origin:
        bodies = [LARGE[: 1000 * 3**power] for power in range(7)]
        pages = [Page(origin, ok(body, "Cache-Control: max-age=1")) for body in bodies]
        checked = {
            "retry": {},
            "outlier_detection": {},
            "health_check": {"type": "tcp", "interval": "500ms", "timeout": "400ms"},
        }
        scene = Scene(file_for(origin, workers, **checked), tmp_path)

        def ask_until(end: float) -> None:
            while time.monotonic() < end:
                for page, body in zip(pages, bodies, strict=True):
                    response = scene.ask("web", page.path)
                    assert (response.status, response.body == body) == (200, True)
                time.sleep(0.05)

        with closing(scene), ThreadPoolExecutor(4) as threads:
            assert all(scene.ask("web", page.path).status == 200 for page in pages)
            origin.close()
            list(threads.map(ask_until, [time.monotonic() + seconds] * 4))
            assert scene.ask("web", "/never-stored").status in (502, 503)
            assert cache_status(scene.ask("web", pages[0].path)) == "fwd=stale; detail=error"
            scene.assert_at_rest()
