"""Clients, `balancer status`, the dashboard and the metrics agree on what has failed, and on which backends work."""

import json
import re
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.fresh_counts import with_fresh_counts
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import CutError, Message, Origin, Talk, ok, request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

EACH = 4  # requests of each kind
PLAIN = {"outlier_detection": "off", "retry": "off"}
CUT = "Content-Length: 100\r\n\r\nshort"
SENT = {  # by path: what the origin sends before it closes the connection
    "/ok": ok().decode(),
    "/missing": ok(status="404 Not Found").decode(),
    "/error": ok(status="500 Oops").decode(),
    "/closed": "",
    "/garbage": "SSH-2.0\r\n\r\n",
    "/cut": f"HTTP/1.1 200 OK\r\n{CUT}",
    "/cut-error": f"HTTP/1.1 500 Oops\r\n{CUT}",
    "/bad-chunk": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nxyz\r\n",
    "/cut-stream": "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
}
FAILING_PATHS = [*(path for path in SENT if path not in ("/ok", "/missing")), "/reset"]


def serve(talk: Talk, message: Message) -> None:
    path = "/" + message.target.rpartition("/")[2]
    if path == "/reset":
        talk.reset()
    elif path in SENT:
        talk.send(SENT[path].replace("\r\n", "\r\nConnection: close\r\n", 1))
    else:
        talk.send(f"HTTP/1.1 200 OK\r\n{CUT}" if path == "/stall" else "").rest()


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    made = Origin()
    made.fallback = serve
    yield made
    made.close()


def api(daemon: Daemon, target: str) -> Any:
    return json.loads(with_fresh_counts(lambda: get(daemon.admin_address, f"/api/v1/{target}"))[1])


def backend(daemon: Daemon, pool: str, place: int = 0) -> Any:
    return next(each for each in api(daemon, "pools")["pools"] if each["name"] == pool)["backends"][place]


def command(daemon: Daemon, *words: str) -> str:
    line = [sys.executable, "-m", "balancer", *words, "--admin", daemon.admin]
    return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout


def connect(daemon: Daemon, listener: str) -> Talk:
    return Talk(socket.create_connection(daemon.address(listener), PATIENCE))


def status_of(daemon: Daemon, listener: str, path: str) -> int:
    """Return the status that a client gets, or 0 if the response is not whole."""
    if listener == "h2":
        with Http2Client.connect(daemon.address(listener)) as client:
            answer = client.ask(path)
            return answer.status if answer.complete else 0
    with suppress(CutError, ConnectionError), connect(daemon, listener) as talk:
        return talk.send(request(path)).response().status
    return 0


def every_kind(origin: Origin, folder: Path) -> dict[str, Any]:
    alive, dead = f"127.0.0.1:{origin.port}", f"127.0.0.1:{free_ports(1)[0]}"
    pools = {
        "app": {"backends": [alive], **PLAIN},
        "late": {"backends": [alive], "timeouts": {"first_byte": "200ms", "body_idle": "200ms"}, **PLAIN},
        "patient": {"backends": [alive], **PLAIN},
        "dead": {"backends": [dead], **PLAIN},
        "php": {"backends": [dead], "fastcgi": {"root": "/srv"}, **PLAIN},
        "empty": {"backends": [{"address": alive, "weight": 0}]},
        "retried": {"backends": [dead, alive], "strategy": "round_robin", "outlier_detection": "off"},
        "first": {"backends": [{"address": dead, "weight": 0}]},
        "spare": {"backends": [alive]},
        "tcp": {"backends": [alive], **PLAIN},
        "cached": {"backends": [alive], **PLAIN},
        "tcp-dead": {"backends": [dead], **PLAIN},
    }
    plain = ("app", "late", "patient", "dead", "php", "empty", "retried")
    routes: list[dict[str, Any]] = [
        {"name": name, "match": {"path_prefix": f"/{name}/"}, "pool": name} for name in plain
    ]
    routes += [
        {"name": "first", "match": {"path_prefix": "/first/"}, "pool": "first", "fallback": "spare"},
        {"name": "cached", "match": {"path": "/cached"}, "pool": "cached", "cache": "on"},
        {"name": "fixed", "match": {"path": "/fixed"}, "respond": {"status": 503}},
        {"name": "files", "match": {"path_prefix": "/files/"}, "files": str(folder)},
    ]
    listeners = {
        "web": {"bind": "127.0.0.1:0"},
        "h2": {"bind": "127.0.0.1:0", "http2": "on"},
        "tcp": {"bind": "127.0.0.1:0", "tcp": "tcp"},
        "tcp-dead": {"bind": "127.0.0.1:0", "tcp": "tcp-dead"},
    }
    return {"workers": 2, "listeners": listeners, "routes": routes, "pools": pools}


