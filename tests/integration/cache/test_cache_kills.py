"""Workers are killed at random moments while they write to the cache. No client ever gets a wrong response."""

import http.client
import os
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import pytest

from balancer.transport.scheduling.restart_backoff import STABLE_AFTER
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import metric
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.origins.cached_site import FRESH, chunk
from tests.support.running.tiers import scaled

WORKERS, PAGES, AT_ONCE, SIZE = 4, 40, 25, 8 * 1024 * 1024
PATIENCE = 60.0
QUICK_KILLS = 5  # for each worker; further kills in a short time would delay its restart by seconds


def body_of(path: str, version: int) -> bytes:
    rng = Random(f"{path} {version}")
    return rng.randbytes(rng.choice((100, 10_000, 100_000, 400_000)) + rng.randrange(5000))


class Site:
    """A backend whose pages have versions. POST makes the next version. Bodies arrive in pieces."""

    def __init__(self) -> None:
        self.versions: Counter[str] = Counter()
        self.sent = 0

    def has_sent_more(self, count: int) -> bool:
        return self.sent > count

    def __call__(self, talk: Talk, request: Message) -> bool:
        path = request.target
        if request.method == "POST":
            self.versions[path] += 1
            return bool(talk.send(ok()))
        self.sent += 1
        version = self.versions[path]
        body, in_chunks = body_of(path, version), version % 3 == 0
        framing = "Transfer-Encoding: chunked" if in_chunks else f"Content-Length: {len(body)}"
        talk.send(f"HTTP/1.1 200 OK\r\n{FRESH}\r\nX-Version: {version}\r\n{framing}\r\n\r\n")
        step = len(body) // 8 + 1
        for start in range(0, len(body), step):
            time.sleep(0.004)
            talk.send(chunk(body[start : start + step]) if in_chunks else body[start : start + step])
        return bool(talk.send(chunk(b"") if in_chunks else b""))


def has_started(daemon: Daemon, workers: int) -> bool:
    return len(daemon.events("worker.became_ready")) == workers


def post(daemon: Daemon, path: str) -> None:
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as connection:
        connection.request("POST", path)
        assert connection.getresponse().status == 200


def is_complete(daemon: Daemon, site: Site, path: str) -> bool:
    """Get a page and check each byte that arrives. Returns False if the response was cut visibly."""
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as connection:
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            assert (response.status, response.getheader("X-Version")) == (200, str(site.versions[path]))
            got, complete = response.read(), True
        except http.client.IncompleteRead as cut:
            got, complete = cut.partial, False
        except ConnectionError:
            return False
    body = body_of(path, site.versions[path])
    assert got == (body if complete else body[: len(got)])
    return complete


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "writes", [pytest.param(100, marks=pytest.mark.ci), pytest.param(scaled(250), marks=pytest.mark.full)]
)
def test_killed_workers_leave_no_wrong_response(tmp_path: Path, writes: int) -> None:
    rng, site, paths, cut = Random(writes), Site(), [f"/{number}" for number in range(PAGES)], 0
    with Origin() as origin, ThreadPoolExecutor(2 * AT_ONCE) as threads:
        origin.fallback = site
        configuration = {
            "workers": WORKERS,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "web", "cache": "on"}],
            "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"]}},
            "cache": {"size": f"{SIZE}B"},
        }
        with Daemon(configuration, tmp_path) as daemon:
            for kills in range(1, writes // AT_ONCE + 1):
                victim, written = daemon.workers()[kills % WORKERS], rng.sample(paths, AT_ONCE)
                list(threads.map(lambda path: post(daemon, path), written))
                sent, ready = site.sent, WORKERS + kills
                during = [threads.submit(is_complete, daemon, site, path) for path in written * 2]
                assert wait_until(partial(site.has_sent_more, sent), PATIENCE)
                time.sleep(rng.uniform(0, 0.04))
                os.kill(victim, signal.SIGKILL)
                cut += sum(not each.result() for each in during)
                assert wait_until(partial(has_started, daemon, ready), PATIENCE)
                assert all(threads.map(lambda path: is_complete(daemon, site, path), written + paths))
                if kills % (QUICK_KILLS * WORKERS) == 0:
                    time.sleep(STABLE_AFTER)
            print(f"{kills} kills, {site.sent} responses of the backend, {cut} responses cut by a kill")
            assert cut > 0
            assert metric(daemon, "balancer_cache_used_bytes") <= SIZE
            assert "Traceback" not in daemon.stderr, daemon.stderr
