"""Listings of folders: what they show, their links, and their bounds."""

import asyncio
import json
import os
import re
import threading
from collections.abc import Awaitable, Callable
from html import unescape
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple
from urllib.parse import urljoin

import pytest

from balancer.clock import monotonic
from balancer.config.model import FilesAction, ListenerLimits
from balancer.config.model.files import Listing
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.admission import ANONYMOUS
from balancer.proxy.files.disk import file_cache, listing_pages
from balancer.proxy.files.disk.file_cache import SCANS_MAX, FileCache
from balancer.proxy.files.disk.file_lookup import Look, Lookup
from balancer.proxy.files.disk.listing_pages import LargePages, Pages, Wanted
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.threads import THREADS_PER_GROUP
from balancer.proxy.files.folder import Folder
from balancer.proxy.files.folder_listing import FolderListing
from tests.support.running.users import KNOWN_OWNER

JSON = "Accept: application/json\r\n"


class Answer(NamedTuple):
    status: int
    head: str
    body: bytes = b""

    @property
    def links(self) -> list[str]:
        return re.findall(r'<td><a href="([^"]*)"', self.body.decode())


class Exchange:
    """Records the answer of a folder."""

    def __init__(self, site: Site, line: str, fields: str) -> None:
        self.admission = ANONYMOUS
        self.head = parse_request_head(f"{line} HTTP/1.1\r\nHost: a\r\n{fields}\r\n".encode(), ListenerLimits())
        self.started = monotonic()
        self.server = SimpleNamespace(files=site.files, rng=Random(1), wheel=None)
        self.edits = SimpleNamespace(edit_response=None, varying=None)
        self.route = SimpleNamespace(rewrite=site.rewrite, edits=self.edits, filter=None)
        self.done: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

    def prepare(self, step: Awaitable[Callable[[], None]]) -> None:
        async def go_on() -> None:
            (await step)()

        self.task = asyncio.ensure_future(go_on())

    def reply_with(self, status: int, fields: bytes = b"") -> None:
        self.done.set_result(Answer(status, fields.decode().strip()))

    def reply_at_once(self, reply: Any) -> None:
        head, _, body = reply.text(b"", close=False, head=False).partition(b"\r\n\r\n")
        self.done.set_result(Answer(200, head.decode(), body))

    def answer(self, stream: Any) -> None:
        self.done.set_result(Answer(stream._head.status, stream._head.raw.decode(), stream._first))


class Site:
    def __init__(self, root: Path, **settings: Any) -> None:
        self.files = FileCache(asyncio.get_running_loop())
        self.rewrite: Any = None
        self._folder = Folder(FilesAction(root=str(root), **{"listing": Listing(), **settings}), None, None)

    def begin(self, target: str, fields: str = "", method: str = "GET") -> Exchange:
        exchange: Any = Exchange(self, f"{method} {target}", fields)
        self._folder.begin(exchange)
        return exchange

    async def ask(self, target: str, fields: str = "", method: str = "GET") -> Answer:
        async with asyncio.timeout(60):
            return await self.begin(target, fields, method).done


def fill(root: Path, *names: str) -> Path:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(os.fsencode(name))
    return root


async def test_only_a_folder_without_an_index_is_listed_and_only_if_listings_are_on(tmp_path: Path) -> None:
    root = fill(tmp_path / "root", "b.txt", "z/a.txt", "page/index.html", "app.html", "closed/a.txt")
    (root / "closed/index.html").symlink_to(fill(tmp_path, "outside") / "outside")
    assert (await Site(root, listing=None).ask("/")).status == 403
    site = Site(root, fallback_file="/app.html")
    assert (await site.ask("/")).links == ["closed/", "page/", "z/", "app.html", "b.txt"]
    assert (await site.ask("/z/")).links == ["../", "a.txt"]
    assert (await site.ask("/z"))[:2] == (301, "Location: /z/")
    assert (await site.ask("/page/")).body == b"page/index.html"
    assert (await site.ask("/closed/")).body == b"app.html"
    assert (await site.ask("/missing/")).body == b"app.html"
    assert (await site.ask("/z/", method="DELETE")).status == 405


