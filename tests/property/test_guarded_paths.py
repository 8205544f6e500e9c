"""In a file that loads, no open route delivers a guarded page. Each line that `check` prints is applied and tested.

The control knows no rule of the check. A page is guarded if a stranger is refused where an insider reaches a backend
through an access rule.
"""

import json
import re
from collections import Counter
from copy import deepcopy
from itertools import product
from random import Random
from typing import Any, NamedTuple

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError
from tests.support.running.tiers import scaled
from tests.support.virtual.daemon import CLIENT, Call, VirtualDaemon

type Part = dict[str, Any]

OFFICE = "10.1.1.1"
GUARDS: list[Part] = [{"basic_auth": {"users": ["ann:{PLAIN}ab12"]}}, {"allow": "10.0.0.0/8"}]
POOLS = {"app": "10.0.0.1:80", "other": "10.0.0.2:80", "twin": "10.0.0.1:80"}
HOSTS: list[Part] = [{}, {}, {}, {"hosts": "a.test"}, {"hosts": "b.a.test"}, {"hosts": "*.a.test"}]
PATHS: list[Part] = [
    *({}, {"path": "/admin"}, {"path": "/admin/x"}, {"path": ["/x", "/v1/x"]}, {"path_regex": "^/admin/[a-x]$"}),
    *({"path_prefix": each} for each in ("/admin", "/admin", "/admin/", "/v1", "/v1", "/v1/admin")),
    {"not": {"path": "/x"}},
]
REWRITES: list[Part] = [
    {"strip_prefix": "/v1"},
    {"strip_prefix": "/v1", "replace_prefix": "/admin"},
    {"strip_prefix": "/admin", "replace_prefix": "/v1/admin"},
    {"regex": "/v1/(.*)", "to": "/{1}"},
    {"regex": "/v[0-9]+/(.*)", "to": "/{1}"},
    {"to": "/admin/x"},
]
ASKED_HOSTS = ("a.test", "b.a.test", "c.test")
ASKED_PATHS = [
    *("/", "/x", "/admin", "/admin/", "/admin/x", "/ADMIN/x", "/admin/x/"),
    *("/v1/x", "/v1/admin", "/v1/admin/", "/v1/admin/x", "/v1/ADMIN", "/v20/admin/x"),
]


def drawn(rng: Random) -> Part:
    routes: list[Part] = []
    for number in range(rng.randint(2, 5)):
        match = rng.choice(HOSTS) | rng.choice(PATHS)
        route = {"name": f"r{number}", "match": match, "pool": rng.choice(["app"] * 4 + ["twin", "other"])}
        route["headers"] = {"request": {"set": {"X-Route": route["name"]}}}
        if rng.random() < 0.3:
            route["rewrite"] = rng.choice(REWRITES)
        if rng.random() < (0.3 if number else 0.7):
            route |= rng.choice(GUARDS)
        elif rng.random() < 0.15:
            office = {"name": f"office{number}", "headers": {"request": {"set": {"X-Route": f"office{number}"}}}}
            routes.append(route | office | {"match": match | {"client": "10.0.0.0/8"}})
            route = {"name": route["name"], "match": match, "respond": {"status": 403}}
        routes.append(route)
    names = [route["name"] for route in routes]
    some = [name for name in names if rng.random() < 0.5] or names[:1]
    inner = rng.choice([{}, {}, {"routes": some}, rng.choice(GUARDS), rng.choice(GUARDS) | {"routes": some}])
    listeners = {"web": {"bind": "127.0.0.1:8080"}, "inner": {"bind": "127.0.0.1:8081", **inner}}
    return {"listeners": listeners, "routes": routes, "pools": {name: [each] for name, each in POOLS.items()}}


def text_of(site: Part) -> str:
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in site.items())


def first_error(site: Part) -> tuple[str, str] | None:
    try:
        load(text_of(site).encode(), "f.yaml", {})
    except ConfigError as error:
        return next((each.path, each.message) for each in error.problems if not each.warning)
    return None


