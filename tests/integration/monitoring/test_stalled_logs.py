"""The daemon serves, checks, reloads, upgrades and stops while its stdout and stderr accept nothing."""

import http.client
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.three_balancers import put
from tests.support.daemons.daemon import Daemon, children_of, is_alive, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get, metric
from tests.support.daemons.reloads import by_request
from tests.support.daemons.stalled_output import StalledOutput
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def site(**more: Any) -> dict[str, Any]:
    """A configuration with fixed ports, because the test cannot read the addresses that the daemon prints."""
    web, admin = free_ports(2)
    return {
        **configuration(workers=1),
        "listeners": {"web": {"bind": f"127.0.0.1:{web}"}},
        "admin": {"bind": f"127.0.0.1:{admin}"},
        "log": {"access": "stdout", "format": "json"},
        **more,
    }


def with_member(folder: Path) -> tuple[dict[str, Any], int]:
    """A site with a cluster of one member, and the port of the member's API."""
    peer, client = free_ports(2)
    addresses = {"members": {"a": f"127.0.0.1:{peer}"}, "client": f"127.0.0.1:{client}"}
    return site(coordination={"embedded": {"name": "a", "data_dir": str(folder / "data"), **addresses}}), client


def is_ready(daemon: Daemon) -> bool:
    try:
        return get(daemon.admin_address, "/readyz")[0] == 200
    except ConnectionError:
        return False


@contextmanager
def running(text: dict[str, Any], folder: Path, output: int) -> Iterator[Daemon]:
    with Daemon(text, folder, output=output, ready_within=0) as daemon:
        daemon.listening = {"web": [f"http://{text['listeners']['web']['bind']}"]}
        daemon.admin = f"http://{text['admin']['bind']}"
        assert wait_until(lambda: is_ready(daemon), PATIENCE)
        yield daemon


def refused_request(daemon: Daemon) -> None:
    """Make a worker log the event `request.refused`."""
    with socket.create_connection(daemon.address("web"), PATIENCE) as client:
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert client.recv(12) == b"HTTP/1.1 400"


def log_problems(daemon: Daemon) -> dict[str, str]:
    problems = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
    return {each["kind"]: each["text"] for each in problems if each["subject"] == "log"}


def states(daemon: Daemon) -> list[str]:
    (pool,) = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
    return [backend["state"] for backend in pool["backends"]]


@pytest.mark.parametrize(
    ("kind", "seconds"),
    [
        ("pipe", 0),
        pytest.param("socket", 0, marks=pytest.mark.ci),
        pytest.param("terminal", 0, marks=pytest.mark.ci),
        pytest.param("pipe", scaled(20), marks=pytest.mark.full),
    ],
)
def test_requests_checks_and_reloads_go_on_while_the_log_is_stalled(tmp_path: Path, kind: str, seconds: int) -> None:
    with StalledOutput(kind) as output, running_origins(1) as (living,), ExitStack() as doomed:
        (dying,) = doomed.enter_context(running_origins(1))
        check = {"path": "/", "interval": "200ms", "timeout": "30s"}
        pool = {"backends": [f"127.0.0.1:{port}" for port in (living, dying)], "outlier_detection": "off"}
        text = site(pools={"origins": {**pool, "health_check": check}})
        with running(text, tmp_path, output.writing) as daemon:
            until = time.monotonic() + seconds
            with SteadyLoad(daemon.address("web"), clients=2) as load:
                refused_request(daemon)
                assert wait_until(lambda: load.answered > 10, PATIENCE)
                doomed.close()
                assert wait_until(lambda: states(daemon)[1] == "unhealthy", PATIENCE), states(daemon)
                reloads = 0
                while not reloads or time.monotonic() < until:
                    reloads += 1
                    daemon.write({**text, "via": f"reload-{reloads}"})
                    assert by_request(daemon).ok
                    assert is_ready(daemon)
                assert wait_until(lambda: "log_stalled" in log_problems(daemon), PATIENCE)
            assert load.failures == []
            assert os.get_blocking(output.writing), "the shell shares this flag"

            # Everything has waited in memory. The supervisor's lines arrive in their order.
            assert wait_until(lambda: len(output.events("config.reloaded")) == reloads, PATIENCE)
            assert [each["generation"] for each in output.events("config.reloaded")] == list(range(2, reloads + 2))
            assert wait_until(lambda: output.events("request.refused"), PATIENCE)
            assert wait_until(lambda: sum('"status":200' in line for line in output.read()) >= load.answered, PATIENCE)
            assert f"admin {daemon.admin}" in output.read()
            assert all(json.loads(line) for line in output.read() if "{" in line)
            assert wait_until(lambda: not log_problems(daemon), PATIENCE)


