"""A client with several servers: which server it asks next, and which requests it repeats."""

import random
from collections.abc import Awaitable, Callable

import pytest

from balancer.client import Coordination
from balancer.client.endpoints import LEARNED_MAX, Endpoints
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError
from balancer.cluster.store.errors import Code
from balancer.transport.api.http_client import ExchangeError
from tests.support.cluster.coordination_fake import CUT, SILENCE, FakeGateway, Reply, ok, refused, stream
from tests.support.running.virtual_loop import loop_time, run_without_stalls

PATH = "/v3/kv/put"
NOWHERE = "http://127.0.0.1:1"  # no program listens there

type Scenario = Callable[[FakeGateway, FakeGateway, Endpoints], Awaitable[None]]


def with_two(scenario: Scenario, timeout: float = 5.0) -> None:
    async def run() -> None:
        async with FakeGateway() as one, FakeGateway() as two:
            endpoints = of([one.url, two.url], timeout)
            try:
                await scenario(one, two, endpoints)
            finally:
                endpoints.close()

    run_without_stalls(run())


def of(urls: list[str], timeout: float = 5.0) -> Endpoints:
    return Endpoints(urls, timeout=timeout, clock=loop_time, rng=random.Random(1))


NO_LEADER = refused(503, 14, "etcdserver: no leader")


def test_the_member_that_answered_last_is_asked_first() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, NO_LEADER, ok())
        two.on(PATH, ok())
        for _ in range(3):
            await endpoints.ask(PATH, b"{}", repeatable=True)
        assert (len(one.asked), len(two.asked)) == (1, 3)

    with_two(scenario)


@pytest.mark.parametrize(
    "reply", [CUT, NO_LEADER, refused(504, 4, "etcdserver: request timed out"), Reply(502, b"bad")]
)
def test_a_repeatable_request_goes_to_the_next_member(reply: Reply) -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, reply)
        two.on(PATH, ok(x="1"))
        assert await endpoints.ask(PATH, b"{}", repeatable=True, change=True) == b'{"x": "1"}'

    with_two(scenario)


def test_a_silent_member_leaves_time_for_the_next_member() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, SILENCE)
        two.on(PATH, ok(x="1"))
        assert await endpoints.ask(PATH, b"{}", repeatable=True) == b'{"x": "1"}'

    with_two(scenario, timeout=1.0)


@pytest.mark.parametrize(
    "reply",
    [
        CUT,
        SILENCE,
        NO_LEADER,
        refused(504, 4, "etcdserver: request timed out"),
        refused(500, 2, "rafthttp: x"),
        Reply(502, b"bad gateway"),
    ],
)
def test_a_change_with_an_unknown_outcome_is_not_repeated(reply: Reply) -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, reply)
        two.on(PATH, ok())
        with pytest.raises(OutcomeUnknownError, match=r"may or may not have made this change: .*http"):
            await endpoints.ask(PATH, b"{}", repeatable=False, change=True)
        assert not two.asked

    with_two(scenario, timeout=0.3)


@pytest.mark.parametrize("message", ["etcdserver: rpc not supported for learner", "etcdserver: not capable"])
@pytest.mark.parametrize(("status", "code"), [(503, 14), (400, 9)], ids=["up to 3.5", "from 3.6 on"])
def test_a_request_goes_to_the_next_member_if_the_first_has_not_joined_yet(
    status: int, code: int, message: str
) -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, refused(status, code, message))
        two.on(PATH, ok(x="1"))
        assert await endpoints.ask(PATH, b"{}", repeatable=False, change=True) == b'{"x": "1"}'
        endpoints.avoid(endpoints.current)
        async with endpoints.stream(PATH, b"{}") as (server, _):
            assert server.url == two.url
        two.on(PATH, refused(status, code, message))
        with pytest.raises(NotReachedError, match=message):
            await endpoints.ask(PATH, b"{}", repeatable=False, change=True, timeout=0.1)

    with_two(scenario)


def test_a_change_that_was_not_sent_goes_to_the_next_member() -> None:
    async def run() -> None:
        async with FakeGateway() as gateway:
            gateway.on(PATH, ok(x="1"))
            endpoints = of([NOWHERE, gateway.url])
            assert await endpoints.ask(PATH, b"{}", repeatable=False, change=True) == b'{"x": "1"}'
            endpoints.close()

    run_without_stalls(run())


def test_a_refused_request_is_not_sent_to_another_member() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, refused(404, 5, "etcdserver: requested lease not found"))
        for _ in range(2):
            with pytest.raises(RefusedError, match="lease not found") as caught:
                await endpoints.ask(PATH, b"{}", repeatable=True)
            assert (caught.value.code, caught.value.doubtful) == (Code.NOT_FOUND, False)
        assert not two.asked

    with_two(scenario)


def test_a_refusal_is_marked_as_doubtful_if_an_earlier_answer_was_lost() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, CUT)
        two.on(PATH, refused(412, 9, "etcdserver: lease already exists"))
        with pytest.raises(RefusedError) as caught:
            await endpoints.ask(PATH, b"{}", repeatable=True, change=True)
        assert caught.value.doubtful

    with_two(scenario)


def test_a_refused_connection_says_how_to_get_a_cluster() -> None:
    async def run() -> None:
        async with Coordination(NOWHERE, timeout=0.2) as client:
            with pytest.raises(
                NotReachedError, match=r"Connection refused.*`balancer cluster dev`.*BALANCER_ENDPOINTS"
            ):
                await client.get("k")

    run_without_stalls(run())


