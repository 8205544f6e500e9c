"""No guard against floods stops a real browser: galleries in several tabs, fast scrolling, and large cookies."""

import threading
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.http3_site import browser_at, configuration, listener, protocol_of
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, eventually, ok
from tests.support.network.quic_site import needs_http3
from tests.support.real_parts.browser_page import Page

pytestmark = pytest.mark.real_part("chromium")
MAX_STREAMS = 100
IMAGE = '<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>'
# `loaded` becomes the number of images that have arrived.
GALLERY = """window.loaded = Promise.all(Array.from({length: %d}, () => new Promise((resolve) => {
    const image = new Image();
    image.onload = () => resolve(true);
    image.onerror = () => resolve(false);
    image.src = "%s?" + Math.random();
}))).then((results) => results.filter(Boolean).length); 0"""
# A grid of thumbnails while its scroll bar is dragged: each frame cancels the images of the previous one.
# The script lets a busy Chromium catch up, which closes its QUIC connection at 1,000 unacknowledged control frames.
SCROLLING = """(async () => {
    for (let frame = 1; frame <= 24; frame++) {
        const visible = new AbortController();
        for (let image = 0; image < 30; image++)
            fetch("/held?" + Math.random(), {signal: visible.signal}).catch(() => {});
        await new Promise((resolve) => setTimeout(resolve, 16));
        visible.abort();
        if (frame % 8 === 0)
            await fetch("/image?" + frame);
    }
})()"""


class Browser(NamedTuple):
    page: Page
    daemon: Daemon
    origin: Origin


@pytest.fixture(scope="module", params=["h2", pytest.param("h3", marks=needs_http3)])
def browser(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Origin() as origin:
        origin.on("/", lambda talk, _: bool(talk.send(ok(b"<title>shop</title>", "Content-Type: text/html"))))
        settings = configuration(origin.port, web=listener(http3=request.param == "h3"))
        image = {"body": IMAGE, "content_type": "image/svg+xml"}
        settings["routes"].insert(0, {"name": "image", "match": {"path": "/image"}, "respond": image})
        with Daemon(settings, tmp_path_factory.mktemp("browser")) as daemon, browser_at(daemon, request.param) as page:
            yield Browser(page, daemon, origin)


@pytest.fixture
def release(browser: Browser) -> Iterator[threading.Event]:
    """The backend answers /held when this is set."""
    event = threading.Event()

    def answer(talk: Talk, _: Message) -> bool:
        event.wait(PATIENCE)
        return bool(talk.send(ok(IMAGE.encode(), "Content-Type: image/svg+xml")))

    browser.origin.on("/held", answer)
    yield event
    event.set()


def assert_no_flood(browser: Browser) -> None:
    protocol_of(browser.page)  # the worker reads all earlier frames before this request
    assert browser.daemon.events("listener.flood_stopped") == []


def test_galleries_in_several_tabs_load_every_image(browser: Browser) -> None:
    tabs = [browser.page, *(browser.page.new_tab() for _ in range(2))]
    for tab in tabs[1:]:
        tab.load(browser.page.run("location.href"))
    browser.page.bring_to_front()
    for tab in tabs:
        tab.run(GALLERY % (60, "/image"))
    assert [tab.run("loaded") for tab in tabs] == [60] * len(tabs)
    assert_no_flood(browser)


def test_fast_scrolling_is_no_flood(browser: Browser, release: threading.Event) -> None:
    browser.page.run(SCROLLING)
    assert_no_flood(browser)


def test_a_gallery_with_large_cookies_loads_every_image(browser: Browser, release: threading.Event) -> None:
    """Single sign-on splits a session into cookies of 4 KB."""
    for number in range(8):
        browser.page.run(f"document.cookie = 'session{number}={'x' * 3900}; path=/held'")
    browser.page.run(GALLERY % (MAX_STREAMS, "/held"))
    assert eventually(lambda: sum(bool(each.field("cookie")) for each in browser.origin.seen("/held")) >= MAX_STREAMS)
    release.set()
    assert browser.page.run("loaded") == MAX_STREAMS
    assert_no_flood(browser)