@pytest.mark.ci
def test_a_member_an_upgrade_a_new_worker_and_a_stop_need_no_reader(tmp_path: Path) -> None:
    text, client = with_member(tmp_path)
    with StalledOutput() as output, running(text, tmp_path, output.writing) as daemon:
        assert wait_until(lambda: put(client), PATIENCE)
        first = daemon.pid
        with SteadyLoad(daemon.address("web"), clients=2, target="/hello", body=HELLO) as load:
            daemon.process.send_signal(signal.SIGUSR1)
            refused_request(daemon)
            assert upgrade(daemon)[0] == 200
            assert wait_until(lambda: not is_alive(first), PATIENCE)
        assert load.failures == []
        assert wait_until(lambda: put(client), PATIENCE)
        worker = daemon.workers()[0]
        os.kill(worker, signal.SIGKILL)
        assert wait_until(lambda: not is_alive(worker), PATIENCE)
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        processes = [daemon.pid, *children_of(daemon.pid)]
        assert daemon.stop() == 0
        assert wait_until(lambda: not any(map(is_alive, processes)), PATIENCE)


@pytest.mark.ci
def test_a_killed_supervisor_is_replaced_without_a_reader(tmp_path: Path) -> None:
    with StalledOutput() as output, running(site(), tmp_path, output.writing) as daemon:
        workers = children_of(daemon.pid)
        os.kill(daemon.pid, signal.SIGKILL)
        assert wait_until(lambda: not any(map(is_alive, workers)), PATIENCE)
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert daemon.stop() == 0


@pytest.mark.ci
@pytest.mark.parametrize("is_read", [True, False])
def test_a_bad_configuration_ends_the_start_and_a_late_reader_gets_the_reason(tmp_path: Path, is_read: bool) -> None:
    with StalledOutput() as output, Daemon(site(wrong=1), tmp_path, output=output.writing, ready_within=0) as daemon:
        if is_read:
            time.sleep(1)  # usually, the start has failed by then; the test also holds if it has not
            assert wait_until(lambda: any("wrong" in line for line in output.read()), PATIENCE)
        assert daemon.process.wait(PATIENCE) == 1


@pytest.mark.ci
def test_dropped_access_lines_are_shown_and_an_event_has_their_number(tmp_path: Path) -> None:
    with StalledOutput() as output, running(site(), tmp_path, output.writing) as daemon:
        sent = 2500  # lines of more than 2 KB
        with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as client:
            for _ in range(sent):
                client.request("GET", "/hello?" + "x" * 2000)
                assert client.getresponse().read() == HELLO
        assert wait_until(lambda: "log_lines_lost" in log_problems(daemon), PATIENCE)
        assert log_problems(daemon)["log_lines_lost"].endswith("the program that reads them is too slow")
        assert wait_until(lambda: output.events("access_log.write_recovered"), PATIENCE)
        (recovered,) = output.events("access_log.write_recovered")
        assert wait_until(lambda: metric(daemon, "balancer_access_log_dropped_total") == recovered["lost"], PATIENCE)
        assert wait_until(
            lambda: sum("/hello?x" in line for line in output.read()) == sent - recovered["lost"], PATIENCE
        )


@pytest.mark.ci
def test_each_process_counts_and_reports_the_events_that_a_missing_reader_lost(tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    reading = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    text, client = with_member(tmp_path)
    text["log"]["access"] = str(tmp_path / "access.log")
    with fifo.open("wb") as output:
        os.close(reading)
        with running(text, tmp_path, output.fileno()) as daemon:
            refused_request(daemon)
            assert wait_until(lambda: put(client), PATIENCE)
            assert wait_until(lambda: "log_lines_lost" in log_problems(daemon), PATIENCE)
            assert log_problems(daemon)["log_lines_lost"].endswith("error were lost in the last minute: Broken pipe")
            daemon.wait_for_writers()
            data = bytearray()

            def all_are_reported() -> bool:
                with suppress(BlockingIOError):
                    data.extend(os.read(reader.fileno(), 1 << 20))
                lines = [json.loads(line) for line in data.splitlines() if b"event_log.write_recovered" in line]
                lost = {each["process"]: each["lost"] for each in lines}
                counted = metric(daemon, "balancer_event_log_lost_lines_total")
                of_member = counted - lost.get("supervisor", 0) - lost.get("worker", 0)
                return {"supervisor", "worker"} <= lost.keys() and of_member > 0

            with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
                daemon.process.send_signal(signal.SIGUSR1)  # an event of the worker
                assert by_request(daemon).ok  # an event of the supervisor
                assert wait_until(all_are_reported, PATIENCE), data


@pytest.mark.parametrize("path", ["/dev/stdout", pytest.param("/dev/stderr", marks=pytest.mark.ci)])
def test_the_path_of_a_standard_stream_works_with_the_socket_of_journald(tmp_path: Path, path: str) -> None:
    with StalledOutput("socket") as output, running(site(log={"access": path}), tmp_path, output.writing) as daemon:
        get(daemon.address("web"), "/logged")
        assert wait_until(lambda: any('"/logged"' in line for line in output.read()), PATIENCE)
