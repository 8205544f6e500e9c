"""One client harms no other at real backends of HTTP/2, which limit and punish a connection as a whole.

Node resets new streams while a connection has 10 MB of unsent data. Go returns the credit of a connection only when a
handler reads. nginx ends a connection after a field that exceeds its buffer.
"""

import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue

import httpx
import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, ok
from tests.support.real_parts.http2_servers import SERVERS, running_server

pytestmark = pytest.mark.ci

PART = bytes(256 * 1024)
PARTS = 128  # more than all buffers on the way can hold
SIZE = PARTS * len(PART)
OTHERS = 6  # clients; several for each backend
STALLED = 0.3  # seconds without progress; a wrong guess makes a test less strict, but cannot fail it

type Connect = Callable[[], httpx.Client]


@dataclass(frozen=True)
class Site:
    server: str
    url: str
    application: Origin


@pytest.fixture(scope="module", params=SERVERS)
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp(request.param)
    with Origin() as application, running_server(request.param, application.port, folder) as ports:
        pool = {"protocol": "http2", "strategy": "round_robin", "backends": [f"127.0.0.1:{port}" for port in ports]}
        configuration = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
            "routes": [{"name": "all", "pool": "app"}],
            "pools": {"app": pool},
        }
        with Daemon(configuration, folder) as daemon:
            yield Site(request.param, daemon.listening["web"][0], application)


@pytest.fixture(params=["http1", "http2"])
def connect(request: pytest.FixtureRequest, site: Site) -> Connect:
    """Makes a client with a connection of its own."""
    http2 = request.param == "http2"
    return partial(httpx.Client, base_url=site.url, http1=not http2, http2=http2, timeout=PATIENCE, verify=False)


def post(connect: Connect, path: str = "/order") -> int:
    """The status that a new client gets. It sends a POST, so that no retry hides a failure."""
    with connect() as client:
        return client.post(path, content=b"one pizza").status_code


def statuses_of_others(connect: Connect) -> list[int]:
    return [post(connect) for _ in range(OTHERS)]


@contextmanager
def held_back(site: Site, path: str) -> Iterator[list[Message]]:
    """The application reads and answers requests for `path` only after the block. Yields those that wait."""
    waiting: list[Message] = []
    released = threading.Event()

    def answer(talk: Talk, request: Message) -> None:
        waiting.append(request)
        released.wait()
        body = talk.exactly(int(request.field("content-length")))
        talk.send(ok(b"%d" % len(body), "Connection: close"))

    site.application.on(path, answer, head_only=True)
    try:
        yield waiting
    finally:
        released.set()


def test_a_large_cookie_ends_no_request_of_other_clients(site: Site, connect: Connect) -> None:
    cookie = "a=" + random.Random(0).randbytes(7000).hex()
    with ThreadPoolExecutor(OTHERS) as threads, held_back(site, "/wait") as waiting, connect() as visitor:
        others = [threads.submit(post, connect, "/wait") for _ in range(OTHERS)]
        assert wait_until(lambda: len(waiting) == OTHERS, PATIENCE)
        response = visitor.get("/", headers={"Cookie": cookie})
    assert [other.result() for other in others] == [200] * OTHERS
    assert response.is_error == (site.server == "nginx")
    assert statuses_of_others(connect) == [200] * OTHERS


def test_an_unread_download_fails_no_request_of_other_clients(site: Site, connect: Connect) -> None:
    def answer(talk: Talk, _request: Message) -> None:
        talk.send(ok(bytes(SIZE), "Connection: close"))

    site.application.on("/download", answer)
    with connect() as visitor, visitor.stream("GET", "/download") as download:
        assert download.status_code == 200
        during = statuses_of_others(connect)
    assert during + statuses_of_others(connect) == [200] * 2 * OTHERS


def test_an_upload_that_is_read_late_delays_no_other_client(site: Site, connect: Connect) -> None:
    progress: SimpleQueue[int] = SimpleQueue()

    def parts() -> Iterator[bytes]:
        for number in range(PARTS):
            progress.put(number)
            yield PART

    with connect() as visitor, ThreadPoolExecutor(1) as threads, held_back(site, "/upload") as waiting:
        upload = threads.submit(visitor.post, "/upload", content=parts(), headers={"Content-Length": str(SIZE)})
        assert wait_until(lambda: waiting, PATIENCE)
        with suppress(Empty):
            while True:
                progress.get(timeout=STALLED)
        assert statuses_of_others(connect) == [200] * OTHERS
    assert (upload.result().status_code, upload.result().text) == (200, str(SIZE))
