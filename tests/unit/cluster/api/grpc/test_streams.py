"""Watches, keepalives and observers, with the details on which etcd's Go client relies."""

from typing import Any

import pytest
from aetcd.rpc import rpc_pb2 as pb

from balancer.cluster.api import required_leader
from balancer.cluster.api.grpc import streams
from balancer.cluster.api.service import WATCH_DENIED
from balancer.cluster.store import large_deletions, requests, watches
from balancer.cluster.store import requests_of_users as users
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.refusals import COMPACTED, INVALID_TOKEN, NO_LEADER, USER_EMPTY
from balancer.protocols import grpc_health
from tests.support.etcd.etcd_grpc import GrpcMember, RawCall, RawClient, run
from tests.support.running.polling import until

pytestmark = pytest.mark.ci


async def create(call: RawCall, key: bytes = b"k", **fields: Any) -> Any:
    await call.send(pb.WatchRequest(create_request={"key": key, **fields}))
    return await call.next(pb.WatchResponse)


def test_watches_share_a_stream_and_outlive_its_requests() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        call = client.begin("Watch/Watch")
        for asked in ({"key": b"a"}, {"key": b"z", "range_end": b"b"}, {"key": b"k"}):
            await call.send(pb.WatchRequest(create_request=asked))
        await call.send(pb.WatchRequest(cancel_request={}))
        await call.send(pb.WatchRequest(progress_request={}), end=True)
        answers = [await call.next(pb.WatchResponse) for _ in range(5)]
        assert [(each.watch_id, each.created, each.canceled) for each in answers] == [
            *((0, True, False), (-1, True, True), (1, True, False)),
            *((0, False, True), (-1, False, False)),
        ]
        assert all(each.header.member_id for each in answers)
        await member.put(requests.PutRequest(b"k", b"v"))
        assert (await call.next(pb.WatchResponse)).events[0].kv.value == b"v"
        call.cancel()
        await until(lambda: not member.hub.watchers)

    run(scenario)


def test_a_compaction_ends_one_watch() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        for _ in range(3):
            await member.put(requests.PutRequest(b"k"))
        await member.compact(requests.CompactionRequest(4))
        call = client.begin("Watch/Watch")
        await create(call, start_revision=2)
        ended = await call.next(pb.WatchResponse)
        assert (ended.canceled, ended.compact_revision) == (True, 4)
        assert not (await create(call)).canceled
        assert (await client.call("KV/Range", pb.RangeRequest(key=b"k", revision=2))).status == COMPACTED

    run(scenario)


def test_a_large_deletion_is_one_message(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_deletions, "LARGE", 9)
    monkeypatch.setattr(watches, "PART_MAX", 8)
    keys = [b"k%02d" % number for number in range(50)]

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        for key in keys:
            await member.put(requests.PutRequest(key))
        call = client.begin("Watch/Watch")
        await create(call, range_end=b"l")
        await member.delete_range(requests.DeleteRangeRequest(b"k", b"l"))
        assert [event.kv.key for event in (await call.next(pb.WatchResponse)).events] == keys

    run(scenario)


def test_a_paused_watch_holds_one_message_and_misses_nothing() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        call = client.begin("Watch/Watch")
        call.reading = False
        await create(call)
        for _ in range(100):
            await member.put(requests.PutRequest(b"k", b"v" * 50_000))
            assert (await client.call("Maintenance/Status", b"")).status == (0, "")
        assert 0 < member.budget.held < 60_000
        client.wire.increment_flow_control_window(1 << 24, call.number)
        client.flush()
        versions: list[int] = []
        while len(versions) < 100:
            versions += [event.kv.version for event in (await call.next(pb.WatchResponse)).events]
        assert versions == list(range(1, 101))

    run(scenario)


def test_the_interval_of_progress_reports_is_a_setting() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        member.progress_interval = 0.01
        call = client.begin("Watch/Watch")
        await create(call, progress_notify=True)
        assert [(await call.next(pb.WatchResponse)).header.revision for _ in range(3)] == [1, 1, 1]

    run(scenario)


