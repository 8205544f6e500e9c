"""Who may do what at a real balancer: a row for each call, and a column for each kind of caller."""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import msgspec
import pytest

from balancer.admin.change_requests import BODY_MAX
from balancer.client.tls import Tls
from balancer.cluster.api.grpc import streams
from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.grpc.server import PACKAGES
from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.api.json.json import Decoder
from balancer.cluster.api.json.routes import PATHS
from balancer.cluster.api.messages import LeaseKeepAliveRequest, WatchRequest
from balancer.cluster.store.requests import LeaderRequest
from balancer.credentials.cluster_token import read_token
from balancer.credentials.rights import Right
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.http_client import Response
from tests.support.cluster.programs import Credential, cluster, first_line
from tests.support.cluster.three_balancers import PATIENCE, configuration, merged
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.network.ports import free_ports

COLUMNS = ("local", "program", "root", "revoked", "status", "register", "deploy", "push", "admin", "token")
"""`local` has no credential, and `token` is the admin token. The others are certificates: with the right of that
name, or without one. `revoked` had the right `admin`.

With users enabled, `program` has a role for /app/, `root` has the role root, and `admin` is a user without a role.
"""


def key(text: str, field: str = "key") -> dict[str, str]:
    return {field: b64encode(text.encode()).decode()}


APP, BACKEND, DRAIN, SECRET = map(key, ("/app/a", "/services/a", "/balancer/changes/none/a", "/balancer/sessions"))
LOCK, LEADER, LEASE = key("/app/lock", "name") | {"lease": 1}, {"leader": key("/app/e", "name") | APP}, {"ID": 7}
TURN = key("/app/lock/1", "turn")  # this field turns a transaction into another call

# In each row, the columns without users come first, and then the same columns with users. x means allowed.
EVERYBODY, ADMINS = "xxx.xxxxxx .xx.....x.", "........xx ..x......."
PROGRAMS, REGISTRARS = "xxx.xxxxxx .xx.......", ".....x..xx ..x......."
LOOKING, OPERATORS = "xxx.xxxxxx ..x.......", "x.......xx ..x......."

