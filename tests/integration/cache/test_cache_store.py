"""The store of the cache in a real daemon: reloads, upgrades, purges, and what operators see."""

import http.client
import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import PATIENCE, get, metric
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Origin, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.monitoring.dashboard import open_dashboard
from tests.support.origins.cached_site import FRESH, Held, Page, last_response
from tests.support.real_parts.browser_page import Page as Browser

MIB = 1024 * 1024


def settings(origin: Origin, cache: str | None = "on", **store: str) -> dict[str, Any]:
    return {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"} | ({"cache": cache} if cache else {})],
        "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"]}},
    } | ({"cache": store} if store else {})


@pytest.fixture(scope="module")
def running(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with Daemon(settings(origin), tmp_path_factory.mktemp("cache")) as started:
        yield started


@pytest.fixture
def daemon(running: Daemon, origin: Origin) -> Iterator[Daemon]:
    """A daemon with an empty cache."""
    reload(running, settings(origin))
    assert run(running, "cache", "purge", "--all").exit_code == 0
    yield running
    assert "Traceback" not in running.stderr, running.stderr


def reload(daemon: Daemon, configuration: dict[str, Any]) -> None:
    daemon.write(configuration)
    assert by_request(daemon).ok


def run(daemon: Daemon, *words: str) -> Result:
    return CliRunner().invoke(main, [*words, "--admin", daemon.admin], catch_exceptions=False)


def url_of(daemon: Daemon, target: str) -> str:
    return daemon.listening["web"][0] + target


def bodies(daemon: Daemon, target: str, times: int = 10) -> set[bytes]:
    """Ask on separate connections, which reach both workers."""
    return {get(daemon.address("web"), target)[1] for _ in range(times)}


def changing(origin: Origin, prefix: str = "") -> Page:
    """Return a page whose body counts the requests at the backend."""
    return Page(origin, *(ok(b"%d" % number, FRESH) for number in range(1, 99)), prefix=prefix)


def memory_of(pid: int) -> list[int]:
    """Return the bytes in use of each store that a process has open."""
    sizes = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # the process has just closed it
            if "balancer-cache" in str(link.readlink()):
                sizes.append(link.stat().st_blocks * 512)
    return sizes


def test_purges_remove_a_url_a_prefix_or_everything_at_all_workers(daemon: Daemon, origin: Origin) -> None:
    first, second, other = changing(origin, "/news"), changing(origin, "/news"), changing(origin)

    def seen() -> list[set[bytes]]:
        return [bodies(daemon, page.path) for page in (first, second, other)]

    assert seen() == [{b"1"}, {b"1"}, {b"1"}]
    purged = run(daemon, "cache", "purge", url_of(daemon, first.path).replace("http", "HTTP"))
    assert (purged.exit_code, purged.output) == (0, "removed 1 response at this balancer\n")
    assert seen() == [{b"2"}, {b"1"}, {b"1"}]
    assert "removed 2 responses" in run(daemon, "cache", "purge", "--prefix", url_of(daemon, "/news/")).output
    assert seen() == [{b"3"}, {b"2"}, {b"1"}]
    assert "--prefix selects more" in run(daemon, "cache", "purge", url_of(daemon, "/news/")).output
    assert "removed 3 responses" in run(daemon, "cache", "purge", "--all").output
    assert seen() == [{b"4"}, {b"3"}, {b"2"}]
    assert daemon.events("cache.purged")[-1]["entries"] == 3


def test_a_response_that_was_requested_before_a_purge_is_not_stored(daemon: Daemon, origin: Origin) -> None:
    held = Held()
    page = Page(origin, held, ok(b"new", FRESH))
    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(bodies, daemon, page.path, 1)
        held.asked()
        assert run(daemon, "cache", "purge", url_of(daemon, page.path)).exit_code == 0
        held.end(last_response(b"old", FRESH))
        assert first.result() == {b"old"}
    assert bodies(daemon, page.path) == {b"new"}


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ((), "write a URL, --prefix with a URL, or --all"),
        (("--all", "http://a/"), "write a URL, --prefix with a URL, or --all"),
        (("/news",), "a URL begins with http:// or https://"),
        (("http://a/café",), "as browsers send it"),
        (("http://a/\t",), "as browsers send it"),
        (("--all", "--cluster"), "belongs to no cluster"),
    ],
)
def test_a_wrong_purge_is_refused_with_advice(running: Daemon, words: tuple[str, ...], advice: str) -> None:
    result = run(running, "cache", "purge", *words)
    assert result.exit_code != 0
    assert advice in result.output


def test_a_reload_keeps_the_entries_that_fit_and_the_status_reports_them(daemon: Daemon, origin: Origin) -> None:
    popular = changing(origin)
    assert bodies(daemon, popular.path) == {b"1"}
    for _ in range(12):
        bodies(daemon, Page(origin, ok(b"x" * 200_000, FRESH)).path, 1)
    assert wait_until(lambda: metric(daemon, "balancer_cache_entries") == 13, PATIENCE)
    evictions = metric(daemon, "balancer_cache_evictions_total")
    reload(daemon, settings(origin, size="1MiB"))
    assert wait_until(lambda: metric(daemon, "balancer_cache_used_bytes") <= MIB, PATIENCE)
    assert bodies(daemon, popular.path) == {b"1"}
    assert metric(daemon, "balancer_cache_evictions_total") == evictions + 7
    assert metric(daemon, "balancer_cache_size_bytes") == MIB
    for command in (["status"], ["top", "--once"]):
        shown = " ".join(run(daemon, *command).output.split())
        assert f"6 responses, 1.0 of 1 MiB, {evictions + 7:.0f} evicted; last minute: " in shown
        assert "% from the cache (" in shown
    assert json.loads(run(daemon, "status", "--json").output)["cache"]["requests"]["hit"] >= 19


