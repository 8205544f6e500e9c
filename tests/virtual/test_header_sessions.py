"""Sessions that backends name in a header field, with two workers."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.scripted import Message, request
from tests.support.virtual.backends import HOLD, RESET, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

FIELD = "mcp-session-id"
STICKY = "sticky: {header: Mcp-Session-Id}"


def server(name: str) -> Callable[[Message], Reply]:
    """A backend with one session. It repeats the client's value, also in an error."""

    def answer(asked: Message) -> Reply:
        [value] = asked.all(FIELD) or [f"of~{name}"]
        return Reply(200 if value == f"of~{name}" else 404, name.encode(), (f"MCP-Session-ID: {value}",))

    return answer


def start(virtual: VirtualDaemon, keys: str = STICKY, **options: Any) -> tuple[Site, dict[str, str]]:
    """Return the site, and a session at each backend."""
    site = Site(virtual, 2, keys, workers=2, **options)
    for backend in site.backends:
        backend.reply = server(site.name(backend))
    firsts = [virtual.ask(worker=0) for _ in site.backends]
    assert not any(first.all("set-cookie") for first in firsts)
    return site, {first.body.decode(): first.field(FIELD) for first in firsts}


def assert_kept(virtual: VirtualDaemon, sessions: dict[str, str]) -> None:
    for name in "ab":
        for worker in (0, 0, 1, 1):
            answer = virtual.ask("/", f"Mcp-Session-Id: {sessions[name]}", worker=worker)
            assert (answer.status, answer.body.decode(), answer.all(FIELD)) == (200, name, [sessions[name]])


@pytest.mark.parametrize(
    "route",
    [
        "",
        "cache: on, compress: on",
        "cors: 'https://a.test', rewrite_responses: on",
        "headers: {request: {set: {Mcp-Session-Id: '{header.Mcp-Session-Id}'}}}",
    ],
)
def test_a_session_holds_over_workers_and_reloads(virtual: VirtualDaemon, route: str) -> None:
    site, sessions = start(virtual, route=route)
    assert_kept(virtual, sessions)
    site.reload(3, STICKY, workers=2, route=route)
    assert_kept(virtual, sessions)


def test_a_new_secret_does_not_change_the_text_of_a_session(virtual: VirtualDaemon, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("1" * 32)
    keys = f"sticky: {{header: {FIELD}, secret_file: {secret}}}"
    site, sessions = start(virtual, keys)
    secret.write_text("2" * 32 + "\n" + "1" * 32)
    site.reload(2, keys, workers=2)
    assert virtual.ask().field(FIELD) not in sessions.values()
    assert_kept(virtual, sessions)


@pytest.mark.parametrize("prefix", ["", "A" * 16 + "~"])
def test_a_missing_or_forged_code_chooses_no_backend(virtual: VirtualDaemon, prefix: str) -> None:
    site, _ = start(virtual)
    assert site.answers(4, "/", f"{FIELD}: {prefix}of~a", worker=0) == {"a": 2, "404": 2}


def test_another_backend_and_a_fallback_get_the_bare_value_and_take_no_session(virtual: VirtualDaemon) -> None:
    site, sessions = start(virtual, route="fallback: sorry")
    first, second = site.backends
    first.crash()
    answer = virtual.ask("/", f"{FIELD}: {sessions['a']}")
    assert (answer.status, answer.field(FIELD), second.requests[-1].field(FIELD)) == (404, sessions["a"], "of~a")
    second.crash()
    assert site.ask("/", f"{FIELD}: {sessions['a']}") == "sorry"
    assert site.sorry.requests[-1].field(FIELD) == "of~a"


def test_a_drain_can_keep_sessions_while_they_are_used(virtual: VirtualDaemon) -> None:
    site, sessions = start(virtual, f"sticky: {{header: {FIELD}, ends_after: 10s}}")
    site.change("a", state="drain", sessions="keep")
    assert site.answers(4) == {"b": 4}
    for _ in range(3):
        virtual.advance(6)
        assert virtual.admin("/api/v1/pools")["pools"][0]["backends"][0]["state"] == "draining"
        assert_kept(virtual, sessions)


def test_a_session_can_begin_with_a_websocket(virtual: VirtualDaemon) -> None:
    site, sessions = start(virtual)
    site.change("b", state="drain")
    site.answer_with(HOLD)
    client = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    site.backends[0].take().send(
        f"HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: websocket\r\n{FIELD}: of~a\r\n\r\n"
    )
    assert client.head().field(FIELD) == sessions["a"]


@pytest.mark.parametrize(("failure", "status"), [(Reply(503), "503"), (RESET, "502")], ids=["503", "reset"])
def test_no_retry_tells_the_client_that_its_living_session_has_ended(
    virtual: VirtualDaemon, failure: Reply, status: str
) -> None:
    site, sessions = start(virtual)
    site.backends[0].reply = failure
    assert site.ask("/", f"{FIELD}: {sessions['a']}") == status
    assert site.answers(2, worker=0) == {"b": 2}, "requests without a session are retried"
    site.backends[0].reply = server("a")
    assert_kept(virtual, sessions)


@pytest.mark.parametrize("queue_timeout", ["2s", "off"])
def test_a_full_backend_keeps_its_sessions(virtual: VirtualDaemon, queue_timeout: str) -> None:
    site, sessions = start(virtual, f"{STICKY}, queue_timeout: {queue_timeout}", each="max_connections: 1")
    home = site.backends[0]
    home.reply = HOLD
    client = virtual.connect().send(request("/", f"{FIELD}: {sessions['a']}"))
    held = home.take()
    assert site.ask("/", f"{FIELD}: {sessions['a']}") == "503"
    assert site.answers(2) == {"b": 2}, "new sessions begin elsewhere"
    home.reply = server("a")
    held.send("HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
    assert client.head().status == 204
    assert_kept(virtual, sessions)
