"""An unknown method is served, but gains nothing by being unknown."""

import pytest

from tests.support.virtual.backends import RESET, Reply
from tests.support.virtual.daemon import VirtualDaemon

POOL = "pools: {app: {backends: [10.0.0.1:80, 10.0.0.2:80]}}"
REST = "{name: rest, pool: app}"
GUARDED = "{name: admin, match: {path_prefix: /admin, methods: [GET, POST]}, allow: 10.9.0.0/16, pool: app}, " + REST


def start(virtual: VirtualDaemon, routes: str, listener: str = "") -> None:
    virtual.start(f"listeners: {{web: {{bind: 127.0.0.1:8080, {listener}}}}}\nroutes: [{routes}]\n{POOL}")


@pytest.mark.parametrize("reply", [RESET, Reply(503), Reply(fields=("Cache-Control: max-age=60",))])
def test_it_is_neither_retried_nor_cached(virtual: VirtualDaemon, reply: Reply) -> None:
    start(virtual, "{name: all, pool: app, cache: on}")
    for backend in virtual.backends():
        backend.reply = reply
    assert [virtual.ask(method="LIST").status for _ in range(2)] == [reply.status or 502] * 2
    assert sum(len(backend.requests) for backend in virtual.backends()) == 2


@pytest.mark.parametrize(
    "routes",
    [
        GUARDED,
        "{name: no, match: {path_prefix: /admin, values: {'{method}': POST}}, respond: {status: 403}}, " + REST,
        "{name: most, match: {not: {path_prefix: /admin, methods: POST}}, pool: app}",
    ],
)
def test_it_passes_no_guard_for_other_methods(virtual: VirtualDaemon, routes: str) -> None:
    start(virtual, routes)
    targets = ("/admin", "/admin%2Fx", "/admin\\x", "//x/admin", "/public", "/public%2Fx")
    assert [virtual.ask(target, method="LIST").status for target in targets] == [501] * 4 + [200] * 2
    assert virtual.ask("/public", method="Post").status == 501


@pytest.mark.parametrize(
    ("routes", "listener", "status"),
    [
        (GUARDED, "limits: {extra_methods: LIST}", 200),
        (GUARDED, "ambiguous_path: keep", 501),
        (GUARDED.replace("POST", "LIST"), "", 403),
        ("{name: list, match: {methods: LIST}, pool: app}, " + GUARDED, "", 200),
        (GUARDED.replace("GET, POST", "PURGE"), "", 200),
        ("{name: read, match: {methods: GET}, pool: app}, " + REST, "", 200),
    ],
)
def test_the_file_decides_if_it_names_the_method(virtual: VirtualDaemon, routes, listener, status) -> None:
    start(virtual, routes, listener)
    assert virtual.ask("/admin", method="LIST").status == status
