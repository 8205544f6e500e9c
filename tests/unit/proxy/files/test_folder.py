"""Where a folder sends requests that files do not answer: to PHP, to the pool, or nowhere."""

import asyncio
import errno
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.clock import monotonic
from balancer.config.model import Compression, FilesAction, ListenerLimits, Rewrite
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.admission import ANONYMOUS
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.grpc_adapter import CallFilter
from balancer.proxy.files.disk.disks import Disk
from balancer.proxy.files.disk.file_cache import FileCache
from balancer.proxy.files.disk.threads import THREADS_PER_GROUP
from balancer.proxy.files.folder import Folder
from balancer.routing.edits import RouteEdits
from balancer.routing.rewrite import rewrite_target
from tests.support.running.kernel_cache import KERNEL_CACHE, found_without_thread

PHP: Any = "php"
APP: Any = "app"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name in ("index.php", "page.html", "admin/index.php", "tool.php"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    return tmp_path


class Exchange:
    """Records what a folder does with a request."""

    def __init__(self, method: str, target: str, rewrite: Rewrite | None = None) -> None:
        raw = f"{method} {target} HTTP/1.1\r\nHost: a\r\n\r\n".encode()
        self.head = parse_request_head(raw, ListenerLimits())
        self.started = monotonic()
        self.server = SimpleNamespace(files=FileCache(asyncio.get_running_loop()), rng=Random(1), wheel=None)
        rewritten = None if rewrite is None else lambda head, _: rewrite_target(rewrite, head.target)
        edit = lambda lines, ours: (lines + b"\r\nX: 1", ours)  # noqa: E731
        self.edits = RouteEdits(edit, None, None)
        self.route = SimpleNamespace(rewrite=rewritten, edits=self.edits, filter=None)
        self.done: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.script = ""
        self.admission = ANONYMOUS

    def prepare(self, step: Awaitable[Callable[[], None]]) -> None:
        async def go_on() -> None:
            (await step)()

        self.task = asyncio.ensure_future(go_on())

    def reply_with(self, status: int, fields: bytes = b"") -> None:
        self.done.set_result(f"{status} {fields.decode().strip()}".strip())

    def reply_at_once(self, reply: Any) -> None:
        self.done.set_result(reply.text(b"", close=False, head=False).partition(b"\r\n\r\n")[2].decode())

    def answer(self, stream: Any) -> None:
        self.done.set_result(stream._first.decode())

    def run_script(self, script: Any) -> None:
        self.script = f" :script: {script.path.decode()} :root: {script.root.decode()}"
        if script.path_info:
            self.script += f" :path-info: {script.path_info.decode()}"

    def hand_over(self, destination: str) -> None:
        assert self.edits is self.route.edits
        self.done.set_result(destination + self.script)


async def served(root: Path, request: str, rewrite: Rewrite | None = None, /, **settings: Any) -> str:
    pools = {"php": PHP if settings.get("php") else None, "otherwise": APP if settings.get("otherwise") else None}
    folder = Folder(FilesAction(root=str(root), **settings), **pools)
    exchange: Any = Exchange(*request.split(), rewrite)
    folder.begin(exchange)
    async with asyncio.timeout(20):
        return str(await exchange.done)


@pytest.mark.parametrize(
    ("request_line", "result"),
    [
        ("GET /", "php :script: /index.php :root: {root}"),
        ("GET /2020/a-post/?p=1", "php :script: /index.php :root: {root}"),
        ("POST /wp-json/posts", "php :script: /index.php :root: {root}"),
        ("DELETE /wp-json/posts/1", "php :script: /index.php :root: {root}"),
        ("POST /admin/", "php :script: /admin/index.php :root: {root}"),
        ("GET /admin", "301 Location: /admin/"),
        ("GET /admin?a=//b", "301 Location: /admin/?a=//b"),
        ("GET //admin", "301 Location: /admin/"),  # a browser would read //admin/ as the address of another host
        ("GET /tool.php/a%20b/c", "php :script: /tool.php :root: {root} :path-info: /a b/c"),
        ("GET /tool.php/a%0D%0A:root:/", "php :script: /index.php :root: {root}"),
        ("GET /page.html", "page.html"),
        ("GET /.env", "php :script: /index.php :root: {root}"),
    ],
)
async def test_a_php_application_is_served_with_its_files(root: Path, request_line: str, result: str) -> None:
    settings = {"index": ("index.php", "index.html"), "fallback_file": "/index.php", "php": "fpm"}
    assert await served(root, request_line, **settings) == result.format(root=root)


@pytest.mark.parametrize(
    ("request_line", "result"),
    [
        ("GET /page.html", "page.html"),
        ("POST /page.html", "app"),
        ("GET /", "app"),
        ("GET /admin", "app"),
        ("GET /tool.php", "app"),
        ("OPTIONS *", "app"),
        ("GET /a%2Fb", "app"),
    ],
)
async def test_requests_without_a_file_go_to_the_pool(root: Path, request_line: str, result: str) -> None:
    assert await served(root, request_line, otherwise="app") == result


@pytest.mark.parametrize(
    ("request_line", "result"),
    [
        ("GET /none", "404"),
        ("GET /tool.php", "404"),
        ("GET /admin/", "403"),
        ("POST /page.html", "405 Allow: GET, HEAD"),
        ("OPTIONS *", "405 Allow: GET, HEAD"),
    ],
)
async def test_a_folder_without_a_pool_serves_only_its_files(root: Path, request_line: str, result: str) -> None:
    assert await served(root, request_line) == result


@pytest.mark.parametrize(
    ("request_line", "result"),
    [
        ("GET /s/page.html", "page.html"),
        ("GET /s/s/page.html", "404"),
        ("GET /s/admin", "301 Location: /s/admin/"),
        ("GET /s", "301 Location: /s/"),
        ("GET /s/", "php :script: /index.php :root: {root}"),
    ],
)
async def test_the_prefix_of_a_route_is_removed_from_the_path_of_a_file(
    root: Path, request_line: str, result: str
) -> None:
    found = await served(root, request_line, Rewrite(strip_prefix="/s"), index=("index.php",), php="fpm")
    assert found == result.format(root=root)


async def test_a_missing_fallback_file_causes_no_endless_loop(root: Path) -> None:
    assert await served(root, "GET /none", fallback_file="/none.html") == "404"
    assert await served(root, "GET /none", fallback_file="/none.html", otherwise="app") == "app"


async def test_an_unreadable_file_is_answered_with_an_error(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> int:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("os.open", fail)
    assert await served(root, "GET /page.html") == "500"


@KERNEL_CACHE
async def test_cached_files_are_served_while_all_threads_wait_for_a_disk(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, files = Folder(FilesAction(root=str(root)), None, None), FileCache(asyncio.get_running_loop())
    found_without_thread(folder._lookup, b"/page.html")
    answers = threading.Event()

    def hang(*_: object) -> int:
        assert threading.current_thread() is not threading.main_thread()
        answers.wait()
        return -errno.ENOENT

    def ask(target: str) -> asyncio.Future[str]:
        exchange = Exchange("GET", target)
        exchange.server.files = files
        folder.begin(exchange)  # type: ignore[arg-type]
        return exchange.done

    monkeypatch.setattr(Disk, "open", hang)
    async with asyncio.timeout(20):
        try:
            cold = [ask(f"/cold{number}") for number in range(THREADS_PER_GROUP + 1)]
            await asyncio.sleep(0)
            while not (page := ask("/page.html")).done():  # the kernel may decline at any time
                await asyncio.sleep(0.01)
            assert page.result() == "page.html"
            assert not any(each.done() for each in cold)
        finally:
            answers.set()
        assert set(await asyncio.gather(*cold)) == {"404"}


@pytest.mark.parametrize(
    ("name", "compresses", "way"),
    [("a.html", False, "prepared"), ("a.png", True, "prepared"), ("a.html", True, "stream")],
)
async def test_a_pool_with_http2_does_not_prevent_prepared_responses(
    root: Path, name: str, compresses: bool, way: str
) -> None:
    (root / name).write_text("prepared")
    exchange: Any = Exchange("GET", f"/{name}")
    exchange.route.filter = CallFilter(ResponseEncoding(Compression()) if compresses else None)
    exchange.answer = lambda _: exchange.done.set_result("stream")
    Folder(FilesAction(root=str(root), otherwise="app"), php=None, otherwise=APP).begin(exchange)
    async with asyncio.timeout(20):
        assert await exchange.done == way


@pytest.mark.parametrize(
    ("request_line", "result"),
    [
        ("GET /page.html", "page.html"),
        ("GET /index.html", "second"),
        *((line, "app") for line in ("GET /", "GET /none", "GET /run.php", "GET /.env", "POST /index.html")),
    ],
)
async def test_a_second_folder_sends_the_files_that_the_first_lacks(root: Path, request_line: str, result: str) -> None:
    for name in ("page.html", "index.html", "run.php", ".env"):
        (root / "admin" / name).write_text("second")
    assert await served(root, request_line, fallback_root=f"{root}/admin", php="fpm", otherwise="app") == result


async def test_the_fallback_file_comes_after_the_second_folder(root: Path) -> None:
    assert await served(root, "GET /none", fallback_root=f"{root}/admin", fallback_file="/page.html") == "page.html"
    assert await served(root, "GET /none", fallback_root=f"{root}/admin", fallback_file="/none.html") == "404"
