"""The metrics port of a real daemon: its paths, its crowds, and a real Prometheus during a reload and an upgrade."""

import json
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from balancer.transport.api.http_server import CONNECTIONS_MAX
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade
from tests.support.monitoring.prometheus import Prometheus

TOKEN = "a-token-for-operators"
PUBLIC = {"/metrics", "/livez", "/readyz"}


def configuration(status: int = 200, **more: Any) -> dict[str, Any]:
    return {
        "workers": 1,
        "metrics": {"bind": "127.0.0.1:0"},
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"status": status}}],
        **more,
    }


def port_of(daemon: Daemon) -> tuple[str, int]:
    return "127.0.0.1", int(re.findall(r"(?m)^metrics http://127.0.0.1:(\d+)", daemon.stdout)[-1])


def ask(address: tuple[str, int], method: str, path: str, **headers: str) -> tuple[int, bytes]:
    with closing(HTTPConnection(*address, timeout=PATIENCE)) as connection:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    folder = tmp_path_factory.mktemp("guarded")
    (folder / "token").write_text(TOKEN)
    with Daemon(configuration(admin={"bind": "127.0.0.1:0", "token_file": "token"}), folder) as daemon:
        yield daemon


def test_metrics_and_probes_need_neither_a_token_nor_a_known_host(guarded: Daemon) -> None:
    for path in PUBLIC:
        statuses = [ask(port_of(guarded), method, path, Host="lb1.test")[0] for method in ("GET", "HEAD", "POST")]
        assert statuses == [200, 200, 405]
    assert b"\nbalancer_build_info{" in get(port_of(guarded), "/metrics")[1]
    assert ask(port_of(guarded), "OPTIONS", "/readyz")[0] == 200
    assert get(port_of(guarded), "/metrics?durations=some")[0] == 400
    assert get(guarded.admin_address, "/metrics")[0] == 401


def test_no_other_path_of_the_admin_api_answers_even_with_its_token(guarded: Daemon) -> None:
    login = f"Bearer {TOKEN}"
    refusal = json.loads(ask(guarded.admin_address, "GET", "/unknown", Authorization=login)[1])
    paths = {each.format(pool="a", name="b") for each in re.findall(r"/[^, ]+", refusal["error"]["message"])}
    assert len(paths) > 20
    for path in (paths - PUBLIC) | {"/", "/main.js", "/metrics/../api/v1/status"}:
        for method in ("GET", "POST", "PATCH", "DELETE"):
            assert ask(port_of(guarded), method, path, Authorization=login)[0] == 404, (method, path)


@pytest.mark.parametrize("sent", [b"", b"GET /met", b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n" * 100], ids=len)
def test_a_crowd_locks_out_neither_prometheus_nor_probes_nor_operators(guarded: Daemon, sent: bytes) -> None:
    port = port_of(guarded)
    with ExitStack() as stack:
        kept = stack.enter_context(closing(HTTPConnection(*port, timeout=PATIENCE)))
        kept.connect()
        for _ in range(3 * CONNECTIONS_MAX):
            stack.enter_context(socket.create_connection(port, PATIENCE, ("127.0.0.2", 0))).sendall(sent)
        assert get(port, "/livez")[0] == 200
        assert get(guarded.admin_address, "/readyz")[0] == 200
        kept.request("GET", "/metrics")
        assert b"balancer_build_info" in kept.getresponse().read()
    assert "Traceback" not in guarded.stderr


def test_a_port_in_use_costs_only_the_metrics(tmp_path: Path) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        Daemon(configuration(metrics=f"127.0.0.1:{taken.getsockname()[1]}"), tmp_path) as daemon,
    ):
        port = taken.getsockname()
        assert get(daemon.address("web"), "/")[0] == 200
        assert b"the metrics port is closed" in get(daemon.admin_address, "/api/v1/status")[1]
        assert "`metrics.bind`" in str(upgrade(daemon)[1])
        taken.close()
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert b"part_missing" not in get(port, "/metrics")[1]


def test_an_upgrade_opens_and_closes_the_port(tmp_path: Path) -> None:
    with Daemon(configuration(metrics="off"), tmp_path) as daemon:
        assert "metrics" not in daemon.stdout
        daemon.write(configuration())
        assert "metrics: added; this needs `balancer upgrade`" in by_request(daemon).text
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert wait_until(lambda: "metrics" in daemon.stdout, PATIENCE)
        port = port_of(daemon)
        assert get(port, "/metrics")[0] == 200
        daemon.write(configuration(metrics="off"))
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert wait_until(lambda: len(daemon.events("daemon.started")) == 3, PATIENCE)
        with pytest.raises(ConnectionRefusedError):
            get(port, "/metrics")


@pytest.mark.real_part("prometheus")
def test_prometheus_misses_no_scrape_in_a_reload_and_an_upgrade(tmp_path: Path) -> None:
    def values(query: str) -> list[float]:
        return [float(each["value"][1]) for each in prometheus.ask("query", {"query": query})["result"]]

    def count_request(total: int) -> None:
        get(daemon.address("web"), "/")
        assert wait_until(lambda: values("sum(balancer_requests_total)") == [total], PATIENCE)

    with (
        Daemon(configuration(), tmp_path) as daemon,
        Prometheus(tmp_path, f"127.0.0.1:{port_of(daemon)[1]}", seconds=5) as prometheus,
    ):
        count_request(1)
        with SteadyLoad(port_of(daemon), clients=2, target="/readyz", new=True, pause=0.02) as probes:
            daemon.write(configuration(201))
            assert by_request(daemon).ok
            count_request(2)
            assert upgrade(daemon)[0] == 200, daemon.stderr
            assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
            probes.go_on(5)
        count_request(3)
        assert probes.failures == []
        assert values("min_over_time(up[1h])") == [1]
        assert values("sum(resets(balancer_requests_total[1h]))") == [0]


def test_no_probe_gets_503_in_an_upgrade(tmp_path: Path) -> None:
    """Kept connections reach the old supervisor to its end. New ones wait for the first moment of its successor."""
    with Daemon(configuration(), tmp_path) as daemon:
        with (
            SteadyLoad(port_of(daemon), clients=2, target="/readyz") as kept,
            SteadyLoad(port_of(daemon), clients=2, target="/readyz", new=True, pause=0.005) as new,
        ):
            kept.go_on(5)
            assert upgrade(daemon)[0] == 200, daemon.stderr
            new.go_on(5)
        assert [each for each in (*kept.failures, *new.failures) if each.kind == "wrong"] == []
