"""Planned sequences with users: how their rights end, and every permitted difference about them at least once.

Steps after which the stores of the two servers differ stand at the end.
"""

from typing import Any

from tests.support.etcd.etcd_planned import data
from tests.support.etcd.etcd_steps import Await, Call, Login, Page, Rev, Step, Wait, Watch
from tests.support.etcd.etcd_user_differences import DENIED_WAITER, FOREIGN
from tests.support.etcd.etcd_users import KEEPER, KEEPER_PASSWORD, ROOT


def _auth(path: str, login: str = "", /, **body: Any) -> Step:
    return Call(f"/v3/auth/{path}", body, login)


def _grant(role: str, right: str, key: bytes, end: bytes = b"", login: str = "") -> Step:
    return _auth("role/grant", login, name=role, perm={"permType": right, "key": data(key), "range_end": data(end)})


def _put(key: bytes, login: str = "", **fields: Any) -> Step:
    return Call("/v3/kv/put", {"key": data(key), **fields}, login)


def _txn(login: str, *operations: Any) -> Step:
    """A transaction that does none of these operations, as its condition is false."""
    never = {"key": data(b"a"), "target": "VERSION", "result": "EQUAL", "version": 77}
    return Call("/v3/kv/txn", {"compare": [never], "success": list(operations)}, login)


_FOUNDED: list[Step] = [
    _auth("user/add", name=ROOT, password="one"),
    _auth("user/grant", user=ROOT, role=ROOT),
    _auth("user/add", name="ann", password="two"),
    _auth("role/add", name="a"),
    _grant("a", "READWRITE", b"a", b"b"),
    _grant("a", "WRITE", b"w"),
    _auth("user/grant", user="ann", role="a"),
    *[Call("/v3/lease/grant", {"TTL": 600, "ID": lease}) for lease in (101, 102)],
    _put(b"a", value=data(b"1"), lease=101),
    _put(b"b", value=data(b"2"), lease=102),
    _put(b"w", value=data(b"3")),
    _auth("enable"),
    Login("keeper", KEEPER, KEEPER_PASSWORD),
    Login("root", ROOT, "one"),
    Login("ann", "ann", "two"),
]
"""The user `ann` may read and write the keys from a to b, and write the key w. The key b has the lease 102."""

STRANGERS: list[Step] = [
    *_FOUNDED,
    Page("GET", "/health"),
    Page("GET", "/version"),
    *[
        Call(path, {"ID": 101} if path.endswith(("timetolive", "keepalive")) else {}, login)
        for path in (
            "/v3/lease/timetolive",
            "/v3/lease/leases",
            "/v3/lease/keepalive",
            "/v3/maintenance/status",
            "/v3/cluster/member/list",
            "/v3/auth/status",
            "/v3/auth/user/list",
            "/v3/election/observe",
            "/v3/election/leader",
        )
        for login in ("", "a log-in that never was")
    ],
    _put(b"a"),
    Watch("of a stranger", ({"create_request": {"key": data(b"a")}},), 1),
    Watch("of an old token", ({"create_request": {"key": data(b"a")}},), 1, "a log-in that never was"),
    Call("/v3/lock/lock", {"name": data(b"a"), "lease": 101}),
    Call("/v3/lease/grant", {"TTL": 600, "ID": 103}),
    Call("/v3/kv/compaction", {"revision": Rev(1)}),
]
"""Calls without a user. etcd serves some of them."""

_FOREIGN_LEASE = {"request_put": {"key": data(b"a"), "lease": 102}}

RIGHTS: list[Step] = [
    *_FOUNDED,
    _put(b"a", "ann", prev_kv=True),
    _put(b"w", "ann", prev_kv=True),
    _put(b"w", "ann"),
    _put(b"a", "ann", lease=102),
    Call("/v3/lease/revoke", {"ID": 102}, "ann"),
    _txn("ann", _FOREIGN_LEASE),
    _txn("ann", {"request_put": {"key": data(b"w"), "prev_kv": True}}),
    _txn("ann", {"request_txn": {"failure": [{"request_range": {"key": data(b"b")}}]}}),
    _txn("ann", {"request_txn": {"success": [{"request_put": {"key": data(b"b")}}]}}),
    Call("/v3/lease/timetolive", {"ID": 102, "keys": True}, "ann"),
    Call("/v3/lease/timetolive", {"ID": 102}, "ann"),
    Call("/v3/lease/keepalive", {"ID": 102}, "ann"),
    Call("/v3/lease/leases", {}, "ann"),
    Call("/v3/auth/user/get", {"name": "ann"}, "ann"),
    Call("/v3/auth/user/get", {"name": "ann"}, "Bearer ann"),
    Call("/v3/auth/user/get", {"name": ROOT}, "ann"),
    Call("/v3/auth/role/get", {"role": "a"}, "ann"),
    Call("/v3/auth/role/get", {"role": ROOT}, "ann"),
    Call("/v3/cluster/member/remove", {"ID": 5}, "ann"),
    Call("/v3/kv/compaction", {"revision": Rev(1)}, "ann"),
    Call("/v3/lock/lock", {"name": data(b"a"), "lease": 102}, "ann"),
]
"""What a user may do with leases, in transactions and about itself."""

