"""What happens to requests at the gates of their route. The gates are scripted, and everything else is real."""

import asyncio
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from balancer.clock import monotonic
from balancer.config import model
from balancer.config.model import HeaderEdits, RouteHeaders
from balancer.errors import (
    BAD_REQUEST,
    BODY_TOO_LARGE,
    CLIENT_DENIED,
    CLIENT_GONE,
    CLIENT_GONE_IN_REQUEST,
    COMPLETED,
    EXCHANGE_TIMEOUT,
    INTERNAL_ERROR,
    Outcome,
    ProtocolError,
)
from balancer.proxy.downstream.downstream import AWAITING_HEAD, Downstream
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.exchange.local_replies import LocalReply
from balancer.proxy.gates.rate_limit_gate import ClientLimit
from balancer.proxy.plans.routes import RoutePlanner
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.routing.edits import RouteEdits
from tests.fuzz.in_memory import Proxy, end_wire, run, wire_of

GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


class OpenGate:
    """Lets every request pass at once."""

    checks_login = False

    def __init__(self) -> None:
        self.asked = 0

    def check(self, exchange: Exchange) -> Any:
        """Count the request."""
        self.asked += 1


class ClosedGate(OpenGate):
    """Refuses every request at once."""

    def check(self, exchange: Exchange) -> Any:
        """Return the refusal."""
        self.asked += 1
        return exchange.refusal(CLIENT_DENIED, b"X-Gate: closed\r\n")


class SlowGate(OpenGate):
    """Lets every request wait until the test calls `decide`."""

    checks_login = True

    def __init__(self) -> None:
        super().__init__()
        self.verdict: asyncio.Future[LocalReply | None] = asyncio.get_running_loop().create_future()
        self.cancelled = False

    def check(self, exchange: Exchange) -> Any:
        """Return the result later."""
        self.asked += 1
        self.exchange = exchange
        return self._wait()

    async def _wait(self) -> LocalReply | None:
        try:
            return await self.verdict
        except asyncio.CancelledError:
            self.cancelled = True
            raise

    async def decide(self, outcome: Outcome | None = None, user: bytes = b"") -> None:
        """Let the request pass, or refuse it. Then wait until the exchange has continued."""
        self.exchange.log_in(user)
        self.verdict.set_result(None if outcome is None else self.exchange.refusal(outcome))
        await turns()


class BrokenGate(OpenGate):
    """Fails with an exception."""

    def error(self) -> Exception:
        """Return a new exception each time, because an exception keeps all objects of its traceback alive."""
        return KeyError("secret")

    def check(self, exchange: Exchange) -> Any:
        """Raise the exception."""
        raise self.error()


class BrokenLaterGate(BrokenGate):
    """Fails with an exception, after the request has begun to wait."""

    def check(self, exchange: Exchange) -> Any:
        """Return an awaitable that raises the exception."""
        return self._fail()

    async def _fail(self) -> None:
        await asyncio.sleep(0)
        raise self.error()


async def turns() -> None:
    """Let the event loop make all calls that are ready."""
    for _ in range(8):
        await asyncio.sleep(0)


class Scene:
    """A client whose requests pass `gates`, and the backend's idle connection."""

    def __init__(self, proxy: Proxy, gates: Sequence[OpenGate], route: model.Route | None = None) -> None:
        self.proxy = proxy
        snapshot = proxy.server.snapshot
        route = route or model.Route(name="gated", action=model.PoolAction(pool="p"))
        listener = snapshot.config.listeners[0]
        self.route = RoutePlanner(listener, snapshot.pools, proxy.server.registry, {}).plan(route, gates=gates)
        table = snapshot.listeners["plain"].table
        snapshot.listeners["plain"].table = type(table)([(model.Match(), self.route)])  # type: ignore[misc]
        self.upstream: Upstream = proxy.idle_upstream()
        self.client: Downstream = proxy.connect("plain")

    @property
    def answer(self) -> bytes:
        """Return what the client received."""
        return bytes(wire_of(self.client).written)

    @property
    def asked(self) -> bytes:
        """Return what the backend received."""
        return bytes(wire_of(self.upstream).written)

    @property
    def outcome(self) -> Outcome:
        """Return how the last exchange ended."""
        assert self.client.exchange is None, "an idle connection has no exchange"
        return self.proxy.server.spare_exchanges[-1].outcome


