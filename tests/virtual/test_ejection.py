"""A backend is ejected for its own failures, and returns when it answers a trial."""

from itertools import pairwise

import pytest

from tests.support.daemons.scripted import request
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

IN_A_ROW, BASE_EJECTION, JITTER = 5, 10, 0.1
AT_FIRST_FAILURE = "outlier_detection: {consecutive_failures: 1}"


def ejected(virtual: VirtualDaemon) -> list[str]:
    return [event["backend"] for event in virtual.events("backend.ejected")]


def detected(virtual: VirtualDaemon) -> float:
    return virtual.metric("balancer_ejections_detected_total")


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("failure", [RESET, Reply(503)], ids=["reset", "503"])
def test_five_failures_eject_a_backend_until_it_answers_a_trial_and_no_client_notices(
    virtual: VirtualDaemon, failure: Reply, workers: int
) -> None:
    site, trials = Site(virtual, 2, workers=workers), []
    bad = site.backends[0]
    bad.reply = failure
    assert set(site.ask_until(lambda: ejected(virtual))) == {"b"}
    assert (len(bad.requests), site.up()) == (IN_A_ROW, "b")
    assert virtual.metric("balancer_backend_ejections_total", backend="a") == 1
    bad.reply = lambda _: trials.append(virtual.now) or failure
    assert set(site.ask_until(lambda: len(trials) == 3)) == {"b"}
    assert [round(later - earlier) for earlier, later in pairwise(trials)] == [1, 1]
    assert site.up() == "b"
    site.repair(bad)
    assert site.ask_until(lambda: virtual.events("backend.returned")).count("a") == 1
    assert (round(virtual.now - trials[-1]), site.up()) == (1, "ab")
    assert site.answers(4) == {"a": 2, "b": 2}


def test_without_retries_an_ejection_lasts_its_whole_time_and_each_failed_trial_prolongs_it(
    virtual: VirtualDaemon,
) -> None:
    site = Site(virtual, 2, "retry: off")
    site.backends[0].reply = Reply(500)
    site.ask_until(lambda: ejected(virtual))
    for times in (1, 2, 3):
        seconds = virtual.events("backend.ejected")[-1]["duration_ms"] / 1000
        assert seconds == pytest.approx(times * BASE_EJECTION, rel=JITTER)
        virtual.advance(seconds - 0.2)
        assert site.answers(4) == {"b": 4}
        virtual.advance(0.5)
        assert site.answers(4) == {"500": 1, "b": 3}
        virtual.advance(0.1)


def test_posts_can_begin_and_end_an_ejection(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2)
    site.backends[0].reply = RESET
    assert site.ask_until(lambda: ejected(virtual), method="POST").count("502") == IN_A_ROW
    site.repair(site.backends[0])
    virtual.advance(BASE_EJECTION * (1 + JITTER) + 2)
    assert site.answers(4, method="POST") == {"a": 2, "b": 2}
    assert site.up() == "ab"


def test_the_mode_observe_only_counts_ejections(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "outlier_detection: {mode: observe}")
    bad = site.backends[0]
    bad.reply = RESET
    site.answers(20)
    assert (detected(virtual), virtual.metric("balancer_backend_ejections_total")) == (1, 0)
    bad.requests.clear()
    site.answers(10)
    assert len(bad.requests) == 10, "each retry uses up the turn of the other backend"


# ---- what counts as a failure


def test_a_route_timeout_counts_against_a_backend_that_does_not_answer(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route="timeout: 2s")
    site.answer_with(SILENT)
    assert site.ask_until(lambda: detected(virtual)) == ["504"] * IN_A_ROW


@pytest.mark.parametrize(("upload", "counts"), [(0.9, True), (1.1, False)])
def test_a_route_timeout_counts_only_if_the_upload_left_the_backend_half_of_it(
    virtual: VirtualDaemon, upload: float, counts: bool
) -> None:
    Site(virtual, 1, AT_FIRST_FAILURE, route="timeout: 2s").answer_with(SILENT)
    client = virtual.connect().send(request("/", "Content-Length: 1", method="POST"))
    virtual.advance(upload)
    assert client.send("a").response().status == 504
    assert (virtual.logged()["reason"], detected(virtual)) == ("exchange_timeout", counts)


@pytest.mark.parametrize("route", ["", "timeout: 2s"])
def test_a_backend_that_accepts_no_connection_in_time_is_ejected(virtual: VirtualDaemon, route: str) -> None:
    site = Site(virtual, 2, route=route)
    site.backends[0].connects = "drop"
    assert site.ask_until(lambda: ejected(virtual)).count("504") == (IN_A_ROW if route else 0)
    assert (site.up(), site.answers(4)) == ("b", {"b": 4})


@pytest.mark.parametrize("trouble", others_in_ci(["error", "crash", "silence", "idle stream", "half an upload"]))
def test_only_the_backend_that_fails_everything_is_ejected(virtual: VirtualDaemon, trouble: str) -> None:
    """The backends take turns, so one of them gets all requests for the broken page, and no others."""
    site = Site(virtual, 2, "timeouts: {first_byte: 1s, body_idle: 1s}")
    site.answer_with({"error": Reply(500), "crash": RESET, "silence": SILENT}.get(trouble, HOLD), "/broken")
    for _ in range(12):
        if trouble == "half an upload":
            call = virtual.begin("/broken", "Content-Length: 5", method="POST")
            virtual.advance(0.7)
            next(each for each in site.backends if each.held).take().close()
        else:
            call = virtual.begin("/broken")
        if trouble == "idle stream":
            served = next(each for each in site.backends if each.held).take()
            served.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n: hello\n\n")
        virtual.until(lambda call=call: call.done)
        assert call.status == {"error": 500, "silence": 504, "idle stream": 0}.get(trouble, 502)
        assert site.ask("/other") in ("a", "b")
    assert detected(virtual) == 0
    site.backends[0].reply = Reply(500)
    site.ask_until(lambda: ejected(virtual), target="/one")
    assert (ejected(virtual), virtual.events("backend.ejection_detected")) == (["a"], [])


def test_a_backend_that_becomes_much_slower_than_the_other_gets_few_requests(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "outlier_detection: {latency: true}")
    site.answer_with(Reply(after=0.005))
    virtual.traffic(4, 15)  # in a pair, a backend is compared with its own past
    site.backends[0].reply = Reply(body=b"slow", after=0.2)
    virtual.traffic(4, 22)
    assert [event["backend"] for event in virtual.events("backend.slowed")] == ["a"]
    assert site.answers(20).get("slow", 0) <= 2