@pytest.mark.ci
def test_every_view_counts_as_many_failed_requests_as_the_clients(origin: Origin, tmp_path: Path) -> None:
    (tmp_path / "site").mkdir()
    by_pool = {
        "app": [f"/app{path}" for path in ("/ok", "/missing", *FAILING_PATHS)],
        "late": ["/late/hang", "/late/stall"],
        **{name: [f"/{name}/ok"] for name in ("dead", "php", "empty", "retried")},
        "spare": ["/first/ok"],
        "-": ["/fixed", "/files/none", "/no-route"],
    }
    asked = [(each, pool, path) for each in ("web", "h2") for pool, paths in by_pool.items() for path in paths]
    asked += [("tcp", "tcp", "/ok"), ("tcp", "tcp", "/reset"), ("tcp-dead", "tcp-dead", "/ok")]
    with Daemon(every_kind(origin, tmp_path / "site"), tmp_path) as daemon:
        with connect(daemon, "web") as impatient:
            impatient.send(request("/patient/hang"))
            assert wait_until(lambda: origin.seen("/patient/hang"), PATIENCE)
            impatient.reset()
        with ThreadPoolExecutor(8) as threads:
            got = list(threads.map(lambda one: (*one, status_of(daemon, one[0], one[2])), asked * EACH))

        def stale_page_was_sent() -> bool:
            got.append(("web", "cached", "/cached", status_of(daemon, "web", "/cached")))
            origin.on("/cached", lambda talk, _: talk.reset())
            return bool(backend(daemon, "cached")["failed_attempts"])

        page = ok(b"page", "Cache-Control: max-age=1, stale-if-error=600")
        origin.on("/cached", lambda talk, _: bool(talk.send(page)))
        assert wait_until(stale_page_was_sent, PATIENCE)
        failed = [(listener, pool) for listener, pool, _, status in got if not 0 < status < 500]
        of_pools, of_listeners = Counter(pool for _, pool in failed), Counter(listener for listener, _ in failed)
        refused = sum(400 <= status < 500 for *_, status in got)
        assert of_pools["app"] == 2 * EACH * len(FAILING_PATHS)
        assert not of_pools.keys() & {"retried", "spare", "cached"}

        assert wait_until(lambda: api(daemon, "overview")["last_minute"]["requests"] == len(got) + 1, PATIENCE)
        overview, text = api(daemon, "overview"), command(daemon, "status", "--all")
        assert (overview["last_minute"]["errors"], overview["last_minute"]["client_errors"]) == (len(failed), refused)
        for part, expected in (("listeners", of_listeners), ("pools", of_pools - Counter({"-": len(failed)}))):
            assert +Counter({row["name"]: row["last_minute"]["errors"] for row in overview[part]["rows"]}) == expected
        of_routes = sum(row["last_minute"]["errors"] for row in overview["routes"]["rows"])
        assert of_routes == of_listeners["web"] + of_listeners["h2"]

        assert re.search(rf"all clients: \d+ requests, {len(failed)} \S+ failed, {refused} got 4xx", text)
        shown = re.findall(r"^  clients: \d+ requests?, (\d+)", text, re.MULTILINE)
        assert list(map(int, shown)) == [of_pools[row["name"]] for row in api(daemon, "pools")["pools"]]

        for pool, count in of_pools.items():
            assert scrape(daemon.admin, "balancer_failed_requests_total", pool=pool) == count
        assert scrape(daemon.admin, "balancer_failed_requests_total") == len(failed)
        assert scrape(daemon.admin, "balancer_request_errors_total") == len(failed) - 2 * EACH  # without /fixed

        assert backend(daemon, "app")["failed_attempts"] == of_pools["app"]
        sizes = backend(daemon, "spare")["last_minute"]
        assert sizes["bytes_out"] == 2 * EACH * len(ok(b"ok", "Connection: close"))
        assert sizes["bytes_in"] == sum(len(each.raw_head) for each in origin.seen("/first/ok"))
        assert backend(daemon, "patient")["failed_attempts"] == 0
        assert backend(daemon, "retried")["failed_attempts"] > 0

        target = "history?kind=listener&" + "&".join(f"name={name}" for name in of_listeners)
        assert wait_until(lambda: max(api(daemon, target)["times"], default="") > overview["time"], PATIENCE)
        curves = api(daemon, target)["curves"].values()
    # The points are rates, and periods differ in length. So the share is exact only if one period has all requests.
    rates = [sum(point) for point in zip(*(each["per_second"] for each in curves), strict=True)]
    share = sum(sum(each["errors_per_second"]) for each in curves) / sum(rates)
    assert share * (len(got) + 1) == pytest.approx(len(failed), abs=0.4 if max(rates) == sum(rates) else len(got) / 4)