def test_a_request_that_passes_all_gates_reaches_the_backend_at_once() -> None:
    async def story(proxy: Proxy) -> None:
        gates = [OpenGate(), OpenGate()]
        scene = Scene(proxy, gates)
        scene.client.data_received(GET)
        assert scene.asked.startswith(b"GET /a HTTP/1.1\r\n")
        scene.upstream.data_received(OK)
        assert scene.answer.endswith(b"\r\n\r\nok")
        assert [gate.asked for gate in gates] == [1, 1]

    run(story)


def test_a_refused_request_reaches_neither_later_gates_nor_the_backend() -> None:
    async def story(proxy: Proxy) -> None:
        later = OpenGate()
        scene = Scene(proxy, [ClosedGate(), later])
        scene.client.data_received(GET)
        assert scene.answer.startswith(b"HTTP/1.1 403 ")
        assert b"\r\nX-Gate: closed\r\n" in scene.answer
        assert (scene.asked, later.asked, scene.outcome) == (b"", 0, CLIENT_DENIED)
        assert scene.client.state == AWAITING_HEAD  # the connection stays open

    run(story)


def test_several_gates_can_wait_one_after_the_other() -> None:
    async def story(proxy: Proxy) -> None:
        first, second, last = SlowGate(), SlowGate(), OpenGate()
        scene = Scene(proxy, [first, second, last])
        scene.client.data_received(GET)
        await turns()
        assert (first.asked, second.asked) == (1, 0)
        await first.decide()
        assert (second.asked, last.asked, scene.asked) == (1, 0, b"")
        await second.decide()
        assert (last.asked, scene.asked[:4]) == (1, b"GET ")
        scene.upstream.data_received(OK)
        assert scene.outcome is COMPLETED

    run(story)


@pytest.mark.parametrize("refused_by", ["the waiting gate", "a later gate"])
def test_a_request_can_be_refused_after_it_waited(refused_by: str) -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow, ClosedGate()])
        scene.client.data_received(GET)
        await turns()
        await slow.decide(CLIENT_DENIED if refused_by == "the waiting gate" else None)
        assert scene.answer.startswith(b"HTTP/1.1 403 ")
        assert scene.asked == b""
        assert scene.client.state == AWAITING_HEAD

    run(story)


BODY = b"0123456789"
LENGTH = b"POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n"
CHUNKS = b"POST /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(
    ("head", "parts", "received"),
    [
        (LENGTH, [BODY], BODY),
        (LENGTH, [b"", BODY], BODY),
        (LENGTH, [b"0123", b"456", b"789"], BODY),
        (CHUNKS, [b"a\r\n0123456789\r\n0\r\n\r\n"], b"a\r\n0123456789\r\n0\r\n\r\n"),
        (CHUNKS, [b"4\r\n0123\r\n", b"6\r\n456789\r\n0\r\n\r\n"], b"4\r\n0123\r\n6\r\n456789\r\n0\r\n\r\n"),
        (CHUNKS, [b"", b"4\r\n0123\r\n", b"0\r\n\r\n"], b"4\r\n0123\r\n0\r\n\r\n"),
    ],
)
@pytest.mark.parametrize("pause_after", [1, 2, 9])
def test_a_body_that_arrives_while_a_gate_waits_reaches_the_backend_once(
    head: bytes, parts: list[bytes], received: bytes, pause_after: int
) -> None:
    """`pause_after` says how many of the parts arrive before the gate decides."""

    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(head + parts[0])
        await turns()
        assert scene.client._paused == (len(parts) > 1)
        for part in parts[1:pause_after]:
            scene.client.data_received(part)
        assert scene.asked == b""
        await slow.decide()
        assert not scene.client._paused
        for part in parts[pause_after:]:
            scene.client.data_received(part)
        joined = head == CHUNKS and pause_after > 1 and parts[0].startswith(b"4")  # chunks that wait become one
        assert scene.asked.partition(b"\r\n\r\n")[2] == (b"a\r\n0123456789\r\n0\r\n\r\n" if joined else received)
        scene.upstream.data_received(OK)
        assert scene.answer.endswith(b"\r\n\r\nok")
        assert scene.client.state == AWAITING_HEAD

    run(story)


def test_a_refused_upload_ends_the_connection_after_the_response() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(LENGTH + b"0123")
        await turns()
        await slow.decide(CLIENT_DENIED)
        assert b"\r\nConnection: close\r\n" in scene.answer
        assert wire_of(scene.client).ended
        assert not wire_of(scene.client).paused  # the rest is read and dropped, so that no reset destroys the answer

    run(story)


