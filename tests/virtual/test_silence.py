"""A silent backend gets only trials, while the others answer and have a quarter of the weight."""

from itertools import pairwise
from random import Random

import pytest

from balancer.health.headroom import Headroom
from balancer.proxy.upstream import silence_watch
from tests.support.daemons.scripted import request
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET, SILENT, Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon

QUICK = Reply(after=0.01)


def text_of(weights: tuple[int, ...], more: str = "") -> str:
    backends = ", ".join(f"{{address: '10.0.0.{n + 1}:80', weight: {weight}}}" for n, weight in enumerate(weights))
    strategy = "weighted" if max(weights) > 1 else "round_robin"
    return f"pools: {{app: {{strategy: {strategy}, backends: [{backends}], {more}}}}}"


def start(virtual: VirtualDaemon, *weights: int, more: str = "", reply: Reply = QUICK) -> list[Backend]:
    virtual.start(text_of(weights, more))
    for backend in virtual.backends():
        backend.reply = reply
    return virtual.backends()


def shares(virtual: VirtualDaemon, rate: float, seconds: float, *request_parts: str) -> list[int]:
    """Send traffic, and return the number of requests that each backend gets."""
    before = [len(each.requests) for each in virtual.backends()]
    virtual.traffic(rate, seconds, *request_parts)
    return [len(each.requests) - count for each, count in zip(virtual.backends(), before, strict=True)]


def silent(virtual: VirtualDaemon) -> list[str]:
    return [each["address"] for each in virtual.events("backend.fell_silent")]


def hangs(virtual: VirtualDaemon) -> list[int]:
    return [each["waiting"] for each in virtual.events("backend.hangs")]


@pytest.mark.parametrize(("count", "waiting"), [(2, 6), (3, 5), (6, 5)])
def test_a_backend_that_hangs_is_skipped_until_it_answers(virtual: VirtualDaemon, count: int, waiting: int) -> None:
    bad = start(virtual, *[1] * count)[0]
    bad.reply = HOLD
    assert shares(virtual, 10 * count, 1.2)[0] == waiting + 1, "and the first trial"
    assert silent(virtual) == [bad.address]
    assert virtual.metric("balancer_backend_silences_total") == 1
    bad.reply = QUICK
    bad.take().answer()
    virtual.advance(0.05)
    assert shares(virtual, 10 * count, 1) == [10] * count


def test_the_pauses_between_trials_double(virtual: VirtualDaemon) -> None:
    bad, times = start(virtual, 1, 1, 1)[0], []
    bad.reply = lambda _: times.append(virtual.now) or SILENT
    virtual.traffic(20, 18)
    assert [round(later - earlier) for earlier, later in pairwise(times[5:])] == [1, 2, 4, 8]
    assert hangs(virtual) == [8, 9]


def test_a_backend_that_lost_requests_for_a_moment_returns_with_its_next_trial(virtual: VirtualDaemon) -> None:
    bad = start(virtual, 1, 1)[0]
    bad.reply = SILENT
    assert (shares(virtual, 20, 1.2)[0], silent(virtual)) == (7, [bad.address]), "it loses the first trial too"
    bad.reply = QUICK
    virtual.traffic(20, 1)
    assert shares(virtual, 20, 1) == [10, 10]


def test_the_backend_stays_silent_when_its_clients_have_left(virtual: VirtualDaemon) -> None:
    start(virtual, 1, 1, 1)[0].reply = SILENT
    for call in virtual.traffic(30, 1):
        call.leave()
    virtual.advance(30)
    assert shares(virtual, 30, 0.5)[0] == 1
    assert hangs(virtual) == []


@pytest.mark.parametrize("patience", others_in_ci([0.2, 6.0]))
def test_clients_that_leave_do_not_hide_a_hang(virtual: VirtualDaemon, patience: float) -> None:
    bad = start(virtual, 1, 1, 1)[0]
    bad.reply = SILENT
    for _ in range(18):
        call = virtual.begin()
        virtual.loop.run_until(lambda call=call: call.done, patience)
        call.leave()
    assert silent(virtual) == [bad.address]


@pytest.mark.parametrize(
    ("weights", "hanging", "is_held"),
    others_in_ci(
        [
            ((75, 24, 1), [0], True),
            ((76, 23, 1), [0], False),
            ((99, 1), [0], False),
            ((99, 1), [1], True),
            ((1, 1), [0, 1], False),
            ((1, 1, 1), [0, 1], True),
            ((1, 1, 1, 1), [0, 1], True),
        ],
        2,
        unpack=True,
    ),
)
def test_no_backend_gets_more_than_four_times_its_share(
    virtual: VirtualDaemon, weights: tuple[int, ...], hanging: list[int], is_held: bool
) -> None:
    backends = start(virtual, *weights)
    for number in hanging:
        backends[number].reply = SILENT
    virtual.traffic(200, 3 if weights[hanging[0]] * 20 < sum(weights) else 0.3)
    for count, weight in zip(shares(virtual, 200, 0.5), weights, strict=True):
        assert count <= 4 * 100 * weight / sum(weights) + 1
    assert bool(silent(virtual)) == is_held


