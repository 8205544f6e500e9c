"""Long answers have the same form as short ones, and other tasks run while a long answer is encoded."""

import asyncio
from itertools import pairwise

import msgspec
import pytest

from balancer.cluster.api import long_answers as limits
from balancer.cluster.api.json import long_answers, methods
from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.api.json.json import Encoder
from balancer.cluster.store.requests import PutRequest
from balancer.cluster.store.responses import (
    DeleteRangeResponse,
    KeyValue,
    LeaseLeasesResponse,
    LeaseStatus,
    LeaseTimeToLiveResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)
from balancer.transport.api.http_server import Request
from tests.support.etcd.etcd_memory_service import MemoryEtcd
from tests.unit.cluster.api.json.test_gateway import ScriptedService, post

HEADER = ResponseHeader(1, 2, 3, 4)


def keys(count: int) -> tuple[KeyValue, ...]:
    return tuple([KeyValue(b"key %d" % number, 2, number + 2, 1, b'"\xff' * 20, number % 2) for number in range(count)])


RANGE = RangeResponse(HEADER, keys(100), more=True, count=200)
DELETION = DeleteRangeResponse(HEADER, 50, keys(50))


@pytest.mark.parametrize(
    "answer",
    [
        RANGE,
        RangeResponse(HEADER, count=5),
        RangeResponse(HEADER, keys(1)),
        RangeResponse(HEADER, keys(limits.KEYS)),
        DELETION,
        LeaseLeasesResponse(HEADER, tuple(LeaseStatus(number) for number in range(1, 40))),
        LeaseLeasesResponse(HEADER),
        LeaseTimeToLiveResponse(HEADER, 7, 5, 9, tuple(kv.key for kv in keys(40))),
        LeaseTimeToLiveResponse(HEADER, TTL=-1),
        PutResponse(HEADER, keys(1)[0]),
        TxnResponse(HEADER),
        TxnResponse(
            HEADER,
            succeeded=True,
            responses=(
                ResponseOp(response_range=RANGE),
                ResponseOp(response_put=PutResponse(HEADER)),
                ResponseOp(),
                ResponseOp(
                    response_txn=TxnResponse(responses=(ResponseOp(response_delete_range=DELETION), ResponseOp()))
                ),
                ResponseOp(response_txn=TxnResponse()),
            ),
        ),
    ],
)
def test_a_long_answer_that_is_made_in_pieces_has_the_same_text(answer: msgspec.Struct) -> None:
    assert b"".join(asyncio.run(long_answers.encode_long(answer))) == Encoder(type(answer)).encode(answer)


@pytest.mark.parametrize(
    "answer",
    [
        RangeResponse(HEADER, keys(1_000)),
        TxnResponse(HEADER, responses=(ResponseOp(response_put=PutResponse(HEADER, keys(1)[0])),) * 128),
    ],
    ids=["range", "puts"],
)
def test_a_long_answer_consists_of_short_pieces(answer: msgspec.Struct) -> None:
    """Copying a large piece would block other tasks."""
    pieces = asyncio.run(long_answers.encode_long(answer))
    assert max(map(len, pieces)) < 200 * limits.KEYS


@pytest.mark.parametrize("more", [0, 1])
def test_an_answer_with_many_small_items_counts_as_long(more: int) -> None:
    """Counting the bytes of a million keys would also take too long."""
    count = limits.ITEMS + more
    assert limits.is_long(LeaseLeasesResponse(HEADER, (LeaseStatus(1),) * count)) == bool(more)
    assert limits.is_long(DeleteRangeResponse(HEADER, count, keys(1) * count))


@pytest.mark.parametrize("path", ["range", "txn"])
def test_other_tasks_run_while_a_long_answer_is_made(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TURN", 0.0)
    found = RangeResponse(HEADER, keys(10_000))
    answer = found if path == "range" else TxnResponse(HEADER, responses=(ResponseOp(response_range=found),))

    async def turns_of_others() -> int:
        gateway = Gateway(ScriptedService(answer))  # type: ignore[arg-type]
        request = Request("POST", f"/v3/kv/{path}", "1.1", {"host": "127.0.0.1"}, b"{}")
        asked = asyncio.ensure_future(gateway(request))
        turns = 0
        while not asked.done():
            await asyncio.sleep(0)
            turns += 1
        assert (await asked).status == 200
        return turns

    assert asyncio.run(turns_of_others()) > 10_000 // limits.KEYS


def test_long_answers_are_made_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each encoding takes a part of every turn of the event loop, so 100 at once would make the turns too long."""
    monkeypatch.setattr(limits, "TURN", 0.0)
    found = RangeResponse(HEADER, keys(3_000))
    answers = [found, TxnResponse(HEADER, responses=(ResponseOp(response_range=found),))] * 2

    async def scenario() -> None:
        gateway = Gateway(ScriptedService(*answers))  # type: ignore[arg-type]
        turn = 0
        ended: list[int] = []

        async def ask(path: str) -> None:
            request = Request("POST", f"/v3/kv/{path}", "1.1", {"host": "127.0.0.1"}, b"{}")
            assert (await gateway(request)).status == 200
            ended.append(turn)

        asked = [asyncio.ensure_future(ask(path)) for path in ("range", "txn") * 2]
        while not all(task.done() for task in asked):
            await asyncio.sleep(0)
            turn += 1
            if turn == 10:
                asked[0].cancel()  # the client has left, so others need not wait for its answer
        assert len(ended) == 3
        assert all(later - earlier > 3_000 // limits.KEYS for earlier, later in pairwise(ended))

    asyncio.run(scenario())


def test_the_memory_of_a_long_answer_is_counted_before_the_next_answer_is_made(monkeypatch: pytest.MonkeyPatch) -> None:
    held: list[int] = []

    async def scenario() -> None:
        async with asyncio.timeout(30), MemoryEtcd() as etcd:
            assert etcd._server is not None
            budget = etcd._server.rules.budget

            async def noted(answer: msgspec.Struct) -> tuple[bytes, ...]:
                held.append(budget.held)
                return await long_answers.encode_long(answer)

            monkeypatch.setattr(methods, "encode_long", noted)
            for number in range(8):
                await etcd.service.put(PutRequest(b"%d" % number, bytes(1024 * 1024)))
            address = etcd.url.removeprefix("http://").split(":")
            writers = [(await asyncio.open_connection(*address, limit=1024))[1] for _ in range(3)]
            for writer in writers:  # the clients ask at the same time, and do not read
                writer.write(post("/v3/kv/range", b'{"key":"AA==","range_end":"AA=="}'))
            while len(held) < 3:
                await asyncio.sleep(0.001)
            for writer in writers:
                writer.transport.abort()

    asyncio.run(scenario())
    size = 8 * 1024 * 1024 * 4 // 3
    assert [each // size for each in held] == [0, 1, 2]
