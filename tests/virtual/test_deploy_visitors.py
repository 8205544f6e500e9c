"""What visitors get during the steps of a deployment."""

from typing import Any

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.deploying import BLUE, GREEN, file

CACHED = "\nroutes: [{name: all, pool: app, cache: 1h}]"
EDITED = "\nroutes: [{name: all, pool: app, cache: 1h, headers: {response: {set: {Cache-Control: public}}}}]"


def order(virtual: VirtualDaemon, action: str, **details: Any) -> None:
    virtual.admin("/api/v1/pools/app/deployment", "POST", {"action": action, "owner": "job", **details})


def begin(virtual: VirtualDaemon, text: str) -> None:
    """Each version answers with its name, and lacks the files of the other."""
    virtual.backend(BLUE).reply = lambda asked: Reply(404 if "new" in asked.target else 200, body=b"old")
    virtual.backend(GREEN).reply = lambda asked: Reply(404 if "old" in asked.target else 200, body=b"new")
    virtual.start(text + "\nworkers: 2")
    order(virtual, "begin", addresses=[GREEN])


def visit(virtual: VirtualDaemon, jar: dict[str, str]) -> bytes:
    response = virtual.ask("/", "Accept: text/html", *(f"Cookie: {each}" for each in jar.values()))
    for name, value in response.fields:
        if name.lower() == "set-cookie":
            jar[value.partition("=")[0]] = value.partition(";")[0]
    return response.body


@pytest.mark.parametrize(
    "text", [file(), file() + CACHED, file(keys="sticky: cookie")], ids=["plain", "cache", "sticky"]
)
def test_visitors_behind_one_address_move_only_forward_or_by_a_rollback(virtual: VirtualDaemon, text: str) -> None:
    begin(virtual, text)
    jars: list[dict[str, str]] = [{} for _ in range(16)]
    before = [b"old"] * len(jars)
    for percent in (30, 60):
        order(virtual, "shift", percent=percent)
        seen = [visit(virtual, jar) for jar in jars]
        assert seen == [visit(virtual, jar) for jar in jars]
        assert set(seen) == {b"old", b"new"}
        assert (b"new", b"old") not in zip(before, seen, strict=True)
        before = seen
    order(virtual, "undo")
    assert {visit(virtual, jar) for jar in jars} == {b"old"}
    if CACHED in text:
        assert len(virtual.backend(BLUE).requests) == len(virtual.backend(GREEN).requests) == 1


@pytest.mark.parametrize("routes", ["", CACHED], ids=["plain", "cache"])
def test_an_earlier_page_gets_its_files(virtual: VirtualDaemon, routes: str) -> None:
    begin(virtual, file() + routes)
    order(virtual, "shift", percent=50)
    paths = ("/new.js", "/new", "/old-new.js", "/")
    assert [virtual.ask(path, "Cookie: balancer-version=99").status for path in paths] == [200, 404, 404, 200]
    order(virtual, "commit")
    assert (virtual.ask("/old.js").status, virtual.ask("/old.js", method="POST").status) == (200, 404)
    order(virtual, "finish")
    order(virtual, "finish")  # a command repeats an order whose answer is late
    assert (virtual.ask("/old.js").status, virtual.ask().body) == (404, b"new")


def test_the_fetch_of_node_gets_both_versions_and_that_of_a_tab_one(virtual: VirtualDaemon) -> None:
    begin(virtual, file())
    order(virtual, "shift", percent=50)
    node = ["Sec-Fetch-Mode: cors"]
    tab = [*node, "Sec-Fetch-Site: same-origin"]
    assert {virtual.ask("/", *node).body for _ in range(20)} == {b"old", b"new"}
    assert len({virtual.ask("/", *tab).body for _ in range(20)}) == 1


def test_the_cache_keeps_no_retry_at_the_other_version(virtual: VirtualDaemon) -> None:
    begin(virtual, file() + CACHED)
    order(virtual, "shift", percent=50)
    virtual.backend(BLUE).reply = Reply(503)
    assert virtual.ask("/", "Cookie: balancer-version=99").body == b"new"
    virtual.backend(BLUE).reply = Reply(body=b"old")
    order(virtual, "undo")
    assert virtual.ask().body == b"old"


@pytest.mark.parametrize("routes", ["", CACHED, EDITED], ids=["plain", "cache", "edited"])
def test_a_cache_in_front_stores_nothing_of_a_version_on_trial(virtual: VirtualDaemon, routes: str) -> None:
    def is_shared(path: str, ticket: int) -> bool:
        response = virtual.ask(path, f"Cookie: balancer-version={ticket}")
        text = str(response.fields)
        return "public" in text or "max-age=77" in text or "private" not in text

    fields = ("Cache-Control: public, s-maxage=600", "CDN-Cache-Control: max-age=77")
    begin(virtual, file() + routes)
    old = {"/new.js": 404, "/busy": 503, "/gone": 404}
    virtual.backend(BLUE).reply = lambda asked: Reply(old.get(asked.target, 200), fields=fields)
    virtual.backend(GREEN).reply = lambda asked: Reply(410 if asked.target == "/gone" else 200, fields=fields)
    order(virtual, "shift", percent=5)
    assert is_shared("/", 99)
    for path, ticket in (("/", 0), ("/", 0), ("/gone", 0), ("/gone", 0), ("/new.js", 99), ("/busy", 99)):
        assert not is_shared(path, ticket), path
    order(virtual, "shift", percent=100)
    assert not is_shared("/", 99)
    order(virtual, "commit")
    assert is_shared("/", 99)


def test_a_ticket_expires_unless_the_new_version_renews_it(virtual: VirtualDaemon) -> None:
    begin(virtual, file())
    order(virtual, "shift", percent=5)
    assert "; Max-Age=3600" in virtual.ask().field("set-cookie")
    assert virtual.ask("/", "Cookie: balancer-version=3").field("set-cookie").startswith("balancer-version=3;")
    order(virtual, "commit")
    assert not virtual.ask("/", "Cookie: balancer-version=3").field("set-cookie")