def test_a_client_that_expects_100_is_asked_for_its_body_only_after_the_gates() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(LENGTH.replace(b"\r\n\r\n", b"\r\nExpect: 100-continue\r\n\r\n"))
        await turns()
        assert scene.answer == b""
        await slow.decide()
        scene.upstream.data_received(b"HTTP/1.1 100 Continue\r\n\r\n")
        assert scene.answer == b"HTTP/1.1 100 Continue\r\n\r\n"
        scene.client.data_received(BODY)
        assert scene.asked.endswith(BODY)
        scene.upstream.data_received(OK)
        assert scene.outcome is COMPLETED

    run(story)


def test_pipelined_requests_wait_while_the_first_request_is_at_a_gate() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(GET + GET.replace(b"/a", b"/b"))
        await turns()
        assert slow.asked == 1
        await slow.decide(CLIENT_DENIED)
        await turns()
        assert slow.asked == 2
        assert scene.answer.count(b"HTTP/1.1 403 ") == 2

    run(story)


def test_a_body_over_the_limit_ends_the_wait_at_a_gate() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        route = model.Route(name="gated", action=model.PoolAction(pool="p"), max_body=5)
        scene = Scene(proxy, [slow], route)
        scene.client.data_received(CHUNKS)
        await turns()
        scene.client.data_received(b"a\r\n0123456789\r\n")
        await turns()
        assert scene.answer.startswith(b"HTTP/1.1 413 ")
        assert slow.cancelled
        assert BODY_TOO_LARGE.status == 413

    run(story)


@pytest.mark.parametrize(("request_", "outcome"), [(GET, CLIENT_GONE), (LENGTH, CLIENT_GONE_IN_REQUEST)])
def test_a_client_that_disconnects_ends_the_wait_at_a_gate(request_: bytes, outcome: Outcome) -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(request_)
        exchange = scene.client.exchange
        assert exchange is not None
        await turns()
        end_wire(scene.client)
        proxy.clients.remove(scene.client)
        await turns()
        assert slow.cancelled
        assert (scene.answer, scene.asked, exchange.outcome) == (b"", b"", outcome)

    run(story)


@pytest.mark.parametrize("gate", [BrokenGate, BrokenLaterGate])
def test_a_request_that_a_gate_cannot_read_is_refused_as_invalid(gate: type[OpenGate]) -> None:
    class Reader(gate):  # type: ignore[misc, valid-type]
        def error(self) -> Exception:
            return ProtocolError(BAD_REQUEST, "the path has a bad escape")

    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy, [Reader()])
        scene.client.data_received(GET)
        await turns()
        assert scene.answer.startswith(b"HTTP/1.1 400 ")
        assert scene.asked == b""

    run(story)


@pytest.mark.parametrize("gate", [BrokenGate, BrokenLaterGate])
def test_a_gate_that_raises_an_error_refuses_the_request(gate: type[OpenGate]) -> None:
    async def story(proxy: Proxy) -> None:
        later = OpenGate()
        scene = Scene(proxy, [gate(), later])
        scene.client.data_received(GET)
        await turns()
        assert scene.answer.startswith(b"HTTP/1.1 500 ")
        assert b"secret" not in scene.answer
        assert (scene.asked, later.asked, scene.outcome) == (b"", 0, INTERNAL_ERROR)

    run(story)


def test_timeout_of_the_route_includes_the_time_at_the_gates() -> None:
    async def story(proxy: Proxy) -> None:
        slow, after = SlowGate(), SlowGate()
        route = model.Route(name="gated", action=model.PoolAction(pool="p"), timeout=5.0)
        scene = Scene(proxy, [slow, after], route)
        scene.client.data_received(GET)
        await turns()
        proxy.server.deadlines.advance(monotonic() + 4.0)
        assert scene.answer == b""
        await slow.decide()
        proxy.server.deadlines.advance(monotonic() + 6.0)
        await turns()
        assert scene.answer.startswith(b"HTTP/1.1 504 ")
        assert after.cancelled
        assert scene.outcome is EXCHANGE_TIMEOUT

    run(story)


def test_timeout_of_the_route_continues_at_the_backend() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        route = model.Route(name="gated", action=model.PoolAction(pool="p"), timeout=5.0)
        scene = Scene(proxy, [slow], route)
        scene.client.data_received(GET)
        await turns()
        await slow.decide()
        assert scene.asked
        proxy.server.deadlines.advance(monotonic() + 6.0)
        assert scene.answer.startswith(b"HTTP/1.1 504 ")

    run(story)