def test_a_backend_is_up_only_with_evidence_and_fails_until_something_succeeds(origin: Origin, tmp_path: Path) -> None:
    alive = f"127.0.0.1:{origin.port}"
    text: dict[str, Any] = {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}, "tcp": {"bind": "127.0.0.1:0", "tcp": "tcp"}},
        "routes": [
            {"name": "checked", "match": {"path_prefix": "/checked/"}, "pool": "checked"},
            {"name": "app", "pool": "app"},
        ],
        "pools": {
            "app": {"backends": [{"name": "a", "address": alive}], **PLAIN},
            "checked": {
                "backends": [alive],
                "health_check": {"path": "/ok", "interval": "100ms", "timeout": "60s"},
                **PLAIN,
            },
            "tcp": {"backends": [alive]},
        },
    }
    with Daemon(text, tmp_path) as daemon:

        def becomes(pool: str, health: str) -> bool:
            return wait_until(lambda: backend(daemon, pool)["health"] == health, PATIENCE)

        new = backend(daemon, "app")
        assert (new["state"], new["health"], new["last_check"]) == ("up", "unchecked", None)
        assert "no health check" in new["evidence"]
        with connect(daemon, "tcp"):
            assert becomes("tcp", "up")

        assert [status_of(daemon, "web", path) for path in ("/ok", "/ok", "/cut", "/cut")] == [200, 200, 0, 0]
        assert wait_until(lambda: backend(daemon, "app")["faults"]["failures_in_a_row"] == 2, PATIENCE)
        failing = backend(daemon, "app")
        assert (failing["health"], failing["evidence"]) == ("failing", "2 failures in a row, last upstream_truncated")
        daemon.write({**text, "pools": {**text["pools"], "more": {"backends": [alive]}}})
        assert by_request(daemon).ok
        assert (backend(daemon, "app")["faults"], backend(daemon, "more")["health"]) == (failing["faults"], "unchecked")
        assert status_of(daemon, "web", "/missing") == 404
        assert becomes("app", "up")

        assert becomes("checked", "up")
        assert status_of(daemon, "web", "/checked/cut") == 0
        assert becomes("checked", "failing")
        since = backend(daemon, "checked")["last_check"]["time"]
        assert wait_until(lambda: backend(daemon, "checked")["last_check"]["time"] > since, PATIENCE)
        checked = backend(daemon, "checked")
        assert (checked["health"], checked["last_check"]["result"]) == ("failing", "200")


@pytest.mark.ci
def test_the_evidence_survives_an_upgrade_but_a_success_does_not_survive_a_drain(
    origin: Origin, tmp_path: Path
) -> None:
    names = ("works", "fails", "unused")
    text = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": name, "match": {"path_prefix": f"/{name}/"}, "pool": name} for name in names],
        "pools": {name: {"backends": [{"name": "a", "address": f"127.0.0.1:{origin.port}"}]} for name in names},
    }
    with Daemon(text, tmp_path) as daemon:

        def words() -> list[str]:
            return [backend(daemon, name)["health"] for name in names]

        assert [status_of(daemon, "web", path) for path in ("/works/ok", "/fails/cut")] == [200, 0]
        assert wait_until(lambda: words() == ["up", "failing", "unchecked"], PATIENCE)
        assert upgrade(daemon)[0] == 200
        assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
        assert words() == ["up", "failing", "unchecked"]
        for action in ("drain", "undrain"):
            for name in names[:2]:
                command(daemon, action, name, "a")
        assert words() == ["unchecked", "failing", "unchecked"]
