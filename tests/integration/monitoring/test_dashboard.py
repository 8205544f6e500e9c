"""The dashboard in Chromium. The tests share one browser and one daemon, which is also a cluster of one member."""

import base64
import json
import re
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster import three_balancers
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, get
from tests.support.daemons.reloads import ConfigFile, by_request
from tests.support.daemons.upgrades import upgrade
from tests.support.monitoring.dashboard import first_message, open_dashboard
from tests.support.network.ports import free_ports
from tests.support.origins.faulty_origin import Behaviour, running_faulty_origins
from tests.support.real_parts.browser_page import Page

pytestmark = [pytest.mark.ci, pytest.mark.real_part("chromium")]

HTML = "<img/src=x/onerror=alert(1)>"
LONG = "a-very-long-name-" + "x" * 60
ROW = '#{kind}s tr:has(a[data-name="{name}"])'
UNITS = {"s": 1e3, "kB/s": 1e3, "MB/s": 1e6, "GB/s": 1e9}

# Records the answers that the page gets, each with its path.
RECORD = """{
    const send = fetch;
    window.answers = [];
    window.fetch = async (path, options) => {
        const response = await send(path, options);
        answers.push([path, await response.clone().json()]);
        return response;
    };
}"""
# Returns the texts whose contrast with their background is below 4.5, by the formulas of WCAG 2.2.
FAINT_TEXTS = """{
    const luminance = (colour) => colour.match(/[\\d.]+/g).slice(0, 3)
        .map((value) => (value /= 255) <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4)
        .reduce((sum, value, at) => sum + value * [0.2126, 0.7152, 0.0722][at], 0);
    const behind = (node) => getComputedStyle(node).backgroundColor.match(/^rgb\\(.*/)?.[0] ?? behind(node.parentNode);
    [...document.querySelectorAll("body *")]
        .filter((node) => node.checkVisibility() && [...node.childNodes].some((child) => child.data?.trim()))
        .filter((node) => {
            const colour = getComputedStyle(node)[node instanceof SVGElement ? "fill" : "color"];
            const both = [luminance(colour) + 0.05, luminance(behind(node)) + 0.05];
            return Math.max(...both) / Math.min(...both) < 4.5;
        })
        .map((node) => node.textContent);
}"""

# Returns the numbers that do not begin where the heading of their column begins. A heading has the class of its cells.
ASTRAY = """{
    const range = new Range();
    const left = (node) => (range.selectNodeContents(node), range.getClientRects()[0].left);
    [...document.querySelectorAll("#tables td b")]
        .filter((figure) => innerWidth > 1200 || figure.closest(".measure"))
        .filter((figure) => {
            const cell = figure.closest("td");
            const heading = cell.closest("table").rows[0].cells[cell.cellIndex];
            const belongs = cell.classList.contains([...heading.classList].at(-1));
            return !belongs || Math.abs(left(heading) - left(figure)) > 1;
        })
        .map((figure) => `${figure.closest("td").className}: ${figure.textContent}`);
}"""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """The backend `a` is in two pools. The backend `b` fails at /flaky. The listener has the dashboard at /ops/."""
    folder = tmp_path_factory.mktemp("dashboard")
    admin, peer, client = free_ports(3)
    with running_faulty_origins(2, folder) as origins:
        origins[1].behave(Behaviour(fail=1.0, fails_at="/flaky"))
        a, b = (
            {"name": name, "address": f"127.0.0.1:{origin.port}"} for name, origin in zip("ab", origins, strict=True)
        )
        settings = three_balancers.configuration("n1", {"n1": peer}, client, folder / "data") | {
            "workers": 1,
            "admin": {"bind": f"127.0.0.1:{admin}"},
            "routes": [
                {"name": "ops", "match": {"path_prefix": "/ops"}, "rewrite": {"strip_prefix": "/ops"}, "pool": "admin"},
                {"name": LONG, "match": {"path": "/long"}, "pool": "api"},
                {"name": "rest", "pool": "shop"},
            ],
            "pools": {
                "shop": {"backends": [a, b], "strategy": "round_robin", "outlier_detection": "off", "retry": "off"},
                "api": {"backends": [dict(a)]},
                "admin": {"backends": [{"name": "own", "address": f"127.0.0.1:{admin}"}]},
            },
        }
        with Daemon(settings, folder) as running:
            yield running
            running.stop()


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page(tmp_path_factory.mktemp("browser")) as opened:
        yield opened


