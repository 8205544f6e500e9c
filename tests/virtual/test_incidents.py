"""Incidents at their real durations: a daemon's scrapes go through promtool, with the shipped rules and queries."""

import re
from collections.abc import Callable
from itertools import cycle
from pathlib import Path

import pytest

from tests.support.monitoring.monitoring_files import FOLDER, board
from tests.support.monitoring.recording import STEP, Recording
from tests.support.virtual.backends import HOLD, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

pytestmark = pytest.mark.real_part("promtool")

CHECKED = "health_check: /health"
BEFORE = 60  # seconds of good traffic, which dilute the first errors
type Scene = Callable[[Site, Recording], None]


def restart(down: int, up: int, rounds: int = 1, every: int = 2) -> Scene:
    def play(site: Site, recording: Recording) -> None:
        for _ in range(rounds):
            recording.visit(up, every=every)
            site.backends[0].crash()
            recording.visit(down, every=every)
            site.repair(site.backends[0])

    return play


def errors(failing: int, of: int, seconds: int) -> Scene:
    def play(site: Site, recording: Recording) -> None:
        replies = cycle([Reply(500)] * failing + [Reply()] * (of - failing))
        site.backends[0].reply = lambda _: next(replies)
        recording.visit(seconds, every=2)

    return play


def overload(site: Site, recording: Recording) -> None:
    """The checks wait behind the pages for a part of each minute."""
    for check, seconds in [(Reply(), 45), (SILENT, 15)] * 5:
        for backend in site.backends:
            backend.capacity, backend.reply, backend.check_reply = 1, Reply(after=4.5), check
        recording.visit(seconds, patience=10)
    for backend in site.backends:
        backend.capacity = 1000


def hangs(site: Site, recording: Recording) -> None:
    for reply, seconds in [(SILENT, 40), (Reply(), 30)] * 4 + [(SILENT, 30)]:
        site.answer_with(reply)
        recording.visit(seconds, every=2, patience=3)


HARMFUL = {
    "crash loop": (1, CHECKED, restart(40, 30, rounds=5)),
    "crash loop without checks": (1, "", restart(40, 30, rounds=5)),
    "rare crashes": (1, CHECKED, restart(25, 85, rounds=3)),
    "dead": (1, CHECKED, restart(300, 0)),
    "dead without visitors": (1, CHECKED, restart(300, 0, every=0)),
    "dead with a visitor per minute": (1, "", restart(360, 0, every=60)),
    "a tenth fails": (1, CHECKED, errors(1, 10, 300)),
    "overload": (3, CHECKED, overload),
    "hangs come and go": (2, CHECKED, hangs),
}


def record(virtual: VirtualDaemon, folder: Path, size: int, pool: str) -> tuple[Site, Recording]:
    site = Site(virtual, size, pool)
    recording = Recording(virtual, folder)
    recording.visit(BEFORE, every=2)
    return site, recording


@pytest.mark.parametrize("name", HARMFUL)
def test_harm_pages_within_five_minutes_and_clears(virtual: VirtualDaemon, tmp_path: Path, name: str) -> None:
    size, pool, play = HARMFUL[name]
    site, recording = record(virtual, tmp_path, size, pool)
    play(site, recording)
    ended = recording.now
    site.repair(*site.backends)
    recording.visit(30, every=2)
    recording.visit(210, every=0)
    for step in (STEP, 60):  # the shipped interval, and the default of Prometheus
        pages = recording.pages(step)
        assert pages
        print(
            f"{name}, every {step} s: pages after {min(pages) - BEFORE} s, until {max(pages) - ended} s after the end"
        )
        assert BEFORE < min(pages) <= BEFORE + 300
        assert ended - step <= max(pages) <= ended + 180
        if step == STEP:
            assert len(pages) == 1 + (max(pages) - min(pages)) // step, "the page does not flap"
        if name.startswith("dead"):
            assert set(map(tuple, pages.values())) == {("BalancerPoolDown",)}


def test_no_page_begins_after_the_trouble(virtual: VirtualDaemon, tmp_path: Path) -> None:
    site, recording = record(virtual, tmp_path, 1, CHECKED)
    errors(2, 5, 120)(site, recording)
    errors(0, 1, 300)(site, recording)
    pages = recording.pages()
    assert BEFORE < min(pages) <= BEFORE + 120 < max(pages) <= BEFORE + 240


def broken_page(site: Site, recording: Recording) -> None:
    site.answer_with(Reply(500), "/report")
    recording.visit(40, every=8, target="/report")


def planned_work(site: Site, recording: Recording) -> None:
    for backend in site.backends:
        site.change(site.name(backend), state="drain")
        backend.crash()
        recording.visit(120, every=2)
        site.repair(backend)
        site.change(site.name(backend), state="active")
        recording.visit(30, every=2)
    site.reload(3, CHECKED)