async def test_the_format_follows_the_setting_or_the_client(tmp_path: Path) -> None:
    os.utime(fill(tmp_path, "a b.txt", "old/x") / "a b.txt", (0, 86400))
    os.utime(tmp_path / "old", (0, -5))
    answer = await Site(tmp_path).ask("/", JSON)
    assert json.loads(answer.body) == [
        {"name": "old", "type": "directory", "mtime": "Thu, 01 Jan 1970 00:00:00 GMT", "url": "old/"},
        {"name": "a b.txt", "type": "file", "mtime": "Fri, 02 Jan 1970 00:00:00 GMT", "size": 7, "url": "a%20b.txt"},
    ]
    assert "Vary: Accept\r\n" in answer.head
    assert "text/html" in (await Site(tmp_path, listing=Listing(format="html")).ask("/", JSON)).head
    assert (await Site(tmp_path, listing=Listing(format="json")).ask("/")).body == answer.body
    tag = re.findall(r"ETag: (\S+)", answer.head)[0]
    assert (await Site(tmp_path).ask("/", f"{JSON}If-None-Match: {tag}\r\n")).status == 304


async def test_pip_gets_html(tmp_path: Path) -> None:
    accept = "application/vnd.pypi.simple.v1+json, application/vnd.pypi.simple.v1+html; q=0.1, text/html; q=0.01"
    assert "text/html" in (await Site(tmp_path).ask("/", f"Accept: {accept}\r\n")).head
    for accept in ("application/hal+json", "application/json, text/html; q=0.5"):
        assert "application/json" in (await Site(tmp_path).ask("/", f"Accept: {accept}\r\n")).head


async def test_names_stay_text_and_their_links_work_behind_a_rewrite(tmp_path: Path) -> None:
    folder = "<i>&{0}"
    names = ['"><script>x<', "a&amp;b", "javascript:alert(1)", "50%2F", "a?b#c;d", "b\\s", "ü", "\udcff", "a\u202eb"]
    fill(tmp_path, *(f"{folder}/{name}" for name in names))
    site = Site(tmp_path)
    site.rewrite = lambda head, _: head.target.removeprefix(b"/pub") or b"/"
    assert (await site.ask("/pub"))[:2] == (301, "Location: /pub/")
    [link] = (await site.ask("/pub/")).links
    page = await site.ask(base := urljoin("/pub/", link))
    assert not re.search("<script|<i>|\u202e", page.body.decode())
    shown = {unescape(text) for text in re.findall(r'">([^<]*)</a>', page.body.decode())}
    assert shown == {"../", *names[:-2], "\ufffd", "a\ufffdb"}
    got = [(await site.ask(urljoin(base, link))).body for link in page.links[1:]]
    assert got == sorted(os.fsencode(f"{folder}/{name}") for name in names)
    assert [item["url"] for item in json.loads((await site.ask(base, JSON)).body)] == page.links[1:]


@pytest.mark.parametrize("links", ["inside", pytest.param("owner", marks=KNOWN_OWNER)])
async def test_a_listing_has_exactly_the_names_that_are_served(tmp_path: Path, links: str) -> None:
    names = (".env", ".git/config", ".well-known/a", "a.php", "a.php.bak", "new%0Aline", "ok.txt", "keys/site.key")
    root = fill(tmp_path / "root", *names, "balancer.yaml", "balancer.yaml~", "new\nline")
    fill(tmp_path, "outside/file")
    targets = {"in": "ok.txt", "out": "../outside/file", "away": "../outside", "alias": "balancer.yaml"}
    for name, target in {**targets, "nowhere": "missing", "loop": "loop"}.items():
        (root / name).symlink_to(target)
    os.mkfifo(root / "pipe")
    site = Site(root, links=links)
    site.files.withhold([str(root / "balancer.yaml"), str(root / "keys")])
    listed = (await site.ask("/")).links
    inside = [".well-known/", "in", "new%250Aline", "ok.txt"]
    assert sorted(listed) == sorted(inside if links == "inside" else [*inside, "away/", "out"])
    for path in root.iterdir():
        link = path.name.replace("%", "%25").replace("\n", "%0A") + "/" * path.is_dir()
        assert (await site.ask(f"/{link}")).status == (200 if link in listed else 404), link