@pytest.fixture
def page(browser: Page, daemon: Daemon) -> Iterator[Page]:
    """The open dashboard. After the test, the daemon is as before, and the page must have kept to its own host."""
    file = ConfigFile(daemon)
    browser.resize(1280, 900)
    open_dashboard(browser, daemon.admin)
    yield browser
    file.restore()
    assert by_request(daemon, "?discard_live=1").ok
    own = (f"{daemon.admin}/", f"{daemon.listening['web'][0]}/ops/")
    assert [url for url in browser.requests if not url.startswith(own)] == []
    assert [failure for failure in browser.failures if "/api/v1/" not in failure] == []


def api(daemon: Daemon, path: str, method: str = "GET", body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    request = Request(f"{daemon.admin}/api/v1/{path}", data, daemon.admin_headers, method=method)
    with urlopen(request, timeout=PATIENCE) as answer:
        return json.load(answer)


def backend(daemon: Daemon, pool: str, name: str) -> dict[str, Any]:
    backends = next(each["backends"] for each in api(daemon, "pools")["pools"] if each["name"] == pool)
    return next(each for each in backends if each["name"] == name)


def row_of(daemon: Daemon, name: str) -> str:
    return ROW.format(kind="backend", name=backend(daemon, "shop", name)["address"])


def refuse_a_file(daemon: Daemon, key: str = "colour") -> None:
    file = ConfigFile(daemon)
    file.write(file.content() | {key: 1})
    assert not by_request(daemon).ok


def wait_for_refresh(page: Page) -> None:
    """Return when the page has shown a whole refresh that began after this call."""
    seen = sum("/overview" in url for url in page.requests)
    assert wait_until(lambda: page.run("1") and sum("/overview" in url for url in page.requests) > seen + 1, PATIENCE)


def tab_to(page: Page, selector: str) -> None:
    for _ in range(60):
        if page.run(f"document.activeElement.matches({json.dumps(selector)})"):
            assert page.run("getComputedStyle(document.activeElement).outlineStyle") == "solid"
            return
        page.press("Tab")
    raise AssertionError(f"the key Tab does not reach {selector}")


def differences(page: Page, overview: dict[str, Any]) -> list[tuple[str, str, float]]:
    """The figures in the tables that are not those of `overview`, apart from rounding to three digits."""
    found = []
    for kind in ("listener", "route", "pool", "backend"):
        for row in overview[f"{kind}s"]["rows"]:
            minute = row["last_minute"]
            due = {"requests": minute["per_second"], "errors": minute["errors"], "latency": minute["latency"]["p99_ms"]}
            more = {"client-errors": minute["client_errors"], "in-flight": row["in_flight"], "queue": row["queued"]}
            if minute["bytes_out"] is not None:
                more["bytes p:first-child"] = round(minute["bytes_in"] / minute["seconds"])
                more["bytes p:last-child"] = round(minute["bytes_out"] / minute["seconds"])
            for measure, value in (due | {name: value for name, value in more.items() if value is not None}).items():
                text = page.text(f"{ROW.format(kind=kind, name=row['name'])} .{measure} b")
                shown = float(re.sub(r"[^\d.]", "", text) or 0) * UNITS.get(text.partition(" ")[2], 1)
                if not text or shown != pytest.approx(value or 0, rel=0.006):
                    found.append((row["name"], text, value))
    return found


def test_the_first_message_names_the_affected_part_the_cause_and_the_remedy(page: Page, daemon: Daemon) -> None:
    page.wait_for("#problems h2", "All is well")
    refuse_a_file(daemon)
    assert page.wait_for("#announcement", "1 problem") == "1 problem. The first is at configuration."
    problem, message = api(daemon, "status")["problems"][0], first_message(page, daemon.admin)
    parts = (problem["subject"], problem["text"], *problem["details"], problem["remedy"])
    assert [part for part in parts if part not in message] == []
    assert page.run("document.querySelector('#data > :first-child').id") == "problems"


def test_a_block_and_a_maintenance_are_at_the_top_with_their_ends(page: Page, daemon: Daemon) -> None:
    for kind, name, duration in (("block", "203.0.113.7", "30d"), ("maintenance", LONG, "10m")):
        api(daemon, "restrictions", "POST", {"kind": kind, "name": name, "for": duration, "cluster": False})
    page.wait_for("#problems.warning h2", "1 route in maintenance, 1 block")
    shown = page.text("#problems + #decisions")
    assert f"balancer maintenance {LONG} --end" in shown
    assert "balancer block 203.0.113.7 --end" in shown
    assert re.findall(r"ends in \d+ (\w+)", shown) == ["minutes", "days"]
    assert page.text(f"{ROW.format(kind='route', name=LONG)} .badge") == "maintenance"
    page.wait_for("#events", "the block of 203.0.113.7")
    assert page.run(FAINT_TEXTS) == []
    page.resize(390, 800)
    assert page.run("document.documentElement.scrollWidth") <= 390
    assert "Cluster" in page.wait_for("#parts", "Cluster")


def test_names_and_paths_with_html_are_shown_as_text(page: Page, daemon: Daemon) -> None:
    address = f"unix:{daemon.folder}/{HTML}"
    api(daemon, "pools/api/backends", "POST", {"address": address, "weight": 0})
    with socket.create_connection(daemon.address("web"), PATIENCE) as client:
        client.sendall(f"GET /{HTML} HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n".encode())
        assert client.recv(100).startswith(b"HTTP/1.1 400 ")
    refuse_a_file(daemon, HTML)
    page.click("#changes label")
    page.wait_for("#events", f"target /{HTML}")
    page.wait_for("#problems", HTML)
    page.wait_for("#backends", address)
    page.click("#backends a[data-name^=unix]")
    page.wait_for("#timeline h2", HTML)
    page.click("#timeline .heading a")
    page.wait_for("#timeline h2", "All traffic")
    page.run("history.back()")
    page.wait_for("#timeline h2", HTML)
    page.click("#backends button[data-backend^=unix]")
    page.wait_for("#backend-title", HTML)
    page.click("#drain")
    page.wait_for("#backend-result", f"{HTML} is drained")
    assert page.run("document.images.length") == 1  # the icon
    assert page.run("try { document.body.innerHTML = '<hr>' } catch (error) { error.name }") == "TypeError"


def test_a_backend_is_changed_with_the_keyboard_alone(page: Page, daemon: Daemon) -> None:
    button = f"{row_of(daemon, 'a')} button"
    page.wait_for(button)
    tab_to(page, button)
    page.press("Enter")
    tab_to(page, "#drain")
    page.press("Enter")
    page.wait_for("#backend-result", "a is drained in pool shop.")
    assert [backend(daemon, pool, "a")["drained"] for pool in ("shop", "api")] == [True, False]
    page.wait_for("#backend-states", "drained at this balancer")
    tab_to(page, "#undrain")
    page.press("Enter")
    page.wait_for("#backend-result", "a was undrained")
    tab_to(page, "#weight")
    page.enter("7")
    page.press("Enter")
    page.wait_for("#backend-result", "a has the weight 7")
    assert [backend(daemon, "shop", "a")[field] for field in ("drained", "weight")] == [False, 7]
    tab_to(page, "#file-weight")
    page.press("Enter")
    page.wait_for("#backend-result", "the weight in the file")
    assert (backend(daemon, "shop", "a")["weight"], page.run("document.getElementById('weight').value")) == (1, "1")
    page.press("Escape")
    assert page.run(f"document.activeElement.matches({json.dumps(button)})")


def test_a_drain_can_apply_to_all_pools_and_to_all_balancers(page: Page, daemon: Daemon) -> None:
    page.wait_for("#cluster", "leader n1")
    page.click(f"{row_of(daemon, 'a')} button")
    page.run("document.getElementById('backend-pool').value = 'all'")
    page.click("#everywhere-label")
    for button, said, drained_by in (("#drain", "is drained", ["cluster"]), ("#undrain", "was undrained", [])):
        page.click(button)
        if drained_by:
            page.wait_for("#backend-result .warning", "the last working backend of pool")
            assert not backend(daemon, "api", "a")["drained"]
            page.click("#go-on")
        page.wait_for("#backend-result", f"a {said} in pool api, at all balancers.")
        assert [backend(daemon, pool, "a")["drained_by"] for pool in ("shop", "api")] == [drained_by] * 2


def test_the_dialog_opens_on_the_drained_pool_and_does_not_wait_for_another_backend(page: Page, daemon: Daemon) -> None:
    for path in ("api/backends/a", "shop/backends/b"):
        api(daemon, f"pools/{path}", "PATCH", {"state": "drain"})
    page.wait_for(row_of(daemon, "b"), "drained")
    page.run("""{
        const send = fetch;
        const held = new Promise((done) => (window.letGo = done));
        window.fetch = async (path, options) => {
            if (path.endsWith("/a")) await held;
            return send(path, options);
        };
    }""")
    for name in "ab":
        page.click(f"{row_of(daemon, name)} button")
        page.click("#undrain")
        page.wait_for("#backend-result", "Waiting" if name == "a" else "b was undrained")
        page.press("Escape")
    page.run("letGo()")
    assert wait_until(lambda: not backend(daemon, "api", "a")["drained"], PATIENCE)
    assert not backend(daemon, "shop", "b")["drained"]


def test_an_error_of_the_api_is_shown_in_the_dialog(page: Page, daemon: Daemon) -> None:
    address = f"unix:{daemon.folder}/gone"
    api(daemon, "pools/api/backends", "POST", {"address": address, "name": "gone", "weight": 0})
    page.click(f"{ROW.format(kind='backend', name=address)} button")
    api(daemon, "pools/api/backends/gone", "DELETE")
    page.click("#drain")
    assert "there is no backend" in page.wait_for("#backend-result .failure")


def test_a_reload_begins_only_after_its_dry_run_was_shown(page: Page, daemon: Daemon) -> None:
    file, generation = ConfigFile(daemon), api(daemon, "config")["generation"]
    file.write(file.content() | {"colour": 1})
    tab_to(page, "#reload")
    page.press("Enter")
    assert "colour" in page.wait_for("#reload-result", "The file has mistakes.")
    assert page.text("#confirm-reload") == ""
    page.press("Escape")

    def add_route(name: str) -> None:
        content = file.content()
        content["routes"].insert(0, {"name": name, "match": {"path": "/new"}, "respond": {"status": 204}})
        file.write(content)

    add_route("seen")
    page.press("Enter")
    assert "seen" in page.wait_for("#reload-result", "This is a dry run.")
    add_route("later")
    tab_to(page, "#confirm-reload")
    page.press("Enter")
    assert "later" in page.wait_for("#reload-result", "The file has changed since the dry run")
    assert api(daemon, "config")["generation"] == generation
    tab_to(page, "#confirm-reload")
    page.press("Enter")
    page.wait_for("#reload-result", f"Generation {generation + 1} is in use.")
    assert get(daemon.address("web"), "/new")[0] == 204
    page.wait_for("#events li", "Config reloaded")


def test_an_event_is_listed_whatever_the_types_of_its_fields(page: Page) -> None:
    fields = {"name": "site", "version": 7, "problems": [], "address": None}
    event = {"event": "config.shared_in_use", "level": "info", "meaning": "", "count": 1, "fields": fields}
    answer = json.dumps({"events": [event | dict.fromkeys(("time", "first_time"), "2027-01-03T12:00:00Z")]})
    shown = page.run(f"""import("./dashboard/events.js").then((module) => {{
        module.showEvents(module.eventsOf({answer}), 1);
        return document.querySelector("#events").textContent;
    }})""")
    assert "name site · version 7" in shown
    repeated = event | {"count": 2, "first_time": "2027-01-03T11:00:00Z", "time": "2027-01-03T13:00:00Z"}
    answer = json.dumps({"events": [repeated, *json.loads(answer)["events"]]})
    assert page.run(f'import("./dashboard/events.js").then((module) => module.eventsOf({answer})[0].count)') == 2


def test_the_rows_can_be_filtered_sorted_and_limited(page: Page, daemon: Daemon) -> None:
    file = ConfigFile(daemon)
    content = file.content()
    content["routes"][:0] = [{"name": f"z{n}", "match": {"path": f"/z{n}"}, "pool": "api"} for n in range(30)]
    file.write(content)
    assert by_request(daemon).ok
    page.wait_for("#routes h2", "20 of 33")
    tab_to(page, "#sort")
    page.press("ArrowDown")
    page.wait_for("#routes tbody a", LONG)
    page.run("document.getElementById('match').focus()")
    page.enter("Z2")
    page.wait_for("#routes h2", "Routes 11")
    assert page.text("#pools h2") == "Pools no match"


def test_the_members_the_leader_and_the_locks_are_shown(page: Page, daemon: Daemon) -> None:
    port = int(ConfigFile(daemon).content()["coordination"]["embedded"]["client"].rpartition(":")[2])
    name = base64.b64encode(f"backup{HTML}".encode()).decode()
    page.wait_for("#members", "n1 leader")
    [row] = api(daemon, "cluster/balancers")["balancers"]
    assert "n1 this one" in page.wait_for("#balancers", row["fingerprint"])
    other = {"key": base64.b64encode(f"/balancer/known/{HTML}".encode()).decode()}
    assert three_balancers.ask(port, "/v3/kv/put", other, PATIENCE, token=daemon.token)
    assert HTML in page.wait_for("#balancers", "missing")
    assert three_balancers.ask(port, "/v3/kv/deleterange", other, PATIENCE, token=daemon.token)
    for lease in (1, 2):
        assert three_balancers.ask(port, "/v3/lease/grant", {"ID": lease, "TTL": 600}, PATIENCE)
    assert three_balancers.ask(port, "/v3/lock/lock", {"name": name, "lease": 1}, PATIENCE)
    with ThreadPoolExecutor() as threads:
        threads.submit(three_balancers.ask, port, "/v3/lock/lock", {"name": name, "lease": 2}, PATIENCE)
        shown = page.wait_for("#locks", "Waiting")
        lock = next(each for each in api(daemon, "cluster")["locks"] if HTML in each["name"])
        three_balancers.ask(port, "/v3/lease/revoke", {"ID": 1}, PATIENCE)
    assert f"{lock['name']} is held by {lock['holder']} token {lock['token']}" in shown
    assert f"Waiting: {lock['waiting'][0]}" in shown


def test_the_headline_counts_other_balancers_and_two_that_die_together(browser: Page, tmp_path: Path) -> None:
    with three_balancers.Three(tmp_path, extra=lambda _: {"workers": 1}) as three:
        first, second, third = three.daemons.values()
        browser.resize(1280, 900)
        open_dashboard(browser, first.admin)
        browser.wait_for("#problems h2", "All is well")
        refuse_a_file(second)
        api(second, "status")  # or it finds its problem only some seconds later
        browser.wait_for("#problems h2", "1 problem at n2")
        assert browser.run("document.title").startswith("1 problem at n2")
        browser.wait_for("#balancers", "configuration: the file was refused")
        assert browser.text("#balancers .troubled .badge") == "has problems"
        api(third, "restrictions", "POST", {"kind": "block", "name": "203.0.113.7", "for": "1h", "cluster": False})
        assert "203.0.113.7: blocked" in browser.wait_for("#decisions", "balancer n3")
        second.kill()
        third.kill()
        browser.wait_for("#problems", "no majority")
        states = "[...document.querySelectorAll('#balancers .badge')].map((each) => each.textContent)"
        assert wait_until(lambda: browser.run(states)[1:] == ["missing"] * 2, 2 * PATIENCE), browser.run(states)
        browser.wait_for("#members", "missing")
        first.kill()
        browser.wait_for("#balancers", "last known")
        assert browser.run("document.querySelectorAll('#balancers .badge.good').length") == 0
        browser.leave()


def test_the_numbers_agree_with_the_api_under_load(page: Page, daemon: Daemon) -> None:
    def last_answer() -> dict[str, Any]:
        return dict(page.run("answers.findLast(([path]) => path.includes('overview'))[1]"))

    page.run(RECORD)
    web = daemon.address("web")
    with SteadyLoad(web, clients=4) as load, SteadyLoad(web, clients=1, target="/flaky", pause=0.1) as flaky:
        load.go_on(100)
        assert wait_until(lambda: len(flaky.failures) > 2, PATIENCE)
        wait_for_refresh(page)
        page.click("#pause")
        assert wait_until(lambda: not differences(page, last_answer()), PATIENCE), differences(page, last_answer())
        totals = "Last minute at this balancer: {requests:,} requests, {errors:,} failed"
        assert wait_until(lambda: page.text("#totals") == totals.format_map(last_answer()["last_minute"]), PATIENCE)
        assert last_answer()["listeners"]["rows"][0]["last_minute"]["errors"] > 0
    page.click("#pause")

    def errors_agree() -> bool:
        errors = backend(daemon, "shop", "b")["last_minute"]["errors"]
        return page.text(f"{row_of(daemon, 'b')} .errors b") == str(errors)

    assert wait_until(errors_agree, PATIENCE)
    assert page.text(f"{row_of(daemon, 'a')} small") == "shop / a, api / a"


@pytest.mark.parametrize("width", [1400, 390])
def test_each_number_stands_under_its_heading(page: Page, width: int) -> None:
    page.resize(width, 900)
    page.wait_for("#backends td b")
    assert page.run(ASTRAY) == []
    cards = "[...document.querySelectorAll('#data .card')].filter((card) => card.checkVisibility())"
    order = page.run(f"{cards}.sort((one, other) => one.offsetTop - other.offsetTop).map((card) => card.id)")
    assert order[:2] == ["problems", "backends" if width == 390 else "timeline"]


def test_a_route_shows_its_rule_and_its_pool(page: Page) -> None:
    assert page.wait_for(f"{ROW.format(kind='route', name='ops')} .rule") == "prefix /ops\n→ pool admin"


def test_states_need_evidence_and_the_trials_of_a_dead_backend_are_one_row(browser: Page, tmp_path: Path) -> None:
    dead, unused, checked = (f"unix:{tmp_path}/{name}" for name in ("dead", "unused", "checked"))
    with running_faulty_origins(1, tmp_path) as [origin]:
        trials = {"base_ejection": "100ms", "max_ejection": "100ms"}
        pools = {
            "app": {"backends": [f"127.0.0.1:{origin.port}", dead], "outlier_detection": trials},
            "idle": {"backends": [unused]},
            "sick": {"backends": [checked], "health_check": {"path": "/", "host": "app", "interval": "100ms"}},
        }
        with Daemon(configuration(workers=1, routes=[{"name": "all", "pool": "app"}], pools=pools), tmp_path) as daemon:
            with SteadyLoad(daemon.address("web"), clients=1, pause=0.01):
                browser.resize(1400, 900)
                open_dashboard(browser, daemon.admin)
                browser.wait_for("#events", "Backend ejected")
                browser.wait_for("#events", " times since ")
            titles = browser.run("[...document.querySelectorAll('#events li b')].map((each) => each.textContent)")
            assert (titles.count("Backend ejected"), titles.count("Backend half opened")) == (1, 0)
            for kind, name in (("pool", "idle"), ("backend", unused)):
                assert browser.text(f"{ROW.format(kind=kind, name=name)} .badge.unknown") == "unchecked"
            browser.wait_for(f"{ROW.format(kind='pool', name='sick')} .badge.bad", "1 of 1 down")
            result = browser.wait_for(f"{ROW.format(kind='backend', name=checked)} .check .failure")
            assert result == backend(daemon, "sick", checked)["last_check"]["result"]
            assert "since " in browser.text(".problem")
            assert browser.run(FAINT_TEXTS) == []
            browser.leave()


def test_plots_show_the_history_and_mark_changes_on_the_same_time_axis(page: Page, daemon: Daemon) -> None:
    api(daemon, "pools/shop/backends/b", "PATCH", {"weight": 2})

    def agrees() -> bool:
        peak = max(api(daemon, "history?kind=listener&name=*&fine=1")["curves"]["*"]["per_second"], default=0)
        shown = re.search(r"highest ([\d.,]+)/s", page.text("#timeline .legend.requests"))
        return shown is not None and float(shown[1].replace(",", "")) == pytest.approx(peak, rel=0.006)

    with SteadyLoad(daemon.address("web"), clients=1):
        assert wait_until(agrees, 2 * PATIENCE)
    page.wait_for("#events li", "Backend weight set shop / b")
    newest = "(place) => Number(document.querySelector(place + ' .mark.plain').getAttribute('d').match(/\\d+/))"
    places = json.dumps(["#timeline", row_of(daemon, "b"), ROW.format(kind="pool", name="shop"), row_of(daemon, "a")])

    def is_marked() -> bool:
        large, at_b, at_pool, at_a = page.run(f"{places}.map({newest})")
        return bool(large == at_b == at_pool >= at_a)

    assert wait_until(is_marked, PATIENCE)
    spoken = page.spoken()
    assert any(re.match(r"Requests, last \d+ (seconds|minutes): highest .+/s at ", name) for _, name in spoken)
    needs_name = {"image", "button", "link", "combobox", "searchbox", "checkbox", "table", "columnheader"}
    assert [role for role, name in spoken if role in needs_name and not name] == []


def test_a_refresh_keeps_the_focus_and_the_selection_and_typed_text(page: Page, daemon: Daemon) -> None:
    began = time.monotonic()
    step = api(daemon, "history?kind=pool&name=shop&fine=1")["step_s"]
    refuse_a_file(daemon)
    page.wait_for(".problem")
    page.run("""{
        window.repeated = 0;  // how often a screen reader would read the same text again
        for (const region of document.querySelectorAll("[role=alert], #announcement")) {
            let before = region.textContent;
            const changed = () => { repeated += region.textContent === before; before = region.textContent; };
            new MutationObserver(changed).observe(region, {subtree: true, childList: true, characterData: true});
        }
    }""")
    page.click(f"{row_of(daemon, 'b')} button")
    tab_to(page, "#weight")
    page.enter("42")
    wait_for_refresh(page)
    assert page.run("[document.activeElement.id, document.activeElement.value, repeated]") == ["weight", "42", 0]
    page.press("Escape")

    # Another order moves the row with the focus and the selection to the top.
    own = ROW.format(kind="pool", name="admin")
    page.run(f"document.querySelector('{own} a').focus(); getSelection().selectAllChildren(document.activeElement)")
    page.run("document.getElementById('sort').value = 'name'")
    page.wait_for("#pools tbody a", "admin")
    assert page.run("[...document.querySelectorAll('#pools a')].map((link) => link.text)") == ["admin", "api", "shop"]
    assert page.run("[String(getSelection()), document.activeElement.text]") == ["admin", "admin"]
    assert sum("history?kind=pool" in url for url in page.requests) <= 3 + (time.monotonic() - began) / step


def test_a_hidden_tab_sends_no_requests(page: Page) -> None:
    page.run(RECORD)
    assert wait_until(lambda: page.run("answers.length"), PATIENCE)
    page.run("Object.defineProperty(document, 'hidden', {value: true, configurable: true}); 0")
    count = "performance.getEntriesByType('resource').filter((each) => each.name.includes('overview')).length"
    # The timer of the page is shorter, so it ends first. One request may have been under way.
    after = page.run(f"new Promise((done) => {{ const n = {count}; setTimeout(() => done({count} - n), 4500) }})")
    assert after <= 1
    page.run("delete document.hidden; answers.length = 0; document.dispatchEvent(new Event('visibilitychange'))")
    assert wait_until(lambda: page.run("answers.length"), PATIENCE)


@pytest.mark.parametrize("dark", [False, True])
def test_the_page_is_readable_at_390_pixels(page: Page, daemon: Daemon, dark: bool) -> None:
    page.resize(390, 800, dark=dark)
    refuse_a_file(daemon, LONG)
    open_dashboard(page, daemon.admin)
    page.wait_for("#events li", "reload refused")
    page.click(f"{ROW.format(kind='route', name=LONG)} a")
    page.click(f"{row_of(daemon, 'a')} button")
    too_wide = "[...document.querySelectorAll('html, dialog, #events')].filter((e) => e.scrollWidth > e.clientWidth)"
    assert page.run(f"{too_wide}.map((each) => each.id)") == []
    assert page.run(FAINT_TEXTS) == []
    assert (page.run("getComputedStyle(document.body).backgroundColor") == "rgb(14, 18, 24)") == dark


def test_behind_a_path_prefix_the_page_reports_an_outage_and_recovers(page: Page, daemon: Daemon) -> None:
    page.visit(f"{daemon.listening['web'][0]}/ops")
    page.load("/")
    page.wait_for("#pools", "shop")
    # The browser loads the icon for the page, and a moment later for its tab. Both must precede the outage.
    assert wait_until(lambda: page.run("1") and sum(url.endswith("/icon.svg") for url in page.answered) >= 2, PATIENCE)
    api(daemon, "pools/admin/backends/own", "PATCH", {"state": "drain"})
    assert "The page shows the state of" in page.wait_for("#notice", "The daemon does not answer")
    assert page.has("#data.stale")
    assert "All is well" not in page.text("body")
    api(daemon, "pools/admin/backends/own", "PATCH", {"state": "active"})
    assert upgrade(daemon)[0] == 200
    page.wait_for("#events", "Daemon upgrade began")
    assert wait_until(lambda: not page.has("#data.stale") and "answer" not in page.text("#notice"), PATIENCE)


def test_the_page_asks_for_the_token_and_keeps_it_only_in_the_tab(browser: Page, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("right-token-of-the-test\n")
    (tmp_path / "read").write_text("read-token-of-the-test\n")
    admin = {"bind": "127.0.0.1:0", "token_file": str(tmp_path / "token"), "read_token_file": str(tmp_path / "read")}
    with Daemon(configuration(workers=1, admin=admin), tmp_path) as daemon:
        with urlopen(daemon.admin, timeout=PATIENCE) as answer:
            assert "frame-ancestors 'none'" in answer.headers["content-security-policy"]
            assert answer.headers["x-content-type-options"] == "nosniff"
        for path in ("/dashboard/files.py", f"/dashboard/{quote('../api.py', safe='')}"):
            with pytest.raises(HTTPError, match="401"):
                urlopen(daemon.admin + path, timeout=PATIENCE)
        browser.visit(daemon.admin)
        browser.load("/")
        browser.wait_for("#token-form")
        for token, result in (("wrong", "#token-refused"), ("right-token-of-the-test", "#problems")):
            browser.enter(token)
            browser.press("Enter")
            browser.wait_for(result)
        open_dashboard(browser, daemon.admin)
        assert browser.run("[sessionStorage.length, localStorage.length, document.cookie]") == [1, 0, ""]
        assert [url for url in browser.requests if "right-token" in url] == []
        browser.click("#reload")
        browser.wait_for("#reload-result", "A reload changes nothing.")
        assert browser.text("#cluster") == ""
        browser.press("Escape")
        browser.click("#forget-token")
        browser.wait_for("#token-form")
        assert browser.run("sessionStorage.length") == 0
        browser.enter("read-token-of-the-test")
        browser.press("Enter")
        browser.wait_for("#problems")
        browser.click("#reload")
        browser.wait_for("#reload-result", "this token only reads")
        browser.press("Escape")
        browser.click("#forget-token")
        browser.wait_for("#token-form")
        daemon.stop()
        browser.enter("right-token-of-the-test")
        browser.press("Enter")
        browser.wait_for("#notice", "The daemon does not answer: the connection failed.")
        assert browser.text("#data") == ""
        browser.leave()


def test_everybody_reads_the_page_and_an_action_asks_for_the_generated_token(browser: Page, tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        browser.visit(daemon.admin)
        browser.load("/")
        assert "/hello" not in browser.wait_for("#routes", "hello")
        assert browser.text("#token-form") == ""
        browser.click("#reload")
        browser.wait_for("#token-form", "run balancer token on")
        browser.enter(daemon.token)
        browser.press("Enter")
        browser.wait_for("#reload-result", "A reload changes nothing.")  # the dialog has returned
        browser.press("Escape")
        browser.click("#forget-token")
        browser.click("#reload")
        browser.wait_for("#token-form")
        browser.click("#close-token")
        assert browser.text("#token-form") == ""
        browser.click("#enter-token")
        browser.enter("wrong")
        browser.press("Enter")
        browser.wait_for("#token-refused", "refused")
        browser.enter(daemon.token)
        browser.press("Enter")
        browser.wait_for("#routes", "/hello")
        browser.click("#reload")
        browser.wait_for("#reload-result", "A reload changes nothing.")


def test_a_link_carries_the_token_and_the_page_removes_it_from_the_address(browser: Page, tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path) as daemon:
        open_dashboard(browser, daemon.admin)
        browser.wait_for("#routes", "/hello")
        assert browser.run("location.href") == f"{daemon.admin}/"
        browser.click("#forget-token")
        browser.wait_for("#enter-token")
        browser.run(f"location.hash = 'token={daemon.token}'")  # the link is pasted into the open tab
        browser.wait_for("#forget-token")
        assert browser.run("location.href") == f"{daemon.admin}/"
        assert daemon.token not in daemon.stderr + daemon.stdout
