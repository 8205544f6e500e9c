"""Rate limits of a daemon with several workers: behind proxies, after reloads, and after the death of a worker."""

import json
import os
import signal
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import CutError, Origin, Scene, eventually, request
from tests.support.network.certificates import issued

WORKERS = 3


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pair = issued("first.test")
    bind = "127.0.0.1:0"
    limits: dict[str, Any] = {
        "few": "5/h",
        "waiting": {"requests": "20/s", "burst": 1, "wait": "10s"},
        "long": {"requests": "6/m", "burst": 1, "wait": "1m"},
        "watched": {"requests": "3/h", "mode": "observe"},
        "keys": {"requests": "2/h", "by": "{header.X-Key}"},
        "users": {"requests": "2/h", "by": "{user}"},
        "all": {"requests": "3/h", "by": "all"},
        "doors": {"connections": "3/h"},
    }
    names = [name for name in limits if name != "doors"]
    folder = tmp_path_factory.mktemp("rate-limits")
    users = folder / "users"
    users.write_text("".join(f"{name}:$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/\n" for name in ("ann", "bob")))
    routes = [
        {"name": each, "match": {"path_prefix": f"/{each}"}, "pool": "web", "rate_limits": each} for each in names
    ]
    scene = Scene(
        {
            "workers": WORKERS,
            "rate_limits": limits,
            "listeners": {
                "proxied": {"bind": bind, "trusted_proxies": "127.0.0.0/8", "rate_limits": "doors"},
                "direct": {"bind": bind, "rate_limits": "few"},
                "doors": {"bind": bind, "rate_limits": "doors"},
                "secure": {
                    "bind": bind,
                    "rate_limits": "doors",
                    "tls": {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]},
                },
            },
            "routes": [
                {
                    "name": "login",
                    "match": {"path": "/login"},
                    "pool": "web",
                    "rate_limits": "users",
                    "basic_auth": str(users),
                },
                *routes,
                {"name": "probes", "match": {"path": "/probe"}, "rate_limits": "off", "respond": {"status": 204}},
                {"name": "free", "respond": {"status": 204}},
            ],
            "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        folder,
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def statuses(scene: Scene, target: str, client: str, count: int = 10, *fields: str, method: str = "GET") -> list[int]:
    """Return the statuses of requests by one client. Each has its own connection, so all workers get some."""
    client_field = f"X-Forwarded-For: {client}"
    return [scene.ask("proxied", target, client_field, *fields, method=method).status for _ in range(count)]


def test_all_workers_together_enforce_a_rate_limit(scene: Scene) -> None:
    assert statuses(scene, "/few", "192.0.2.1", 20) == [200] * 5 + [429] * 15
    assert scene.metric("balancer_rate_limited_total", rate_limit="few", result="refused") == 15
    assert scene.metric("balancer_rate_limited_total", rate_limit="few", result="passed") == 5
    line = scene.logged(reason="rate_limited", target="/few")
    assert (line["status"], line["ended_by"], line["phase"], line["route"]) == (429, "downstream", "route", "few")


def test_a_refusal_has_retry_after_and_keeps_the_connection(scene: Scene) -> None:
    statuses(scene, "/few", "192.0.2.2", 5)
    with scene.connect("proxied") as client:
        for _ in range(2):
            answer = client.send(request("/few", "X-Forwarded-For: 192.0.2.2", method="POST", body=b"x")).response()
            assert answer.status == 429
            assert 700 < int(answer.field("retry-after")) <= 720, "one in 12 minutes"
        assert client.send(request("/other")).response().status == 204


def test_all_addresses_of_an_ipv6_network_count_as_one_client(scene: Scene) -> None:
    addresses = [f"2001:db8:0:1::{number}" for number in range(1, 8)]
    assert [statuses(scene, "/few", address, 1) for address in addresses] == [[200]] * 5 + [[429]] * 2
    assert statuses(scene, "/few", "2001:db8:0:2::1", 1) == [200]
    assert statuses(scene, "/few", "::ffff:192.0.2.3", 3) + statuses(scene, "/few", "192.0.2.3", 3) == [200] * 5 + [429]


def test_requests_over_the_limit_can_wait_until_the_rate_allows_them(scene: Scene, origin: Origin) -> None:
    began = time.monotonic()
    assert statuses(scene, "/waiting", "192.0.2.4", 6, method="POST") == [200] * 6
    # Five waits of 50 ms. The daemon's timers count whole milliseconds, so they can end a little early.
    assert time.monotonic() - began >= 0.24, "the first one passes at once, and then 20 per second"
    assert scene.metric("balancer_rate_limited_total", rate_limit="waiting", result="delayed") >= 4
    with scene.connect("proxied") as client:
        body = b"b" * 300_000
        for _ in range(3):  # a body that arrives while its request waits
            client.send(request("/waiting", "X-Forwarded-For: 192.0.2.4", method="POST", body=body))
            assert len(json.loads(client.response().body)["body"]) == len(body)


def test_a_client_that_leaves_while_it_waits_ends_its_request(scene: Scene, origin: Origin) -> None:
    client = scene.connect("proxied")
    assert client.send(request("/long", "X-Forwarded-For: 192.0.2.5")).response().status == 200
    client.send(request("/long/left", "X-Forwarded-For: 192.0.2.5"))
    assert eventually(lambda: scene.metric("balancer_rate_limited_total", rate_limit="long", result="delayed") == 1)
    client.reset()
    scene.logged(target="/long/left", status=499)
    assert not origin.seen("/long/left")


def test_the_mode_observe_counts_requests_over_a_limit_and_refuses_none(scene: Scene) -> None:
    assert statuses(scene, "/watched", "192.0.2.6") == [200] * 10
    assert scene.metric("balancer_rate_limited_total", rate_limit="watched", result="observed") == 7
    events = [event for event in scene.daemon.events("request.over_rate_limit") if event["client"] == "192.0.2.6"]
    assert 1 <= len(events) <= WORKERS, "once a minute for each worker"
    assert {(event["rate_limit"], event["result"], event["listener"]) for event in events} == {
        ("watched", "observed", "proxied")
    }


def test_a_rate_limit_can_use_any_value_of_a_request_as_its_key(scene: Scene) -> None:
    assert statuses(scene, "/keys", "192.0.2.7", 3, "X-Key: a") == [200, 200, 429]
    assert statuses(scene, "/keys", "192.0.2.8", 3, "X-Key: a") == [429] * 3
    assert statuses(scene, "/keys", "192.0.2.7", 3, "X-Key: b") == [200, 200, 429]
    assert statuses(scene, "/keys", "192.0.2.7", 5) == [200] * 5, "without a key there is nothing to count"
    assert statuses(scene, "/users", "192.0.2.7", 3, "Authorization: Basic YTpi") == [200, 200, 429]
    assert [statuses(scene, "/all", f"198.51.100.{n}", 1) for n in range(4)] == [[200]] * 3 + [[429]]


def test_a_limit_by_user_counts_only_users_with_a_login(scene: Scene) -> None:
    def login(name: str, password: str) -> int:
        credentials = b64encode(f"{name}:{password}".encode()).decode()
        return scene.ask("proxied", "/login", f"Authorization: Basic {credentials}").status

    assert [login("ann", "wrong") for _ in range(4)] == [401] * 4
    assert [login("ann", "secret") for _ in range(3)] == [200, 200, 429]
    assert [login("bob", "secret") for _ in range(3)] == [200, 200, 429]


def test_clients_cannot_avoid_a_rate_limit_with_a_forged_address(scene: Scene) -> None:
    claimed = [scene.ask("direct", "/free", f"X-Forwarded-For: 203.0.113.{n}").status for n in range(8)]
    assert claimed == [204] * 5 + [429] * 3
    with scene.connect("direct") as client:
        assert client.send(request("/few")).response().status == 429, "the same limit, and the same client"
    assert scene.ask("direct", "/probe").status == 204, "the route is exempt"


def test_connections_over_a_rate_limit_are_refused_before_their_first_request(scene: Scene) -> None:
    before = scene.metric("balancer_limit_rejections_total", limit="connection_rate")
    assert [scene.ask("doors", "/free").status for _ in range(3)] == [204] * 3
    with scene.connect("doors") as client:
        answer = client.response()
        assert (answer.status, answer.field("connection")) == (429, "close")
    scene.logged(listener="doors", reason="connection_rate", status=429)
    with scene.connect("secure") as client, pytest.raises(CutError):
        client.head()
    assert eventually(lambda: scene.metric("balancer_limit_rejections_total", limit="connection_rate") == before + 2)


# What a limit keeps when the configuration or a worker changes.


def limited(workers: int = 2, **limits: object) -> dict[str, Any]:
    return {
        "workers": workers,
        "rate_limits": limits,
        "listeners": {"web": {"bind": "127.0.0.1:0", "trusted_proxies": "127.0.0.0/8"}},
        "routes": [
            {"name": name, "match": {"path": f"/{name}"}, "respond": {"status": 204}, "rate_limits": name}
            for name in limits
        ],
    }


def passed(scene: Scene, target: str, client: str, count: int = 12) -> int:
    answers = [scene.ask("web", target, f"X-Forwarded-For: {client}").status for _ in range(count)]
    return Counter(answers)[204]


@pytest.mark.ci
def test_rate_limits_keep_their_counts_after_the_death_of_a_worker_and_a_reload(tmp_path: Path) -> None:
    scene = Scene(limited(workers=1, same="5/h", other="5/h"), tmp_path)
    try:
        assert passed(scene, "/same", "192.0.2.1") == 5
        assert passed(scene, "/other", "192.0.2.1") == 5
        (worker,) = scene.daemon.workers().values()
        os.kill(worker, signal.SIGKILL)
        assert eventually(lambda: len(scene.daemon.events("worker.became_ready")) == 2)
        assert passed(scene, "/same", "192.0.2.1") == 0, "a new worker continues the counts of the dead one"
        scene.daemon.write({**limited(same="5/h", other="6/h"), "log": {"access": str(scene.log_path)}})
        assert by_request(scene.daemon).ok
        assert passed(scene, "/same", "192.0.2.1") == 0, "this limit is the same as before"
        assert passed(scene, "/other", "192.0.2.1") == 6, "a limit with another rate begins again"
    finally:
        scene.close()


def test_the_counts_of_rate_limits_restart_at_zero_after_an_upgrade(tmp_path: Path) -> None:
    scene = Scene(limited(same="5/h"), tmp_path)
    try:
        assert passed(scene, "/same", "192.0.2.1") == 5
        supervisor = scene.daemon.pid
        scene.daemon.process.send_signal(signal.SIGUSR2)
        assert eventually(lambda: scene.daemon.events("daemon.stepped_down"))
        assert eventually(lambda: scene.daemon.pid != supervisor and scene.daemon.supervisors() == [scene.daemon.pid])
        assert passed(scene, "/same", "192.0.2.1") == 5
    finally:
        scene.close()
