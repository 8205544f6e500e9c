"""`why` and `status` show refused heads and connections. A scanner hides no failure, and is no problem."""

import msgspec
import pytest

from balancer.admin.kept_requests import REFUSALS_MAX, RequestList
from balancer.cli.why import life
from tests.support.virtual.backends import RESET, Reply
from tests.support.virtual.daemon import CLIENT, VirtualDaemon

SITE = """
listeners: {web: {bind: 127.0.0.1:8080, trusted_proxies: 10.9.0.1, limits: {max_connections_per_client: 2}}}
pools: {app: {backends: [10.0.0.1:80]}}
"""


def status_of(virtual: VirtualDaemon, data: bytes, source: str = CLIENT) -> int:
    client = virtual.connect(source=source).send(data)
    status = client.response().status
    client.close()
    virtual.advance(0.05)
    return status


def test_one_refused_head_is_shown_with_its_key(virtual: VirtualDaemon) -> None:
    virtual.start(SITE)
    assert status_of(virtual, b"list /keys?token=secret HTTP/1.0\r\n\r\n") == 501
    found = msgspec.convert(virtual.admin("/api/v1/requests"), RequestList)
    text = "\n".join(life(found.requests[0], found.meanings))
    assert f"list /keys from {CLIENT}" in text
    assert "the client got 501" in text
    assert "`limits.extra_methods`" in text
    [refusal] = virtual.admin("/api/v1/pools")["refusals"]
    assert (refusal["listener"], refusal["reason"], refusal["count"]) == ("web", "method_unknown", 1)
    assert refusal["example"].startswith(f"list /keys from {CLIENT}: the method")
    virtual.advance(90)
    assert "refusals" not in virtual.admin("/api/v1/pools")


def test_a_refused_connection_is_shown_with_its_key(virtual: VirtualDaemon) -> None:
    virtual.start(SITE)
    clients = [virtual.connect() for _ in range(3)]
    assert clients[-1].response().status == 429
    assert [each["reason"] for each in virtual.admin("/api/v1/requests")["requests"]] == ["client_connections"]
    assert "max_connections_per_client" in virtual.admin("/api/v1/pools")["refusals"][0]["cause"]


def test_a_scanner_hides_nothing_and_is_no_problem(virtual: VirtualDaemon) -> None:
    virtual.start(SITE)
    virtual.backends()[0].reply = Reply(500)
    for target in (b"/", b"/" * 9000):
        status_of(virtual, b"GET %b HTTP/1.0\r\n\r\n" % target)
    for number in range(2 * REFUSALS_MAX):
        assert status_of(virtual, b"GET / HTTP/1.0\r\nHost: %%%02X\r\n\r\n" % (number % 32)) == 400
    found = virtual.admin("/api/v1/requests")
    assert {each["status"] for each in found["requests"]} == {400, 414, 500}
    assert found["total"] == REFUSALS_MAX + 2
    assert virtual.admin("/api/v1/status")["problems"] == []
    for number in range(1, 9):
        status_of(virtual, b"GET /%zz HTTP/1.0\r\n\r\n", f"198.51.100.{number}")
    virtual.advance(5)
    assert [each["kind"] for each in virtual.admin("/api/v1/status")["problems"]] == ["clients_refused"]


def test_a_bare_lf_cannot_forge_the_fields_of_a_trusted_proxy(virtual: VirtualDaemon) -> None:
    virtual.start(SITE)
    mixed = b"GET / HTTP/1.0\r\nA: b\nX-Forwarded-For: 10.0.0.9\r\n\r\n"
    assert [status_of(virtual, mixed, source) for source in (CLIENT, "10.9.0.1")] == [200, 400]
    assert status_of(virtual, b"GET / HTTP/1.0\n\n", "10.9.0.1") == 200


@pytest.mark.parametrize(
    ("request_head", "status"),
    [
        (b"GET / HTTP/1.0", 502),
        (b"GET / HTTP/1.0\r\nAccept: application/json", 502),
        (b"GET / HTTP/1.0\r\nX-Request-Id: own-1", 502),
        (b"GET / HTTP/1.0\r\nX-Request-Id: <script>", 502),
        (b"GET / HTTP/1.0\r\nCookie: " + b"a" * 70_000, 431),
    ],
    ids=["text", "JSON", "given", "invalid", "unreadable"],
)
def test_an_own_error_shows_the_id_that_why_knows(virtual: VirtualDaemon, request_head: bytes, status: int) -> None:
    virtual.start(SITE)
    virtual.backends()[0].reply = RESET
    response = virtual.connect().send(request_head + b"\r\n\r\n").response()
    virtual.advance(1)
    [kept] = msgspec.convert(virtual.admin("/api/v1/requests"), RequestList).requests
    assert response.status == status
    if b"json" in request_head:
        assert msgspec.json.decode(response.body)["error"]["request_id"] == kept.id
    else:
        assert response.body.decode().splitlines()[1:] == [f"Request ID: {kept.id}"]
    assert "<" not in kept.id


def test_a_refusal_that_reaches_no_backend_has_its_id_in_the_log(virtual: VirtualDaemon) -> None:
    virtual.start(SITE.replace("trusted_proxies", "allow"))
    response = virtual.ask("/secret")
    assert response.body.decode() == f"403 Forbidden\nRequest ID: {virtual.logged(target='/secret')['id']}\n"
