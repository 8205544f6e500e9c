"""`balancer block` and `balancer maintenance` at one balancer."""

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.scripted import request
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.deploying import Terminal

PATH = "/api/v1/restrictions"
APP = "10.0.0.1:80"
BAD, GOOD, PROXY = "203.0.113.7", "203.0.113.8", "192.0.2.1"
SITE = f"""
workers: 2
listeners:
  web: {{bind: "127.0.0.1:8080", trusted_proxies: [{PROXY}], cors: {{origins: ["https://app.test"]}}}}
  db: {{bind: "127.0.0.1:5432", tcp: app}}
routes:
  - {{name: office, match: {{path_prefix: /office}}, allow: [{BAD}], pool: app}}
  - name: shop
    match: {{path_prefix: /shop}}
    cache: on
    headers: {{response: {{set: {{Cache-Control: "public, max-age=600"}}}}}}
    error_pages: {{503: soon.txt}}
    pool: app
pools: {{app: {{backends: ["{APP}"]}}}}
"""


def start(virtual, folder):
    (folder / "soon.txt").write_text("Back soon.")
    virtual.start(SITE)
    virtual.backend(APP).reply = Reply(fields=("Cache-Control: max-age=600",))
    return virtual


@pytest.fixture
def site(virtual, tmp_path):
    return start(virtual, tmp_path)


def order(virtual, kind, name, duration=None, **more):
    body = {"kind": kind, "name": name, **({"for": duration} if duration else {"end": True})}
    return virtual.admin(PATH, "POST", body, **more)


def statuses(virtual, source, *fields, targets=("/shop", "/office", "/no-route")):
    return [virtual.ask(target, *fields, source=source).status for target in targets]


def explained(virtual, target, client=GOOD):
    question = {"method": "GET", "url": f"http://a.test:8080{target}", "client": client}
    return virtual.admin("/api/v1/explain", "POST", question)["action"].get("reason")


def test_maintenance_covers_each_reading_of_a_path(virtual):
    virtual.start(f"""
        routes:
          - {{name: status, match: {{path: /api/status}}, pool: app}}
          - {{name: api, match: {{path_prefix: /api/, not: {{values: {{"{{query.a}}": b}}}}}}, pool: app}}
          - {{name: docs, match: {{path_prefix: /Api/}}, pool: app}}
          - {{name: site, pool: app}}
        pools: {{app: {{backends: ["{APP}"]}}}}
    """)
    closed, served = (
        ("/api/order", "/API/order", "/api", "/API", "/api%2Forder"),
        ("/", "/apis", "/api/status", "/Api/a"),
    )
    order(virtual, "maintenance", "api", "1h")
    assert statuses(virtual, GOOD, targets=closed + served) == [503] * 5 + [200] * 4
    assert [explained(virtual, each) for each in closed + served] == ["maintenance"] * 5 + [None] * 4
    order(virtual, "maintenance", "api")
    order(virtual, "maintenance", "site", "1h")
    assert statuses(virtual, GOOD, targets=("/api/order", "/api/", "/api/Status")) == [200] * 3


def test_no_rule_or_cache_lifts_a_block_until_it_ends(site):
    kept = site.connect(source=BAD)
    assert kept.send(request("/shop")).response().status == 200
    generation = site.components.reloader.in_use.number
    order(site, "block", BAD, "10m")
    assert site.components.reloader.in_use.number == generation
    assert kept.send(request("/shop")).response().status == 403
    assert statuses(site, BAD) == statuses(site, PROXY, f"X-Forwarded-For: {BAD}") == [403] * 3
    assert statuses(site, BAD, f"X-Forwarded-For: {GOOD}") == [403] * 3
    assert statuses(site, GOOD, f"X-Forwarded-For: {BAD}") == statuses(site, PROXY) == [200, 403, 404]
    assert explained(site, "/office", BAD) == "client_blocked"
    site.reload(SITE.replace("workers: 2", "workers: 3"))
    site.advance(590)
    assert statuses(site, BAD) == [403] * 3
    site.advance(11)
    assert (statuses(site, BAD), site.admin(PATH)) == ([200, 200, 404], {"restrictions": []})


@pytest.mark.parametrize(
    ("written", "name", "inside", "outside"),
    [
        ("2001:DB8:0:7::/64", "2001:db8:0:7::/64", "2001:db8:0:7::1", "2001:db8:0:8::1"),
        ("::ffff:203.0.113.7", BAD, BAD, GOOD),
        ("203.0.113.0/29", "203.0.113.0/29", f"::ffff:{BAD}", GOOD),
    ],
)
def test_a_network_has_one_name(site, written, name, inside, outside):
    assert order(site, "block", written, "1h")["name"] == name
    assert [site.ask("/shop", source=source).status for source in (inside, outside)] == [403, 200]
    order(site, "block", name)
    assert site.ask("/shop", source=inside).status == 200


