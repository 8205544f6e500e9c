"""The table of features and interfaces. No row needs another one before it."""

import json
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple
from urllib.parse import urlencode

from loadtest.daemon.interfaces import ports
from loadtest.daemon.interfaces.site import Site, expect

type Call = Callable[[Site], object]


class Row(NamedTuple):
    """The time of `prepare` does not count."""

    name: str
    call: Call
    prepare: Call | None = None


def _commands(*lines: str) -> Call:
    return lambda site: [site.run(line.format(site=site)) for line in lines]


def _command(name: str, *lines: str, prepare: Call | None = None) -> Row:
    """Without `lines`, the name is the command line."""
    return Row(f"command: {name}", _commands(*lines or [name]), prepare)


def _admin(name: str, *requests: tuple[str, object]) -> Row:
    """Without `requests`, the name is the path of a GET."""
    requests = requests or ((f"GET {name}", None),)
    return Row(f"admin API: {name}", lambda site: [site.admin(*request) for request in requests])


def _client(client: str, method: str, name: str) -> Row:
    return Row(f"{client} client: {name}", lambda site: site.call_client(f"{client} {method}"))


def _watch(site: Site) -> None:
    with site.started(f"cluster kv watch keys/ --prefix --from {site.first_revision}") as lines:
        expect("events", len(list(islice(lines, site.size.keys))), site.size.keys)


def _block_many(site: Site) -> None:
    for change in ({"for": "1h"}, {"end": True}):
        for n in range(site.size.pools // 10):
            site.admin("POST /api/v1/restrictions", {"kind": "block", "name": f"198.51.100.{n}"} | change)


def _add_backend(site: Site) -> None:
    site.admin("POST /api/v1/pools/app1/backends", {"name": "d", "address": site.backends[3], "cluster": True})
    site.admin("DELETE /api/v1/pools/app1/backends/d")


def _refresh(rows: int) -> Call:
    """The requests of one refresh of the dashboard's page."""

    def call(site: Site) -> None:
        overview = json.loads(site.admin(f"GET /api/v1/overview?sort=problems&limit={rows}"))
        for path in ("cluster", "cluster/balancers", "events?fold=1"):
            site.admin(f"GET /api/v1/{path}")
        for kind in ("listener", "route", "pool", "backend"):
            names = [row["name"] for row in overview[f"{kind}s"]["rows"]]
            site.admin(f"GET /api/v1/history?{urlencode({'kind': kind, 'fine': 1, 'name': names}, doseq=True)}")

    return call


_BACKEND = "PATCH /api/v1/pools/app1/backends/a"
_PUSH = "config push edited.yaml --name site --base any"
_SAVE = "cluster snapshot save backup"
_ALL_POOLS = "--all-pools {site.backends[2]} --cluster"

OF_FILES = [  # these need no daemon
    _command("check", "check whole.yaml"),
    _command("explain --file", "explain http://shop5.test:8080/admin --file whole.yaml"),
    _command("import of nginx", "import nginx.conf"),
    _command("import of HAProxy", "import haproxy.cfg"),
    _command("import of Caddy", "import Caddyfile"),
    _command("import of Traefik", "import traefik.yaml"),
    _command("simulate", "simulate access.log --strategy least_connections"),
    _command("cluster token", "cluster token another.token"),
]
OF_DAEMONS = [
    # The keys come first, because the cluster keeps their history only for some minutes.
    Row("command: cluster kv watch, all keys", _watch),
    _command("cluster kv get, all keys", "cluster kv get keys/ --prefix"),
    _command("cluster kv del, all keys", "cluster kv del old/ --prefix", prepare=lambda site: site.put_keys("old/")),
    _command("cluster lock", "cluster lock job -- true"),
    _command("cluster locks"),
    _command("cluster status"),
    _command("cluster snapshot save", _SAVE),
    _command("cluster snapshot restore", "cluster snapshot restore backup restored.yaml", prepare=_commands(_SAVE)),
    _client("asyncio", "put", "puts"),
    _client("asyncio", "gather", "concurrent puts"),
    _client("asyncio", "get", "gets"),
    _client("asyncio", "lock", "locks"),
    _client("asyncio", "txn", "write all keys"),
    _client("asyncio", "prefix", "read all keys"),
    _client("asyncio", "watch", "watch all keys"),
    _client("blocking", "put", "puts"),
    _client("blocking", "get", "gets"),
    _client("blocking", "lock", "locks"),
    _client("blocking", "prefix", "read all keys"),
    _client("blocking", "watch", "watch all keys"),
    Row("etcd JSON: puts", ports.json_put),
    Row("etcd JSON: gets", ports.json_get),
    Row("etcd JSON: write all keys", lambda site: site.put_keys("json/")),
    Row("etcd JSON: read all keys", ports.json_prefix),
    Row("etcd JSON: watch all keys", ports.json_watch),
    Row("etcd gRPC: puts", ports.grpc_put, prepare=ports.grpc_prefix),  # the first connection loads protobuf
    Row("etcd gRPC: gets", ports.grpc_get),
    Row("etcd gRPC: leases", ports.grpc_lease),
    Row("etcd gRPC: write all keys", ports.grpc_txn),
    Row("etcd gRPC: read all keys", ports.grpc_prefix),
    Row("etcd gRPC: watch all keys", ports.grpc_watch),
    Row("ZooKeeper: creates", ports.zookeeper_create),
    Row("ZooKeeper: write all nodes", ports.zookeeper_fill),
    Row("ZooKeeper: read all nodes", ports.zookeeper_read, prepare=ports.zookeeper_fill),
    Row("ZooKeeper: watched sets", ports.zookeeper_watch, prepare=ports.zookeeper_fill),
    Row("dashboard: a refresh", _refresh(20), prepare=Site.visit),
    Row("dashboard: a refresh with 200 rows", _refresh(200)),
    _admin("/api/v1/status"),
    _admin("/api/v1/pools"),
    _admin("/api/v1/config"),
    _admin("/metrics"),
    _admin("explain", ("POST /api/v1/explain", {"url": "http://shop5.test/admin", "listener": "web"})),
    _admin("weight and back", *((_BACKEND, {"weight": weight, "cluster": True}) for weight in (3, "file"))),
    Row("admin API: add and remove a backend", _add_backend),
    Row("admin API: many blocks, and their ends", _block_many),
    _command("status"),
    _command("status --all"),
    _command("status --cluster"),
    _command("top --once"),
    _command("explain", "explain http://shop5.test/admin --listener web"),
    _command("why"),
    _command("drain and undrain", "drain app2 a --cluster", "undrain app2 a --cluster"),
    _command("drain and undrain --all-pools", f"drain {_ALL_POOLS}", f"undrain {_ALL_POOLS}"),
    _command("block and --end", "block 203.0.113.7 --for 1h", "block 203.0.113.7 --end"),
    _command("maintenance and --end", "maintenance shop3 --for 1h", "maintenance shop3 --end"),
    _command("deploy", "deploy deployed {site.backends[0]} --cluster"),
    _command("history"),
    _command("reload"),
    _command("config push", _PUSH),
    _command("config diff", "config diff site.yaml"),
    _command("config rollback", "config rollback site 1", prepare=_commands(_PUSH)),
    _command("secret put, small", "secret put note note.txt"),
    _command("secret put, address list", "secret put banned banned-2.txt"),
    _command("secret list"),
]
ROWS = OF_FILES + OF_DAEMONS
