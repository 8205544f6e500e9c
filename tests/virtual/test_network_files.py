"""Lists of networks in files that change while the daemon serves."""

from pathlib import Path

import pytest

from balancer.daemon.loading import network_files
from tests.support.daemons.scripted import request
from tests.support.running.tiers import others_in_full
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import VirtualDaemon

WITHIN = 5
CDN, VISITOR, OTHER = "198.51.100.1", "203.0.113.7", "203.0.113.8"


@pytest.fixture
def listed(tmp_path: Path) -> Path:
    path = tmp_path / "list"
    path.touch()
    return path


def site(keys: str, routes: str = "") -> str:
    return f"""
        workers: 2
        listeners: {{web: {{bind: 127.0.0.1:8080, {keys}}}}}
        routes: [{routes} {{name: app, pool: app}}]
        pools: {{app: {{backends: [10.0.0.1:80]}}}}
    """


def change(virtual: VirtualDaemon, path: Path, text: str) -> None:
    path.write_text(text)
    virtual.advance(WITHIN)


def statuses(virtual: VirtualDaemon, *clients: str) -> list[int]:
    return [virtual.ask(source=client).status for client in clients]


def test_a_ban_hits_only_its_visitors_on_the_connection_of_a_cdn(virtual: VirtualDaemon, listed: Path) -> None:
    virtual.start(site(f"trusted_proxies: {CDN}, deny: {{file: list}}"))
    connection = virtual.connect(source=CDN)
    clients = (VISITOR, OTHER, "2001:db8:0:1::9", "2001:db8:0:2::9")
    for text, right in (("", 200), (f"{CDN}\n::ffff:{VISITOR}\n2001:db8:0:1::5/64", 403), ("", 200)):
        change(virtual, listed, text)
        found = [connection.send(request("/", f"X-Forwarded-For: {each}")).response().status for each in clients]
        assert found == [right, 200, right, 200]


def test_open_connections_follow_the_trusted_proxies(virtual: VirtualDaemon, listed: Path) -> None:
    virtual.start(site(f"trusted_proxies: {{file: list}}, allow: {VISITOR}"))
    connection = virtual.connect(source=CDN)
    for text, right in (("", 403), (CDN, 200), ("", 403)):
        change(virtual, listed, text)
        assert connection.send(request("/", f"X-Forwarded-For: {VISITOR}")).response().status == right


def test_a_banned_admin_can_let_himself_in(virtual: VirtualDaemon, listed: Path) -> None:
    listed.write_text(f"127.0.0.1\n{VISITOR}\n")
    virtual.start(site("deny: {file: list}"))
    assert statuses(virtual, "127.0.0.1") == [403]
    [gate] = virtual.admin("/api/v1/explain", "POST", {"method": "GET", "url": "http://a:8080/"})["gates"]
    assert gate["verdict"] == "refuses"
    assert str(listed) in gate["text"]
    virtual.reload(site("deny: {file: list}, allow: [127.0.0.1, all]"))
    assert statuses(virtual, "127.0.0.1", VISITOR, OTHER) == [200, 403, 200]


@pytest.mark.parametrize(
    ("keys", "routes", "inside", "outside"),
    [
        ("deny: {file: list}", "", 403, 200),
        ("allow: {file: list}", "", 200, 403),
        ("allow: all", "{match: {path: /}, allow: {file: list}, pool: app},", 200, 403),
        ("allow: {file: list}, satisfy: any, basic_auth: {users: 'a:{PLAIN}b'}", "", 200, 401),
        ("", "{match: {client: {file: list}}, respond: {status: 410}},", 410, 200),
        ("", "{match: {not: {client: {file: list}}}, respond: {status: 410}},", 200, 410),
    ],
)
def test_a_broken_file_changes_nothing_and_an_empty_one_matches_nobody(
    virtual: VirtualDaemon, listed: Path, *, keys: str, routes: str, inside: int, outside: int
) -> None:
    listed.write_text(VISITOR, encoding="utf-16")
    virtual.start(site(keys, routes))
    change(virtual, listed, f"{OTHER}\n<html>\n")
    assert f"{listed}:2: `<html>` is not a network" in str(virtual.admin("/api/v1/status"))
    assert [each["event"] for each in virtual.events() if "problem" in each] == ["address_list.not_replaced"]
    assert not virtual.run(virtual.components.reloader.reload()).ok
    listed.unlink()
    virtual.advance(WITHIN)
    assert "does not exist" in str(virtual.run(virtual.components.reloader.reload()).problems)
    assert statuses(virtual, VISITOR, OTHER) == [inside, outside]
    change(virtual, listed, "")
    assert statuses(virtual, VISITOR, OTHER) == [outside, outside]
    assert "previous list" not in str(virtual.admin("/api/v1/status"))


def test_a_comment_may_have_any_encoding(virtual: VirtualDaemon, listed: Path) -> None:
    listed.write_text(f"# Büro\r\n{VISITOR} ; Köln\r\n", encoding="cp1252")
    virtual.start(site("deny: {file: list}", ""))
    assert statuses(virtual, VISITOR, OTHER) == [403, 200]


def test_a_file_that_is_being_written_opens_nothing(virtual: VirtualDaemon, listed: Path) -> None:
    listed.write_text(f"{VISITOR}\n")
    virtual.start(site("allow: {file: list}"))
    for text in ["", "", "", "", *("#\n" * count + "128.0.0.0/1" for count in range(20))]:
        listed.write_text(text)
        virtual.advance(0.3)
        assert statuses(virtual, VISITOR, OTHER) == [200, 403]


def test_files_over_the_bounds_are_refused(virtual: VirtualDaemon, listed: Path, monkeypatch) -> None:
    monkeypatch.setattr(network_files, "NETWORKS_MAX", 2)
    listed.with_name("other").write_text("::1\n::2\n")
    virtual.start(site("deny: [{file: list}, {file: other}]"))
    for text, problem in ((VISITOR, "the files have 3 networks"), ("#" * (2**24 + 1), "larger than 16 MiB")):
        change(virtual, listed, text)
        assert problem in str(virtual.admin("/api/v1/status"))
        assert problem in str(virtual.run(virtual.components.reloader.reload()).problems)


@pytest.mark.parametrize("networks", others_in_full([5_000, 100_000]))
def test_constant_bans_beside_a_long_list_disturb_nobody(virtual: VirtualDaemon, listed: Path, networks: int) -> None:
    country = (f"{20 + (n >> 15)}.{n >> 7 & 255}.{n % 128 * 2}.0/24\n" for n in range(networks))
    listed.with_name("country").write_text("".join(country))
    virtual.start(site("deny: [{file: country}, {file: list}]"))
    [backend] = virtual.backends()
    backend.reply = HOLD
    tunnel = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    served = backend.take().send("HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert tunnel.head().status == 101
    backend.reply = Reply()
    virtual.write("pools: {half: {}}")
    bans: dict[str, float] = {}
    for number, pause in enumerate([1] * 10 + [0.2] * 50):
        bans[f"100.64.0.{number}"] = virtual.now
        listed.write_text("\n".join(bans) + "\n")
        virtual.advance(pause)
        due = [client for client, since in bans.items() if virtual.now - since >= WITHIN - 1][-1:]
        assert statuses(virtual, "20.30.3.1", "20.30.2.1", *due) == [200, 403] + [403] * len(due)
    served.send("still here").close()
    assert tunnel.rest()[0] == b"still here"
    assert virtual.components.reloader.in_use.number == 1
