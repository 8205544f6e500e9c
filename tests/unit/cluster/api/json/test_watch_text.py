"""The JSON text of responses to watches: all parts of a response together are one object."""

import asyncio
import json

import pytest

from balancer.cluster.api.json import streams
from balancer.cluster.api.json.json import Encoder
from balancer.cluster.api.json.watch_text import WatchText
from balancer.cluster.store import large_deletions, watches
from balancer.cluster.store.requests import DeleteRangeRequest, PutRequest
from balancer.cluster.store.responses import Event, EventType, KeyValue, ResponseHeader, WatchPart, WatchResponse
from tests.support.etcd.etcd_memory_service import MemoryEtcd
from tests.unit.cluster.api.json.test_gateway import chunk_of, post

HEADER = ResponseHeader(1, 2, 3, 4)
EVENTS = tuple([Event(EventType.DELETE, KeyValue(b"key %d" % number, mod_revision=3)) for number in range(6)])


@pytest.mark.parametrize("watch_id", [0, 7])
def test_the_parts_of_a_response_give_the_text_of_the_whole_response(watch_id: int) -> None:
    text = WatchText()
    whole = WatchResponse(HEADER, watch_id, events=EVENTS)
    parts = [
        WatchPart(HEADER, watch_id, events=EVENTS[:2]),
        WatchPart(HEADER, watch_id, events=EVENTS[2:5]),
        WatchResponse(HEADER, watch_id, events=EVENTS[5:]),
    ]
    expected = b'{"result":%b}\n' % Encoder(WatchResponse).encode(whole)
    assert b"".join(map(text.add, parts)) == expected
    assert text.add(whole) == expected


def test_a_watch_may_end_inside_a_response() -> None:
    text = WatchText()
    parts = [
        WatchPart(HEADER, 7, events=EVENTS[:2]),
        WatchResponse(HEADER, 7, canceled=True, compact_revision=9, cancel_reason="why"),
    ]
    found = json.loads(b"".join(map(text.add, parts)))["result"]
    assert len(found.pop("events")) == 2
    del found["header"]
    assert found == {"watch_id": "7", "canceled": True, "compact_revision": "9", "cancel_reason": "why"}


@pytest.mark.parametrize(("chunk_max", "chunks"), [(8 * 1024 * 1024, 1), (1000, 5)])
def test_a_client_gets_a_large_deletion_as_one_object(
    chunk_max: int, chunks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_deletions, "LARGE", 9)
    monkeypatch.setattr(watches, "PART_MAX", 10)
    monkeypatch.setattr(streams, "CHUNK_MAX", chunk_max)

    async def scenario() -> None:
        async with asyncio.timeout(30), MemoryEtcd() as etcd:
            for number in range(100):
                await etcd.service.put(PutRequest(b"k%02d" % number))
            reader, writer = await asyncio.open_connection(*etcd.url.removeprefix("http://").split(":"))
            writer.write(post("/v3/watch", b'{"create_request":{"key":"AA==","range_end":"AA=="}}'))
            await reader.readuntil(b"\r\n\r\n")
            assert b"created" in await chunk_of(reader)
            await etcd.service.delete_range(DeleteRangeRequest(b"k", b"l"))
            received = [await chunk_of(reader)]
            while not received[-1].endswith(b"\n"):
                received.append(await chunk_of(reader))
            found = json.loads(b"".join(received))["result"]
            assert [event["kv"]["mod_revision"] for event in found["events"]] == ["102"] * 100
            assert found.keys() == {"header", "events"}
            assert len(received) == chunks
            await etcd.service.put(PutRequest(b"a"))
            assert json.loads(await chunk_of(reader))["result"]["events"][0]["kv"]["key"] == "YQ=="
            writer.close()

    asyncio.run(scenario())
