"""Copies of requests for a second pool (`mirror`)."""

import pytest

from balancer.proxy.upstream import mirror as mirror_module
from tests.support.virtual.backends import HOLD, RESET, SILENT, Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon

ALL = "unsafe_methods: true"
CHUNKED = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"


def config(keys: str = "", route: str = "") -> str:
    return f"""
        routes: [{{name: all, pool: app, mirror: {{pool: next, {keys}}}, {route}}}]
        pools:
          app: {{backends: [10.0.0.1:80]}}
          next: {{backends: [10.0.0.2:80]}}
          login: {{backends: [10.0.0.3:80]}}
    """


def start(virtual: VirtualDaemon, keys: str = "", route: str = "") -> Backend:
    virtual.start(config(keys, route))
    return virtual.backends("next")[0]


def results(virtual: VirtualDaemon) -> dict[str, float]:
    virtual.advance(0.1)
    names = ("answered", "error", "failed", "busy", "too_large", "incomplete")
    counts = {name: virtual.metric("balancer_mirrored_total", result=name) for name in names}
    return {name: count for name, count in counts.items() if count}


def test_the_copy_equals_the_request_for_the_backend(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, route="rewrite: {strip_prefix: /a}, headers: {request: {set: {X-Path: '{path}'}}}")
    mirror.reply = Reply(body=b"of the mirror")
    assert virtual.ask("/a/b?c").body == b"ok"
    assert results(virtual) == {"answered": 1}
    assert mirror.requests[0].raw_head == virtual.backends("app")[0].requests[0].raw_head
    assert virtual.logged(target="/a/b?c")["pool"] == "app"


@pytest.mark.parametrize(("reply", "result"), [(Reply(503), "error"), (RESET, "failed"), (SILENT, "failed")])
def test_a_failing_mirror_costs_the_client_nothing(virtual: VirtualDaemon, reply: Reply, result: str) -> None:
    mirror = start(virtual)
    mirror.reply = reply
    call = virtual.begin("/")
    assert (call.wait().status, call.seconds < 0.1) == (200, True)
    virtual.advance(11)
    assert (results(virtual), len(mirror.requests)) == ({result: 1}, 1)


def test_a_mirror_that_is_down_costs_the_client_nothing(virtual: VirtualDaemon) -> None:
    start(virtual).crash()
    assert {virtual.ask("/").status for _ in range(20)} == {200}
    virtual.advance(11)
    assert results(virtual) == {"failed": 20}


def test_the_bound_for_copies_holds_across_a_reload(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, "max_in_flight: 2")
    mirror.reply = SILENT
    assert {virtual.ask("/").status for _ in range(3)} == {200}
    virtual.reload(config("max_in_flight: 2, timeout: 5s"))
    assert (virtual.ask("/").status, results(virtual)) == (200, {"busy": 2})
    virtual.advance(11)
    mirror.reply = Reply()
    virtual.ask("/")
    assert results(virtual) == {"busy": 2, "failed": 2, "answered": 1}


@pytest.mark.ci
def test_a_mirror_that_reads_nothing_has_a_bound_for_bytes(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, f"{ALL}, max_body: 16MiB", "max_body: 16MiB")
    mirror.reply = HOLD
    body = bytes(mirror_module.BYTES_MAX // 4)
    calls = []
    for _ in range(4):
        calls.append(virtual.begin("/", method="PUT", body=body))
        calls[-1].wait()
    assert ({call.status for call in calls}, results(virtual)) == ({200}, {"busy": 1})


def test_only_the_share_is_copied(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, "share: 25%")
    for _ in range(200):
        virtual.ask("/")
    assert 30 <= len(mirror.requests) <= 70


def test_unsafe_methods_and_websockets_are_not_copied(virtual: VirtualDaemon) -> None:
    mirror = start(virtual)
    for method in ("POST", "PUT", "DELETE", "PATCH"):
        virtual.ask("/", method=method, body=b"text")
    virtual.ask("/", "Connection: upgrade", "Upgrade: websocket")
    assert (results(virtual), mirror.requests) == ({}, [])


def test_only_requests_that_pass_the_login_are_copied(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, ALL, "forward_auth: {pool: login, copy_headers: X-User}")
    [login] = virtual.backends("login")
    login.reply = Reply(403)
    assert virtual.ask("/", method="POST", body=b"text").status == 403
    login.reply = Reply(fields=("X-User: ann",))
    virtual.ask("/", "X-User: eve", method="POST", body=b"text")
    assert results(virtual) == {"answered": 1}
    assert [(each.all("x-user"), each.field("content-length")) for each in mirror.requests] == [(["ann"], "4")]


@pytest.mark.parametrize(("keys", "length"), [(ALL, "5"), (f"{ALL}, body: false", "0")])
def test_a_body_in_parts_is_copied_as_a_whole(virtual: VirtualDaemon, keys: str, length: str) -> None:
    mirror = start(virtual, keys)
    client = virtual.connect()
    client.send(CHUNKED)
    virtual.advance(1)
    client.send("2\r\nde\r\n0\r\n\r\n")
    assert results(virtual) == {"answered": 1}
    assert mirror.requests[0].field("content-length") == length


def test_a_large_or_incomplete_body_is_not_copied(virtual: VirtualDaemon) -> None:
    mirror = start(virtual, f"{ALL}, max_body: 4B")
    assert virtual.ask("/", method="POST", body=b"12345").status == 200
    growing, leaving, silent = (virtual.connect() for _ in range(3))
    for client in (growing, leaving, silent):
        client.send(CHUNKED)
    virtual.advance(1)
    growing.send("2\r\nde\r\n0\r\n\r\n")
    leaving.close()
    assert results(virtual) == {"too_large": 2, "incomplete": 1}
    virtual.advance(10)
    silent.send("0\r\n\r\n")
    assert (results(virtual), mirror.requests) == ({"too_large": 2, "incomplete": 2}, [])
    assert len(virtual.log(status=200)) == 3