@pytest.mark.parametrize(("how", "is_held"), [("crash", False), ("drain", True)])
def test_the_share_of_a_failed_backend_counts_as_moved(virtual: VirtualDaemon, how: str, is_held: bool) -> None:
    gone, bad, _ = start(virtual, 3, 1, 1)
    if how == "crash":
        gone.crash()
    else:
        virtual.admin(f"/api/v1/pools/app/backends/{gone.address}", "PATCH", {"state": "drain"})
    virtual.traffic(30, 1)
    bad.reply = SILENT
    virtual.traffic(30, 2)
    assert bool(silent(virtual)) == is_held


def test_the_backend_returns_when_the_others_stop_answering(virtual: VirtualDaemon) -> None:
    first, second = start(virtual, 1, 1)
    first.reply = SILENT
    virtual.traffic(40, 2)
    second.reply = SILENT
    virtual.traffic(40, 0.5)
    assert shares(virtual, 40, 1) == [20, 20]


def test_refusals_of_the_others_are_no_answers(virtual: VirtualDaemon) -> None:
    first, second = start(virtual, 1, 1, more="retry: off, outlier_detection: {consecutive_failures: off}")
    first.reply, second.reply = SILENT, RESET
    virtual.traffic(40, 0.9)
    assert silent(virtual) == []


@pytest.mark.parametrize("slow", others_in_ci([Reply(after=10), Reply(after=2)]), ids=["long polls", "slow pages"])
def test_requests_that_wait_at_all_backends_are_no_silence(virtual: VirtualDaemon, slow: Reply) -> None:
    rng = Random(1)
    for backend in start(virtual, 1, 1):
        backend.reply = lambda asked: slow if asked.target == "/slow" else Reply(after=0.19)
    for _ in range(400):
        virtual.begin("/slow" if rng.random() < 0.8 else "/page")
        virtual.advance(rng.expovariate(32))
    assert [len(each.requests) for each in virtual.backends()] == [200, 200]
    assert silent(virtual) + hangs(virtual) == []


@pytest.mark.parametrize(
    ("asked", "is_silent"), [(("/poll",), False), (("/new", "Accept: text/event-stream"), False), (("/new",), True)]
)
def test_known_polls_and_streams_do_not_count_even_if_only_one_backend_has_them(
    virtual: VirtualDaemon, asked: tuple[str, ...], is_silent: bool
) -> None:
    for backend in start(virtual, 1, 1):
        backend.reply = lambda asked: QUICK if asked.target == "/" else Reply(after=20)
    virtual.traffic(20, 1)
    virtual.ask("/poll")
    for _ in range(10):
        virtual.begin(*asked)
        virtual.ask("/")
    virtual.advance(6)
    assert (bool(silent(virtual)), bool(hangs(virtual))) == (is_silent, is_silent)


def test_slow_services_do_not_hang_before_or_after_their_first_response(virtual: VirtualDaemon) -> None:
    start(virtual, 1, 1, 1, 1, reply=Reply(after=12))
    for _ in range(2):
        virtual.traffic(4, 14)
        virtual.advance(20)
    assert silent(virtual) + hangs(virtual) == []


def test_the_only_backend_is_reported_if_it_hangs(virtual: VirtualDaemon) -> None:
    [only] = start(virtual, 1)
    virtual.traffic(5, 1)
    only.reply = SILENT
    virtual.traffic(5, 1)
    virtual.advance(3.9)
    assert hangs(virtual) == []
    virtual.advance(0.5)
    assert (hangs(virtual), silent(virtual)) == ([5], [])


def test_running_uploads_and_downloads_do_not_count(virtual: VirtualDaemon) -> None:
    first = start(virtual, 1, 1)[0]
    virtual.traffic(20, 1)
    while len(first.requests) == 10:
        virtual.ask()
    virtual.ask()  # the next turn is that of `first`
    first.reply = HOLD
    for number in range(16):
        virtual.connect().send(request("/", method="PUT", body=b"ab")[: -1 if number >= 8 else None])
        if number < 8:
            first.take().send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
        virtual.ask()
    virtual.advance(7)
    assert (len(first.requests), silent(virtual), hangs(virtual)) == (27, [], [])


def test_a_pause_of_the_worker_is_no_silence(virtual: VirtualDaemon) -> None:
    first = start(virtual, 1, 1)[0]
    first.reply = HOLD
    virtual.traffic(400, 0.05)
    with virtual.paused(60):
        pass
    assert silent(virtual) + hangs(virtual) == []


