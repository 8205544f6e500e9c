"""`balancer deploy` with its default times, against a virtual daemon. Time passes while the command sleeps."""

import asyncio
import json
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count, cycle
from math import ceil
from pathlib import Path
from random import Random
from typing import Any

import pytest

from balancer.config.model import STRATEGY_NAMES
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE, Terminal, file
from tests.support.virtual.fleet import Fleet

PATH = "/api/v1/pools/app/deployment"
SHORT_STEPS = ("--steps", "5,25", "--step-time", "1", "--step-timeout", "1")


class KilledError(BaseException):
    pass


@pytest.fixture
def terminal(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> Terminal:
    return Terminal(virtual, monkeypatch)


def failing(rate: float, status: int, seed: int = 0) -> Callable[[object], Reply]:
    rng = Random(seed)
    return lambda _: Reply(status if rng.random() < rate else 200)


def test_versions_alternate_and_leave_nothing_behind(virtual: VirtualDaemon, terminal: Terminal) -> None:
    backends = f"{{name: blue, address: {BLUE}, max_connections: 7}}, {{address: {SPARE}, backup: true}}"
    virtual.start(file(backends, "health_check: /up"))
    old = BLUE
    for new in (GREEN, BLUE, GREEN, RED, BLUE):
        virtual.backend(new).connects = "accept"
        assert terminal.deploy(new) == 0
        assert terminal.said("blue: replaced by a deployment") == (new != BLUE)
        virtual.backend(old).crash()
        virtual.reload(file(backends, "health_check: /up"))
        virtual.advance(20)
        assert {each["address"]: each["max_connections"] for each in terminal.pool()["backends"]} == {
            new: 7,
            SPARE: None,
        }
        assert virtual.admin("/api/v1/status")["problems"] == []
        old = new
    assert {call.status for call in terminal.calls} == {200}
    assert not virtual.backend(SPARE).requests
    assert (terminal.differs(), terminal.pool()["strategy"]) == ([], "round_robin")


@pytest.mark.parametrize("strategy", others_in_ci([name for name in STRATEGY_NAMES if name != "first"]))
def test_every_strategy_gives_the_share(virtual: VirtualDaemon, strategy: str) -> None:
    virtual.start(file(f"{BLUE}, {RED}", f"strategy: {strategy}"))
    new = [f"10.0.1.{number}:80" for number in range(1, 6)]
    virtual.admin(PATH, "POST", {"action": "begin", "owner": "a", "addresses": new})
    virtual.admin(PATH, "POST", {"action": "shift", "owner": "a", "percent": 10})
    for client in range(250):
        virtual.ask(source=f"198.51.100.{client}")
    assert sum(len(virtual.backend(each).requests) for each in new) == pytest.approx(25, abs=12)


@pytest.mark.parametrize("keys", ["", "health_check: /up", "health_check: {type: tcp}"])
@pytest.mark.parametrize("accepts", [False, True])
def test_a_version_that_does_not_start_gets_no_request(
    virtual: VirtualDaemon, terminal: Terminal, keys: str, accepts: bool
) -> None:
    virtual.start(file(keys=keys))
    green = virtual.backend(GREEN)
    green.connects = "accept" if accepts else "refuse"
    green.check_reply = SILENT
    assert terminal.deploy(GREEN, "--start-timeout", "10") == 1
    assert terminal.said(f"not ready after 10 s: {GREEN}")
    assert virtual.metric("balancer_backend_requests_total", backend=GREEN) == len(green.requests) == 0
    assert terminal.differs() == []


@pytest.mark.parametrize("fault", others_in_ci(["dies", "hidden errors", "errors", "hangs"], 2))
def test_a_worse_version_is_rolled_back(virtual: VirtualDaemon, terminal: Terminal, fault: str) -> None:
    virtual.start(file())
    green = virtual.backend(GREEN)
    green.reply = {"errors": failing(0.1, 500), "hidden errors": failing(0.1, 503)}.get(fault, SILENT)
    if fault == "dies":
        terminal.at(25, green.crash)
    assert terminal.deploy(GREEN, "--steps", "25") == 1
    assert terminal.verdicts() in (["worse"], ["undecided", "worse"]), terminal.events
    assert (terminal.addresses(), terminal.differs()) == ([BLUE], [])
    if fault == "hidden errors":
        assert {call.status for call in terminal.calls} == {200}


@pytest.mark.parametrize("after", [0, 0.7])
def test_a_page_that_is_retried_and_broken_everywhere_blames_nobody(
    virtual: VirtualDaemon, terminal: Terminal, after: float
) -> None:
    virtual.start(file())
    for address in (BLUE, GREEN, RED, SPARE):
        virtual.backend(address).reply = lambda asked: Reply(503, after=after) if asked.target == "/broken" else Reply()
    terminal.rate = 20
    pauses = count()
    terminal.meanwhile = lambda: next(pauses) % 6 == 5 and virtual.begin("/broken")
    assert terminal.deploy(GREEN, RED, SPARE, "--steps", "5", "--step-time", "10", "--step-timeout", "10") == 0, (
        terminal.events
    )


def test_errors_of_the_old_version_excuse_no_hidden_failure(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    new = cycle([Reply()] * 9 + [Reply(503)])
    virtual.backend(BLUE).reply = lambda asked: Reply(500 if asked.method == "POST" else 200)
    for address in (GREEN, RED, SPARE):
        virtual.backend(address).reply = lambda _: next(new)
    terminal.rate = 18
    terminal.meanwhile = lambda: virtual.begin(f"/{len(terminal.calls)}", method="POST")
    terminal.deploy(GREEN, RED, SPARE, "--steps", "25", "--step-time", "9", "--step-timeout", "9", "--require-verdict")
    [counts] = [event["new"] for event in terminal.events if "verdict" in event]
    assert (counts["attempts"], counts["failed"]) == pytest.approx((45, 4), rel=0.25)


def test_long_polls_do_not_count_as_hanging(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(BLUE).reply = virtual.backend(GREEN).reply = Reply(after=15)
    virtual.traffic(terminal.rate, 15, "/client")
    assert terminal.deploy(GREEN, "--steps", "50", "--step-time", "7", "--step-timeout", "7") == 0


@pytest.mark.parametrize("keys", ["", "health_check: /up"])
def test_it_does_not_go_back_to_stopped_servers(virtual: VirtualDaemon, terminal: Terminal, keys: str) -> None:
    def stop_and_interrupt() -> None:
        virtual.backend(BLUE).crash()
        signal.raise_signal(signal.SIGINT)

    virtual.start(file(keys=f"sticky: cookie, {keys}"))
    terminal.at(100, stop_and_interrupt)
    assert terminal.deploy(GREEN, *SHORT_STEPS) == terminal.deploy("--undo") == 4
    assert terminal.said("no old server")
    assert virtual.ask().status == 200
    virtual.backend(GREEN).crash()
    assert terminal.deploy("--undo") == 0, "otherwise nothing could end this deployment"


def test_a_failing_start_page_names_the_remedy(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(GREEN).check_reply = Reply(500)
    assert terminal.deploy(GREEN, "--start-timeout", "0") == 1
    assert terminal.said("for `GET /`; a `health_check` can")


def test_the_last_step_compares_with_earlier_traffic(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    terminal.rate = 20
    terminal.at(100, lambda: setattr(virtual.backend(GREEN), "reply", failing(0.2, 500)))
    assert terminal.deploy(GREEN, "--steps", "50") == 1
    assert terminal.verdicts() == ["passed", "worse"]
    assert terminal.said("seen 50 %")


def test_too_little_traffic_is_said(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    assert terminal.deploy(GREEN, *SHORT_STEPS, "--require-verdict") == 1
    assert terminal.deploy(GREEN, *SHORT_STEPS) == 0
    assert terminal.verdicts() == ["undecided"] * 3
    assert terminal.said("too little traffic")


def with_visitors(virtual: VirtualDaemon, terminal: Terminal, rate: float, keys: str = "") -> float:
    """Start with traffic at the old version. Returns the time."""
    virtual.start(file(keys=keys))
    terminal.rate = 0
    virtual.traffic(rate, 20, "/client")
    pauses = count()
    terminal.meanwhile = lambda: next(pauses) % (2 / rate) < 1 and [virtual.begin() for _ in range(ceil(rate / 2))]
    return virtual.now


@pytest.mark.parametrize("rate", [0.5, 4])
@pytest.mark.parametrize("reply", others_in_ci([Reply(500), Reply(404), Reply(403), SILENT]))
def test_a_failing_version_is_rolled_back_without_steps(
    virtual: VirtualDaemon, terminal: Terminal, rate: float, reply: Reply
) -> None:
    began = with_visitors(virtual, terminal, rate)
    virtual.backend(GREEN).reply = reply
    assert terminal.deploy(GREEN) == 1, terminal.events
    assert (terminal.verdicts(), terminal.addresses()) == (["worse"], [BLUE])
    assert virtual.now - began <= 10


def test_a_good_version_passes_within_ten_seconds(virtual: VirtualDaemon, terminal: Terminal) -> None:
    began = with_visitors(virtual, terminal, 4)
    assert terminal.deploy(GREEN, "--drain-timeout", "1") == 0
    assert terminal.verdicts() == ["undecided"]
    assert 8 <= virtual.now - began <= 10


def test_responses_that_always_take_long_do_not_count_as_hanging(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(BLUE).reply = virtual.backend(GREEN).reply = Reply(after=12)
    virtual.traffic(1, 20)
    virtual.advance(13)
    assert terminal.deploy(GREEN) == 0
    assert terminal.verdicts() == ["undecided"]


def test_an_idle_pool_passes_at_once_and_says_so(virtual: VirtualDaemon, terminal: Terminal) -> None:
    began = with_visitors(virtual, terminal, 0.1)
    assert terminal.deploy(GREEN) == 0
    assert terminal.said("too little traffic for a verdict")
    assert virtual.now - began < 4


def test_back_and_an_explicit_word_need_no_verdict(virtual: VirtualDaemon, terminal: Terminal) -> None:
    with_visitors(virtual, terminal, 4)
    virtual.backend(GREEN).reply = Reply(500)
    assert terminal.deploy(GREEN, "--no-verdict") == 0
    assert (terminal.deploy("--back"), terminal.verdicts()) == (0, [])
    assert terminal.deploy(GREEN, "--no-verdict", "--steps", "50") == 2


def test_sessions_that_will_move_count_for_the_verdict(virtual: VirtualDaemon, terminal: Terminal) -> None:
    with_visitors(virtual, terminal, 4, "sticky: cookie")
    cookie = virtual.ask().field("set-cookie").partition(";")[0]
    terminal.meanwhile = lambda: virtual.ask("/cart", f"Cookie: {cookie}")
    virtual.backend(GREEN).reply = Reply(500)
    assert terminal.deploy(GREEN, "--move-sessions") == 1


@pytest.mark.parametrize("stops", [True, False], ids=["stopped", "unhealthy"])
def test_a_verdict_goes_back_to_no_servers_that_are_down(
    virtual: VirtualDaemon, terminal: Terminal, stops: bool
) -> None:
    with_visitors(virtual, terminal, 10, "health_check: {path: /up, interval: 1s, timeout: 500ms}")
    if stops:
        virtual.backend(BLUE).crash()
    virtual.backend(BLUE).check_reply = Reply(503)
    virtual.advance(5)
    replies = cycle([Reply(500), Reply()])
    virtual.backend(GREEN).reply = lambda _: next(replies)
    assert terminal.deploy(GREEN) == 4
    assert (terminal.verdicts(), terminal.said("cannot go back")) == (["worse"], True)
    assert (terminal.deploy("--finish"), terminal.addresses()) == (0, [GREEN])


def test_a_version_that_fails_at_one_balancer_is_rolled_back_at_all(tmp_path: Path) -> None:
    with Fleet(tmp_path).machines(file(), ("n1", "n2")) as (first, second):
        second.virtual.traffic(4, 5)
        second.virtual.backend(GREEN).reply = Reply(500)
        first.rate = 0
        first.meanwhile = lambda: [second.virtual.begin() for _ in range(8)]
        assert first.deploy(GREEN, "--cluster") == 1
        assert first.addresses() == second.addresses() == [BLUE]


@pytest.fixture
def without_nohup() -> Iterator[None]:
    """The command leaves an ignored SIGHUP ignored, and the tests may run under `nohup`."""
    before = signal.signal(signal.SIGHUP, lambda *_: None)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.usefixtures("without_nohup")
@pytest.mark.parametrize(("number", "percent"), [(signal.SIGINT, 5), (signal.SIGHUP, 25), (signal.SIGTERM, 100)])
def test_a_signal_restores_weights_and_drains(
    virtual: VirtualDaemon, terminal: Terminal, number: int, percent: int
) -> None:
    virtual.start(file(f"{BLUE}, {GREEN}, {RED}", "strategy: weighted"))
    for name, change in ((BLUE, {"weight": 9}), (GREEN, {"state": "drain"}), (RED, {"state": "drain"})):
        virtual.admin(f"/api/v1/pools/app/backends/{name}", "PATCH", change)
    before = terminal.differs()
    terminal.at(percent, lambda: signal.raise_signal(number))
    assert terminal.deploy(GREEN, *SHORT_STEPS) == 1
    assert terminal.differs() == before
    assert [value for _, value in virtual.samples("balancer_backend_weight")] == [9, 0, 0]
    assert not virtual.backend(RED).requests


@pytest.mark.parametrize("percent", [0, 5, 25, 100])
@pytest.mark.parametrize(("way", "result"), [("--finish", GREEN), ("--undo", BLUE)])
def test_one_command_ends_a_killed_deployment_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, percent: int, way: str, result: str
) -> None:
    def kill() -> None:
        raise KilledError

    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        virtual.backend(GREEN).check_reply = Reply(200 if percent else 503)
        terminal = Terminal(virtual, monkeypatch)
        terminal.at(percent, kill)
        with pytest.raises(KilledError):
            terminal.deploy(GREEN, *SHORT_STEPS)
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        terminal = Terminal(virtual, monkeypatch)
        assert {call.status for call in virtual.traffic(5, 20)} == {200}
        assert len(virtual.backend(GREEN).requests) == percent  # each ticket comes once in 100 requests
        [problem] = virtual.admin("/api/v1/status")["problems"]
        assert f"balancer deploy app {way}" in problem["remedy"]
        assert terminal.deploy(RED) == 1
        assert terminal.deploy(way) == 0
        assert terminal.addresses() == [result]


def test_only_one_of_two_deployments_begins(virtual: VirtualDaemon, terminal: Terminal) -> None:
    async def race() -> list[Any]:
        orders = (json.dumps({"action": "begin", "owner": each, "addresses": [each]}) for each in (GREEN, RED))
        return await asyncio.gather(*(terminal.exchange("POST", PATH, order.encode()) for order in orders))

    virtual.start(file())
    assert [answer.status for answer in virtual.run(race())] == [200, 409]
    virtual.admin(f"/api/v1/pools/app/backends/{BLUE}", "PATCH", {"weight": 3}, error=409)
    virtual.admin(PATH, "POST", {"action": "finish", "owner": GREEN}, error=409)


@pytest.mark.parametrize(
    ("event", "status", "addresses"),
    [("adopt", 4, [BLUE, GREEN]), ("discard", 4, [BLUE]), ("backends", 4, [GREEN]), ("other key", 0, [GREEN])],
)
def test_changes_from_outside(
    virtual: VirtualDaemon, terminal: Terminal, event: str, status: int, addresses: list[str]
) -> None:
    virtual.start(file())
    actions: dict[str, Callable[[], object]] = {
        "adopt": lambda: virtual.admin(PATH, "POST", {"action": "adopt", "owner": "other"}),
        "discard": lambda: virtual.run(virtual.components.reloader.reload(discard_live=True)),
        "backends": lambda: virtual.reload(file(GREEN)),
        "other key": lambda: virtual.reload(file(keys="queue_max: 5")),
    }
    terminal.at(100, actions[event])
    assert terminal.deploy(GREEN, *SHORT_STEPS) == status
    assert terminal.addresses() == addresses
    assert virtual.ask().status == 200


@pytest.mark.parametrize(
    ("backends", "addresses"),
    [
        (GREEN, [GREEN]),
        (f"{{name: green, address: {GREEN}}}", [GREEN]),
        (f"{{name: blue, address: {BLUE}, max_connections: 3}}", [GREEN]),
        (f"{BLUE}, {RED}", [RED, GREEN]),
        (RED, [RED]),
    ],
)
def test_later_edits_of_the_file(
    virtual: VirtualDaemon, terminal: Terminal, backends: str, addresses: list[str]
) -> None:
    virtual.start(file())
    assert terminal.deploy(GREEN) == 0
    virtual.backend(BLUE).crash()
    virtual.reload(file(backends))
    assert terminal.addresses() == addresses
    assert bool(terminal.differs()) == (BLUE in backends)
    assert virtual.ask().status == 200


def test_swapped_weights_in_the_file_go_forth_and_back(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file(f"{BLUE}, {{address: {GREEN}, weight: 0}}"))
    assert terminal.deploy(GREEN) == 0
    assert (terminal.addresses(), virtual.ask().status) == ([GREEN], 200)
    for serving, idle in ((GREEN, BLUE), (BLUE, GREEN)):
        virtual.reload(file(f"{serving}, {{address: {idle}, weight: 0}}"))
        assert [each["address"] for each in terminal.pool()["backends"] if each["weight"]] == [serving]
        assert virtual.ask().status == 200


def test_it_waits_for_sessions_and_requests(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file(keys="sticky: cookie"))
    virtual.backend(BLUE).reply = Reply(after=20)
    slow = virtual.begin()
    assert terminal.deploy(GREEN, "--drain-timeout", "5") == 3
    assert terminal.said("and sessions")
    assert terminal.said("balancer deploy app --finish --admin unix:/virtual")
    assert terminal.deploy("--finish", "--move-sessions") == 0
    assert slow.status == 200


def test_it_waits_for_tunnels_or_ends_them(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(BLUE).reply = HOLD
    upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
    client = virtual.connect()
    client.send(b"GET / HTTP/1.1\r\nHost: a\r\n" + upgrade)
    virtual.backend(BLUE).take().send(b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade)
    assert terminal.deploy(GREEN, "--drain-timeout", "5") == 3
    assert not client.ended
    assert terminal.deploy("--finish", "--end-tunnels", "--drain-timeout", "30") == 0


@pytest.mark.parametrize("keys", ["", "health_check: /up"])
def test_a_version_that_dies_during_the_drain_is_no_success(
    virtual: VirtualDaemon, terminal: Terminal, keys: str
) -> None:
    virtual.start(file(keys=f"sticky: cookie, {keys}"))
    terminal.at(100, virtual.backend(GREEN).crash)
    assert terminal.deploy(GREEN, "--drain-timeout", "20s") == 4
    assert terminal.deploy("--undo") == 0
    assert virtual.ask().status == 200


def test_a_server_of_another_pool_cannot_be_stopped(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(f"pools: {{app: {{backends: [{BLUE}]}}, api: {{backends: [{BLUE}]}}}}")
    assert terminal.deploy(GREEN) == terminal.deploy(GREEN) == 3
    assert terminal.said("still use the old servers: api")
    assert terminal.addresses() == [GREEN]


def test_overlaps_names_and_sockets(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.names.update({"blue.test": ["10.0.0.1"], "green.test": ["10.0.0.2", "10.0.0.3"]})
    virtual.start(file())
    began = virtual.now
    assert terminal.deploy("blue.test:80", GREEN) == 1
    assert terminal.said(f"it is the old server {BLUE}; to keep")
    assert virtual.now - began < 1
    assert terminal.deploy("typo.test:80", "--start-timeout", "1") == 1
    assert terminal.said("has no address")
    for addresses in ([BLUE], [BLUE, "green.test:80"], ["green.test:80"], ["unix:/run/app.sock"]):
        assert terminal.deploy(*addresses, *addresses, *SHORT_STEPS) == 0
        assert terminal.addresses() == addresses
    assert {call.status for call in terminal.calls} == {200}


def test_refusals_and_dry_runs_change_nothing(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file(f"{BLUE}, {{address: {SPARE}, backup: true}}"))
    assert terminal.deploy(GREEN, "--dry-run") == 0
    assert (terminal.events[0]["old"], terminal.events[0]["new"]) == ([BLUE], [GREEN])
    for word in (SPARE, "10.0.0.2:99999", "--undo"):
        assert terminal.deploy(word) == 1
    for steps in ("", "0", "25,5", "101", "x"):
        assert terminal.deploy(GREEN, "--steps", steps) == 2
    assert virtual.events("live.deployment") == []


def test_an_event_stream_gets_30_seconds_and_a_signal_undoes_nothing(
    virtual: VirtualDaemon, terminal: Terminal
) -> None:
    virtual.start(file())
    terminal.rate = 0
    virtual.backend(BLUE).reply = HOLD
    tab = virtual.begin("/events")
    virtual.backend(BLUE).take().send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n")
    terminal.at(100, lambda: signal.raise_signal(signal.SIGTERM))
    assert terminal.deploy(GREEN) == 3
    assert terminal.deploy(GREEN) == 0
    assert tab.seconds == pytest.approx(31, abs=1.5)
    assert [event["event"] for event in terminal.events].count("progress") == 1


def test_sessions_are_awaited_only_if_there_are_any_and_not_for_ever(
    virtual: VirtualDaemon, terminal: Terminal
) -> None:
    virtual.start(file(keys="sticky: {ends_after: 35s}"))
    terminal.rate = 0
    assert terminal.deploy(GREEN) == 0
    assert not terminal.said("sessions")
    cookie = virtual.ask().field("set-cookie").partition(";")[0]
    terminal.meanwhile = lambda: virtual.ask("/poll", f"Cookie: {cookie}")
    began = virtual.now
    assert terminal.deploy("--back", "--keep-sessions") == 0
    assert virtual.now - began == pytest.approx(36, abs=2)
    assert terminal.addresses() == [BLUE]


def test_a_page_is_checked_before_any_visitor_comes(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(GREEN).check_reply = Reply(400)
    assert terminal.deploy(GREEN, "--check", "https://shop.test/cart?a=1", "--start-timeout", "1s") == 1
    assert terminal.said("for https://shop.test/cart?a=1")
    assert not virtual.backend(GREEN).requests
    assert terminal.deploy(RED, "--check", "no url") == 1
    assert terminal.deploy(RED, "--check", "/cart") == 0


def test_several_pools_move_and_go_back_together(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(f"pools: {{app: {{backends: [{BLUE}]}}, api: {{backends: [{BLUE}]}}}}")
    virtual.backend(RED).crash()
    assert terminal.deploy(f"app={GREEN}", f"api={RED}", "--start-timeout", "0", pools="app,api") == 1
    assert terminal.differs() == []
    assert terminal.deploy(GREEN, *SHORT_STEPS, pools="app,api") == 0
    assert terminal.said(f"you can stop {BLUE}")
    assert virtual.backends() == [virtual.backend(GREEN)] * 2
    virtual.backend(GREEN).crash()
    assert terminal.deploy(GREEN, "--start-timeout", "0", pools="app,api") == 1


@pytest.mark.parametrize(("status", "path"), [(404, "/"), (400, "/"), (500, "/pay"), (404, "/pay")])
def test_broken_pages_are_rolled_back(virtual: VirtualDaemon, terminal: Terminal, status: int, path: str) -> None:
    virtual.start(file() + "\nroutes: [{name: pay, match: {path_prefix: /pay}, pool: app}, {name: all, pool: app}]")
    virtual.backend(GREEN).reply = lambda asked: Reply(status if asked.target.startswith(path) else 200)
    terminal.meanwhile = lambda: virtual.ask("/pay")
    assert terminal.deploy(GREEN, "--steps", "50") == 1
    assert terminal.verdicts() == ["worse"]
    assert terminal.said("median time")


def test_an_api_that_answers_each_post_with_404_is_rolled_back(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.backend(GREEN).reply = Reply(404)
    terminal.rate = 0
    terminal.meanwhile = lambda: virtual.ask("/graphql", method="POST")
    assert terminal.deploy(GREEN, "--steps", "50") == 1
    assert terminal.said("rejected with 4xx")


def test_a_pool_that_joins_a_second_run_is_tried_alone(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(f"pools: {{app: {{backends: [{BLUE}]}}, api: {{backends: [{BLUE}]}}}}")
    terminal.at(100, lambda: signal.raise_signal(signal.SIGTERM))
    assert terminal.deploy(GREEN) == 3
    before = terminal.differs()
    virtual.backend(RED).crash()
    assert terminal.deploy(f"app={GREEN}", f"api={RED}", "--start-timeout", "0", pools="app,api") == 1
    assert terminal.differs() == before
    assert terminal.deploy(GREEN, *SHORT_STEPS, pools="app,api") == 0
    assert [event["pool"] for event in terminal.events if "verdict" in event] == ["api"] * 3


def test_stopped_deployed_servers_hold_back_no_file_that_works(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    assert terminal.deploy(GREEN) == 0
    virtual.backend(GREEN).crash()
    virtual.backend(SPARE).crash()
    virtual.reload(file(f"{RED}, {SPARE}"))
    assert terminal.addresses() == [RED, SPARE]


def test_a_scanner_that_comes_in_the_last_step_blames_nobody(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    for address in (BLUE, GREEN):
        virtual.backend(address).reply = lambda asked: Reply(200 if asked.target == "/client" else 404)
    terminal.at(100, lambda: virtual.traffic(100, 1, "/wp-admin"))
    assert terminal.deploy(GREEN, *SHORT_STEPS) == 0


@pytest.mark.full(small="test_a_scanner_that_comes_in_the_last_step_blames_nobody")
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(("rate", "status"), [(0.02, 0), (0.1, 1)])
def test_a_scanner_changes_no_verdict(
    virtual: VirtualDaemon, terminal: Terminal, seed: int, rate: float, status: int
) -> None:
    old, new = failing(0.02, 500, seed), failing(rate, 500, 100 + seed)
    virtual.start(file())
    virtual.backend(BLUE).reply = lambda asked: old(asked) if asked.target == "/client" else Reply(404)
    virtual.backend(GREEN).reply = lambda asked: new(asked) if asked.target == "/client" else Reply(404)
    terminal.meanwhile = lambda: [virtual.begin(path) for path in ("/.env", "/wp-admin")]
    assert terminal.deploy(GREEN, "--steps", "5,25,100") == status


def test_undo_names_the_balancers_that_it_leaves_alone(tmp_path) -> None:
    with Fleet(tmp_path).machines(file(), ("n1", "n2")) as (first, _):
        first.virtual.admin(PATH, "POST", {"action": "begin", "owner": "killed", "addresses": [GREEN]})
        assert first.deploy("--undo", "--local") == 0
        assert first.said("a deployment at n2 would stay")


def test_back_does_not_complete_the_deployment_under_way(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    assert terminal.deploy(GREEN) == 0
    terminal.at(100, lambda: signal.raise_signal(signal.SIGINT))
    assert terminal.deploy(BLUE, "--no-verdict") == 3
    assert terminal.deploy("--back") == 1
    assert terminal.said("balancer deploy app --undo")


def test_undo_can_end_the_streams_of_the_new_version(virtual: VirtualDaemon, terminal: Terminal) -> None:
    virtual.start(file())
    virtual.admin(PATH, "POST", {"action": "begin", "owner": "killed", "addresses": [GREEN]})
    for address, percent in ((BLUE, 0), (GREEN, 100)):
        virtual.admin(PATH, "POST", {"action": "shift", "owner": "killed", "percent": percent})
        virtual.backend(address).reply = HOLD
        virtual.begin("/events")
        virtual.backend(address).take().send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n")
    assert terminal.deploy("--undo", "--end-tunnels") == 0
    virtual.advance(5)
    assert [each["in_flight"] for each in terminal.pool()["backends"]] == [1]
    assert not virtual.admin("/api/v1/pools").get("removed")


def test_live_weights_of_a_deployed_standby(virtual: VirtualDaemon, terminal: Terminal) -> None:
    text = file(f"{BLUE}, {{address: {GREEN}, weight: 0}}")
    virtual.start(text)
    assert terminal.deploy(GREEN) == 0
    for given, weight in ((5, 5), (0, 0), ("file", 1)):
        virtual.admin(f"/api/v1/pools/app/backends/{GREEN}", "PATCH", {"weight": given})
        assert terminal.pool()["backends"][0]["weight"] == weight
        virtual.reload(text)
        assert terminal.pool()["backends"][0]["weight"] == weight
    virtual.reload(text.replace(BLUE, RED))
    assert terminal.differs() == []


def test_the_last_wait_keeps_sessions_after_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(2):
        with virtual_daemon(tmp_path) as virtual:
            virtual.start(file(keys="sticky: cookie"))
            virtual.traffic(1, 3)
            assert Terminal(virtual, monkeypatch).deploy(GREEN, "--drain-timeout", "1") == 3


@pytest.mark.parametrize("restarts", [False, True])
def test_a_deployment_follows_its_renamed_pool_but_goes_to_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    def site(*pools: str) -> str:
        backends = ", ".join(f"{name}: {{backends: [{BLUE}]}}" for name in pools).replace(
            "shop: {", "shop: {was: app, "
        )
        return f"pools: {{{backends}}}\nroutes: [{{name: all, pool: {pools[0]}}}]"

    with ExitStack() as stack:
        virtual = stack.enter_context(virtual_daemon(tmp_path))
        virtual.start(site("app", "other"))
        terminal = Terminal(virtual, monkeypatch)
        assert terminal.deploy(GREEN) == 3  # the old server must keep running for the other pool
        assert terminal.said("other")
        if restarts:
            stack.close()
            virtual = stack.enter_context(virtual_daemon(tmp_path))
        (virtual.start if restarts else virtual.reload)(site("shop", "other"))
        pools = virtual.admin("/api/v1/pools")["pools"]
        addresses = {pool["name"]: [each["address"] for each in pool["backends"]] for pool in pools}
        assert addresses == {"shop": [GREEN], "other": [BLUE]}


def test_a_drain_follows_a_pool_that_is_renamed_at_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        assert Terminal(virtual, monkeypatch).deploy(GREEN, RED) == 0
        virtual.admin(f"/api/v1/pools/app/backends/{GREEN}", "PATCH", {"state": "drain"})
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file().replace("app: {", "shop: {was: app, ") + "\nroutes: [{name: all, pool: shop}]")
        assert [each["drained"] for each in Terminal(virtual, monkeypatch).pool()["backends"]] == [True, False]