async def test_hide_leaves_out_names(tmp_path: Path) -> None:
    site = Site(fill(tmp_path, "a.log", "a.log.txt", "drafts/a"), listing=Listing(hide=("*.log", "drafts")))
    assert (await site.ask("/")).links == ["a.log.txt"]


async def test_a_listing_of_several_runs_has_each_name_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing_pages, "_RUN", 3)
    private = [f"b-secret-{number}" for number in range(10)]
    site = Site(fill(tmp_path, *(f"z{number}/x" for number in range(4)), "a1", "a2", "c", "d", *private))
    site.files.withhold([str(tmp_path / "b-secret-*")])
    expected = ["z0/", "z1/", "z2/", "z3/", "a1", "a2", "c", "d"]
    assert (await site.ask("/")).links == expected
    assert [item["url"] for item in json.loads((await site.ask("/", JSON)).body)] == expected


@pytest.mark.parametrize(("bound", "value"), [("NAMES_MAX", 3), ("ROWS_BYTES_MAX", 200)])
async def test_a_folder_above_a_bound_gets_an_error_and_not_a_part_of_its_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bound: str, value: int
) -> None:
    monkeypatch.setattr(listing_pages, bound, value)
    assert (await Site(fill(tmp_path, "a", "b", "c")).ask("/")).links == ["a", "b", "c"]
    assert (await Site(fill(tmp_path, "d")).ask("/")).status == 500


def test_large_pages_are_shared_and_bounded_while_in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing_pages, "IN_MEMORY_MAX", 100)
    pages, large = Pages(Lookup(str(fill(tmp_path, "a/x", "b/x")), (), scripts=False), ()), LargePages()

    def page(shown: bytes, path: bytes) -> Any:
        return pages.make(Wanted(shown, path, False), PrivateFiles(), large).result.file

    first = page(b"/a/", b"/a/")
    monkeypatch.setattr(listing_pages, "LARGE_BYTES_MAX", first.size)
    assert page(b"/a;other/", b"/a/") is first
    with pytest.raises(OSError, match="still reading"):
        page(b"/b/", b"/b/")
    del first
    assert b"Index of b/" in page(b"/b/", b"/b/").content


async def test_clients_share_a_scan_that_ends_too_late_for_the_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_cache, "FRESH_SECONDS", 0.0)
    site, scans, make = Site(fill(tmp_path, "a.txt")), [], Pages.make
    monkeypatch.setattr(Pages, "make", lambda *given: scans.append(given) or make(*given))
    listing = FolderListing(Listing(), Lookup(str(tmp_path), (), scripts=False))
    entries = await asyncio.gather(*(listing.load(Exchange(site, "GET /", ""), b"/") for _ in range(10)))
    assert len(set(entries)) == len(scans) == 1


async def test_files_are_served_while_scans_hang_and_their_clients_leave(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(fill(tmp_path, "a.txt", *(f"{number}/x" for number in range(2 * THREADS_PER_GROUP))))
    for number in range(2 * THREADS_PER_GROUP):
        await site.ask(f"/{number}/", JSON)  # so the scans begin without a search for an index
    disk, scans, make = threading.Event(), [], Pages.make

    def slowly(self: Pages, wanted: Wanted, *more: Any) -> Look:
        scans.append(wanted)
        disk.wait(120)
        return make(self, wanted, *more)

    monkeypatch.setattr(Pages, "make", slowly)
    try:
        for number in range(2 * THREADS_PER_GROUP):
            leaving = site.begin(f"/{number}/")
            await site.ask(f"/missing-{number}")
            leaving.task.cancel()
        assert (await site.ask("/a.txt")).body == b"a.txt"
        assert len(scans) <= SCANS_MAX
    finally:
        disk.set()
    assert (await site.ask("/0/")).links == ["../", "x"]
