"""Logins through real providers, also with a real browser."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Origin, eventually, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.logins.provider import CLIENT, SECRET
from tests.support.logins.real_providers import GLEWLWYD_SECRET, glewlwyd, install_oidc_provider, oidc_provider
from tests.support.logins.sites import only_problem, problems, sites
from tests.support.logins.visitor import Visitor, forwarded
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports
from tests.support.real_parts.browser_page import Page
from tests.support.real_parts.firefox import Firefox, firefox
from tests.support.real_parts.squid import squid


@pytest.fixture(scope="module")
def site() -> str:
    """For a browser, this is another site than the provider's, so the rules of SameSite apply."""
    return f"http://shop.test:{free_ports(1)[0]}"


@pytest.fixture(scope="module")
def script(tmp_path_factory: pytest.TempPathFactory) -> str:
    return install_oidc_provider(tmp_path_factory.mktemp("oidc-provider"))


@pytest.fixture(scope="module")
def issuer(script: str, site: str) -> Iterator[str]:
    with oidc_provider(script, site) as issuer:
        yield issuer


@pytest.fixture
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


def configuration(origin: Origin, site: str, issuer: str, **changed: object) -> dict[str, Any]:
    login = {"issuer": issuer, "client_id": CLIENT, "client_secret": SECRET, "domains": ["example.com"], **changed}
    settings = sites(origin, bye={"match": {"hosts": ["shop.test"], "path": "/bye"}}, shop={"oidc": login})
    return settings | {"listeners": {"web": {"bind": site.replace("http://shop.test", "127.0.0.1")}}}


def fill_forms(page: Page | Firefox) -> None:
    page.run("document.forms[0].login.value = 'alice'; document.forms[0].password.value = 'any'")
    page.submit("button[type=submit]")
    if page.has("input[value=consent]"):
        page.submit("button[type=submit]")


@pytest.mark.real_part("chromium")
def test_chromium_logs_in_and_out_in_two_tabs_across_a_reload_and_an_upgrade(
    origin: Origin, site: str, issuer: str, tmp_path: Path
) -> None:
    origin.fallback = lambda talk, request: bool(
        talk.send(ok(f"{request.target} {request.field('X-Forwarded-Email')}".encode(), "Content-Type: text/html"))
    )
    settings = configuration(origin, site, issuer, after_logout="/bye") | {"workers": 2}
    settings["listeners"]["web"]["limits"] = {"max_requests_per_connection": 1}  # so that both workers get requests
    # Scripts are not redirected, so the provider's session cannot hide the loss of ours.
    statuses = (
        "Promise.all([...Array(20).keys()].map(n => fetch('/' + n).then(got => got.text().then(() => got.status))))"
    )
    with Daemon(settings, tmp_path) as daemon, Page(tmp_path / "browser") as first:
        second = first.new_tab()
        for page, target in (first, "/first?a=1"), (second, "/second"):
            page.visit(site)
            page.open(target)
        fill_forms(first)
        assert first.text("body") == "/first?a=1 alice@example.com"
        assert first.run("document.cookie") == ""
        daemon.write(settings | {"shutdown_delay": "20ms"})
        assert by_request(daemon).ok
        assert set(first.run(statuses)) == {200}
        assert upgrade(daemon)[0] == 200
        assert eventually(lambda: len(daemon.supervisors()) == 1)
        assert set(first.run(statuses)) == {200}
        fill_forms(second)
        assert second.text("body") == "/second alice@example.com"

        first.visit(site)  # do not wait for the requests of the last page
        first.open("/oauth2/logout")
        first.submit("button[name=logout]")
        assert first.text("body") == "/bye"
        assert set(second.run(statuses)) == {401}
        second.load("/second")
        assert second.has("input[name=password]")
        assert problems(daemon) == []