LOST: list[Step] = [
    *_FOUNDED,
    Watch("granted", ({"create_request": {"key": data(b"a")}},), 1, "ann"),
    Watch("of root", ({"create_request": {"key": data(b"a")}},), 1, "root"),
    _put(b"a", "root", value=data(b"2")),
    _auth("role/revoke", "root", role="a", key=data(b"a"), range_end=data(b"b")),
    _put(b"a", "ann"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann"),
    _grant("a", "READ", b"a", login="root"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann"),
    _auth("user/changepw", "root", name="ann", password="three"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann"),
    Login("refused", "ann", "two"),
    Login("ann again", "ann", "three"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann again"),
    _auth("user/delete", "root", name="ann"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann again"),
    _auth("user/add", "root", name="ann", password="three"),
    Call("/v3/kv/range", {"key": data(b"a")}, "ann again"),
    _auth("user/delete", "root", name=ROOT),
    _auth("user/revoke", "root", name=ROOT, role=ROOT),
    _auth("role/delete", "root", role=ROOT),
    _auth("disable", "root"),
    Call("/v3/kv/range", {"key": data(b"a")}, "root"),
    Call("/v3/kv/range", {"key": data(b"a")}),
    _auth("enable"),
    Call("/v3/kv/range", {"key": data(b"a")}, "root"),
]
"""Rights, tokens and users end."""

BAD_USERS: list[Step] = [
    *_FOUNDED[:5],
    *[_auth(f"user/{call}", name=name) for call in ("add", "get", "delete", "changepw") for name in ("", "nobody")],
    *[_auth(f"role/{call}", role="nothing", name="") for call in ("add", "get", "delete", "grant", "revoke")],
    _auth("role/grant", name="a"),
    _auth("role/grant", name="a", perm={"permType": "ALL"}),
    _auth("user/add", name=5),
    _auth("user/grant", user="ann", role="nothing"),
    _auth("user/grant", user="ann", role="a"),
    _auth("user/grant", user="ann", role="a"),
    _auth("user/get", name="ann"),
    _auth("status"),
    _auth("user/add", name="without", options={"no_password": True}),
    _auth("user/changepw", name="without", password="one"),
    _auth("authenticate", name="ann", password="two"),
    _auth("enable"),
    _auth("authenticate", name="without", password="one"),
    _auth("authenticate", name="without"),
    _auth("authenticate", name="ann"),
    _auth("authenticate"),
    Login("root", ROOT, "one"),
    _auth("enable", "root"),
    _auth("status", "root"),
    _grant("a", "READ", b"c", b"b", "root"),
    _auth("role/grant", "root", name="a", perm={}),
    _auth("role/grant", "root", name="a", perm={"permType": 7, "key": data(b"a")}),
    _auth("user/add", "root", name=":ann", password="one"),
    _auth("role/add", "root", name="a\nb"),
    _auth("user/add", "root", name="a" * 257, password="one"),
]
"""Mistakes in calls about users."""


BESIDE: list[Step] = [
    *_FOUNDED,
    _auth("role/add", "root", name="b"),
    _grant("a", "READ", b"c", login="root"),
    _grant("b", "READ", b"\0", b"\0", "root"),
    _auth("user/grant", "root", user="ann", role="b"),
    Call("/v3/kv/range", {"key": data(b"x"), "range_end": data(b"a")}, "ann"),
    _auth("user/revoke", "root", name="ann", role="b"),
    Watch("beside", tuple({"create_request": {"key": data(key)}} for key in (b"a", b"b")), 2, "ann"),
    Watch("old", tuple({"create_request": {"key": data(key)}} for key in (b"a", b"b")), 2, "a log-in that never was"),
    Watch("open", ({"create_request": {"key": data(b"a"), "range_end": data(b"\0")}},), 1, "ann"),
    _put(b"a", "root"),
    _put(FOREIGN, "root"),
]
"""A range that ends before it begins, and watches beside others that are refused."""


def _lock(lease: int) -> tuple[str, Any]:
    return "/v3/lock/lock", {"name": data(b"a/l"), "lease": lease}


_HOLDER = data(b"a/l/%x" % 201)

WAITING: list[Step] = [
    *_FOUNDED,
    *[Call("/v3/lease/grant", {"TTL": 600, "ID": lease}, "ann") for lease in (201, 202, DENIED_WAITER)],
    Call(*_lock(201), "root"),
    Wait("in time", *_lock(202), b"a/l/", "ann"),
    Call("/v3/lock/unlock", {"key": _HOLDER}, "root"),
    Await("in time"),
    Wait("too late", *_lock(DENIED_WAITER), b"a/l/", "ann"),
    _auth("role/revoke", "root", role="a", key=data(b"a"), range_end=data(b"b")),
    Call("/v3/lock/unlock", {"key": data(b"a/l/%x" % 202)}, "ann"),
    Call("/v3/lock/unlock", {"key": data(b"a/l/%x" % 202)}, "root"),
    Await("too late"),
    Call("/v3/kv/range", {"key": data(b"a/l"), "range_end": data(b"a/m"), "keys_only": True}, "root"),
]
"""A user waits for a lock, gets it, and loses its rights while it waits once more."""

TWICE: list[Step] = [
    *_FOUNDED,
    _grant("a", "READ", b"a", b"c", login="root"),
    _grant("a", "WRITE", b"a", b"c", login="root"),
    _auth("role/get", "root", role="a"),
    Call("/v3/kv/range", {"key": data(b"b")}, "ann"),
]
"""The right for a range is changed, and another right of the role begins with the same key."""

PLANNED_USERS: dict[str, list[Step]] = {
    "strangers": STRANGERS,
    "rights": RIGHTS,
    "lost-rights": LOST,
    "bad-users": BAD_USERS,
    "rights-for-one-range": TWICE,
    "waiting-users": WAITING,
    "beside-refused": BESIDE,
}