CLUSTER_CALLS: list[tuple[str, dict[str, Any], str]] = [
    ("KV/Range", APP, PROGRAMS),
    ("KV/Range", BACKEND, LOOKING),
    ("KV/Range", SECRET, ADMINS),
    ("KV/Put", APP, PROGRAMS),
    ("KV/Put", BACKEND, REGISTRARS),
    ("KV/Put", DRAIN, ADMINS),
    ("KV/DeleteRange", APP, PROGRAMS),
    ("KV/DeleteRange", BACKEND, REGISTRARS),
    ("KV/DeleteRange", DRAIN, ADMINS),
    ("KV/Txn", {"success": [{"request_put": APP}]}, PROGRAMS),
    ("KV/Txn", {"failure": [{"request_put": BACKEND}]}, REGISTRARS),
    ("KV/Txn", {"compare": [SECRET]}, ADMINS),
    ("KV/Compact", {"revision": 2**40}, EVERYBODY),
    ("Watch/Watch", {"create_request": APP}, PROGRAMS),
    ("Watch/Watch", {"create_request": SECRET}, ADMINS),
    ("Lease/LeaseGrant", {"TTL": 5}, EVERYBODY),
    ("Lease/LeaseRevoke", {"ID": 1}, EVERYBODY),
    ("Lease/LeaseKeepAlive", {"ID": 1}, EVERYBODY),
    ("Lease/LeaseKeepAlive", LEASE, REGISTRARS),
    ("Lease/LeaseTimeToLive", LEASE, EVERYBODY),
    ("Lease/LeaseLeases", {}, LOOKING),
    ("Lock/Lock", LOCK, PROGRAMS),
    ("Lock/Unlock", APP, PROGRAMS),
    ("Lock/Unlock", BACKEND, REGISTRARS),
    ("Election/Campaign", LOCK, PROGRAMS),
    ("Election/Proclaim", LEADER, PROGRAMS),
    ("Election/Leader", key("/app/e", "name"), PROGRAMS),
    ("Election/Observe", key("/app/led", "name"), PROGRAMS),
    ("Election/Resign", LEADER, PROGRAMS),
    ("Balancer/Turn", {"success": [{"request_put": APP}]} | TURN, PROGRAMS),
    ("Balancer/Turn", {"success": [{"request_put": BACKEND}]} | TURN, REGISTRARS),
    ("Balancer/Session", {}, EVERYBODY),
    ("Balancer/Peers", {}, EVERYBODY),
    ("Balancer/Store", {}, EVERYBODY),
    ("Balancer/TreeSessions", {}, OPERATORS),
    ("Balancer/Snapshot", {}, ADMINS),
    ("Cluster/MemberList", {}, EVERYBODY),
    ("Cluster/MemberAdd", {}, ADMINS),
    ("Cluster/MemberRemove", {"ID": 1}, ADMINS),
    ("Cluster/MemberPromote", {"ID": 1}, ADMINS),
    ("Maintenance/Status", {}, EVERYBODY),
    ("Maintenance/Alarm", {}, EVERYBODY),
    ("Maintenance/Defragment", {}, OPERATORS),
    ("Maintenance/MoveLeader", {"targetID": 1}, OPERATORS),
    ("Auth/Authenticate", {"name": "none"}, "xxx.xxxxxx xxx.xxxxxx"),
    ("Auth/AuthStatus", {}, LOOKING),
    ("Auth/UserGet", {"name": "none"}, LOOKING),
    ("Auth/UserList", {}, LOOKING),
    ("Auth/RoleGet", {"role": "none"}, LOOKING),
    ("Auth/RoleList", {}, LOOKING),
    ("Auth/UserAdd", {"name": "added", "options": {"no_password": True}}, ADMINS),
    ("Auth/UserChangePassword", {"name": "none"}, ADMINS),
    ("Auth/UserDelete", {"name": "none"}, ADMINS),
    ("Auth/UserGrantRole", {"user": "none", "role": "root"}, ADMINS),
    ("Auth/UserRevokeRole", {"name": "none", "role": "root"}, ADMINS),
    ("Auth/RoleAdd", {"name": "added"}, ADMINS),
    ("Auth/RoleDelete", {"role": "none"}, ADMINS),
    ("Auth/RoleGrantPermission", {"name": "none", "perm": APP}, ADMINS),
    ("Auth/RoleRevokePermission", {"role": "none"} | APP, ADMINS),
    ("Auth/AuthEnable", {}, ADMINS),
    ("Auth/AuthDisable", {}, ADMINS),
]
"""The calls of the member. Many name something that does not exist, so that they change nothing if they are allowed."""

# At the admin API, users make no difference. Its address is on loopback here, so `local` may read.
OPEN, READERS, WATCHERS = "xxxxxxxxxx", "x...x.xxxx", "....x.xxxx"
DEPLOYERS, PUSHERS, CONTROL, ONLY_TOKEN = "......x.xx", ".......xxx", "........xx", ".........x"

ADMIN_ROUTES = {
    "GET /livez": OPEN,
    "GET /readyz": OPEN,
    "GET /metrics": READERS,
    "GET /api/v1/status": READERS,
    "GET /api/v1/pools": READERS,
    "GET /api/v1/overview": READERS,
    "GET /api/v1/history": READERS,
    "GET /api/v1/events": READERS,
    "GET /api/v1/cluster": READERS,
    "GET /api/v1/cluster/balancers": READERS,
    "GET /api/v1/upgrade/member": READERS,
    "GET /api/v1/decisions": WATCHERS,
    "GET /api/v1/restrictions": WATCHERS,
    "POST /api/v1/restrictions": DEPLOYERS,
    "POST /api/v1/cache/purge": DEPLOYERS,
    "POST /api/v1/pools/{pool}/backends": DEPLOYERS,
    "PATCH /api/v1/pools/{pool}/backends/{name}": DEPLOYERS,
    "DELETE /api/v1/pools/{pool}/backends/{name}": DEPLOYERS,
    "GET /api/v1/pools/{pool}/deployment": DEPLOYERS,
    "POST /api/v1/pools/{pool}/deployment": DEPLOYERS,
    "GET /api/v1/config": PUSHERS,
    "POST /api/v1/explain": PUSHERS,
    "GET /api/v1/shared-config": PUSHERS,
    "GET /api/v1/shared-config/push": PUSHERS,
    "POST /api/v1/shared-config/push": PUSHERS,
    "DELETE /api/v1/shared-config/push": PUSHERS,
    "GET /api/v1/secrets": PUSHERS,
    "POST /api/v1/secrets": PUSHERS,
    "GET /api/v1/containers": CONTROL,
    "GET /api/v1/requests": CONTROL,
    "GET /api/v1/process": CONTROL,
    "GET /api/v1/cluster/token": CONTROL,
    "GET /api/v1/cluster/revocations": CONTROL,
    "POST /api/v1/cluster/revocations": CONTROL,
    "POST /api/v1/notify/test": CONTROL,
    "POST /api/v1/reload": CONTROL,
    "POST /api/v1/upgrade": CONTROL,
    "POST /api/v1/upgrade/member/stop": CONTROL,
    "POST /api/v1/cluster/moves": CONTROL,
    "GET /api/v1/cluster/credential": ONLY_TOKEN,
}
"""The routes of the admin API. Each change gets a body that it rejects after the check of the caller."""