def test_leases_are_renewed_until_the_requests_end() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await member.lease_grant(requests.LeaseGrantRequest(600, 7))
        call = client.begin("Lease/LeaseKeepAlive")
        await call.send(pb.LeaseKeepAliveRequest(ID=7))
        await call.send(pb.LeaseKeepAliveRequest(ID=8), end=True)
        assert [(await call.next(pb.LeaseKeepAliveResponse)).TTL for _ in range(2)] == [600, 0]
        assert await call.end() == (0, "")

    run(scenario)


def test_an_observer_gets_the_leader_of_an_election() -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        call = client.begin("/v3electionpb.Election/Observe")
        await call.send(b"\x0a\x03job", end=True)
        assert (await client.call("/v3electionpb.Election/Campaign", b"\x0a\x03job\x1a\x02me")).status == (0, "")
        assert (await call.next(pb.PutResponse)).prev_kv.value == b"me"  # a LeaderResponse has the same fields

    run(scenario)


def test_streams_end_without_a_required_leader_and_at_a_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(required_leader, "LOOK_EVERY", 0.01)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        required, other = client.begin("Watch/Watch", {"hasleader": "true"}), client.begin("Watch/Watch")
        await create(required)
        await create(other)
        member.leader_known = False
        assert await required.end() == NO_LEADER
        assert other.status is None
        await member.server.close(grace=0)
        assert await other.end() == (14, "etcdserver: server stopped")

    run(scenario)


async def token_of_app(member: GrpcMember) -> str:
    """Enable users, and log in as one without rights."""
    for name in ("root", "app"):
        await member.users.add_user(users.AuthUserAddRequest(name, "secret"), ANYONE)
    for change in (users.AuthUserGrantRoleRequest("root", "root"), users.AuthEnableRequest()):
        await member.users.change(change, ANYONE)
    return (await member.users.authenticate(users.AuthenticateRequest("app", "secret"), ANYONE)).token


@pytest.mark.parametrize("field", ["token", "authorization"])
def test_each_new_watch_needs_its_right_and_a_valid_token(field: str) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        fields = {field: await token_of_app(member)}
        assert (await client.call("Maintenance/Status", b"", fields)).status == (0, "")
        call = client.begin("Watch/Watch", fields)
        denied = await create(call, watch_id=5)
        assert (denied.watch_id, denied.created, denied.canceled, denied.cancel_reason) == (
            -1,
            True,
            True,
            WATCH_DENIED,
        )
        await member.users.set_password(users.AuthUserChangePasswordRequest("app", "new"), Caller("root"))
        reason = (await create(call)).cancel_reason
        assert reason == "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
        assert (await client.call("Maintenance/Status", b"", fields)).status == INVALID_TOKEN

    run(scenario)


def test_a_stranger_gets_nothing_and_keeps_no_stream_open(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await token_of_app(member)
        assert (await create(client.begin("Watch/Watch"))).cancel_reason == WATCH_DENIED
        monkeypatch.setattr(streams, "REFUSED_WITHIN", 0.01)
        for method in ("Watch/Watch", "Lease/LeaseKeepAlive", "/v3electionpb.Election/Observe"):
            assert await client.begin(method).end() == USER_EMPTY
        for service in pb.DESCRIPTOR.services_by_name.values():
            for each in service.methods:
                call = await client.call(f"{service.name}/{each.name}", b"")
                assert call.status != (0, ""), each.name
                assert not call.messages

    monkeypatch.setattr(streams, "REFUSED_WITHIN", 600)
    run(scenario)


@pytest.mark.parametrize(
    ("service", "status", "state"), [("", (0, ""), b"\x08\x01"), ("other", (5, "unknown service"), b"\x08\x03")]
)
def test_the_health_service_needs_no_login(service: str, status: tuple[int, str], state: bytes) -> None:
    async def scenario(member: GrpcMember, client: RawClient) -> None:
        await token_of_app(member)
        check, watch = client.begin(grpc_health.PATH), client.begin("/grpc.health.v1.Health/Watch")
        for call in (check, watch):
            await call.write(grpc_health.request_body(service), end=True)
        assert (await check.end(), list(check.messages)) == (status, [] if service else [state])
        await client.until(lambda: watch.messages)
        await member.server.close(grace=0)
        assert (await watch.end(), list(watch.messages)) == ((14, "etcdserver: server stopped"), [state])

    run(scenario)
