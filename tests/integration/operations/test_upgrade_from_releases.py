"""The baseline runs while pip replaces its package by this version, and is upgraded. Older daemons are refused."""

import base64
import hashlib
import http.client
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.clients.steady_load import SteadyLoad
from tests.support.containers.container_api import ContainerApi
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.pausing import pause
from tests.support.daemons.queries import client_ports_of
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_signal
from tests.support.daemons.upgrades import upgrade
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins
from tests.support.real_parts.pebble import Pebble

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"), pytest.mark.timeout(300)]

THIS = "this"
TOO_OLD = "ea6340d"  # 0.8.0, whose keeper replaces supervisors, but does not announce stops
BEFORE_BASELINE = "4a5e11bbe"  # 0.9.0
SOON = 60.0


@pytest.fixture(scope="module")
def origin() -> Iterator[int]:
    with running_origins(1) as (port,):
        yield port


@pytest.fixture
def api(tmp_path: Path) -> Iterator[ContainerApi]:
    with closing(ContainerApi(tmp_path / "docker.sock")) as found:
        yield found


def configuration(origin: int, **more: Any) -> dict[str, Any]:
    return {
        "workers": 2,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "match": {"hosts": ["test.example"]}, "pool": "web"}],
        "pools": {"web": {"backends": [f"127.0.0.1:{origin}"]}},
        **more,
    }


@contextmanager
def replaced(release: str, file: dict[str, Any], folder: Path) -> Iterator[tuple[Daemon, SteadyLoad]]:
    """A daemon of `release` under load, whose files are gone. At the end, this version takes over from it."""
    installation = Installation(folder / "site")
    if release == THIS:
        installation.put("1.0")
    else:
        installation.put_commit(release)
    with (
        Daemon(file, folder, environ=installation.environ, current_folder=folder, ready_within=SOON) as daemon,
        SteadyLoad(daemon.address("web"), clients=8, target="/?size=100&wait=0.06") as load,
    ):
        old = daemon.pid
        load.go_on(20)
        installation.put("2.0")
        yield daemon, load
        load.go_on(20)
        assert daemon.pid == old
        status, answer = upgrade(daemon)
        assert (status, answer.get("version")) == (200, "2.0"), daemon.stderr
        assert wait_until(lambda: old not in daemon.supervisors(), SOON)
        load.go_on(20)
        assert "Traceback" not in daemon.stderr


@pytest.mark.ci
@pytest.mark.parametrize("release", [BASELINE, THIS])
def test_a_unix_admin_socket_outlasts_the_upgrade(release: str, tmp_path: Path, origin: int) -> None:
    installation = Installation(tmp_path / "site")
    if release == THIS:
        installation.put("1.0")
    else:
        installation.put_commit(release)
    with TemporaryDirectory() as folder:  # pytest's paths are too long for a socket
        file = configuration(origin, admin={"bind": {"path": f"{folder}/admin.sock"}})
        with Daemon(file, tmp_path, environ=installation.environ, current_folder=tmp_path, ready_within=SOON) as daemon:
            old = daemon.pid
            installation.put("2.0")
            assert CliRunner().invoke(main, ["upgrade", "--admin", daemon.admin]).exit_code == 0
            assert wait_until(lambda: old not in daemon.supervisors(), SOON)
            assert wait_until(lambda: os.listdir(folder) == ["admin.sock"], SOON)
            assert "version 2.0" in CliRunner().invoke(main, ["status", "--admin", daemon.admin]).stdout
            assert daemon.stop() == 0
        assert os.listdir(folder) == []


def status_of(daemon: Daemon, host: str, **headers: str) -> int:
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=SOON)) as connection:
        connection.request("GET", "/?size=1", headers={"Host": host, **headers})
        return connection.getresponse().status


def run_shop(api: ContainerApi, origin: int) -> None:
    api.run("shop", "traefik.http.routers.shop.rule=Host(`shop.example`)", port=origin)


@pytest.mark.ci
def test_a_new_worker_and_a_reload_and_the_upgrade_lose_no_request(tmp_path: Path, origin: int) -> None:
    """Only the connections of the killed worker may fail."""
    with replaced(BASELINE, configuration(origin), tmp_path) as (daemon, load):
        victim = daemon.workers()[0]
        pause(victim)  # so that it accepts no more connections while we list them
        doomed = client_ports_of(victim, daemon.address("web")[1])
        os.kill(victim, signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 3, SOON), daemon.stderr
        assert wait_until(lambda: status_of(daemon, "test.example") == 200, SOON)
        load.go_on(20)
        backends = [{"address": f"127.0.0.1:{origin}", "weight": 4}]
        daemon.write(configuration(origin, pools={"web": {"backends": backends}}))
        assert by_signal(daemon).generation == 2, daemon.stderr
    assert [failure for failure in load.failures if failure.port not in doomed] == []
    assert len(load.failures) <= len(doomed)