@pytest.mark.ci
def test_a_disabled_cache_frees_its_memory_and_is_empty_when_it_is_enabled_again(
    daemon: Daemon, origin: Origin
) -> None:
    page = changing(origin)
    assert bodies(daemon, page.path) == {b"1"}
    processes = [daemon.pid, *daemon.workers().values()]
    assert all(map(memory_of, processes))
    reload(daemon, settings(origin, cache=None))
    assert wait_until(lambda: not any(map(memory_of, processes)), 3 * PATIENCE), list(map(memory_of, processes))
    assert bodies(daemon, page.path, 2) == {b"2", b"3"}
    assert "cache" not in json.loads(run(daemon, "status", "--json").output)
    reload(daemon, settings(origin))
    assert bodies(daemon, page.path) == {b"4"}


@pytest.mark.ci
def test_hits_and_misses_go_on_while_the_supervisor_hangs(daemon: Daemon, origin: Origin) -> None:
    known, unknown, supervisor = changing(origin), changing(origin), daemon.pid
    assert bodies(daemon, known.path, 30) == {b"1"}
    pause(supervisor)
    try:
        assert bodies(daemon, known.path) == {b"1"}
        assert bodies(daemon, unknown.path, 3) == {b"1", b"2", b"3"}
    finally:
        resume(supervisor)
    assert wait_until(lambda: len(bodies(daemon, unknown.path)) == 1, PATIENCE)


def test_responses_do_not_come_back_with_the_settings_of_an_earlier_reload(daemon: Daemon, origin: Origin) -> None:
    page = changing(origin)
    assert bodies(daemon, page.path) == {b"1"}
    reload(daemon, settings(origin, "1h"))
    assert bodies(daemon, page.path) == {b"2"}
    reload(daemon, settings(origin))
    assert bodies(daemon, page.path) == {b"3"}


@pytest.mark.ci
@pytest.mark.parametrize("selection", ["url", "prefix"])
def test_purges_work_during_an_upgrade(daemon: Daemon, origin: Origin, selection: str) -> None:
    version = 0
    page = Page(origin, lambda talk, _: talk.send(ok(b"%d" % version, FRESH)))
    body = json.dumps({selection: url_of(daemon, page.path)})
    admin = http.client.HTTPConnection(*daemon.admin_address, timeout=120)
    with ThreadPoolExecutor(1) as threads, closing(admin):
        upgrading = threads.submit(upgrade, daemon)
        while not wait_until(upgrading.done, 0.01) or not version:
            assert bodies(daemon, page.path, 2) == {b"%d" % version}
            version += 1
            for _ in range(2):
                try:
                    admin.request("POST", "/api/v1/cache/purge", body, daemon.admin_headers)
                    answer = admin.getresponse()
                    break
                except ConnectionError:  # the old daemon closes its idle connections
                    admin.close()
            assert (answer.status, bool(answer.read())) == (200, True)
        assert upgrading.result()[0] == 200
    assert bodies(daemon, page.path) == {b"%d" % version}


@pytest.mark.ci
def test_an_upgrade_keeps_the_entries_and_finishes_downloads(daemon: Daemon, origin: Origin) -> None:
    page, held, body = changing(origin), Held(), os.urandom(MIB)
    download, whole = Page(origin, held), last_response(body, FRESH)
    assert bodies(daemon, page.path) == {b"1"}
    with ThreadPoolExecutor(1) as threads:
        downloading = threads.submit(get, daemon.address("web"), download.path, 120.0)
        held.asked()
        held.send(whole[:200_000])
        for _ in range(2):
            assert upgrade(daemon)[0] == 200
            assert bodies(daemon, page.path) == {b"1"}
            assert metric(daemon, "balancer_cache_entries") == 1
        held.end(whole[200_000:])
        assert downloading.result() == (200, body)
    assert "removed 1 response" in run(daemon, "cache", "purge", "--all").output
    assert bodies(daemon, page.path) == {b"2"}
    assert wait_until(lambda: metric(daemon, "balancer_cache_used_bytes") < 10_000, 3 * PATIENCE)


@pytest.mark.ci
@pytest.mark.real_part("chromium")
def test_the_dashboard_shows_the_cache(daemon: Daemon, origin: Origin, tmp_path: Path) -> None:
    bodies(daemon, changing(origin).path)
    with Browser(tmp_path) as browser:
        open_dashboard(browser, daemon.admin)
        assert "% from the cache (" in browser.wait_for("#cache", "1 response, ")
        reload(daemon, settings(origin, cache=None))
        assert wait_until(lambda: browser.run("document.getElementById('cache').hidden"), 3 * PATIENCE)
