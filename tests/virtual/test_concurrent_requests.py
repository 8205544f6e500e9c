"""Limits with `concurrent`: all workers count together, and each end of a request frees its place."""

import pytest

from tests.support.virtual.backends import HOLD, RESET, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon

UPGRADE = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n"
SITE = """
workers: 2
rate_limits: {two: {concurrent: 2}}
listeners: {web: {bind: "127.0.0.1:8080"}}
routes:
  - {name: slow, match: {path: /slow}, pool: slow, timeout: 20s, rate_limits: two}
  - {name: free, match: {path: /free}, pool: quick}
  - {name: quick, pool: quick, rate_limits: two}
pools:
  slow: {backends: ["10.0.0.1:80"]}
  quick: {backends: ["10.0.0.2:80"]}
"""


def test_workers_and_routes_share_the_places_of_a_client(virtual: VirtualDaemon) -> None:
    virtual.start(SITE)
    virtual.backend("10.0.0.1:80").reply = SILENT
    calls = [virtual.begin("/slow", worker=worker) for worker in (0, 1)]
    virtual.advance(1)
    assert [virtual.ask(worker=worker).status for worker in (0, 1)] == [429, 429]
    assert virtual.ask("/free").status == virtual.ask(source="192.0.2.99").status == 200
    virtual.reload(SITE.replace("20s", "30s"))
    assert virtual.ask().status == 429
    assert virtual.metric("balancer_rate_limited_total", rate_limit="two", result="refused") == 3
    calls[0].leave()
    virtual.advance(5)
    assert [virtual.ask(worker=worker).status for worker in (0, 1)] == [200, 200]


@pytest.mark.parametrize(("reply", "status"), [(Reply(after=1), 200), (RESET, 502), (SILENT, 504)])
def test_a_request_frees_its_place_however_it_ends(virtual: VirtualDaemon, reply: Reply, status: int) -> None:
    virtual.start(SITE)
    virtual.backend("10.0.0.1:80").reply = reply
    assert [virtual.ask("/slow").status for _ in range(2)] == [status] * 2
    assert virtual.ask().status == 200


def test_a_websocket_keeps_its_place_until_it_closes(virtual: VirtualDaemon) -> None:
    virtual.start(SITE.replace("concurrent: 2", "concurrent: 1"))
    backend = virtual.backend("10.0.0.1:80")
    backend.reply = HOLD
    client = virtual.connect().send("GET /slow HTTP/1.1\r\nHost: a\r\n" + UPGRADE)
    served = backend.take().send("HTTP/1.1 101 Switching\r\n" + UPGRADE)
    assert client.head().status == 101
    assert virtual.ask().status == 429
    served.reset()
    virtual.advance(1)
    assert virtual.ask().status == 200


@pytest.mark.parametrize("setting", ["mode: observe", "by: '{header.X-Key}'"])
def test_an_observed_limit_or_an_empty_key_refuses_nothing(virtual: VirtualDaemon, setting: str) -> None:
    virtual.start(SITE.replace("concurrent: 2", f"concurrent: 1, {setting}"))
    virtual.backend("10.0.0.1:80").reply = Reply(after=1)
    calls = [virtual.begin("/slow") for _ in range(3)]
    assert [call.wait().status for call in calls] == [200] * 3
