"""Damaged gRPC requests, from seeds. The decoder raises only its own error, and each call ends with a status."""

import asyncio
import socket
import struct
from random import Random
from typing import Any

import hpack
import msgspec
import pytest

from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.grpc.schema import fields_of
from balancer.cluster.api.grpc.server import PACKAGES
from balancer.cluster.api.messages import WatchRequest
from balancer.cluster.api.methods import methods_of
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import RequestOp
from balancer.protocols.http2.session import PREFACE
from tests.support.etcd.etcd_grpc import GrpcMember, RawClient, framed, run
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.running.tiers import scaled

KINDS = {name: each.kind for name, each in methods_of(MemoryService()).items() if name.split("/")[0] in PACKAGES}
VALUES: dict[type, list[Any]] = {
    int: [0, 1, 2, -1, 300, 2**63 - 1, -(2**63)],
    bool: [False, True],
    bytes: [b"", b"\0", b"a", b"b", b"\xff" * 200],
    str: ["", "a", "\0", "ü" * 200],
}
WAITING = ("Lock/Lock", "Election/Campaign", "Auth/AuthEnable")  # they can wait for ever, or lock the others out


def value_of(rng: Random, kind: Any, depth: int = 0) -> Any:
    if not issubclass(kind, msgspec.Struct):
        return rng.choice(VALUES.get(kind) or list(kind))
    fields = [field for field in fields_of(kind) if depth < 6 and rng.random() < 0.6]
    values = {}
    for field in fields[:1] if kind in (RequestOp, WatchRequest) else fields:
        items = [value_of(rng, field.item, depth + 1) for _ in range(rng.randrange(3) if field.repeated else 1)]
        values[field.name] = tuple(items) if field.repeated else items[0]
    return kind(**values)


def damaged(rng: Random, data: bytes) -> bytes:
    for _ in range(rng.randrange(3)):
        at = rng.randrange(len(data) + 1)
        new = rng.choice([b"", rng.randbytes(1), rng.randbytes(8), b"\xff" * 10, data[:at]])
        data = data[:at] + new + data[at + rng.choice([0, 1, 1, len(data)]) :]
    return data


@pytest.mark.parametrize("rounds", [500, pytest.param(scaled(20_000), marks=pytest.mark.full)])
def test_the_decoder_reads_a_message_or_refuses_it(rounds: int) -> None:
    rng, kinds = Random(1), [*KINDS.values(), *[KINDS["KV/Txn"], WatchRequest] * 10]
    codec = Codec(kinds)
    codes = []
    for _ in range(rounds):
        kind = rng.choice(kinds)
        message = value_of(rng, kind)
        data = codec.encode(message)
        assert codec.decode(kind, data) == message
        try:
            read = codec.decode(kind, damaged(rng, data))
        except CoordinationError as error:
            codes.append(error.code)
        else:
            assert codec.decode(kind, codec.encode(read)) == read
    assert set(codes) == {Code.INVALID_ARGUMENT}


@pytest.mark.parametrize(
    "rounds", [pytest.param(600, marks=pytest.mark.ci), pytest.param(10_000, marks=pytest.mark.full)]
)
def test_each_damaged_call_ends_with_a_status(rounds: int) -> None:
    rng, codec = Random(2), Codec(KINDS.values())
    names = [name for name in KINDS if name not in WAITING]

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        codes = set()
        for _ in range(rounds):
            name = rng.choice(names)
            data = codec.encode(value_of(rng, KINDS[name]))
            call = client.begin(f"/{PACKAGES[name.split('/')[0]]}.{name}")
            await call.write(framed(damaged(rng, data)) if rng.random() < 0.8 else damaged(rng, framed(data)), end=True)
            codes.add((await call.end())[0])
        assert {0, 3, 12} <= codes <= {0, *Code}
        assert client.goaway is None

    run(scenario)


def frames_of(rng: Random) -> bytes:
    """Return heads with missing, repeated and invalid fields, with content, trailers and resets in any order."""
    usual = [(b":method", b"POST"), (b":path", b"/etcdserverpb.KV/Put"), (b"content-type", b"application/grpc")]
    names = [b"", b":", b":path", b":method", b":authority", b":scheme", b"content-length", b"priority", b"token", b"A"]
    encoder, frames, stream = hpack.Encoder(), [], 1
    for step in range(30):
        fields = [field for field in usual if rng.random() < 0.9]
        fields += [(rng.choice(names), damaged(rng, b"1\r\nhost: 2")) for _ in range(rng.randrange(3))]
        opens = step == 0 or rng.random() < 0.4
        stream += 2 * opens
        kind = 1 if opens else rng.choice([0, 0, 0, 1, 3])  # HEADERS, DATA or RST_STREAM
        content = encoder.encode(fields) if kind == 1 else damaged(rng, framed(b"\x0a\x01k")) if kind == 0 else bytes(4)
        flags = 4 * (kind == 1) + (rng.random() < 0.1)  # END_HEADERS and END_STREAM
        frames.append(struct.pack(">IBI", len(content) << 8 | kind, flags, stream) + content)
    return b"".join(frames)


@pytest.mark.parametrize(
    "rounds", [pytest.param(50, marks=pytest.mark.ci), pytest.param(scaled(1000), marks=pytest.mark.full)]
)
def test_invalid_heads_harm_no_other_connection(rounds: int) -> None:
    rng = Random(3)

    async def scenario(member: GrpcMember, client: RawClient) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(rounds):
            ours, theirs = socket.socketpair()
            with ours:
                ours.setblocking(False)
                await member.server.attach(theirs)
                await loop.sock_sendall(ours, PREFACE + struct.pack(">IBI", 4, 0, 0) + frames_of(rng))
                await loop.sock_recv(ours, 1)
                assert (await client.call("KV/Put", b"\x0a\x01k")).status == (0, "")

    run(scenario)