@pytest.mark.real_part("chromium")
def test_both_browsers_log_in_to_two_hosts_by_one_callback_and_a_forward_proxy(
    origin: Origin, script: str, tmp_path: Path
) -> None:
    origin.fallback = lambda talk, request: bool(
        talk.send(ok(request.field("X-Forwarded-Email").encode(), "Content-Type: text/html"))
    )
    worker = b"onfetch = event => event.respondWith(fetch(event.request))"
    origin.on("/worker.js", lambda talk, _: bool(talk.send(ok(worker, "Content-Type: text/javascript"))))
    [port] = free_ports(1)
    hosts = "id.test", "auth.test", "shop.test", "wiki.test", "other.test"
    pair = issued(*hosts)

    def log_in(page: Page | Firefox) -> None:
        for host in "other.test", "shop.test", "wiki.test":
            page.visit(f"https://{host}:{port}")
            page.open("/a?b")
            if host == "shop.test":
                fill_forms(page)
            assert page.run("location.href") == f"https://{host}:{port}/a?b"
            assert ("none of them" if host == "other.test" else "alice@") in page.run("document.body.innerText")

    with squid(*hosts) as proxy, oidc_provider(script, f"https://auth.test:{port}", pair) as issuer:
        login = {"issuer": issuer, "client_id": CLIENT, "client_secret": SECRET, "domains": "example.com"}
        login |= {"ca": str(authority().cert_path), "callback_url": f"https://auth.test:{port}/oauth2/callback"}
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        settings = sites(origin, shop={}, wiki={}, rest={"match": {}})
        settings["listeners"]["web"] = {"bind": f"127.0.0.1:{port}", "tls": tls, "oidc": login}
        environ = dict.fromkeys(("HTTPS_PROXY", "HTTP_PROXY"), f"http://127.0.0.1:{proxy}") | {"no_proxy": ""}
        with Daemon(settings, tmp_path, environ=environ):
            with Page(tmp_path / "chromium", f"--proxy-server=127.0.0.1:{proxy}") as page:
                log_in(page)
            with firefox(tmp_path / "firefox", proxy) as tab:
                log_in(tab)
                tab.run("navigator.serviceWorker.register('/worker.js').then(() => navigator.serviceWorker.ready)")
                tab.run("fetch('/oauth2/logout', {redirect: 'manual'})")
                assert tab.run("fetch('/data').then(answer => answer.status)") == 401
                tab.open("/again")
                assert tab.run("navigator.serviceWorker.controller && document.body.innerText") == "alice@example.com"


def test_a_wrong_secret_is_one_problem_until_it_is_corrected(
    origin: Origin, site: str, issuer: str, tmp_path: Path
) -> None:
    with Daemon(configuration(origin, site, issuer, client_secret="mistyped"), tmp_path) as daemon:
        visitor = Visitor()
        visitor.open(f"{site}/")
        visitor.submit("prompt=login&login=alice&password=any")
        page = visitor.submit("prompt=consent")
        assert (page.status, b"secret" in page.body) == (502, True), page
        assert "client_secret" in only_problem(daemon)
        daemon.write(configuration(origin, site, issuer))
        assert by_request(daemon).ok
        assert visitor.open(f"{site}/").status == 200
        assert eventually(lambda: not problems(daemon))


def test_a_wrong_callback_is_one_problem(origin: Origin, site: str, issuer: str, tmp_path: Path) -> None:
    with Daemon(configuration(origin, site, issuer, callback_path="/unknown"), tmp_path) as daemon:
        assert Visitor().open(f"{site}/").status == 400  # the provider's page
        assert f"{site}/unknown" in only_problem(daemon)


def test_a_user_of_glewlwyd_logs_in(origin: Origin, site: str, tmp_path: Path) -> None:
    visitor = Visitor()
    with glewlwyd(tmp_path, site, visitor) as issuer:
        # Glewlwyd has no claim `email_verified`.
        settings = configuration(origin, site, issuer, client_secret=GLEWLWYD_SECRET, unmarked_emails=True)
        with Daemon(settings, tmp_path) as daemon:
            request = forwarded(visitor.open(visitor.step(f"{site}/orders") + "&g_continue"))  # the button "Continue"
            assert (request.target, request.field("X-Forwarded-Email")) == ("/orders", "alice@example.com")
            assert problems(daemon) == []
