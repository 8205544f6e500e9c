"""Copies of late requests (`hedge`) with a real daemon. The tests play both backends, so they decide each race."""

import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.balancing.hedge_delay import FIRST_TIMES
from balancer.cli import why
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, Talk, eventually, ok, request

TIMEOUT = "4s"  # of routes; both attempts must arrive within this time, also on a busy machine
FAULTS = ("reset", "500", "503", "429")
NOT_FOUND = "HTTP/1.1 404 Not Found\r\n"
FRAMED = {
    "length": (NOT_FOUND + "Content-Length: 4\r\nConnection: close\r\n\r\ngo", "ne"),
    "chunks": (
        NOT_FOUND + "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n2\r\ngo\r\n",
        "2\r\nne\r\n0\r\n\r\n",
    ),
    "close": (NOT_FOUND + "\r\ngo", "ne"),
}
POOLS: dict[str, dict[str, Any]] = {
    "usual": {},
    "won": {},
    "timed": {},
    "adaptive": {"strategy": "adaptive"},
    "learning": {"hedge": "on"},
    "poor": {"retry": {"budget": "0.1%", "budget_min": "off"}},
    "spent": {"retry": {"budget": "0.1%", "budget_min": "off"}},
    "all_fail": {"retry": {"attempts": 2}},
    "adaptive_4xx": {"strategy": "adaptive", "outlier_detection": {"consecutive_failures": 1}},
    "busy": {"retry": {"attempts": 2}},
    "retried_busy": {"retry": {"attempts": 3}},
    "left": {},
    "held_timed": {},
    "broken_off": {},
    **{f"held_{holder}_{case}": {} for holder in (0, 1) for case in (*FAULTS, *FRAMED, "large", "cached")},
    **{f"fails_{failing}_{fault}": {} for failing in (0, 1) for fault in FAULTS},
}
UPGRADE = ("Connection: upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: a2V5")


@dataclass
class Asked:
    """A request that waits at a backend until the test ends its connection."""

    backend: int
    talk: Talk
    message: Message
    done: threading.Event = field(default_factory=threading.Event)

    def answer(self, body: bytes = b"ok", status: str = "200 OK") -> None:
        self.talk.send(ok(body, "Connection: close", status=status))

    def is_cancelled(self) -> bool:
        return self.talk.rest()[0] == b""


class Backends:
    def __init__(self) -> None:
        self.origins = [Origin(), Origin()]
        self.arrived: queue.Queue[Asked] = queue.Queue()
        self.all: list[Asked] = []
        for number, origin in enumerate(self.origins):
            origin.fallback = lambda talk, message, number=number: self._hold(Asked(number, talk, message))
            origin.on("/learning/quick", lambda talk, _: bool(talk.send(ok())))

    def _hold(self, asked: Asked) -> None:
        self.all.append(asked)
        self.arrived.put(asked)
        asked.done.wait(3 * PATIENCE)

    def next(self) -> Asked:
        return self.arrived.get(timeout=PATIENCE)

    def race(self) -> tuple[Asked, Asked]:
        """Wait for a request and its copy."""
        first, copy = sorted((self.next(), self.next()), key=lambda each: each.message.field("x-balancer-attempt"))
        assert (first.message.field("x-balancer-attempt"), copy.message.field("x-balancer-attempt")) == ("", "2")
        assert first.backend != copy.backend
        return first, copy


@pytest.fixture(scope="module")
def played() -> Iterator[Backends]:
    made = Backends()
    yield made
    for origin in made.origins:
        origin.close()


