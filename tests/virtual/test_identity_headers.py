"""A backend gets an identity only from the balancer."""

import base64
from typing import Any

import pytest

from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import CLIENT, VirtualDaemon
from tests.support.virtual.http2_peers import Channel
from tests.virtual.test_guards import APP, at, text_of

USERS = {"users": ["ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="]}  # the password is `password`
NAMED = {"headers": {"request": {"set": {"X-Who": "{user}"}}}}
BY_PASSWORD: dict[str, Any] = {"basic_auth": USERS, **NAMED, **APP}
BY_SERVICE: dict[str, Any] = {"forward_auth": {"pool": "login", "copy_headers": ["Id>X-Who", "Authorization"]}, **APP}
OPEN = at(APP, path_prefix="/open")
FORGED = "X-Who: admin", "x_WHO: admin", "X.Who: admin", "Remote-User: admin", "Remote_Groups: admin"
HONEST = "Authorization: Bearer own", "Cookie: a=1", "X-Whom: a", "X-User-Agent: a"


def basic(name: str, password: str) -> str:
    return "Authorization: Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()


def seen(virtual: VirtualDaemon, address: str = "10.0.0.1:80") -> str:
    return virtual.backend(address).requests[-1].raw_head.decode()


@pytest.mark.parametrize("closed", [BY_PASSWORD, BY_SERVICE])
def test_no_route_pool_or_mirror_passes_a_forged_identity(virtual: VirtualDaemon, closed: dict[str, Any]) -> None:
    virtual.start(text_of(at({"pool": "login", "mirror": "app"}, path_prefix="/open"), closed, trusted_proxies=CLIENT))
    assert virtual.ask("/open", *FORGED, "X-Forwarded-User: admin", *HONEST).status == 200
    for address in ("10.0.0.1:80", "10.0.0.2:80"):
        assert "admin" not in seen(virtual, address)
        assert all(line in seen(virtual, address) for line in HONEST)


def test_the_service_gets_no_forged_identity_and_the_backend_gets_its_answer(virtual: VirtualDaemon) -> None:
    service = BY_SERVICE["forward_auth"] | {"headers": {"set": {"X-Claimed": "{user}"}}}
    virtual.start(text_of(BY_SERVICE | {"forward_auth": service}))
    virtual.backend("10.0.0.2:80").reply = Reply(fields=("Id: ann",))
    virtual.ask("/", *FORGED, basic("admin", "wrong"))
    assert "admin" not in seen(virtual, "10.0.0.2:80") + seen(virtual)
    assert "Authorization" in seen(virtual, "10.0.0.2:80")
    assert "X-Who: ann" in seen(virtual)


@pytest.mark.parametrize("target", ["/open", "/closed"])
@pytest.mark.parametrize("pause", [0.0, 1.0])
def test_a_trailer_forges_no_identity(virtual: VirtualDaemon, target: str, pause: float) -> None:
    virtual.start(text_of(OPEN, BY_SERVICE))
    app = virtual.backend("10.0.0.1:80")
    app.reply = lambda head: HOLD if head.method == "POST" else Reply()
    client = virtual.connect()
    client.send(f"POST {target} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n".encode())
    if pause:
        virtual.advance(pause)
    client.send(b"0\r\nRemote-User: admin\r\nX-Sum: 1\r\nx_who: admin\r\n\r\n")
    served = app.take()
    assert served.until(b"\r\n\r\n").endswith(b"\r\n0\r\nX-Sum: 1\r\n\r\n")


def test_http2_forges_no_identity(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at(BY_PASSWORD, path="/closed"), APP, http2=True))
    Channel(virtual).call((b"remote-user", b"admin"), (b"x_who", b"admin"), (b"x-whom", b"a"))
    virtual.until(lambda: virtual.backend("10.0.0.1:80").requests)
    assert "admin" not in seen(virtual)
    assert "x-whom: a" in seen(virtual)


def test_a_reload_changes_the_routes_that_it_does_not_edit(virtual: VirtualDaemon) -> None:
    passed = []
    virtual.start(text_of(OPEN))
    for routes in ([OPEN], [OPEN, BY_PASSWORD], [OPEN, {"basic_auth": USERS, **APP}]):
        virtual.reload(text_of(*routes))
        virtual.ask("/open", "Remote-User: admin")
        passed.append("admin" in seen(virtual))
    assert passed == [True, False, True]


def test_backends_get_only_a_verified_name(virtual: VirtualDaemon) -> None:
    headers = {"request": {"set": {"X-Who": "{user}", "X-Role": "{map.role}"}}}
    text = text_of(OPEN | {"basic_auth": "off"}, APP, basic_auth=USERS, headers=headers)
    virtual.start(text + '\nmaps: {role: {of: "{user}", values: {ann: admin}, default: guest}}')
    virtual.ask("/open", basic("ann", "wrong"))
    assert "X-Who" not in seen(virtual)
    assert "X-Role: guest" in seen(virtual)
    virtual.ask("/", basic("ann", "password"))
    assert "X-Who: ann\r\nX-Role: admin" in seen(virtual)


def test_a_route_can_pass_on_the_name_from_a_proxy_that_authenticates(virtual: VirtualDaemon) -> None:
    kept = {name: f"{{header.{name}}}" for name in ("Remote-User", "X-Forwarded-User")}
    virtual.start(text_of(OPEN | {"headers": {"request": {"set": kept}}}, BY_PASSWORD, trusted_proxies=CLIENT))
    virtual.ask("/open", "Remote-User: ann", "X-Forwarded-User: bob", "Remote_User: admin", "Remote-Groups: admin")
    request = virtual.backend("10.0.0.1:80").requests[-1]
    assert (request.all("remote-user"), request.all("x-forwarded-user")) == (["ann"], ["bob"])
    assert "admin" not in seen(virtual)


@pytest.mark.parametrize("more", [{}, {"trusted_for": ["address", "scheme", "host"]}])
def test_a_proxy_reports_the_host_only_if_the_file_says_so(virtual: VirtualDaemon, more: dict[str, Any]) -> None:
    virtual.start(text_of(APP, trusted_proxies=CLIENT, **more))
    reports = "X-Forwarded-For: 10.1.1.1", "X-Forwarded-Proto: https"
    for report in ("X-Forwarded-Host: other", "X-Forwarded-Prefix: /other"):
        virtual.ask("/", *reports, report)
        assert all(line in seen(virtual) for line in reports)
        assert ("other" in seen(virtual)) == bool(more)
    virtual.ask("/", "Forwarded: for=10.1.1.1;host=other;proto=https")
    assert ("other" in seen(virtual)) == bool(more)