def follow_advice(site: Part, lines: Counter[str], *, is_meant: bool) -> bool:
    """Returns False if the advice is no line to write, or if two guards compete for the same requests."""
    for _ in range(20):
        if (error := first_error(site)) is None:
            return True
        path, message = error
        routes = {route["name"]: route for route in site["routes"]}
        if line := re.search(r"write guarded_paths: refuse in (route|listener) `(\w+)`.*bypasses: \[(.*)\]$", message):
            part = (routes if line[1] == "route" else site["listeners"])[line[2]]
            part |= {"bypasses": line[3].split(", ")} if is_meant else {"guarded_paths": "refuse"}
        elif line := re.search(r"; write (routes): \[(.+?)\] here, and add", message):
            site["listeners"][path.removeprefix("listeners.")]["routes"] = line[2].split(", ")
        elif line := re.search(r"takes every request of `(\w+)`.*move this route above `(\w+)`", message):
            site["routes"].remove(routes[line[1]])
            site["routes"].insert(site["routes"].index(routes[line[2]]), routes[line[1]])
            continue
        else:
            assert re.search("no listener serves this route|remove this listener", message), message
            return False
        lines[line[1]] += 1
    return False


class Arrival(NamedTuple):
    pool: str
    path: str
    route: str


def arrival(virtual: VirtualDaemon, listener: str, host: str, path: str, *, is_insider: bool) -> Arrival | None:
    password = "Authorization: Basic YW5uOmFiMTI=\r\n" if is_insider else ""
    head = f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{password}\r\n"
    Call(virtual.connect(listener, source=OFFICE if is_insider else CLIENT), head.encode()).wait()
    for pool, address in POOLS.items():
        if requests := virtual.backend(address).requests:
            request = requests.pop()
            return Arrival(pool, request.target, request.field("x-route"))
    return None


def open_pages(virtual: VirtualDaemon, site: Part) -> tuple[list[object], int]:
    """Return the strangers' requests that reach a guarded page, and the number of guarded pages."""
    virtual.reload(text_of(site))
    routes = {route["name"]: route for route in site["routes"]}
    guarded, served = set(), {}
    for asked in product(site["listeners"], ASKED_HOSTS, ASKED_PATHS):
        if stranger := arrival(virtual, *asked, is_insider=False):
            served[asked] = stranger
        elif insider := arrival(virtual, *asked, is_insider=True):
            route = routes[insider.route]
            if {"allow", "basic_auth", "client"} & {*route, *route["match"], *site["listeners"][asked[0]]}:
                guarded.add((asked[1], insider.pool, insider.path))
    leaks: list[object] = [
        (asked, page)
        for asked, page in served.items()
        for host in ((asked[1],) if "hosts" in routes[page.route]["match"] else ASKED_HOSTS)
        if (host, page.pool, page.path) in guarded
    ]
    return leaks, len(guarded)


@pytest.mark.parametrize(
    "seeds",
    [
        range(12),
        pytest.param(range(12, scaled(1000)), marks=[pytest.mark.full, pytest.mark.timeout(scaled(900))]),
    ],
    ids=str,
)
def test_no_open_route_delivers_a_guarded_page(virtual: VirtualDaemon, seeds: range) -> None:
    virtual.start(text_of(drawn(Random(0)) | {"routes": [{"pool": "app"}], "listeners": {"web": {"bind": 8080}}}))
    lines: Counter[str] = Counter()
    pages = 0
    for seed in seeds:
        site = drawn(Random(seed))
        meant = deepcopy(site)
        if not follow_advice(site, lines, is_meant=False):
            continue
        assert follow_advice(meant, Counter(), is_meant=True), seed
        leaks, guarded = open_pages(virtual, site)
        assert not leaks, (seed, text_of(site))
        pages += guarded
    assert pages > len(seeds)
    assert lines["route"]
    assert lines["listener"]