@pytest.mark.parametrize(
    ("head", "parts"),
    [
        (LENGTH, [BODY]),
        (LENGTH, [b"", b"0123", b"456789"]),
        (CHUNKS, [b"a\r\n0123456789\r\n0\r\n\r\n"]),
        (CHUNKS, [b"4\r\n0123\r\n", b"6\r\n456789\r\n", b"0\r\n\r\n"]),
    ],
)
@pytest.mark.parametrize("pause_after", [1, 2, 9])
def test_a_pool_that_needs_complete_bodies_gets_them_after_the_gates(
    head: bytes, parts: list[bytes], pause_after: int
) -> None:
    async def story(proxy: Proxy) -> None:
        pool = proxy.server.snapshot.pools["p"]
        pool.stores_bodies = True
        pool.buffer_max = 1000
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        scene.client.data_received(head + parts[0])
        await turns()
        for part in parts[1:pause_after]:
            scene.client.data_received(part)
        await slow.decide()
        for part in parts[pause_after:]:
            assert scene.asked == b""
            scene.client.data_received(part)
            await turns()
        assert b"\r\nContent-Length: 10\r\n" in scene.asked
        assert scene.asked.endswith(b"\r\n\r\n" + BODY)
        scene.upstream.data_received(OK)
        assert scene.outcome is COMPLETED

    run(story)


def test_gates_also_guard_files(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("secret")

    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow], model.Route(name="gated", action=model.FilesAction(root=str(tmp_path))))
        for count in (1, 2):  # the second time, the file is in memory
            slow.verdict = asyncio.get_running_loop().create_future()
            scene.client.data_received(GET)
            await turns()
            assert scene.answer.count(b"secret") == count - 1
            await slow.decide()
            while scene.client.state != AWAITING_HEAD:
                await asyncio.sleep(0.001)
            assert scene.answer.count(b"secret") == count

    run(story)


def test_gates_also_guard_answers_of_the_balancer_itself() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        action = model.RespondAction(status=200, body="hello {user}")
        scene = Scene(proxy, [slow], model.Route(name="gated", action=action))
        scene.client.data_received(LENGTH + BODY)
        await turns()
        assert scene.answer == b""
        await slow.decide(user=b"ann")
        assert scene.answer.startswith(b"HTTP/1.1 200 ")
        assert scene.client.state == AWAITING_HEAD

    run(story)


def _with_cookie(edits: RouteEdits) -> RouteEdits:
    def apply(lines: bytes) -> bytes:
        return (edits.edit_response(lines) if edits.edit_response else lines) + b"\r\nSet-Cookie: a=b"

    return RouteEdits(edits.edit_request, apply, edits.edit_error)


@pytest.mark.parametrize("cors", [None, model.Cors(origins=("https://a.example",))])
@pytest.mark.parametrize("text", ["x", "{method}"])
def test_header_changes_of_gates_are_added_to_those_of_the_route(cors: model.Cors | None, text: str) -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        headers = RouteHeaders(response=HeaderEdits(set={"X-Route": text}))
        route = model.Route(name="gated", action=model.PoolAction(pool="p"), headers=headers, cors=cors)
        scene = Scene(proxy, [slow], route)
        scene.client.data_received(GET)
        await turns()
        slow.exchange.change_fields(_with_cookie)
        await slow.decide()
        scene.upstream.data_received(OK)
        assert b"\r\nX-Route: " in scene.answer
        assert b"\r\nSet-Cookie: a=b\r\n" in scene.answer
        scene.client.data_received(GET)  # the changes of the last request are forgotten
        await turns()
        scene.upstream.data_received(OK)
        assert scene.answer.count(b"Set-Cookie") == 1

    run(story)


