"""Several services of `forward_auth` in a row."""

import pytest

from tests.support.virtual.backends import RESET, SILENT, Backend, Reply
from tests.support.virtual.daemon import VirtualDaemon

FORGED = ("X-User: eve", "X_User: eve", "X-Role: eve", "X-Both: eve")


def start(
    virtual: VirtualDaemon, listener: str = "", user: str = "", copied: str = "X-User"
) -> tuple[Backend, Backend, Backend]:
    virtual.start(f"""
        listeners:
          web:
            bind: 127.0.0.1:8080
            forward_auth:
              - {{pool: first, copy_headers: [{copied}, X-Both]}}
              - {{pool: second, copy_headers: [X-Role, X-Both], timeout: 2s, {user}}}
            {listener}
        pools:
          first: {{backends: [10.0.0.1:80]}}
          second: {{backends: [10.0.0.2:80]}}
          app: {{backends: [10.0.0.3:80]}}
    """)
    [first], [second], [app] = map(virtual.backends, ("first", "second", "app"))
    first.reply = Reply(fields=("X-User: ann", "X-Both: 1", "Set-Cookie: a=1"))
    second.reply = Reply(fields=("X-Role: admin", "X-Both: 2", "Set-Cookie: b=2"))
    return first, second, app


def got(backend: Backend) -> list[str]:
    names = ("x-user", "x_user", "x-role", "x-both")
    return [f"{name}={value}" for name in names for value in backend.requests[-1].all(name)]


def test_fields_of_a_service_reach_later_services_and_the_backend(virtual: VirtualDaemon) -> None:
    _, second, app = start(virtual)
    response = virtual.ask("/", *FORGED, method="POST", body=b"text")
    assert (response.status, response.all("set-cookie")) == (200, ["a=1", "b=2"])
    assert got(second) == ["x-user=ann", "x-both=1"]
    assert got(app) == ["x-user=ann", "x-role=admin", "x-both=2"]
    assert virtual.logged(target="/")["user"] == "ann"


def test_a_field_that_no_answer_has_cannot_be_forged(virtual: VirtualDaemon) -> None:
    first, second, app = start(virtual)
    first.reply, second.reply = Reply(fields=("X-Both: 1",)), Reply()
    assert virtual.ask("/", *FORGED).status == 200
    assert (got(second), got(app)) == (["x-both=1"], [])


@pytest.mark.parametrize("answer", [(), ("X_User: ann",)])
def test_a_copied_name_with_an_underscore_cannot_be_forged_with_a_hyphen(
    virtual: VirtualDaemon, answer: tuple[str, ...]
) -> None:
    first, second, app = start(virtual, copied="X_User")
    first.reply, second.reply = Reply(fields=answer), Reply()
    assert virtual.ask("/", "X-User: eve", "X_User: eve").status == 200
    assert got(second) == got(app) == ["x_user=ann"] * len(answer)


def test_the_service_with_the_key_user_names_the_user(virtual: VirtualDaemon) -> None:
    start(virtual, user="user: X-Role")
    virtual.ask("/")
    assert virtual.logged(target="/")["user"] == "admin"


def test_a_refusal_of_the_first_service_ends_the_request(virtual: VirtualDaemon) -> None:
    first, second, app = start(virtual)
    first.reply = Reply(403)
    assert (virtual.ask("/").status, second.requests, app.requests) == (403, [], [])


@pytest.mark.parametrize(("reply", "status"), [(Reply(401), 401), (RESET, 502), (SILENT, 504)])
def test_the_last_service_must_agree_too(virtual: VirtualDaemon, reply: Reply, status: int) -> None:
    _, second, app = start(virtual)
    second.reply = reply
    response = virtual.ask("/")
    assert (response.status, app.requests) == (status, [])
    assert response.all("set-cookie") == ["a=1"] * (status == 401)


def test_only_an_allowed_network_replaces_the_services(virtual: VirtualDaemon) -> None:
    first, second, app = start(virtual, "satisfy: any\n            allow: 10.9.0.0/16")
    second.reply = Reply(403)
    assert virtual.ask("/", *FORGED, source="10.9.0.1").status == 200
    assert (first.requests, second.requests, got(app)) == ([], [], [])
    assert virtual.ask("/", source="10.8.0.1").status == 403


def test_a_client_may_leave_at_a_later_service(virtual: VirtualDaemon) -> None:
    _, second, app = start(virtual)
    second.reply = Reply(after=1)
    call = virtual.begin("/")
    virtual.until(lambda: second.requests)
    call.leave()
    virtual.advance(3)
    assert (virtual.logged(target="/")["status"], app.requests) == (499, [])