METHODS = Gateway(MemoryService()).dispatcher.methods
STREAMS = {
    "Watch/Watch": ("/v3/watch", WatchRequest),
    "Lease/LeaseKeepAlive": ("/v3/lease/keepalive", LeaseKeepAliveRequest),
    "Election/Observe": ("/v3/election/observe", LeaderRequest),
}
JSON_PATHS = PATHS | {path: name for name, (path, _) in STREAMS.items()}
JSON_PATHS["/v3/balancer/snapshot"] = "Balancer/Snapshot"


class Caller(NamedTuple):
    credential: Credential | None = None
    token: str = ""


class Site:
    """One balancer with a cluster token and a pool that takes the backends below /services/."""

    def __init__(self, daemon: Daemon, port: int, token_file: Path) -> None:
        self.daemon, self.port = daemon, port
        self.token = read_token(str(token_file)).admin_tokens[0]
        assert wait_until(lambda: "denied" in first_line(port, "/v3/kv/deleterange", BACKEND), PATIENCE), daemon.stderr
        rights = {right.value: right.value for right in Right} | {"program": "", "root": "", "revoked": "admin"}
        self.callers = {
            name: Caller(Credential(daemon, name, daemon.folder / name, may)) for name, may in rights.items()
        }
        self.callers |= {"local": Caller(), "token": Caller(token=self.token)}
        cluster("credentials", daemon.config_path, "--revoke", "revoked")
        self.administer("lease/grant", LEASE | {"TTL": 3600})
        self.administer("kv/put", key("/services/leased") | {"lease": LEASE["ID"]})
        self.administer("kv/put", key("/app/led/1"))
        self._codec = Codec([*streams.KINDS, *(each.kind for name, each in METHODS.items() if has_grpc(name))])
        self.channels = {name: self._channel(caller.credential) for name, caller in self.callers.items()}

    def administer(self, path: str, body: object) -> None:
        answer = first_line(self.port, f"/v3/{path}", body, self.callers["root"].credential, self.token)
        assert "header" in json.loads(answer), answer

    @contextmanager
    def with_users(self) -> Iterator[None]:
        for name in ("root", "program", "admin"):
            self.administer("auth/user/add", {"name": name, "options": {"no_password": True}})
        self.administer("auth/role/add", {"name": "app"})
        keys = key("/app/") | key("/app0", "range_end") | {"permType": "READWRITE"}
        self.administer("auth/role/grant", {"name": "app", "perm": keys})
        for name, role in (("root", "root"), ("program", "app")):
            self.administer("auth/user/grant", {"user": name, "role": role})
        self.administer("auth/enable", {})
        try:
            yield
        finally:
            self.administer("auth/disable", {})
            self.administer("auth/role/delete", {"role": "app"})
            for name in ("root", "program", "admin"):
                self.administer("auth/user/delete", {"name": name})

    def _channel(self, credential: Credential | None) -> grpc.Channel:
        if credential is None:
            return grpc.insecure_channel(f"127.0.0.1:{self.port}")
        files = (Path(each).read_bytes() for each in (credential.ca, credential.key, credential.cert))
        return grpc.secure_channel(f"127.0.0.1:{self.port}", grpc.ssl_channel_credentials(*files))

    def by_grpc(self, name: str, body: object, column: str) -> str:
        kind = STREAMS[name][1] if name in STREAMS else METHODS[name].kind
        message = self._codec.encode(Decoder(kind, frozenset([WatchRequest])).decode(msgspec.json.encode(body)))
        method = self.channels[column].stream_stream(f"/{PACKAGES[name.split('/')[0]]}.{name}")
        token = self.callers[column].token
        call = method(iter([message]), timeout=PATIENCE, metadata=[("authorization", token)] if token else [])
        try:
            return str(next(call))
        except grpc.RpcError as error:
            if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                raise
            return str(error.details())
        finally:
            call.cancel()

    def answers(self, name: str, body: object, column: str) -> Iterator[str]:
        """Yield the answer of each path and protocol that has this call."""
        for path in (path for path, each in JSON_PATHS.items() if each == name.replace("Balancer/Turn", "KV/Txn")):
            yield first_line(self.port, path, body, *self.callers[column])
        if has_grpc(name):
            yield self.by_grpc(name, body, column)

    def ask_admin(self, route: str, column: str) -> Response:
        method, path = route.format(pool="app", name="none").split()
        credential, token = self.callers[column]
        url, tls = self.daemon.admin, None
        if credential is not None:
            url = url.replace("http:", "https:")
            tls = Tls(ca=credential.ca, cert=credential.cert, key=credential.key).context()
        body = b"" if method == "GET" else b"x" * (BODY_MAX + 1)
        with closing(Connection(url, PATIENCE, tls)) as connection:
            return connection.ask(method, path, body, [("authorization", f"Bearer {token}")] if token else [])

    def admin_row(self, route: str) -> str:
        statuses = [self.ask_admin(route, column).status for column in COLUMNS]
        assert max(statuses) < 500
        return "".join("." if status in (401, 403) else "x" for status in statuses)

    def row(self, name: str, body: object, *, has_users: bool) -> str:
        marks = ""
        for column in COLUMNS:
            allowed = set()
            for answer in self.answers(name, body, column):
                assert "Not Found" not in answer
                allowed.add("permission denied" not in answer and "user name is empty" not in answer)
                if has_users and name == "Auth/AuthDisable":
                    self.administer("auth/enable", {})
            marks += "?" if len(allowed) != 1 else ".x"[allowed.pop()]
        return marks


