"""The admin API shows the traffic and the events of the whole balancer, also after an upgrade."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.scripted import Origin, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """A daemon that has had 3 requests for the pool web, 5 for api, and 1 for a pool whose backend is dead."""
    with Origin() as origin:
        origin.fallback = lambda talk, _: bool(talk.send(ok(b"")))
        shared, dead = f"127.0.0.1:{origin.port}", f"127.0.0.1:{free_ports(1)[0]}"
        file = {
            "workers": 2,
            "log": {"level": "error"},
            "listeners": {"front": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in ("web", "api", "old")],
            "pools": {
                "web": {"backends": [{"name": "one", "address": shared}]},
                "api": {"backends": [shared]},
                "old": {"backends": [dead], "retry": "off", "health_check": {"path": "/", "interval": "100ms"}},
            },
        }
        with Daemon(file, tmp_path_factory.mktemp("overview")) as made:
            statuses = [get(made.address("front"), path)[0] // 100 for path in ["/web"] * 3 + ["/api"] * 5 + ["/old"]]
            assert statuses == [2] * 8 + [5]
            assert wait_until(lambda: rows(made, "listeners")[0]["last_minute"]["requests"] == 9, PATIENCE)
            assert wait_until(lambda: ask(made, "overview")["problems"], PATIENCE)
            yield made


def ask(daemon: Daemon, path: str) -> dict[str, Any]:
    status, body = get(daemon.admin_address, f"/api/v1/{path}")
    assert status == 200, body
    return json.loads(body)


def rows(daemon: Daemon, kind: str, query: str = "") -> list[dict[str, Any]]:
    return ask(daemon, f"overview?{query}")[kind]["rows"]


def test_the_overview_shows_all_traffic_and_lists_pools_with_problems_first(daemon: Daemon) -> None:
    def traffic(kind: str) -> list[tuple[str, int, int]]:
        return [
            (row["name"], row["last_minute"]["requests"], row["last_minute"]["errors"]) for row in rows(daemon, kind)
        ]

    assert traffic("listeners") == [("front", 9, 1)]
    assert sorted(traffic("routes")) == [("api", 5, 0), ("old", 1, 1), ("web", 3, 0)]
    assert traffic("pools") == [("old", 1, 1), ("web", 3, 0), ("api", 5, 0)]
    assert ask(daemon, "overview")["problems"][0]["kind"] == ask(daemon, "status")["problems"][0]["kind"]


def test_a_backend_in_two_pools_has_one_row(daemon: Daemon) -> None:
    (row,) = rows(daemon, "backends", "match=ONE")
    assert (row["state"], row["last_minute"]["requests"]) == ("up", 8)
    assert [(each["pool"], each["backend"]["name"]) for each in row["entries"]] == [
        ("web", "one"),
        ("api", row["name"]),
    ]


def test_rows_are_sorted_before_they_are_limited(daemon: Daemon) -> None:
    for order, first in {"requests": "api", "errors": "old", "name": "api"}.items():
        pools = ask(daemon, f"overview?sort={order}&limit=1")["pools"]
        assert (pools["total"], [row["name"] for row in pools["rows"]]) == (3, [first]), order


def test_the_error_for_a_wrong_query_shows_the_correct_form(daemon: Daemon) -> None:
    advice = {
        "overview?sort=size": "one of problems, name",
        "overview?limit=-1": "from 0 to 1000",
        f"overview?limit={'9' * 5000}": "from 0 to 1000",
        "overview?match=a&match=b": "only once",
        "overview?order=name": "this path has match, sort, limit",
        "history?name=web": "one of listener, route, pool, backend",
        "history?kind=pool": "give 1 to 200 names",
        "events?limit=1001": "from 0 to 1000",
        "events?fold=yes": "one of 0, 1",
    }
    answers = {path: get(daemon.admin_address, f"/api/v1/{path}") for path in advice}
    assert [
        path for path, (status, body) in answers.items() if status != 400 or advice[path] not in body.decode()
    ] == []


def test_events_of_the_supervisor_and_of_workers_are_listed_at_any_log_level(daemon: Daemon) -> None:
    assert get(daemon.address("front"), "/%zz/../..")[0] == 400
    wanted = {"daemon.started", "backend.became_unhealthy", "request.refused"}
    assert wait_until(lambda: wanted <= {each["event"] for each in ask(daemon, "events")["events"]}, PATIENCE)


def test_events_are_folded_only_on_request(daemon: Daemon) -> None:
    def starts(query: str) -> list[dict[str, Any]]:
        return [each for each in ask(daemon, f"events?{query}")["events"] if each["event"] == "worker.started"]

    single = starts("")
    assert single[0].keys() == {"time", "level", "event", "meaning", "fields"}
    assert starts("fold=1") == [single[-1] | {"count": len(single), "first_time": single[0]["time"]}]


@pytest.mark.ci
def test_the_history_and_the_events_survive_an_upgrade(daemon: Daemon) -> None:
    def history() -> dict[str, Any]:
        return ask(daemon, "history?kind=pool&name=api")

    assert wait_until(lambda: any(history()["curves"]["api"]["per_second"]), 60)
    before = history()
    assert upgrade(daemon)[0] == 200

    def starts() -> int:
        return [each["event"] for each in ask(daemon, "events")["events"]].count("daemon.started")

    assert wait_until(lambda: starts() == 2, PATIENCE)
    after, points = history(), len(before["times"])
    assert after["times"][:points] == before["times"]
    assert after["curves"]["api"]["per_second"][:points] == before["curves"]["api"]["per_second"]
