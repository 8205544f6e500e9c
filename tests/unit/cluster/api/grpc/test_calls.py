"""Calls over HTTP/2: invalid ones end only themselves, and no client can make the member hold unlimited memory."""

import asyncio
import socket
import struct

import pytest
from aetcd.rpc import rpc_pb2 as pb

from balancer.cluster.api import required_leader
from balancer.cluster.api.grpc import call as calls
from balancer.cluster.api.grpc import connection
from balancer.cluster.api.messages import TOO_LARGE
from balancer.cluster.store.checks import REQUEST_MAX
from balancer.cluster.store.refusals import ANSWER_TOO_LARGE, EMPTY_KEY, NO_LEADER, TOO_MANY_REQUESTS
from balancer.cluster.store.requests import LeaseGrantRequest, LockRequest, PutRequest, RangeRequest
from balancer.cluster.store.state_machine import StateMachine
from balancer.protocols.http2 import session
from tests.support.etcd.etcd_grpc import GrpcMember, RawClient, framed, run
from tests.support.running.polling import until

pytestmark = pytest.mark.ci

OK = (0, "")
PUT = pb.PutRequest(key=b"k", value=b"v")
GET = pb.RangeRequest(key=b"k")
LARGE = b"v" * 300_000


def prefix(size: int, compressed: int = 0) -> bytes:
    return struct.pack(">BI", compressed, size)


def test_large_values_pass_in_both_directions() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        value = bytes(range(256)) * 6000
        assert (await client.call("KV/Put", pb.PutRequest(key=b"k", value=value))).status == OK
        assert (await (await client.call("KV/Range", GET)).next(pb.RangeResponse)).kvs[0].value == value
        await until(lambda: not member.budget.held)

    run(scenario)


@pytest.mark.parametrize(
    ("method", "data", "end", "code", "text"),
    [
        ("KV/Put", framed(b""), True, *EMPTY_KEY),
        ("KV/Put", framed(b"\xff"), True, 3, "is no PutRequest"),
        ("KV/Put", b"", True, 3, "has no message"),
        ("KV/Put", framed(PUT)[:-1], True, 3, "in the middle of a message"),
        ("KV/Put", prefix(REQUEST_MAX + 1), False, 3, TOO_LARGE),
        ("KV/Put", prefix(2**32 - 1), False, 8, "larger than max"),
        ("KV/Put", prefix(1, compressed=1), False, 12, "compressed"),
        ("Watch/Watch", prefix(70_000), False, 3, TOO_LARGE),
        ("Watch/Watch", framed(b"\xff"), False, 3, "is no WatchRequest"),
        ("Lease/LeaseKeepAlive", framed(b"\xff"), False, 3, "is no LeaseKeepAliveRequest"),
        ("KV/RangeStream", framed(GET), True, 12, "is not served"),
        ("Balancer/Session", framed(b""), True, 12, "is not served"),
        ("Maintenance/Snapshot", framed(b""), True, 12, "balancer cluster snapshot save"),
    ],
)
def test_an_invalid_call_ends_only_itself(method: str, data: bytes, end: bool, code: int, text: str) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        call = client.begin(method)
        await call.write(data, end=end)
        status = await call.end()
        assert status[0] == code
        assert text in status[1]
        assert (await client.call("KV/Put", PUT)).status == OK
        await client.until(lambda: not client.wire.open_outbound_streams)

    run(scenario)


def test_the_authority_may_be_a_url() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        assert (await client.call("KV/Put", PUT, {":authority": "http://127.0.0.1:2379"})).status == OK

    run(scenario)


def test_other_requests_and_large_metadata_are_refused() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        assert (await client.call("KV/Put", PUT, {"content-type": "application/json"})).status == (415, "")
        assert (await client.begin("KV/Put", {"more": "x" * 20_000}).end())[0] == 8
        assert (await client.call("KV/Put", PUT)).status == OK

    run(scenario)


@pytest.mark.parametrize("data", [b"\xff" * 100, b"\0\0\x08\x06\0\0\0\0\0ping1234" * 3000], ids=["garbage", "pings"])
def test_invalid_frames_end_only_their_connection(data: bytes) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        other = await member.connect()
        assert (await client.call("KV/Put", PUT)).status == OK
        client.transport.write(data)
        await client.until(lambda: client.goaway)
        assert "rules of HTTP/2" in member.refusals[0]
        assert (await other.call("KV/Put", PUT)).status == OK

    run(scenario)


def test_a_message_must_arrive_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "BODY_TIMEOUT", 0.01)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        for method in ("KV/Put", "Watch/Watch"):
            call = client.begin(method)
            await call.write(prefix(100))
            assert (await call.end())[0] == 4

    run(scenario)


