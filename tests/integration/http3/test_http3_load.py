"""Reloads and upgrades under load fail no request, and repeat none at the backend."""

import hashlib
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.curl_http3 import CurlHttp3
from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.http3_site import browser_at, configuration, listener, protocol_of
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.quic_site import needs_http3
from tests.support.origins.echo_origin import pattern, running_origins

pytestmark = [needs_http3, pytest.mark.timeout(1200)]
BODY = pattern(0, 5000)
DIGEST = hashlib.sha256(BODY).hexdigest()
TARGET = f"/?size={len(BODY)}&wait=0.02"
FETCHING = f"""
var done = 0, failed = [], ending = false;
var loops = Array.from({{length: 8}}, async (_, number) => {{
    const options = number % 2 ? {{method: "POST", body: "x".repeat(5000)}} : {{cache: "no-store"}};
    for (; !ending; done++) {{
        const size = await fetch("{TARGET}", options).then((got) => got.blob()).then((all) => all.size, String);
        if (size !== {len(BODY)}) failed.push(size);
    }}
}});"""


@pytest.fixture
def origin() -> Iterator[int]:
    with running_origins(1) as (port,):
        yield port


def site(origin: int, workers: int = 2, **limits: Any) -> dict[str, Any]:
    return configuration(origin, workers, web=listener(limits=limits))


def changes(daemon: Daemon, origin: int) -> Iterator[None]:
    """Four reloads and two upgrades. Yields before and after each."""
    yield
    for workers in (3, 2):
        for file in (site(origin, workers), site(origin, workers, head_bytes="32KiB")):
            daemon.write(file)
            assert by_request(daemon).ok
            yield
        assert upgrade(daemon)[0] == 200
        yield
    assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
    yield
    assert "Traceback" not in daemon.stderr


def by_curl(port: int, reuse: bool) -> Iterator[None]:
    while True:
        with CurlHttp3(port) as client:
            for body in (BODY, None) * (1000 if reuse else 1):
                answer = client.request(TARGET, "POST" if body else "GET", body=body)
                assert (client.error, answer.status, answer.body) == ("", 200, BODY)
                assert not body or answer.field("x-echo-digest") == DIGEST
                yield


def by_aioquic(port: int, reuse: bool) -> Iterator[None]:
    """This client repeats a request only if it was stalled until the final GOAWAY excluded it (RFC 9114 5.2)."""
    while True:
        with Http3Client(port) as client:
            while not client.goaways:
                stream = client.quic.get_next_available_stream_id()
                response = client.request(TARGET, "POST", body=BODY)
                if not response.status and any(stream >= first_refused for first_refused in client.goaways):
                    print("a request is repeated")
                    break
                assert (response.status, response.body) == (200, BODY), (response.reset, client.closed, client.goaways)
                assert (b"x-echo-digest", DIGEST.encode()) in response.fields
                yield
                if not reuse:
                    break
                client.step()


@pytest.mark.parametrize(("copies", "pause", "between"), [(1, 0.2, 8), pytest.param(4, 0, 500, marks=pytest.mark.full)])
def test_no_request_fails(origin: int, tmp_path: Path, copies: int, pause: float, between: int) -> None:
    """Half of the clients keep their connections, and the others open new ones all the time."""
    ending, done = threading.Event(), []

    def run(requests: Iterator[None]) -> None:
        try:
            for _ in requests:
                done.append(1)
                if ending.wait(pause):
                    return
        finally:
            ending.set()

    with Daemon(site(origin), tmp_path) as daemon, ThreadPoolExecutor(4 * copies) as pool:
        port = daemon.address("web")[1]
        kinds = (by_curl, by_aioquic) * copies
        clients = [pool.submit(run, kind(port, reuse)) for kind in kinds for reuse in (True, False)]
        try:
            for _ in changes(daemon, origin):
                goal = len(done) + between
                assert wait_until(lambda: len(done) >= goal or ending.is_set(), 2 * PATIENCE)  # noqa: B023
        finally:
            ending.set()
        for client in clients:
            client.result()
    assert json.loads(get(("127.0.0.1", origin), "/stats")[1])["requests"] == len(done) + 1
    print(f"{len(done)} requests")


@pytest.mark.full(small="test_no_request_fails")
@pytest.mark.real_part("chromium")
def test_no_request_of_a_browser_fails(origin: int, tmp_path: Path) -> None:
    with Daemon(site(origin), tmp_path) as daemon, browser_at(daemon) as page:
        page.run(FETCHING)
        for _ in changes(daemon, origin):
            goal = page.run("done") + 200
            assert wait_until(lambda: page.run("done") >= goal, PATIENCE)  # noqa: B023
        assert page.run("ending = true; Promise.all(loops).then(() => failed)") == [], page.failures
        assert wait_until(lambda: protocol_of(page) == "h3", PATIENCE)
        print(f"{page.run('done')} requests")


@pytest.mark.full(small="test_no_request_fails")
@pytest.mark.real_part("chromium")
def test_a_browser_loses_no_request_that_waits_for_a_stream(origin: int, tmp_path: Path) -> None:
    file = configuration(origin, web=listener(http3={"max_streams": 10}, limits={"max_requests_per_connection": 15}))
    with Daemon(file, tmp_path) as daemon, browser_at(daemon) as page:
        one = "fetch('/?wait=0.5', {method: 'POST'}).then((got) => got.status, String)"
        assert page.run(f"Promise.all(Array.from({{length: 40}}, () => {one}))") == [200] * 40