def has_grpc(name: str) -> bool:
    return name.split("/")[0] in PACKAGES


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("rights")
    peer, port = free_ports(2)
    cluster("token", folder / "token")
    more = {
        "workers": 1,
        "pools": {"app": {"backends_from": {"prefix": "/services/"}}},
        "coordination": {"embedded": {"token_file": str(folder / "token")}},
    }
    with Daemon(merged(configuration("n1", {"n1": peer}, port, folder / "data"), more), folder) as daemon:
        made = Site(daemon, port, folder / "token")
        yield made
        for channel in made.channels.values():
            channel.close()


def test_each_call_of_the_cluster_has_a_row() -> None:
    assert {name for name, _, _ in CLUSTER_CALLS} == {*METHODS, *JSON_PATHS.values()}
    assert Gateway(MemoryService())._methods.keys() <= JSON_PATHS.keys()
    assert set(Right) <= set(COLUMNS)


def test_each_caller_has_only_its_calls_of_the_cluster(site: Site) -> None:
    without = [site.row(name, body, has_users=False) for name, body, _ in CLUSTER_CALLS]
    with site.with_users():
        with_users = [site.row(name, body, has_users=True) for name, body, _ in CLUSTER_CALLS]
    found = zip(CLUSTER_CALLS, without, with_users, strict=True)
    assert [(*row, f"{first} {second}") for row, first, second in found if row[2] != f"{first} {second}"] == []


def test_each_route_of_the_admin_api_has_a_row(site: Site) -> None:
    def refusal_of(route: str) -> str:
        return str(json.loads(site.ask_admin(route, "token").body)["error"]["message"])

    paths = refusal_of("GET /unknown").partition("paths are ")[2].split(", ")
    methods = {path: refusal_of(f"PUT {path}").removeprefix("use ").split(" or ") for path in paths}
    assert {f"{method} {path}" for path in paths for method in methods[path] if method != "HEAD"} == ADMIN_ROUTES.keys()


def test_each_caller_has_only_its_routes_of_the_admin_api(site: Site) -> None:
    assert {route: site.admin_row(route) for route in ADMIN_ROUTES} == ADMIN_ROUTES
    with site.with_users():
        assert {route: site.admin_row(route) for route in ADMIN_ROUTES} == ADMIN_ROUTES