def unused_pools(site: Site, recording: Recording) -> None:
    site.virtual.reload("""
        routes: [{name: all, pool: app, mirror: copy}]
        pools:
          app: {backends: [10.0.0.1:80]}
          copy: {backends: [10.0.1.1:80]}
          stopped: {backends: [10.0.1.1:80], health_check: /health}
          drained: {backends: [10.0.1.1:80], health_check: /health}
    """)
    site.virtual.admin("/api/v1/pools/drained/backends/10.0.1.1:80", "PATCH", {"state": "drain"})
    site.sorry.crash()
    recording.visit(240, every=2)


def cancelled(patience: float) -> Scene:
    def play(site: Site, recording: Recording) -> None:
        site.answer_with(Reply(after=25), "/wait")
        recording.visit(1, target="/wait")
        for _ in range(80):
            recording.visit(2)
            recording.visit(1, target="/wait", patience=patience)

    return play


def only_polls(site: Site, recording: Recording) -> None:
    site.answer_with(Reply(after=25))
    for patience in [90, 90, 12] * 20:
        recording.visit(4, every=4, target="/wait", patience=patience)


HARMLESS = {
    "a pool of long polls": (1, "", only_polls),
    "five clicks on a broken page": (1, CHECKED, broken_page),
    "a short restart": (1, "", restart(13, 8, every=1)),
    "one of two is dead": (2, CHECKED, restart(240, 0)),
    "planned work": (2, CHECKED, planned_work),
    "unused pools": (1, "", unused_pools),
    "search while typing": (1, "", cancelled(0.1)),
    "long polls": (1, "", cancelled(20)),
}


@pytest.mark.parametrize("name", HARMLESS)
def test_planned_work_and_quiet_sites_page_nobody(virtual: VirtualDaemon, tmp_path: Path, name: str) -> None:
    size, pool, play = HARMLESS[name]
    site, recording = record(virtual, tmp_path, size, pool)
    play(site, recording)
    recording.visit(300, every=0)
    assert recording.pages() == {}


def panel(title: str, target: int = 0) -> str:
    [query] = [each["targets"][target]["expr"] for each in board()["panels"] if each["title"] == title]
    return re.sub(r"\$\w+", ".*", query.replace("$__rate_interval", "1m"))


def manual(question: str) -> str:
    page = (FOLDER.parents[1] / "docs/how-to/monitoring.md").read_text(encoding="utf-8")
    [query] = re.findall(rf"(?m)^\| {question}.*? \| `(.*)` \|$", page)
    return query


@pytest.mark.parametrize("gives_up", [False, True])
def test_the_board_and_the_manual_see_the_first_burst(virtual: VirtualDaemon, tmp_path: Path, gives_up: bool) -> None:
    site = Site(virtual, 1)
    recording = Recording(virtual, tmp_path)
    recording.visit(300, every=0)
    recording.visit(5)
    site.answer_with(SILENT if gives_up else Reply(500))
    recording.visit(5, patience=2)
    recording.visit(20, every=0)
    for share in (panel("Failed"), manual("Which share of the requests of each route")):
        assert recording.finds(f"0.49 < ({share}) < 0.51")
    for count in (panel("Errors by reason", gives_up), manual("How many visitors" if gives_up else "Why do")):
        assert recording.finds(f"5 <= ({count}) < 7")  # `increase` extrapolates
    assert recording.finds("rate(balancer_failed_requests_total[5m]) > 0") != gives_up


@pytest.mark.parametrize(
    ("kind", "seconds", "count"), [("text/html", 8, 1), ("text/html", 1, 0), ("text/event-stream", 8, 0)]
)
def test_a_page_that_hangs_after_its_head_is_given_up(
    virtual: VirtualDaemon, kind: str, seconds: int, count: int
) -> None:
    [backend] = Site(virtual, 1).backends
    backend.reply = HOLD
    call = virtual.begin()
    head = f"HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nTransfer-Encoding: chunked\r\n\r\n"
    backend.take().send(f"{head}6\r\n<html>\r\n")
    virtual.advance(seconds)
    call.leave()
    virtual.advance(1)
    assert virtual.logged()["reason"] == "client_gone_in_response"
    assert virtual.metric("balancer_unserved_requests_total", cause="gave_up") == count


def test_the_buckets_reach_the_default_timeout(virtual: VirtualDaemon) -> None:
    Site(virtual, 1).answer_with(Reply(after=55))
    assert virtual.ask().status == 200
    assert [virtual.metric("balancer_request_duration_seconds_bucket", le=le) for le in ("25.0", "60.0")] == [0, 1]
