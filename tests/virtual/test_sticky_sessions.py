"""Sticky sessions and consistent hashing with two workers: cookies, drains, full backends and failures."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.scripted import Message, request
from tests.support.virtual.backends import HOLD, RESET, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.site import Site

GRACE, QUEUE_TIMEOUT, ENDS_AFTER = 5, 5, 1800
LOGIN = "Set-Cookie: SID=x1; Path=/; Max-Age=60; SameSite=None; Secure"
BY_ID = 'strategy: consistent_hash, hash_by: "{query.id}"'
PROXY = "127.0.0.1"


def start(virtual: VirtualDaemon, keys: str = "sticky: cookie", **options: Any) -> Site:
    return Site(virtual, 4, keys, workers=2, **options)


def cookie_of(answer: Message) -> str:
    """Return the field that a browser sends after this response."""
    return "Cookie: " + "; ".join(line.partition(";")[0] for line in answer.all("set-cookie"))


def session_at(virtual: VirtualDaemon, name: str) -> str:
    answers = (virtual.ask() for _ in range(8))
    return cookie_of(next(answer for answer in answers if answer.body.decode() == name))


def assert_moves(site: Site, cookie: str, home: str) -> None:
    answer = site.virtual.ask("/", cookie)
    assert (answer.status, answer.body.decode() == home) == (200, False)
    assert site.answers(4, "/", cookie_of(answer)) == {answer.body.decode(): 4}


def test_a_client_stays_at_its_first_backend_and_others_use_other_backends(virtual: VirtualDaemon) -> None:
    start(virtual)
    firsts = [virtual.ask(worker=0) for _ in range(4)]
    assert {first.body.decode() for first in firsts} == set("abcd")
    for first in firsts:
        name, _, rest = first.field("set-cookie").partition("=")
        value, *attributes = rest.split("; ")
        assert (name, len(value), attributes) == ("balancer-a172ce", 16, ["Path=/", "HttpOnly", "SameSite=Lax"])
        assert first.field("cache-control") == "private"
        for _ in range(4):
            answer = virtual.ask("/", cookie_of(first))
            assert (answer.body, answer.all("set-cookie"), answer.all("cache-control")) == (first.body, [], [])


def test_the_cookie_is_marked_secure_if_the_client_uses_https(virtual: VirtualDaemon) -> None:
    start(virtual)
    answer = virtual.ask("/", "X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https", source=PROXY)
    assert answer.field("set-cookie").endswith("; Secure")


def test_a_forged_cookie_is_ignored_and_replaced(virtual: VirtualDaemon) -> None:
    start(virtual)
    valid = {session_at(virtual, name) for name in "abcd"}
    name = min(valid).partition("=")[0]
    for value in ("a", "10.0.0.1", "AAAAAAAAAAAAAAAA", "", '"x"; x'):
        assert {cookie_of(virtual.ask("/", f"{name}={value}", worker=0)) for _ in range(4)} == valid, value


def test_a_client_with_two_cookies_gets_no_third_if_one_names_the_backend_that_serves(virtual: VirtualDaemon) -> None:
    site = start(virtual)
    old, new = session_at(virtual, "a"), session_at(virtual, "b")
    site.change("a", state="drain")
    answer = virtual.ask("/", old + new.replace("Cookie:", ";"))
    assert (answer.body, answer.all("set-cookie")) == (b"b", [])


def test_a_backend_that_was_removed_during_a_request_begins_no_session(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "sticky: cookie")
    site.backends[1].reply = Reply(after=1)
    [running] = (call for call in (virtual.begin(), virtual.begin()) if not call.done)
    site.reload(1, "sticky: cookie")
    assert (running.wait().status, running.wait().all("set-cookie")) == (200, [])


def test_a_websocket_reaches_the_backend_at_which_polling_began(virtual: VirtualDaemon) -> None:
    """Socket.IO depends on this."""
    site = start(virtual)
    site.answer_with(Reply(fields=("Cache-Control: no-store",)))
    cookie = cookie_of(virtual.ask("/socket.io/?transport=polling"))
    [home] = (each for each in site.backends if each.requests)
    home.reply = HOLD
    for _ in range(4):
        client = virtual.connect().send(request("/socket.io/", cookie, "Connection: Upgrade", "Upgrade: websocket"))
        served = home.held.pop().send("HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        assert client.head().status == 101
        client.send("2probe")
        assert served.exactly(6) == b"2probe"


def test_a_publicly_cacheable_response_gets_no_session_cookie(virtual: VirtualDaemon) -> None:
    site = start(virtual)
    site.answer_with(Reply(fields=("Cache-Control: public, max-age=60",)))
    answer = virtual.ask()
    assert (answer.all("set-cookie"), answer.all("cache-control")) == ([], ["public, max-age=60"])
    site.answer_with(Reply(fields=(LOGIN,)))
    assert cookie_of(virtual.ask()).startswith("Cookie: SID=x1; balancer-")


def test_only_clients_with_the_cookie_of_the_application_stay_at_a_backend(virtual: VirtualDaemon) -> None:
    site = start(virtual, "sticky: {application_cookie: SID}")
    site.answer_with(Reply(fields=(LOGIN,)), "/login")
    assert (site.answers(8), virtual.ask().all("set-cookie")) == (dict.fromkeys("abcd", 2), [])
    login = virtual.ask("/login")
    own, ours = login.all("set-cookie")
    assert own.partition(";")[2] + "; HttpOnly" == ours.partition(";")[2]
    assert site.answers(4, "/", cookie_of(login)) == {virtual.logged(target="/login")["backend"]: 4}
    earlier = virtual.ask("/", "Cookie: SID=x1")  # logged in before there was a balancer
    assert site.answers(4, "/", cookie_of(earlier) + "; SID=x1") == {earlier.body.decode(): 4}


def test_balancers_with_one_secret_accept_each_others_cookies(tmp_path: Path) -> None:
    for name, secrets in (("old", "one\n"), ("new", "two\none\n")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "secret").write_text(secrets)
    with virtual_daemon(tmp_path / "old") as virtual:
        start(virtual, "sticky: {secret_file: secret}")
        old = session_at(virtual, "c")
    with virtual_daemon(tmp_path / "new") as virtual:
        site = start(virtual, "sticky: {secret_file: secret}")
        new = cookie_of(virtual.ask("/", old))
        assert new != old, "the new secret signs"
        assert site.answers(4, "/", old) == site.answers(4, "/", new) == {"c": 4}


def test_all_requests_from_one_address_go_to_one_backend(virtual: VirtualDaemon) -> None:
    site = start(virtual, "sticky: address")

    def servers(pattern: str, worker: int) -> list[str]:
        return [site.ask("/", f"X-Forwarded-For: {pattern % n}", source=PROXY, worker=worker) for n in range(16)]

    for first, later in (("192.0.2.%d", "192.0.2.%d"), ("2001:db8:0:%x::1", "2001:db8:0:%x:aaaa:bbbb:cccc:dddd")):
        found = servers(first, 0)
        assert (set(found), servers(later, 1)) == (set("abcd"), found)


def test_all_requests_with_the_same_value_go_to_one_backend(virtual: VirtualDaemon) -> None:
    site = start(virtual, BY_ID)
    found = [site.ask(f"/x?id={number}", worker=0) for number in range(16)]
    assert [site.ask(f"/y?id={number}", worker=1) for number in range(16)] == found
    assert set(found) == set(site.answers(16, "/no-id")) == set("abcd")


def backends_of_one_value(site: Site, *fields: str) -> int:
    """Return the number of backends that get 20 simultaneous requests with one value."""
    site.answer_with(Reply(after=0.1))
    for backend in site.backends:
        backend.requests.clear()
    calls = [site.virtual.begin("/?id=room", *fields, worker=number % 2) for number in range(20)]
    assert {call.wait().status for call in calls} == {200}
    return sum(bool(backend.requests) for backend in site.backends)


def test_load_moves_a_value_only_with_a_balance_factor_and_never_a_tunnel(virtual: VirtualDaemon) -> None:
    site = start(virtual, BY_ID)
    assert backends_of_one_value(site) == 1
    site.reload(4, f"{BY_ID}, hash_balance_factor: 125", workers=2)
    assert backends_of_one_value(site) == 3
    assert backends_of_one_value(site, "Connection: upgrade", "Upgrade: websocket") == 1


def test_a_value_waits_for_its_full_backend(virtual: VirtualDaemon) -> None:
    assert backends_of_one_value(start(virtual, BY_ID, each="max_connections: 2")) == 1


def test_the_trial_of_an_ejected_backend_takes_no_value_of_another(virtual: VirtualDaemon) -> None:
    site = start(virtual, BY_ID)
    targets = {site.ask(f"/?id={number}"): f"/?id={number}" for number in range(16)}
    site.backends[0].crash()
    site.ask_until(lambda: site.up() == "bcd", target=targets["a"])
    site.repair(site.backends[0])
    virtual.advance(60)
    assert site.answers(8, targets["b"]) == {"b": 8}
    site.ask_until(lambda: site.up() == "abcd", target=targets["a"])
    assert site.answers(4, targets["a"]) == {"a": 4}


# ---- drains


def state_of_first(virtual: VirtualDaemon) -> tuple[str, bool]:
    backend = virtual.admin("/api/v1/pools")["pools"][0]["backends"][0]
    return backend["state"], backend["keeps_sessions"]


def test_a_drain_either_moves_sessions_or_keeps_them(virtual: VirtualDaemon) -> None:
    site = start(virtual)
    stays, moves = session_at(virtual, "a"), session_at(virtual, "b")
    site.change("b", state="drain")
    assert_moves(site, moves, "b")
    site.change("a", state="drain", sessions="keep")
    assert (site.answers(8), site.answers(4, "/", stays)) == ({"c": 4, "d": 4}, {"a": 4})
    assert state_of_first(virtual) == ("draining", True)
    site.change("a", state="drain")
    assert_moves(site, stays, "a")
    assert state_of_first(virtual) == ("drained", False)


def test_kept_sessions_end_half_an_hour_after_their_last_request(virtual: VirtualDaemon) -> None:
    site = start(virtual)
    cookie = session_at(virtual, "a")
    site.change("a", state="drain", sessions="keep")
    virtual.loop.jump(ENDS_AFTER - 10)
    assert site.ask("/", cookie) == "a"
    virtual.advance(5)
    virtual.loop.jump(ENDS_AFTER - 10)
    assert virtual.until(lambda: virtual.events("backend.sessions_ended"), 7) >= 5, "workers report once per second"
    assert_moves(site, cookie, "a")


def test_a_drain_can_keep_sessions_only_in_pools_with_cookies(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "sticky: cookie")
    site.change("a", sessions="keep", error=400)
    for keys, text in ((BY_ID, "no sessions to keep"), ("sticky: address", "recognises clients by their address")):
        site.reload(2, keys)
        assert text in str(site.change("a", state="drain", sessions="keep", error=409))


# ---- full and failing backends


@pytest.mark.parametrize("busy", [QUEUE_TIMEOUT - 1, QUEUE_TIMEOUT + 1])
def test_a_session_waits_for_its_full_backend_until_the_queue_timeout(virtual: VirtualDaemon, busy: int) -> None:
    site = start(virtual, each="max_connections: 1")
    cookie = session_at(virtual, "a")
    site.answer_with(Reply(after=busy), "/slow")
    slow, second = virtual.begin("/slow", cookie), virtual.begin("/", cookie)
    assert [(call.status, call.seconds) for call in virtual.traffic(6, 1)] == [(200, on_time(0))] * 6, "others pass"
    assert (second.wait().body == b"a", second.seconds) == (busy < QUEUE_TIMEOUT, on_time(min(busy, QUEUE_TIMEOUT)))
    assert slow.wait().status == second.status == 200


@pytest.mark.parametrize("failure", [RESET, Reply(503)], ids=["reset", "503"])
def test_a_written_retry_does_not_move_the_session(virtual: VirtualDaemon, failure: Reply) -> None:
    site = start(virtual, "sticky: cookie, retry: {when: [reset, 503]}")
    cookie = session_at(virtual, "a")
    site.backends[0].reply = failure
    answer = virtual.ask("/brief", cookie)
    assert (answer.status, answer.all("set-cookie")) == (200, [])
    site.repair(site.backends[0])
    assert site.answers(2, "/", cookie) == {"a": 2}


def test_an_ejected_backend_keeps_its_sessions_for_five_seconds(virtual: VirtualDaemon) -> None:
    site = start(virtual)
    cookie = session_at(virtual, "a")
    virtual.advance(2)
    site.backends[0].reply = Reply(503)
    site.ask_until(lambda: virtual.events("backend.ejected"), rate=1000)
    virtual.advance(GRACE - 0.2)
    assert (site.up(), site.ask("/", cookie, method="POST")) == ("bcd", "503")
    virtual.advance(0.5)
    site.answers(2, "/", cookie)
    virtual.advance(0.1)
    assert_moves(site, cookie, "a")


def test_a_session_waits_out_a_restart_while_the_backup_serves_others(virtual: VirtualDaemon) -> None:
    site = start(virtual, backup=True)
    cookie = session_at(virtual, "a")
    for backend in site.backends[:3]:
        backend.crash()
    assert {call.wait().body for call in virtual.traffic(8, 3)} == {b"d"}
    during = virtual.begin("/", cookie)
    virtual.advance(1)
    assert (site.up(), during.done) == ("d", False)
    site.repair(*site.backends)
    assert (during.wait().body, during.wait().all("set-cookie")) == (b"a", [])


@pytest.mark.parametrize("sticky", ["cookie", "{application_cookie: SID}"])
def test_a_session_can_begin_with_a_websocket(virtual: VirtualDaemon, sticky: str) -> None:
    site = Site(virtual, 2, f"sticky: {sticky}")
    site.answer_with(HOLD, "/socket")
    client = virtual.connect().send(request("/socket", "Connection: Upgrade", "Upgrade: websocket"))
    virtual.advance(0.1)
    [home] = [backend for backend in site.backends if backend.held]
    home.take().send("HTTP/1.1 101 X\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSet-Cookie: SID=1\r\n\r\n")
    cookies = "; ".join(line.partition(";")[0] for line in client.head().all("set-cookie"))
    assert site.answers(4, "/", f"Cookie: {cookies}") == {site.name(home): 4}