@pytest.fixture(scope="module")
def scene(played: Backends, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    one, two = (f"127.0.0.1:{origin.port}" for origin in played.origins)
    usual = {"backends": [one, two], "hedge": "20ms", "retry": {}, "keepalive": {"idle": "200ms"}}
    pools = {name: usual | keys for name, keys in POOLS.items()}
    pools["backup"] = usual | {"backends": [one, {"address": two, "backup": True}]}
    pools["full"] = usual | {"backends": [{"address": each, "max_connections": 1} for each in (one, two)]}
    routes: list[dict[str, Any]] = [
        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in pools
    ]
    named = {route["name"]: route for route in routes}
    named["held_timed"]["timeout"] = TIMEOUT
    for holder in (0, 1):
        named[f"held_{holder}_cached"]["cache"] = {}
    routes += [
        {"name": "once", "match": {"path_prefix": "/once"}, "pool": "won", "hedge": "off"},
        {"name": "search", "match": {"path_prefix": "/search"}, "pool": "usual", "retry_non_idempotent": True},
        {"name": "limited", "match": {"path_prefix": "/limited"}, "pool": "timed", "timeout": TIMEOUT},
    ]
    listeners = {"plain": {"bind": "127.0.0.1:0"}, "h2": {"bind": "127.0.0.1:0", "http2": True}}
    file = {"workers": 1, "listeners": listeners, "routes": routes, "pools": pools}
    made = Scene(file, tmp_path_factory.mktemp("hedge"))
    yield made
    try:
        made.assert_at_rest()
    finally:
        made.close()


@pytest.fixture
def backends(played: Backends) -> Iterator[Backends]:
    yield played
    for asked in played.all:
        asked.done.set()
    assert played.arrived.empty(), "a backend got a request that the test did not expect"


def hedges(scene: Scene, pool: str, result: str) -> float:
    return scene.metric("balancer_hedges_total", pool=pool, result=result)


def test_the_client_gets_the_response_to_the_copy_and_the_first_attempt_ends(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/won", "X-Request-Id: late-1"))
        first, copy = backends.race()
        copy.answer(b"copy")
        assert client.response().body == b"copy"
        assert first.is_cancelled()
    line = scene.logged(route="won")
    assert (line["attempts"], line["backend"]) == (2, f"127.0.0.1:{backends.origins[copy.backend].port}")
    assert eventually(lambda: hedges(scene, "won", "won") == 1)
    assert scene.metric("balancer_backend_requests_total", pool="won") == 1, "the cancelled attempt is no error"
    assert scene.metric("balancer_retries_total", pool="won") == 0

    def explained() -> str:
        return CliRunner().invoke(why.command, ["--admin", scene.daemon.admin, line["id"]]).output

    assert eventually(lambda: "late, so another backend got a copy" in explained()), explained()
    assert "overtaken" in explained()


@pytest.mark.parametrize("pool", ["usual", "adaptive"])
@pytest.mark.parametrize("winner", [0, 1], ids=["first", "copy"])
def test_the_first_head_wins_although_its_body_is_late(
    scene: Scene, backends: Backends, pool: str, winner: int
) -> None:
    with scene.connect("plain") as client:
        for _ in range(2):  # the second request shows that the client's connection still works
            client.send(request(f"/{pool}"))
            both = backends.race()
            both[winner].talk.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbo")
            assert both[1 - winner].is_cancelled()
            both[winner].talk.send("dy")
            assert client.response().body == b"body"


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("failing", [0, 1], ids=["first", "copy"])
def test_the_client_gets_the_other_response_if_one_attempt_fails(
    scene: Scene, backends: Backends, failing: int, fault: str
) -> None:
    pool = f"fails_{failing}_{fault}"
    with scene.connect("plain") as client:
        client.send(request(f"/{pool}"))
        both = backends.race()
        fail(both[failing], fault)
        assert eventually(lambda: scene.metric("balancer_backend_in_flight", pool=pool) == 1)
        both[1 - failing].answer(b"good")
        assert client.response().body == b"good"
    assert scene.logged(route=pool)["attempts"] == 2


def test_the_client_gets_the_last_failure_if_both_attempts_fail(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/all_fail"))
        first, copy = backends.race()
        copy.answer(b"copy", "503 Busy")
        assert copy.is_cancelled()
        first.answer(b"first", "503 Busy")
        assert client.response().body == b"first"


def wait_for_in_flight(scene: Scene, pool: str, count: int) -> None:
    assert eventually(lambda: scene.metric("balancer_backend_in_flight", pool=pool) == count)


def fail(asked: Asked, fault: str) -> None:
    if fault == "reset":
        asked.talk.reset()
    else:
        asked.answer(b"bad", f"{fault} Bad")


@pytest.mark.parametrize("status", ["302 Found", "403 Forbidden"])
@pytest.mark.parametrize("holder", [0, 1], ids=["first", "copy"])
def test_a_4xx_does_not_win_and_does_not_count_against_its_backend(
    scene: Scene, backends: Backends, holder: int, status: str
) -> None:
    with scene.connect("plain") as client:
        client.send(request("/adaptive_4xx"))
        both = backends.race()  # a failing backend would get no copy
        both[holder].answer(b"used already", "400 Bad Request")
        wait_for_in_flight(scene, "adaptive_4xx", 1)
        both[1 - holder].answer(b"true", status)
        assert client.response().body == b"true"
    assert scene.metric("balancer_backend_ejections_total", pool="adaptive_4xx") == 0


@pytest.mark.parametrize("case", [*FAULTS, "cached"])
@pytest.mark.parametrize("holder", [0, 1], ids=["first", "copy"])
def test_the_client_gets_the_4xx_if_the_other_attempt_fails(
    scene: Scene, backends: Backends, holder: int, case: str
) -> None:
    pool = f"held_{holder}_{case}"
    with scene.connect("plain") as client:
        client.send(request(f"/{pool}"))
        both = backends.race()
        both[holder].talk.send(ok(b"gone", status="404 Not Found"))  # the connection may be reused
        wait_for_in_flight(scene, pool, 1)
        fail(both[1 - holder], "reset" if case == "cached" else case)
        response = client.response()
        assert (response.status, response.body) == (404, b"gone")
        client.send(request("/once"))  # the client's connection still works
        backends.next().answer()
        assert client.response().status == 200
    line = scene.logged(route=pool)
    assert (line["attempts"], line["backend"]) == (2, f"127.0.0.1:{backends.origins[both[holder].backend].port}")


@pytest.mark.parametrize("framing", FRAMED)
@pytest.mark.parametrize("is_complete", [False, True], ids=["first_incomplete", "copy_complete"])
def test_a_held_response_keeps_its_body(scene: Scene, backends: Backends, is_complete: bool, framing: str) -> None:
    holder = int(is_complete)
    pool, (begin, rest) = f"held_{holder}_{framing}", FRAMED[framing]
    with scene.connect("plain") as client:
        client.send(request(f"/{pool}"))
        both = backends.race()
        both[holder].talk.send(begin)
        assert eventually(lambda: scene.metric("balancer_hedges_total", pool=pool) == 1)
        if not is_complete:
            both[1 - holder].talk.reset()
            wait_for_in_flight(scene, pool, 1)
        both[holder].talk.send(rest)
        both[holder].done.set()
        if is_complete:
            wait_for_in_flight(scene, pool, 1)
            both[1 - holder].talk.reset()
        response = client.response()
        assert (response.status, response.body) == (404, b"gone")


@pytest.mark.parametrize("other_fails", [False, True])
def test_a_large_held_response_waits_at_its_backend(scene: Scene, backends: Backends, other_fails: bool) -> None:
    pool, body = f"held_{int(other_fails)}_large", bytes(range(256)) * 4000
    with scene.connect("plain") as client, ThreadPoolExecutor(1) as threads:
        client.send(request(f"/{pool}"))
        first, copy = backends.race()
        threads.submit(copy.answer, body, "404 Not Found")
        assert eventually(lambda: hedges(scene, pool, "lost") == 1)
        assert scene.metric("balancer_backend_in_flight", pool=pool) == 2
        if other_fails:
            first.talk.reset()
        else:
            first.answer(b"good")
        assert client.response().body == (body if other_fails else b"good")
    wait_for_in_flight(scene, pool, 0)


def test_a_held_response_that_breaks_off_does_not_affect_the_other_attempt(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/broken_off"))
        first, copy = backends.race()
        first.talk.send(FRAMED["length"][0])
        first.done.set()
        wait_for_in_flight(scene, "broken_off", 1)
        copy.answer(b"good")
        assert client.response().body == b"good"


def test_a_held_response_ends_when_the_client_leaves(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/left"))
        both = backends.race()
        both[0].talk.send(FRAMED["length"][0])
        assert eventually(lambda: hedges(scene, "left", "won") == 1)
        client.reset()
    assert all(each.is_cancelled() for each in both)


@pytest.mark.parametrize(("pool", "status"), [("busy", 429), ("retried_busy", 200)])
def test_the_client_gets_a_held_429_only_if_no_retry_is_possible(
    scene: Scene, backends: Backends, pool: str, status: int
) -> None:
    with scene.connect("plain") as client:
        client.send(request(f"/{pool}"))
        first, copy = backends.race()
        fail(copy, "429")
        wait_for_in_flight(scene, pool, 1)
        fail(first, "reset")
        if status == 200:
            backends.next().answer()
        assert client.response().status == status


@pytest.mark.ci
def test_the_client_gets_the_4xx_at_the_timeout_of_the_route(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/held_timed"))
        first, copy = backends.race()
        copy.answer(b"gone", "404 Not Found")
        assert client.response().body == b"gone"
        assert first.is_cancelled()


def test_both_attempts_end_when_the_client_leaves(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/usual"))
        both = backends.race()
        client.reset()
    assert all(each.is_cancelled() for each in both)


@pytest.mark.ci
def test_the_timeout_of_the_route_ends_both_attempts(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/limited"))
        both = backends.race()
        assert client.response().status == 504
    assert all(each.is_cancelled() for each in both)


def test_each_stream_of_an_http2_connection_is_hedged_separately(scene: Scene, backends: Backends) -> None:
    with Http2Client.connect(scene.daemon.address("h2")) as client:
        races = [(client.begin(f"/usual/{number}"), backends.race()) for number in range(3)]
        client.reset(races[2][0])
        assert all(each.is_cancelled() for each in races[2][1])
        for winner, (stream, both) in enumerate(races[:2]):
            both[winner].answer(b"%d" % winner)
            assert client.answer(stream).body == b"%d" % winner


def test_a_post_is_copied_with_its_body_if_the_route_allows_it(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        client.send(request("/search", method="POST", body=b"q=1"))
        _, copy = backends.race()
        assert copy.message.body == b"q=1"
        copy.answer()
        assert client.response().status == 200


@pytest.mark.parametrize(
    "sent",
    [
        request("/usual", method="POST", body=b"x"),
        request("/usual", method="PUT", body=b"x"),
        request("/usual", method="DELETE"),
        request("/usual", *UPGRADE),
        request("/usual", "Authorization: NTLM TlRMTVNTUAABAAAA"),
        request("/search", method="POST", body=b"x" * 70_000),
        request("/once"),
    ],
    ids=["POST", "PUT", "DELETE", "WebSocket", "login", "large body", "hedge off"],
)
def test_a_request_that_is_not_safe_to_send_twice_gets_no_copy(scene: Scene, backends: Backends, sent: bytes) -> None:
    with scene.connect("plain") as client, scene.connect("plain") as later:
        client.send(sent)
        only = backends.next()
        later.send(request("/usual/later"))  # when this request has its copy, the first one is late, too
        assert [each.message.target for each in backends.race()] == ["/usual/later"] * 2
        only.answer()
        assert client.response().status == 200


@pytest.mark.parametrize(("pool", "result"), [("poor", "no_budget"), ("backup", "no_backend")])
def test_no_copy_is_sent_without_a_free_budget_and_another_eligible_backend(
    scene: Scene, backends: Backends, pool: str, result: str
) -> None:
    with scene.connect("plain") as client:
        client.send(request(f"/{pool}"))
        only = backends.next()
        assert eventually(lambda: hedges(scene, pool, result) == 1)
        only.answer()
        assert client.response().status == 200


def test_a_request_that_got_no_copy_does_not_affect_later_requests(scene: Scene, backends: Backends) -> None:
    """Later requests use the same objects. They must not regard the backends of earlier requests as tried."""
    with scene.connect("plain") as client:
        for count in (1, 2, 3):
            client.send(request("/spent"))
            only = backends.next()
            assert eventually(lambda count=count: scene.metric("balancer_hedges_total", pool="spent") == count)
            only.answer()
            assert client.response().status == 200
    assert hedges(scene, "spent", "no_backend") == 0


def test_a_copy_counts_toward_max_connections_until_it_ends(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        for winner in (0, 1, 0):
            client.send(request("/full"))
            both = backends.race()
            assert scene.ask("plain", "/full").status == 503
            both[winner].answer()
            assert client.response().status == 200


def test_hedge_on_copies_requests_only_after_it_has_learned_the_usual_time(scene: Scene, backends: Backends) -> None:
    with scene.connect("plain") as client:
        for _ in range(FIRST_TIMES):
            assert client.send(request("/learning/quick")).response().status == 200
        assert sum(len(origin.seen("/learning/quick")) for origin in backends.origins) == FIRST_TIMES
        client.send(request("/learning/slow"))
        backends.race()[1].answer(b"copy")
        assert client.response().body == b"copy"
