"""Calls of other products' clients: etcd's JSON API, its gRPC API through aetcd, and ZooKeeper's through kazoo."""

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import batched
from threading import Semaphore

import grpc
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub
from kazoo.client import KazooClient

from loadtest.cluster.trio import PATIENCE
from loadtest.daemon.interfaces.site import VALUE, Site, encoded, exchange, expect

_ALL_KEYS = {"key": encoded("keys/"), "range_end": encoded("keys0")}


def json_put(site: Site) -> None:
    with site.connect(site.etcd_port) as connection:
        for n in range(site.size.calls):
            exchange(connection, "POST /v3/kv/put", {"key": encoded(f"json/{n}"), "value": encoded(VALUE)})


def json_get(site: Site) -> None:
    with site.connect(site.etcd_port) as connection:
        for n in range(site.size.calls):
            answer = json.loads(exchange(connection, "POST /v3/kv/range", {"key": encoded(f"keys/{n}")}))
            expect("keys", len(answer["kvs"]), 1)


def json_prefix(site: Site) -> None:
    with site.connect(site.etcd_port) as connection:
        expect("keys", len(json.loads(exchange(connection, "POST /v3/kv/range", _ALL_KEYS))["kvs"]), site.size.keys)


def json_watch(site: Site) -> None:
    request = {"create_request": _ALL_KEYS | {"start_revision": site.first_revision}}
    with site.connect(site.etcd_port) as connection:
        connection.request("POST", "/v3/watch", json.dumps(request))
        with connection.getresponse() as lines:
            _count_events(site, (len(json.loads(line)["result"].get("events", ())) for line in lines))


def _count_events(site: Site, counts: Iterator[int]) -> None:
    total = 0
    for count in counts:
        total += count
        if total >= site.size.keys:
            break
    expect("events", total, site.size.keys)


def _channel(site: Site) -> grpc.Channel:
    return grpc.insecure_channel(f"127.0.0.1:{site.etcd_port}", [("grpc.enable_http_proxy", 0)])


def grpc_put(site: Site) -> None:
    with _channel(site) as channel:
        put = KVStub(channel).Put
        for n in range(site.size.calls):
            put(pb.PutRequest(key=b"grpc/%d" % n, value=VALUE), PATIENCE)


def grpc_get(site: Site) -> None:
    with _channel(site) as channel:
        get = KVStub(channel).Range
        for n in range(site.size.calls):
            expect("keys", get(pb.RangeRequest(key=b"keys/%d" % n), PATIENCE).count, 1)


def grpc_txn(site: Site) -> None:
    with _channel(site) as channel:
        txn = KVStub(channel).Txn
        for batch in batched(range(site.size.keys), 100, strict=False):
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"grpc/%d" % n, value=VALUE)) for n in batch]
            expect("success", txn(pb.TxnRequest(success=puts), PATIENCE).succeeded, True)


def grpc_prefix(site: Site) -> None:
    with _channel(site) as channel:
        answer = KVStub(channel).Range(pb.RangeRequest(key=b"keys/", range_end=b"keys0"), PATIENCE)
        expect("keys", len(answer.kvs), site.size.keys)


def grpc_watch(site: Site) -> None:
    create = pb.WatchCreateRequest(key=b"keys/", range_end=b"keys0", start_revision=site.first_revision)
    with _channel(site) as channel:
        answers = WatchStub(channel).Watch(iter([pb.WatchRequest(create_request=create)]), PATIENCE)
        _count_events(site, (len(answer.events) for answer in answers))


def grpc_lease(site: Site) -> None:
    with _channel(site) as channel:
        leases = LeaseStub(channel)
        for _ in range(site.size.calls):
            lease = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=60), PATIENCE)
            leases.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease.ID), PATIENCE)


@contextmanager
def _kazoo(site: Site) -> Iterator[KazooClient]:
    with closing(KazooClient(f"127.0.0.1:{site.zookeeper_port}")) as client:
        try:
            client.start(PATIENCE)
            yield client
        finally:
            client.stop()


def zookeeper_create(site: Site) -> None:
    with _kazoo(site) as client:
        for _ in range(site.size.calls):
            client.create("/single-", VALUE, sequence=True)


def zookeeper_fill(site: Site) -> None:
    """Create the children of /nodes, unless they exist."""
    with _kazoo(site) as client:
        if client.exists("/nodes"):
            return
        client.create("/nodes")
        for batch in batched(range(site.size.keys), 100, strict=False):
            multi = client.transaction()
            for n in batch:
                multi.create(f"/nodes/{n}", VALUE)
            expect("nodes", multi.commit(), [f"/nodes/{n}" for n in batch])


def zookeeper_read(site: Site) -> None:
    with _kazoo(site) as client:
        reads = [client.get_async(f"/nodes/{name}") for name in client.get_children("/nodes")]
        expect("nodes", sum(read.get(timeout=PATIENCE)[0] == VALUE for read in reads), site.size.keys)


def zookeeper_watch(site: Site) -> None:
    events = Semaphore(0)
    with _kazoo(site) as client:
        for n in range(site.size.calls):
            client.get(f"/nodes/{n}", watch=lambda _: events.release())
            client.set(f"/nodes/{n}", VALUE)
            expect("an event", events.acquire(timeout=PATIENCE), True)