def test_header_changes_of_a_gate_do_not_leak_to_a_route_that_has_only_a_rate_limit() -> None:
    """Such a route does not call its gate for clients that are within the limit."""

    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        plan, registry = proxy.server.snapshot.listeners["plain"], proxy.server.registry
        cors = model.Cors(origins=("https://a.example", "https://b.example"))
        route = model.Route(name="limited", action=model.PoolAction(pool="p"), cors=cors)
        gate = ClientLimit(model.RateLimit(name="each", count=1000, period=1.0, burst=1000, by="{client}"))
        listener, pools = proxy.server.snapshot.config.listeners[0], proxy.server.snapshot.pools
        table = type(plan.table)()
        table.add(model.Match(path="/a"), scene.route)
        table.add(model.Match(), RoutePlanner(listener, pools, registry, {}).plan(route, gates=[gate]))
        plan.table, plan.tables = table, {b"http": table}
        limited = GET.replace(b"/a", b"/b")
        for request in (limited, GET, limited):
            scene.client.data_received(request)
            await turns()
            if request is GET:
                slow.exchange.change_fields(_with_cookie)
                await slow.decide()
            scene.upstream.data_received(OK)
        assert scene.answer.count(b"HTTP/1.1 200 ") == 3
        assert scene.answer.count(b"Set-Cookie") == 1

    run(story)


CLAIMED = b"GET /a HTTP/1.1\r\nHost: a\r\nAuthorization: Basic cm9vdDp4\r\n\r\n"  # the user `root`


@pytest.mark.parametrize(
    ("gate", "name", "expected"),
    [(SlowGate, b"ann", b"ann"), (SlowGate, b"", b""), (OpenGate, b"", b"")],
)
def test_the_user_is_taken_from_the_login_and_not_from_header_fields(
    gate: type[OpenGate], name: bytes, expected: bytes
) -> None:
    async def story(proxy: Proxy) -> None:
        one = gate()
        headers = RouteHeaders(request=HeaderEdits(set={"X-User": "{user}"}))
        scene = Scene(proxy, [one], model.Route(name="gated", action=model.PoolAction(pool="p"), headers=headers))
        scene.client.data_received(CLAIMED)
        await turns()
        if isinstance(one, SlowGate):
            await one.decide(user=name)
        assert (b"\r\nX-User: " + expected + b"\r\n" in scene.asked) == bool(expected)
        assert scene.asked.count(b"X-User") == bool(expected)
        scene.upstream.data_received(OK)

    run(story)


def test_a_request_refused_before_the_gates_does_not_inherit_the_previous_user() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        headers = RouteHeaders(response=HeaderEdits(set={"X-User": "{user}"}))
        route = model.Route(name="gated", action=model.PoolAction(pool="p"), headers=headers, max_body=5)
        scene = Scene(proxy, [slow], route)
        scene.client.data_received(GET)
        await turns()
        await slow.decide(user=b"ann")
        scene.upstream.data_received(OK)
        scene.client.data_received(LENGTH)
        assert re.findall(rb"HTTP/1.1 (\d+)|X-User: (\w+)", scene.answer) == [
            (b"200", b""),
            (b"", b"ann"),
            (b"413", b""),
        ]

    run(story)


def test_preflight_requests_pass_only_gates_that_need_no_login() -> None:
    async def story(proxy: Proxy) -> None:
        gates = [OpenGate(), SlowGate()]
        cors = model.Cors(origins=("https://a.example",))
        scene = Scene(proxy, gates, model.Route(name="gated", action=model.PoolAction(pool="p"), cors=cors))
        assert scene.route.preflight is not None
        assert list(scene.route.preflight.gates) == gates[:1]

    run(story)


def test_the_user_of_the_last_request_does_not_affect_the_next_route() -> None:
    async def story(proxy: Proxy) -> None:
        slow = SlowGate()
        scene = Scene(proxy, [slow])
        plan = proxy.server.snapshot.listeners["plain"]
        registry = proxy.server.registry
        secret = model.Route(name="secret", action=model.RespondAction(status=202))
        table = type(plan.table)()
        table.add(model.Match(path="/a"), scene.route)
        table.add(
            model.Match(values={"{user}": "ann"}),
            RoutePlanner(model.Listener(name="x", bind=()), {}, registry, {}).plan(secret),
        )
        plan.table, plan.tables = table, {b"http": table}
        client = proxy.connect("plain")
        client.data_received(GET)
        await turns()
        await slow.decide(CLIENT_DENIED, user=b"ann")
        slow.verdict = asyncio.get_running_loop().create_future()
        client.data_received(GET)
        await turns()
        await slow.decide(user=b"ann")
        scene.upstream.data_received(OK)
        client.data_received(GET.replace(b"/a", b"/b"))
        assert re.findall(rb"HTTP/1.1 (\d+)", bytes(wire_of(client).written)) == [b"403", b"200", b"404"]

    run(story)