@pytest.mark.ci
def test_a_reload_can_add_logins_and_dns_servers_and_containers(tmp_path: Path, origin: int, api: ContainerApi) -> None:
    """The supervisor must not need its files for them."""
    run_shop(api, origin)
    (tmp_path / "users").write_text(f"ann:{{SHA}}{base64.b64encode(hashlib.sha1(b'secret').digest()).decode()}\n")
    file = configuration(origin)
    with DnsServer() as dns, replaced(THIS, file, tmp_path) as (daemon, load):
        dns.records = {
            ("_http._tcp.app.test.", "SRV"): [f"10 1 {origin} one.test."],
            ("one.test.", "A"): ["127.0.0.1"],
        }
        file["dns"] = {"servers": [dns.address]}
        file["pools"]["app"] = {"backends": ["srv:_http._tcp.app.test."]}
        route = {"name": "app", "match": {"hosts": "app.example"}, "pool": "app", "basic_auth": {"file": "users"}}
        file["routes"].append(route)
        daemon.write(file)
        assert by_signal(daemon).ok, daemon.stderr
        login = f"Basic {base64.b64encode(b'ann:secret').decode()}"
        assert (status_of(daemon, "app.example"), status_of(daemon, "app.example", Authorization=login)) == (401, 200)
        daemon.write(file | {"containers": {"api": f"unix:{api.path}"}})
        assert by_signal(daemon).ok, daemon.stderr
    assert load.failures == []


@pytest.mark.full
def test_routes_still_follow_containers(tmp_path: Path, origin: int, api: ContainerApi) -> None:
    with replaced(BASELINE, configuration(origin, containers={"api": f"unix:{api.path}"}), tmp_path) as (daemon, load):
        run_shop(api, origin)
        assert wait_until(lambda: status_of(daemon, "shop.example") == 200, SOON), daemon.stderr
    assert load.failures == []


@pytest.mark.full
def test_certificates_are_still_renewed(tmp_path: Path, origin: int) -> None:
    (port,) = free_ports(1)
    with Pebble(tmp_path, http=port, settings={"certificateValidityPeriod": 20}) as pebble:
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test")
        listeners = {"web": {"bind": f"127.0.0.1:{port}"}, "secure": {"bind": "127.0.0.1:0", "tls": {"acme": acme}}}
        with replaced(BASELINE, configuration(origin, listeners=listeners), tmp_path) as (daemon, load):
            issued = len(daemon.events("certificate.issued"))
            assert wait_until(lambda: len(daemon.events("certificate.issued")) >= issued + 2, 2 * SOON), daemon.stderr
    assert load.failures == []


@pytest.mark.ci
@pytest.mark.parametrize("release", [TOO_OLD, BEFORE_BASELINE])
def test_an_older_daemon_is_refused_but_its_crashed_supervisor_is_replaced(
    release: str, tmp_path: Path, origin: int
) -> None:
    installation = Installation(tmp_path / "site")
    installation.put_commit(release)
    with Daemon(
        configuration(origin), tmp_path, environ=installation.environ, current_folder=tmp_path, ready_within=SOON
    ) as daemon:
        old = daemon.pid
        installation.put("2.0")
        with SteadyLoad(daemon.address("web"), clients=4, target="/?size=100") as load:
            result = CliRunner().invoke(main, ["upgrade", "--admin", daemon.admin])
            load.go_on(20)
        assert (result.exit_code, "restart once; your data is kept" in result.output) == (1, True), result.output
        assert (daemon.pid, load.failures) == (old, [])
        os.kill(old, signal.SIGKILL)
        assert wait_until(lambda: daemon.events("daemon.started")[-1]["version"] == "2.0", SOON), daemon.stderr
        assert status_of(daemon, "test.example") == 200
        assert daemon.stop() == 0


@pytest.mark.ci
def test_an_older_successor_is_refused(tmp_path: Path, origin: int) -> None:
    with replaced(THIS, configuration(origin), tmp_path) as (daemon, load):
        installation = Installation(tmp_path / "site")
        installation.put_commit(BASELINE)
        status, answer = upgrade(daemon)
        assert (status, "restore a backup" in str(answer)) == (409, True), answer
        installation.put("2.0")
    assert load.failures == []


@pytest.mark.ci
def test_a_file_that_needs_an_edit_is_refused_while_the_old_daemon_serves_on(tmp_path: Path, origin: int) -> None:
    file = configuration(origin)
    with replaced(BASELINE, file, tmp_path) as (daemon, load):
        daemon.write(file | {"wokers": 1})
        result = CliRunner().invoke(main, ["upgrade", "--admin", daemon.admin])
        assert (result.exit_code, "wokers" in result.output) == (1, True), result.output
        assert status_of(daemon, "test.example") == 200
        daemon.write(file)
    assert load.failures == []