def test_unfinished_requests_count_in_the_budget() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        member.budget.size_max = 400_000
        first, second = client.begin("KV/Put"), client.begin("KV/Put")
        await first.write(prefix(1_000_000) + LARGE)
        await until(lambda: member.budget.held > len(LARGE))
        await second.write(prefix(1_000_000) + LARGE)
        assert await second.end() == TOO_MANY_REQUESTS
        assert (await client.call("KV/Put", PUT)).status == OK
        first.cancel()
        await until(lambda: not member.budget.held)

    run(scenario)


def test_unread_answers_count_in_the_budget() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        member.budget.size_max = 400_000
        await member.put(PutRequest(b"k", LARGE))
        unread = client.begin("KV/Range")
        unread.reading = False
        await unread.send(GET, end=True)
        await client.until(lambda: len(unread.rest) == 65_535)
        assert (await client.call("KV/Range", GET)).status == TOO_MANY_REQUESTS
        assert (await client.call("KV/Put", pb.PutRequest(key=b"k", prev_kv=True))).status == ANSWER_TOO_LARGE
        assert (await client.call("KV/Range", GET)).status == OK
        unread.cancel()
        await until(lambda: not member.budget.held)

    run(scenario)


@pytest.mark.parametrize("stops", ["credit", "reading"])
def test_a_client_that_does_not_read_loses_its_answer(monkeypatch: pytest.MonkeyPatch, stops: str) -> None:
    monkeypatch.setattr(connection, "SEND_TIMEOUT", 0.02)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await member.put(PutRequest(b"k", LARGE * 5))
        call = client.begin("KV/Range")
        call.reading = False
        if stops == "reading":
            client.wire.increment_flow_control_window(1 << 24, call.number)
            client.transport.pause_reading()
        await call.send(GET, end=True)
        await until(lambda: member.budget.held)
        await until(lambda: not member.budget.held)
        assert not call.messages
        if stops != "reading":
            assert await call.end() == (-1, str(session.INTERNAL_ERROR)), "etcd's Go client gives up after CANCEL"

    run(scenario)


def test_an_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SEND_TIMEOUT", "KEEPALIVE_TIMEOUT", "LINGER"):
        monkeypatch.setattr(connection, name, 0.01)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await until(lambda: client.closed)
        assert (client.goaway, member.refusals) == (0, [])

    run(scenario)


def test_the_number_of_calls_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "CALLS_MAX", 500)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        watches = [client.begin("Watch/Watch") for _ in range(500)]
        assert (await client.call("KV/Put", PUT)).status == TOO_MANY_REQUESTS
        for watch in watches:
            watch.cancel()
        assert (await client.call("KV/Put", PUT)).status == OK, "cancellations are no flood"

    run(scenario)


def test_a_cancelled_call_leaves_the_queue_of_its_lock() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        def claims() -> int:
            return member.machine.range(RangeRequest(b"job/", b"job0")).count

        await member.lease_grant(LeaseGrantRequest(600, 7))
        await member.lock(LockRequest(b"job"))
        call = client.begin("/v3lockpb.Lock/Lock")
        await call.send(b"\x0a\x03job\x10\x07", end=True)
        await until(lambda: claims() == 2)
        call.cancel()
        await until(lambda: claims() == 1)

    run(scenario)


def test_a_call_can_require_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(required_leader, "LOOK_EVERY", 0.01)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        member.leader_known = False
        assert (await client.call("KV/Range", GET, {"hasleader": "true"})).status == NO_LEADER
        assert (await client.call("KV/Range", GET)).status == OK

    run(scenario)


def test_a_call_that_requires_a_leader_waits_for_an_election(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(required_leader, "LOOK_EVERY", 1000.0)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await client.call("KV/Range", GET)  # loads protobuf
        member.leader_known = False
        waiting = client.begin("KV/Range", {"hasleader": "true"})
        await waiting.send(GET, end=True)
        await client.call("KV/Range", GET)
        assert waiting.status is None
        member.leader_known = True
        assert await waiting.end() == OK

    run(scenario)


def test_a_full_store_has_an_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        async def alarms() -> list[int]:
            answer = await (await client.call("Maintenance/Alarm", b"")).next(pb.AlarmResponse)
            return [each.alarm for each in answer.alarms]

        assert await alarms() == []
        monkeypatch.setattr(StateMachine, "full", True)
        assert await alarms() == [pb.NOSPACE]

    run(scenario)


def test_without_libnghttp2_it_is_named_and_json_still_works(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "MISSING", "libnghttp2 was not found")

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        code, text = await client.begin("KV/Put").end()
        assert code == 12
        assert "libnghttp2" in text
        ours, theirs = socket.socketpair()
        await member.server.attach(theirs)
        reader, writer = await asyncio.open_unix_connection(sock=ours)
        writer.write(b'POST /v3/kv/put HTTP/1.0\r\nhost: localhost\r\ncontent-length: 14\r\n\r\n{"key":"aw=="}')
        assert (await reader.read()).startswith(b"HTTP/1.1 200")
        writer.close()

    run(scenario)
