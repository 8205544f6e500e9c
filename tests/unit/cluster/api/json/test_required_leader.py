"""Calls and streams with `grpc-metadata-hasleader` fail at a member without a leader. Others are not affected."""

import asyncio
import gc
import json
import weakref
from collections.abc import AsyncIterator
from typing import Any

import pytest

from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.store.requests import CampaignRequest
from balancer.transport.api.http_server import Request, Response
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.running.virtual_loop import run_virtually

NO_LEADER = "etcdserver: no leader"
STREAMS = {
    "/v3/watch": b'{"create_request": {"key": "YQ=="}}',
    "/v3/lease/keepalive": b'{"ID": 1}',
    "/v3/election/observe": b'{"name": "YQ=="}',
}


class Member(MemoryService):
    leader_known = True

    @property
    def has_leader(self) -> bool:
        return self.leader_known


async def open_body(first: bytes) -> AsyncIterator[bytes]:
    yield first
    await asyncio.Event().wait()


async def post(gateway: Gateway, path: str, body: bytes, *, required: bool = True) -> Response:
    headers = {"host": "127.0.0.1"} | ({"grpc-metadata-hasleader": "true"} if required else {})
    stream: Any = open_body(body)
    return await gateway(Request("POST", path, "1.1", headers, body, stream))


@pytest.mark.parametrize(("path", "body"), [*STREAMS.items(), ("/v3/kv/range", b'{"key":"YQ==","serializable":true}')])
def test_a_new_call_is_refused_at_once(path: str, body: bytes) -> None:
    async def scenario() -> None:
        member = Member()
        member.leader_known = False
        answer = await post(Gateway(member), path, body)
        assert isinstance(answer.body, bytes)
        found = json.loads(answer.body)
        assert (answer.status, (found["error"] if path in STREAMS else found)["message"]) == (503, NO_LEADER)

    run_virtually(scenario())


@pytest.mark.parametrize(("path", "body"), STREAMS.items())
def test_a_stream_survives_an_election_but_not_a_lost_majority(path: str, body: bytes) -> None:
    async def scenario() -> None:
        member = Member()
        gateway = Gateway(member)
        await member.campaign(CampaignRequest(b"a"))
        streams: list[Any] = [(await post(gateway, path, body, required=each)).body for each in (True, False)]
        for stream in streams:
            assert "result" in json.loads(await anext(stream))
        required, other = (asyncio.ensure_future(anext(stream)) for stream in streams)
        for known in (False, True, False, True):
            member.leader_known = known
            await asyncio.sleep(1.9)
        assert not required.done()

        member.leader_known = False
        await asyncio.sleep(4)
        assert json.loads(required.result())["error"]["message"] == NO_LEADER
        assert await anext(streams[0], None) is None
        assert not other.done()
        other.cancel()
        await asyncio.wait([other])
        for stream in streams:
            await stream.aclose()
        assert member.hub.watchers == 0

    run_virtually(scenario())


@pytest.mark.parametrize("required", [True, False])
@pytest.mark.parametrize("path", STREAMS)
def test_a_stream_whose_client_leaves_is_freed_without_a_garbage_collection(path: str, required: bool) -> None:
    async def scenario() -> None:
        member = Member()
        await member.campaign(CampaignRequest(b"a"))
        stream: Any = (await post(Gateway(member), path, STREAMS[path], required=required)).body
        await anext(stream)
        reading = asyncio.ensure_future(anext(stream))
        await asyncio.sleep(1)
        tasks = weakref.WeakSet(asyncio.all_tasks() - {asyncio.current_task()})
        reading.cancel()
        await asyncio.wait([reading])
        await stream.aclose()
        del reading, stream
        await asyncio.sleep(1)
        assert not list(tasks)

    gc.disable()
    try:
        run_virtually(scenario())
    finally:
        gc.enable()
