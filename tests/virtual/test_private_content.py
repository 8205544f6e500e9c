"""What only some clients or accounts may see reaches no others, through a cache or from a daemon of root."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.virtual import daemon
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import CLIENT, VirtualDaemon
from tests.virtual.test_guards import APP, at, statuses, text_of

A_MINUTE = "Cache-Control: max-age=60"
CDN = "198.51.100.1"
REFUSAL = {"respond": {"status": 403}}
PASSWORD = {"basic_auth": {"users": ["ann:{PLAIN}ab12"]}, **APP}
STRANGERS = {"not": {"client": CLIENT}}


@pytest.mark.parametrize(("fields", "pages"), [(A_MINUTE, [b"ann", b"bob"]), (f"{A_MINUTE}, public", [b"ann", b"ann"])])
def test_each_cookie_is_a_credential(virtual: VirtualDaemon, fields: str, pages: list[bytes]) -> None:
    virtual.start(text_of({"cache": "on", **APP}))
    virtual.backend("10.0.0.1:80").reply = lambda head: Reply(body=head.field("cookie")[-3:].encode(), fields=(fields,))
    assert [virtual.ask("/", f"Cookie: .AspNetCore.Cookies={name}").body for name in ("ann", "bob")] == pages


@pytest.mark.parametrize("sticky", ["cookie", "{cookie: server}"])
def test_a_sticky_cookie_is_no_credential_also_at_another_pool(virtual: VirtualDaemon, sticky: str) -> None:
    text = """
        routes: [{name: cached, match: {path: /cached}, pool: pages, cache: 1m}, {name: all, pool: app}]
        pools:
          app: {backends: [10.0.0.1:80, 10.0.0.2:80], %s}
          pages: {backends: [10.0.0.3:80]}
    """
    virtual.start(text % "")
    virtual.reload(text % f"sticky: {sticky}")
    cookies = {virtual.ask("/").field("set-cookie").partition(";")[0] for _ in range(2)}
    assert len(cookies) == 2
    for cookie in cookies:
        virtual.ask("/cached", f"Cookie: {cookie}")
    pages = virtual.backend("10.0.0.3:80")
    assert len(pages.requests) == 1
    virtual.ask("/cached", f"Cookie: {cookie}; id=1")
    virtual.ask("/cached", "Cookie: server=session-of-another-site")
    assert len(pages.requests) == 3


@pytest.mark.parametrize(
    ("listener", "route", "is_private"),
    [
        ({}, {"allow": CLIENT}, True),
        ({"allow": CLIENT}, {}, True),
        ({"allow": CLIENT}, {"deny": "10.0.0.1"}, True),
        ({"allow": "all"}, {"allow": CLIENT, "cache": "on"}, True),
        ({"allow": CLIENT}, {"allow": "all"}, False),
        ({"deny": "10.0.0.1"}, {"allow": ["all", CLIENT]}, False),
    ],
)
def test_responses_behind_an_allowlist_are_private(
    virtual: VirtualDaemon, listener: dict[str, Any], route: dict[str, Any], is_private: bool
) -> None:
    virtual.start(text_of(route | APP, **listener))
    app = virtual.backend("10.0.0.1:80")
    app.reply = Reply(fields=(A_MINUTE, "CDN-Cache-Control: max-age=60"))
    assert virtual.ask("/without-proxy").field("cache-control") == "max-age=60"
    virtual.reload(text_of(route | APP, trusted_proxies=CDN, **listener))
    for _ in range(2):
        response = virtual.ask("/")
        assert response.field("cache-control") == "max-age=60" + ", private" * is_private
        assert bool(response.all("cdn-cache-control")) != is_private
    app.reply = Reply(fields=("Cache-Control: public, max-age=60",))
    assert virtual.ask("/public").field("cache-control") == "public, max-age=60"
    app.reply = Reply(304)
    assert not virtual.ask("/known", 'If-None-Match: "a"').all("cache-control")


@pytest.mark.parametrize(
    ("routes", "is_private"),
    [
        ([at(PASSWORD, path_prefix="/a"), APP], True),
        ([at(APP, path_prefix="/a", client=CLIENT), at(REFUSAL, path_prefix="/a"), APP], True),
        ([at(APP, path_prefix="/a", client=CLIENT), at(PASSWORD, path_prefix="/a"), APP], True),
        ([at(APP, path_prefix="/a", client=CLIENT), at(APP, path="/open")], True),
        ([at(REFUSAL, path_prefix="/a", **STRANGERS), APP], True),
        ([at(PASSWORD, path_prefix="/a", **STRANGERS), APP], True),
        ([at(APP, client=CLIENT), {"pool": "login"}], False),
        ([at(REFUSAL, client="203.0.113.0/24"), APP], False),
    ],
)
def test_each_guard_makes_only_its_own_pages_private(
    virtual: VirtualDaemon, routes: list[dict[str, Any]], is_private: bool
) -> None:
    virtual.start(text_of(*routes, trusted_proxies=CDN))
    virtual.backend("10.0.0.1:80").reply = Reply(fields=(A_MINUTE,))
    caching = [
        virtual.ask(path, "Authorization: Basic YW5uOmFiMTI=").field("cache-control") for path in ("/a/b", "/open")
    ]
    assert caching == ["max-age=60" + ", private" * is_private, "max-age=60"]


def test_another_spelling_of_a_page_for_some_clients_is_private_too(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(at(APP, path="/a/b", client=CLIENT), at(REFUSAL, path="/a/b"), APP, trusted_proxies=CDN))
    caching = [virtual.ask(path).all("cache-control") for path in ("/a/b/", "/A/b", "/a%2Fb", "/a")]
    assert caching == [["private"], ["private"], ["private"], []]


def test_a_file_is_private_by_the_allowlist_of_its_own_path(virtual: VirtualDaemon, www: Path) -> None:
    files = {"files": {"root": str(www), "index": "open.txt"}}
    virtual.start(text_of(at({"allow": CLIENT, **files}, path="/shut/open.txt"), files, trusted_proxies=CDN))
    caching = [virtual.ask(target).all("cache-control") for target in ("/shut/open.txt", "/shut/", "/shut/", "/")]
    assert caching == [["private"], ["private"], ["private"], []]


@pytest.fixture
def www(tmp_path: Path) -> Path:
    root = tmp_path / "www"
    modes = {"": 0o700, "shut": 0o750, "shut/deep": 0o755, "unlisted": 0o711, "index": 0o755, "a": 0o755, "a/b": 0o755}
    for name, mode in modes.items():
        (root / name).mkdir()
        (root / name / "open.txt").write_text("open")
        (root / name / "open.txt").chmod(0o644)
        (root / name).chmod(mode)
    for name in ("key.txt", "index/index.html", "open.txt.gz", "page.html"):
        (root / name).write_bytes(gzip.compress(b"secret"))
        (root / name).chmod(0o640)
    for link, target in {"to-shut.txt": "shut/deep/open.txt", "to-deep": "shut/deep", "to-a": "a/b"}.items():
        (root / link).symlink_to(target)
    return root


@pytest.fixture
def as_root(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers take themselves for root, and the file has no `user`."""
    monkeypatch.delitem(daemon._DEFAULTS, "user")
    monkeypatch.setattr("balancer.proxy.plans.snapshot_builder.is_root_by_default", lambda user: user is None)


