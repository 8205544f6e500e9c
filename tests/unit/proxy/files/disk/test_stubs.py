"""A full cache answers from stubs, but only as a lookup would."""

import asyncio
import os
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from balancer.config.model import FilesAction, ListenerLimits
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.files.disk import file_cache, file_lookup, private_files, stubs
from balancer.proxy.files.disk.file_cache import FileCache
from balancer.proxy.files.disk.file_lookup import Lookup
from balancer.proxy.files.folder import Folder
from balancer.routing.edits import RouteEdits
from tests.support.running.kernel_cache import KERNEL_CACHE, PATIENCE
from tests.unit.proxy.files.test_folder import Exchange

pytestmark = KERNEL_CACHE
PAGE, DEEP = "/docs/index.html", "/a/b/c/page.html"


class Site:
    """A folder whose cache has room for one entry. `looked_up` is about the last request."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.folder = Folder(FilesAction(root=str(root), default_extension=".html"), None, None)
        self.looked_up = False

    @cached_property
    def files(self) -> FileCache:
        return FileCache(asyncio.get_running_loop())

    async def ask(self, target: str, field: str = "A: b", method: str = "GET", *, gated: bool = False) -> str:
        await self.files.load({}, b"/other", lambda: file_lookup.Look(file_lookup.Nothing.MISSING, (), b""))
        exchange: Any = Exchange(method, target)
        raw = f"{method} {target} HTTP/1.1\r\nHost: a\r\n{field}\r\n\r\n".encode()
        exchange.head, exchange.server.files = parse_request_head(raw, ListenerLimits()), self.files
        if gated:
            exchange.edits = RouteEdits(None, bytes.strip, None)
        self.looked_up = False
        self.folder.begin(exchange)
        return str(await exchange.done)

    async def from_stub(self, target: str) -> str:
        async with asyncio.timeout(PATIENCE):
            while True:
                answer = await self.ask(target)
                if not self.looked_up:
                    return answer


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr(file_lookup, "_SETTLED_NS", 0)
    monkeypatch.setattr(file_cache, "ENTRIES_MAX", 1)
    site, find_cached = Site(tmp_path / "site"), Lookup.find_cached
    (site.root / "docs").mkdir(parents=True)
    (site.root / DEEP[1:]).parent.mkdir(parents=True)
    for name in (PAGE[1:], DEEP[1:], "top.html", "app.js", "app.js.gz", "key.bak"):
        (site.root / name).write_text("content")
    (site.root / "large").write_bytes(bytes(stubs.COPIED_MAX + 1))
    tick = tmp_path / "tick"
    tick.touch()
    while tick.stat().st_ctime_ns <= (site.root / "large").stat().st_ctime_ns:  # later changes get another time
        tick.touch()

    def noted(*given: Any) -> object:
        site.looked_up = True
        return find_cached(*given)

    monkeypatch.setattr(Lookup, "find_cached", noted)
    return site


@pytest.mark.parametrize("target", [PAGE, "/docs/", "/top.html?a=1"])
async def test_a_known_file_needs_no_lookup(site: Site, target: str) -> None:
    assert await site.from_stub(target) == "content"


@pytest.mark.parametrize("closed", ["a", "a/b", "a/b/c", DEEP[1:]])
async def test_a_stub_checks_each_mode_on_the_way(site: Site, closed: str) -> None:
    site.folder = Folder(FilesAction(root=str(site.root)), None, None, world_readable=True)
    assert await site.from_stub(DEEP) == "content"
    (site.root / closed).chmod(0o700)
    assert await site.ask(DEEP) == "403"


def move_out(docs: Path) -> None:
    docs.symlink_to(docs.rename(docs.parent.with_name("outside")))


@pytest.mark.parametrize(
    ("change", "answer"),
    [
        (lambda docs: (docs / "index.html").write_text("CONTENT"), "CONTENT"),
        (lambda docs: (docs / "index.html").unlink(), "404"),
        (lambda docs: (docs / "index.html.gz").write_text("packed"), "packed"),
        (lambda docs: docs.parent.rename(docs.parent.with_name("previous")), "404"),
        (move_out, "404"),
    ],
)
async def test_a_change_applies_at_once(site: Site, change: Callable[[Path], object], answer: str) -> None:
    await site.from_stub(PAGE)
    change(site.root / "docs")
    assert await site.ask(PAGE, "Accept-Encoding: gzip") == answer


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_file_that_becomes_private_is_withheld(
    site: Site, monkeypatch: pytest.MonkeyPatch, *, is_known: bool
) -> None:
    key = site.root.with_name("key")
    site.files.withhold([str(key)])
    await site.from_stub(PAGE)
    os.symlink(site.root / PAGE[1:], key)
    if is_known:
        site.files.private.inodes(renew=True)
    else:
        monkeypatch.setattr(private_files, "_RENEWED_AFTER", 0.0)
        monkeypatch.setattr(private_files, "_PATHS_PER_SECOND", float("inf"))
    assert await site.ask(PAGE) == "404"


async def test_ranges_conditions_other_methods_and_changes_of_gates_apply(site: Site) -> None:
    await site.from_stub(PAGE)
    assert await site.ask(PAGE, "Range: bytes=1-2") == "on"
    assert await site.ask(PAGE, 'If-Match: "other"') == "412"
    assert await site.ask(PAGE, method="POST") == "405 Allow: GET, HEAD"
    assert (await site.ask(PAGE, gated=True), site.looked_up) == ("content", True)


async def test_results_that_a_stub_cannot_check_get_none(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    for target in ("/app.js", "/key.bak", "/large", "/top"):
        assert await site.ask(target) != "404"
    monkeypatch.setattr(file_lookup, "_SETTLED_NS", 10**15)
    await site.ask(PAGE)
    assert site.files.stubs.size == 0


async def test_stubs_have_a_limit(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.from_stub(PAGE)
    monkeypatch.setattr(stubs, "STUB_BYTES_MAX", site.files.stubs.size)
    await site.from_stub("/top.html")
    assert 0 < site.files.stubs.size <= stubs.STUB_BYTES_MAX


async def test_a_popular_file_gets_an_entry(site: Site) -> None:
    await site.from_stub(PAGE)
    for _ in range(file_cache.ADMITTED_ONE_IN):
        await site.ask(PAGE)
        if site.folder._entries:
            return
    pytest.fail("the file is always read again")
