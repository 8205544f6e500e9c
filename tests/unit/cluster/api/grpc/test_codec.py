"""Our messages are those of etcd, as the descriptors in aetcd describe them."""

import asyncio
from functools import cache
from typing import Any

import msgspec
import pytest
from aetcd.rpc import rpc_pb2 as pb

from balancer.cluster.api.grpc import streams
from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.grpc.long_answers import encode_long
from balancer.cluster.api.grpc.schema import fields_of, message_classes
from balancer.cluster.api.messages import TOO_LARGE, VALUES_MAX, LeaseKeepAliveRequest, WatchRequest
from balancer.cluster.api.methods import methods_of
from balancer.cluster.store import requests, responses
from balancer.cluster.store.errors import CoordinationError
from tests.support.etcd.etcd_memory_service import MemoryService

METHODS = {name: (each.kind, each.answer_kind) for name, each in methods_of(MemoryService()).items()} | {
    "Watch/Watch": (WatchRequest, responses.WatchResponse),
    "Lease/LeaseKeepAlive": (LeaseKeepAliveRequest, responses.LeaseKeepAliveResponse),
}
KINDS = [*(kind for pair in METHODS.values() for kind in pair), *streams.KINDS]
UNSERVED = {"Cluster/MemberUpdate", *(f"Maintenance/{name}" for name in ("Hash", "HashKV", "Snapshot", "Downgrade"))}
IGNORED = {"hashedPassword"}  # only for etcd's own log
INT64, UINT64, INT32, ENUM = 3, 4, 5, 14


@cache
def codec() -> Codec:
    return Codec(KINDS)


def test_all_methods_have_the_fields_of_etcd() -> None:
    classes = message_classes(KINDS)
    seen: set[tuple[type, str]] = set()

    def compare(kind: Any, theirs: Any, *, request: bool) -> None:
        if (kind, theirs.name) in seen:
            return
        seen.add((kind, theirs.name))
        assert {each.name for each in fields_of(kind)} == set(theirs.fields_by_name) - IGNORED, theirs.name
        for field in fields_of(kind):
            ours, other = classes[kind].DESCRIPTOR.fields_by_name[field.name], theirs.fields_by_name[field.name]
            expected = {ENUM: INT32, UINT64: INT64 if request else UINT64}.get(other.type, other.type)
            assert (ours.number, ours.type) == (other.number, expected), field
            repetition = "is_repeated" if hasattr(ours, "is_repeated") else "label"  # protobuf 5 has only `label`
            assert getattr(ours, repetition) == getattr(other, repetition), field
            if other.enum_type is not None:
                assert {each.name: each.value for each in field.item} == {
                    each.name: each.number for each in other.enum_type.values
                }
            if other.message_type is not None:
                compare(field.item, other.message_type, request=request)

    services = pb.DESCRIPTOR.services_by_name.values()
    methods = {f"{service.name}/{method.name}": method for service in services for method in service.methods}
    assert methods.keys() - METHODS.keys() == UNSERVED
    for name in methods.keys() - UNSERVED:
        compare(METHODS[name][0], methods[name].input_type, request=True)
        compare(METHODS[name][1], methods[name].output_type, request=False)


def test_locks_and_elections_have_the_fields_of_etcd() -> None:
    """aetcd lacks these services. The numbers are those of v3lock.proto and v3election.proto."""
    expected = {
        requests.LockRequest: "name lease",
        responses.LockResponse: "header key",
        requests.UnlockRequest: "key",
        requests.CampaignRequest: "name lease value",
        responses.CampaignResponse: "header leader",
        requests.LeaderKey: "name key rev lease",
        requests.LeaderRequest: "name",
        responses.LeaderResponse: "header kv",
        requests.ProclaimRequest: "leader value",
        requests.ResignRequest: "leader",
    }
    for kind, names in expected.items():
        assert [(each.number, each.name) for each in fields_of(kind)] == list(enumerate(names.split(), 1))


def test_an_empty_message_counts_as_present() -> None:
    asked = codec().decode(WatchRequest, pb.WatchRequest(cancel_request={}).SerializeToString())
    assert asked.cancel_request is not None
    assert asked.cancel_request.watch_id == 0
    answer = responses.TxnResponse(responses=(responses.ResponseOp(response_put=responses.PutResponse()),))
    read = pb.TxnResponse.FromString(codec().encode(answer))
    assert read.HasField("header")
    assert read.responses[0].WhichOneof("response") == "response_put"


def nested(depth: int) -> bytes:
    message = inner = pb.TxnRequest()
    for _ in range(depth):
        inner = inner.success.add().request_txn
    inner.SetInParent()
    return bytes(message.SerializeToString())


@pytest.mark.parametrize(
    ("kind", "data", "text"),
    [
        (requests.PutRequest, b"\x0a\x05ab", "is no PutRequest"),
        (requests.RangeRequest, b"\x30\x09", "sort_target: expected one of KEY, VERSION, CREATE, MOD, VALUE, got 9"),
        (requests.MemberAddRequest, b"\x0a\x01\xff", "is no MemberAddRequest"),
        (requests.TxnRequest, b"\x12\x00" * (VALUES_MAX + 1), TOO_LARGE),
        (requests.TxnRequest, nested(60), "nested too deeply"),
    ],
    ids=["cut", "enum", "not UTF-8", "many values", "deep"],
)
def test_an_invalid_message_is_refused(kind: type[msgspec.Struct], data: bytes, text: str) -> None:
    with pytest.raises(CoordinationError, match=text):
        codec().decode(kind, data)


def test_the_pieces_of_a_long_answer_are_one_message() -> None:
    header = responses.ResponseHeader(2**64 - 1, 2, 3, 4)
    keys = tuple(responses.KeyValue(b"k%d" % number, 1, 2, 3, b"v" * number) for number in range(100))
    found = responses.RangeResponse(header, keys, more=True, count=500)
    inner = responses.TxnResponse(responses=(responses.ResponseOp(response_range=found),))
    operations = (
        responses.ResponseOp(response_put=responses.PutResponse(header, keys[9])),
        responses.ResponseOp(response_txn=inner),
        responses.ResponseOp(response_delete_range=responses.DeleteRangeResponse(header, 100, keys)),
    )
    for answer in (
        found,
        responses.TxnResponse(header, True, operations),
        responses.LeaseTimeToLiveResponse(keys=(b"k",) * 99),
    ):
        pieces = asyncio.run(encode_long(codec(), answer))
        read = getattr(pb, type(answer).__name__).FromString
        assert len(pieces) > 5
        assert read(b"".join(pieces)) == read(codec().encode(answer))