def test_an_unreachable_cluster_is_an_error_that_names_each_member_and_its_reason() -> None:
    async def run() -> None:
        endpoints = of([NOWHERE, "http://127.0.0.1:2"], timeout=0.2)
        with pytest.raises(
            NotReachedError, match=r"127\.0\.0\.1:1: Connection refused; .*127\.0\.0\.1:2: Connection r"
        ):
            await endpoints.ask(PATH, b"{}", repeatable=False, change=True)
        with pytest.raises(NotReachedError, match="Connection refused"):
            async with endpoints.stream(PATH, b"{}"):
                pass

    run_without_stalls(run())


def test_a_repeated_change_without_an_answer_ends_with_outcome_unknown() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, CUT)
        two.on(PATH, CUT)
        with pytest.raises(OutcomeUnknownError):
            await endpoints.ask(PATH, b"{}", repeatable=True, change=True)
        with pytest.raises(NotReachedError):
            await endpoints.ask(PATH, b"{}", repeatable=True)

    with_two(scenario, timeout=0.2)


def test_the_client_pauses_after_it_has_asked_all_members() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, NO_LEADER)
        two.on(PATH, NO_LEADER)
        with pytest.raises(NotReachedError, match="no leader"):
            await endpoints.ask(PATH, b"{}", repeatable=True)
        assert 4 <= len(one.asked) + len(two.asked) < 30

    with_two(scenario, timeout=0.5)


def test_a_stream_comes_from_the_first_member_that_opens_it() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, NO_LEADER)
        two.on(PATH, stream({"a": 1}))
        async with endpoints.stream(PATH, b"{}") as (server, lines):
            assert server.url == two.url
            assert await lines.next() == b'{"a": 1}'

    with_two(scenario)


def test_a_refused_stream_is_an_error() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, endpoints: Endpoints) -> None:
        one.on(PATH, refused(400, 3, "bad"))
        with pytest.raises(RefusedError, match="bad"):
            async with endpoints.stream(PATH, b"{}"):
                pass
        assert not two.asked

    with_two(scenario)


@pytest.mark.parametrize("urls", [[], [""], ["ftp://a"], ["http://a:1", "a:2"]])
def test_an_invalid_address_is_refused_before_any_request(urls: list[str]) -> None:
    with pytest.raises(NotReachedError, match="http://HOST:PORT"):
        of(urls)


def test_an_address_may_end_in_a_slash() -> None:
    assert of([" http://127.0.0.1:2379/ "]).current.url == "http://127.0.0.1:2379"


# ---- learned servers


def urls(endpoints: Endpoints) -> list[str]:
    return [server.url for server in endpoints.servers]


A, B, C = (f"http://127.0.0.1:{port}" for port in (1, 2, 3))


def test_learned_addresses_are_tried_after_the_configured_addresses() -> None:
    endpoints = of([A])
    endpoints.learn([B, A, f"{B}/", "ftp://a:1", "", "unix:/run/x", "a:1", f" {C} "])
    assert urls(endpoints) == [A, B, C]


def test_newly_learned_addresses_replace_only_addresses_learned_before() -> None:
    endpoints = of([A])
    endpoints.learn([B])
    kept = endpoints.servers[1]
    endpoints.learn([C, B])
    assert urls(endpoints) == [A, C, B]
    assert endpoints.servers[2] is kept
    endpoints.learn([])
    assert urls(endpoints) == [A]


def test_the_number_of_learned_addresses_is_limited() -> None:
    endpoints = of([A])
    endpoints.learn(f"http://127.0.0.1:{port}" for port in range(100, 1000))
    assert len(endpoints.servers) == 1 + LEARNED_MAX


def test_the_preferred_member_stays_preferred_until_it_is_removed() -> None:
    endpoints = of([A])
    endpoints.learn([B, C])
    endpoints.avoid(endpoints.current)
    assert endpoints.current.url == B
    endpoints.learn([C, B])
    assert endpoints.current.url == B
    endpoints.learn([C])
    assert endpoints.current.url == A


def test_a_learned_member_is_asked_when_the_configured_member_is_down() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, _: Endpoints) -> None:
        endpoints = of([NOWHERE])
        endpoints.learn([two.url])
        two.on(PATH, ok(x="1"))
        assert await endpoints.ask(PATH, b"{}", repeatable=False) == b'{"x": "1"}'
        endpoints.close()

    with_two(scenario)


def test_a_stream_from_a_removed_member_continues_until_the_client_is_closed() -> None:
    async def scenario(one: FakeGateway, two: FakeGateway, _: Endpoints) -> None:
        endpoints = of([NOWHERE])
        endpoints.learn([two.url])
        two.on("/v3/other", ok())
        two.on(PATH, stream({"a": 1}))
        await endpoints.ask("/v3/other", b"{}", repeatable=True)  # leaves an idle connection
        async with endpoints.stream(PATH, b"{}") as (server, lines):
            endpoints.learn([])
            assert await lines.next() == b'{"a": 1}'
            assert server.connections == 1
            with pytest.raises(NotReachedError):
                await endpoints.ask("/v3/other", b"{}", repeatable=True, timeout=0.1)
            endpoints.close()
            with pytest.raises(ExchangeError):
                await lines.next()
        assert server.connections == 0

    with_two(scenario)