def test_a_block_ends_what_its_client_has_under_way(site):
    site.backend(APP).reply = Reply(after=30)
    blocked, other = (site.begin("/office", source=BAD), site.begin("/shop", source=GOOD))
    tunnels = [site.connect("db", source=source) for source in (BAD, GOOD)]
    site.advance(1)
    order(site, "block", BAD, "1h")
    tunnels.append(site.connect("db", source=BAD))
    site.advance(1)
    assert (blocked.status, other.done) == (403, False)
    assert len(site.log(listener="db", client=BAD, reason="client_blocked")) == 2
    assert (other.wait().status, site.log(listener="db", client=GOOD)) == (200, [])


def test_maintenance_shows_the_page_and_pages_nobody(site):
    assert site.ask("/shop").status == 200
    order(site, "maintenance", "shop", "10m")
    site.advance(100)
    response = site.ask("/shop")
    assert (response.status, response.body, response.all("retry-after")) == (503, b"Back soon.", ["500"])
    assert "no-store" in response.all("cache-control")
    assert "max-age" not in str(response.all("cache-control"))
    preflight = "Origin: https://app.test", "Access-Control-Request-Method: PUT"
    assert site.ask("/shop", *preflight, method="OPTIONS").status == 204
    assert (site.ask("/office", source=BAD).status, explained(site, "/shop")) == (200, "maintenance")
    assert {call.status for call in site.traffic(3, 20, "/shop")} == {503}
    site.advance(5)
    report = site.admin("/api/v1/pools")
    assert (report["problems"], report["last_minute"]["errors"]) == ([], 0)
    for family in ("failed_requests", "request_errors", "unserved_requests"):
        assert site.metric(f"balancer_{family}_total") == 0
    order(site, "maintenance", "shop")
    assert site.ask("/shop").status == 200


def test_stopped_backends_are_no_problem_while_all_their_routes_are_in_maintenance(virtual):
    def pages():
        virtual.advance(30)
        kinds = [each["kind"] for each in virtual.admin("/api/v1/status")["problems"]]
        return kinds, virtual.metric("balancer_pool_in_use")

    virtual.start(f"""
        routes: [{{name: api, match: {{path_prefix: /api}}, pool: app}}, {{name: shop, pool: app}}]
        pools: {{app: {{backends: ["{APP}"], health_check: /}}}}
    """)
    order(virtual, "maintenance", "shop", "2m")
    virtual.backend(APP).crash()
    assert pages() == (["pool_down"], 1)
    order(virtual, "maintenance", "api", "1h")
    assert pages() == ([], 0)
    virtual.advance(60)
    assert pages() == (["pool_down"], 1)


def test_they_outlast_a_restart_and_end_while_the_daemon_is_down(tmp_path):
    with virtual_daemon(tmp_path) as virtual:
        order(start(virtual, tmp_path), "block", BAD, "1h")
        order(virtual, "maintenance", "shop", "2h")
        virtual.advance(1)
    for later, expected in [(0, [403, 503]), (3700, [200, 503]), (7300, [200, 200])]:
        with virtual_daemon(tmp_path) as virtual:
            virtual.loop.jump(later)
            start(virtual, tmp_path)
            assert [virtual.ask("/office", source=BAD).status, virtual.ask("/shop").status] == expected


def test_the_commands_and_their_errors(site, monkeypatch):
    def run(*words):
        result = CliRunner().invoke(main, [*words, "--admin", "unix:/virtual"], catch_exceptions=False)
        return result.exit_code, result.output

    Terminal(site, monkeypatch)
    for kind, name in (("block", BAD), ("maintenance", "shop")):
        assert f"the {kind} of {name} lasts until 20" in run(kind, name, "--for", "1h", "-m", "why")[1]
        assert f"`balancer {kind} {name} --end" in run("status")[1]
        assert run(kind, name, "--end") == (0, f"the {kind} of {name} has ended\n")
    for words, advice in [
        (f"block {BAD}", "--for 1h"),
        (f"block {BAD} --for 1h --end", "either"),
        (f"block {BAD} --end", "in force: none"),
        (f"block {BAD} --for 10", "has no unit"),
        (f"block {BAD} --for 0s", "between 1s and a year"),
        (f"block {BAD} --for 9000h", "between 1s and a year"),
        (f"block {BAD} --for 1h --cluster", "no cluster"),
        (f"block {BAD}/8 --for 1h", "203.0.0.0/8"),
        ("block all --for 1h", "is not a network"),
        ("block fe80::1%eth0 --for 1h", "zone"),
        ("maintenance shp --for 1h", "office, shop"),
    ]:
        status, output = run(*words.split())
        assert (status != 0, advice in output) == (True, True), output
    assert site.admin(PATH) == {"restrictions": []}


def test_a_block_of_a_trusted_proxy_says_that_its_clients_pass(virtual, tmp_path):
    (tmp_path / "cdn.txt").write_text("198.51.100.0/24\n")
    (tmp_path / "soon.txt").touch()
    virtual.start(SITE.replace(f"[{PROXY}]", f"[{PROXY}, {{file: cdn.txt}}]"))
    for name in (PROXY, "192.0.2.0/24", "198.51.100.9"):
        [note] = order(virtual, "block", name, "1d")["notes"]
        assert "its clients still pass" in note
    for name in (BAD, "2001:db8::/64"):
        assert order(virtual, "block", name, "1d")["notes"] == []