@pytest.mark.parametrize(
    ("detection", "count"), [("{}", 0), ("off", 10), ("{mode: observe}", 10), ("{silent_after: off}", 10)]
)
def test_a_reload_keeps_a_silence_unless_it_switches_the_rule_off(
    virtual: VirtualDaemon, detection: str, count: int
) -> None:
    start(virtual, 1, 1)[0].reply = SILENT
    virtual.traffic(100, 0.3)
    virtual.reload(text_of((1, 1), f"queue_max: 7, outlier_detection: {detection}"))
    assert shares(virtual, 100, 0.2)[0] == count


def test_waiting_requests_go_to_a_backend_when_its_silence_ends(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80, {address: '10.0.0.2:80', max_connections: 1}]}}")
    first, second = virtual.backends()
    first.reply, second.reply = HOLD, QUICK
    virtual.traffic(40, 0.6)
    second.reply, first.reply = SILENT, QUICK
    _, waiting = virtual.begin(), virtual.begin()
    virtual.advance(0.2)
    assert not waiting.done
    first.take().answer()
    assert virtual.until(lambda: waiting.done) < 0.05


def test_pools_are_examined_in_batches(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(silence_watch, "BACKENDS_PER_LOOK", 2)
    pools = "".join(f"p{n}: {{backends: [10.0.{n}.1:80, 10.0.{n}.2:80]}}, " for n in range(1, 4))
    virtual.start(f"pools: {{{pools} app: {{backends: [10.0.0.1:80, 10.0.0.2:80]}}}}")
    virtual.backend("10.0.0.1:80").reply = SILENT
    virtual.traffic(40, 1)
    assert silent(virtual) == ["10.0.0.1:80"]


def test_an_overload_suspends_the_rule(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Headroom, "is_overloaded", lambda *_: True)
    bad = start(virtual, 1, 1, 1)[0]
    virtual.advance(1)
    bad.reply = SILENT
    assert shares(virtual, 12, 15) == [60] * 3
    assert [each["backends"] for each in virtual.events("pool.protections_suspended")] == [bad.address] * 2


def test_clients_that_leave_a_silent_backend_do_not_make_their_page_a_long_poll(virtual: VirtualDaemon) -> None:
    first, second, *_ = start(virtual, 1, 1, 1, 1)
    virtual.traffic(8, 1)
    first.reply = SILENT
    calls = virtual.traffic(8, 6)
    for call in calls:
        call.leave()
    reports = len(hangs(virtual))
    second.reply = SILENT
    virtual.traffic(8, 10)
    assert silent(virtual) == [first.address, second.address]
    assert first.address in [each["address"] for each in virtual.events("backend.hangs")[reports:]]


def problems(virtual: VirtualDaemon) -> dict[str, str]:
    return {each["kind"]: each["text"] for each in virtual.admin("/api/v1/status")["problems"]}


@pytest.mark.parametrize("count", others_in_ci([1, 3]))
def test_a_hang_is_a_problem_with_its_whole_duration_until_an_answer(virtual: VirtualDaemon, count: int) -> None:
    bad = start(virtual, *[1] * count)[0]
    virtual.traffic(6, 1)
    bad.reply = SILENT
    for seconds in (70, 140):
        for call in virtual.traffic(3, 8):
            call.leave()
        virtual.advance(62)
        *_, reported, unit = problems(virtual)["backend_hangs"].split()
        assert (int(reported), unit) == (pytest.approx(seconds, abs=1), "s")
    bad.reply = QUICK
    virtual.traffic(3, 3)
    assert "backend_hangs" not in problems(virtual)


def test_a_pool_that_has_never_answered_hangs_until_the_operator_allows_the_wait(virtual: VirtualDaemon) -> None:
    start(virtual, 1, reply=SILENT)
    virtual.traffic(1, 17)
    assert list(problems(virtual)) == ["backend_hangs"]
    virtual.reload(text_of((1,), "outlier_detection: {silent_after: 1m}"))
    virtual.advance(2)
    assert problems(virtual) == {}


@pytest.mark.parametrize(("patience", "kinds"), [(8, []), (1, ["clients_give_up"])], ids=["long polls", "slow page"])
def test_cancelled_long_polls_are_no_problem(virtual: VirtualDaemon, patience: float, kinds: list[str]) -> None:
    start(virtual, 1)[0].reply = lambda asked: QUICK if asked.target == "/" else SILENT
    for _ in range(10):
        for call in virtual.traffic(2, 1, "/wait"):
            virtual.loop.call_later(patience, call.leave)
        virtual.ask("/")
    virtual.advance(10)
    assert list(problems(virtual)) == kinds


def test_a_hang_ends_when_checks_that_had_failed_pass_again(virtual: VirtualDaemon) -> None:
    [only] = start(virtual, 1, more="health_check: /healthz")
    virtual.traffic(6, 1)
    only.reply = only.check_reply = SILENT
    for call in virtual.traffic(1, 7):
        call.leave()
    virtual.advance(20)
    assert hangs(virtual)
    only.check_reply = QUICK
    virtual.advance(5)
    assert "backend_hangs" not in problems(virtual)