CLOSED = [
    "/key.txt",
    "/page",
    "/index/",
    "/shut/",
    "/shut/open.txt",
    "/shut/deep/open.txt",
    "/to-shut.txt",
    "/to-deep/",
    "/unlisted/",
]
OPEN = ["/", "/open.txt", "/unlisted/open.txt", "/a/b/", "/a/b/open.txt", "/to-a/", "/to-a/open.txt"]


def serving(www: Path) -> str:
    return text_of({"files": {"root": str(www), "listing": {"format": "json"}, "default_extension": ".html"}})


@pytest.mark.usefixtures("as_root")
def test_root_sends_only_what_every_account_can_read(virtual: VirtualDaemon, www: Path) -> None:
    virtual.start(serving(www))
    answers = {target: virtual.ask(target).status for target in (*OPEN, *CLOSED, "/shut/missing")}
    assert answers == dict.fromkeys(OPEN, 200) | dict.fromkeys([*CLOSED, "/shut/missing"], 403) | {"/page": 404}
    assert virtual.ask("/open.txt", "Accept-Encoding: gzip").body == b"open"
    listed = [row["name"] for row in json.loads(virtual.ask("/").body)]
    assert listed == ["a", "index", "to-a", "unlisted", "open.txt"]
    assert "key.txt has the mode 0640" in virtual.events("file.not_sent", path="/key.txt")[0]["detail"]


@pytest.mark.usefixtures("as_root")
def test_with_a_written_user_root_sends_all_files(virtual: VirtualDaemon, www: Path) -> None:
    virtual.start(serving(www) + "\nuser: root")
    assert set(statuses(virtual, *OPEN, *CLOSED)) == {200}


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize("name", ["a", "a/b", "a/b/open.txt"])
def test_chmod_closes_and_opens_a_file_in_memory(virtual: VirtualDaemon, www: Path, name: str) -> None:
    virtual.start(serving(www))
    for mode, status in ((0o755, 200), (0o750, 403), (0o755, 200)):
        (www / name).chmod(mode)
        virtual.advance(2)
        assert statuses(virtual, "/a/b/open.txt", "/to-a/open.txt") == [status] * 2


@pytest.mark.usefixtures("as_root")
def test_a_backend_cannot_release_a_closed_file_of_root(virtual: VirtualDaemon, www: Path) -> None:
    virtual.start(text_of({"internal_files": {"/": str(www)}, **APP}))
    app = virtual.backend("10.0.0.1:80")
    for start in ("X-Accel-Redirect: ", f"X-Sendfile: {www}"):
        app.reply = lambda head, start=start: Reply(fields=(start + head.target,))
        assert statuses(virtual, "/open.txt", "/key.txt", "/shut/open.txt") == [200, 404, 404]
