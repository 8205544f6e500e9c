"""HTTP/3 across reloads, deaths of workers, upgrades and restarts."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.curl_http3 import CurlHttp3
from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.daemon import Daemon, is_alive, wait_until
from tests.support.daemons.http3_site import announced, configuration, connect, listener, tls_for
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import PATIENCE
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_request
from tests.support.daemons.systemd import Systemd
from tests.support.daemons.upgrades import upgrade
from tests.support.network.quic_site import needs_http3
from tests.support.origins.echo_origin import running_origins

pytestmark = [needs_http3, pytest.mark.timeout(300)]
PATIENT = {"body_idle": "5m", "keepalive_idle": "5m"}
CONNECTION_REFUSED = 2
# The first successor dies when its workers serve. They keep their sockets for some seconds, and `sleep` for longer.
DIES_LATE = """
import os, pathlib, subprocess
from balancer.daemon.handover.keeper_link import KeeperLink

def die(_):
    udp = {f"socket:[{line.split()[9]}]" for line in open("/proc/net/udp")}
    held = [int(link.name) for link in pathlib.Path("/proc/self/fd").iterdir() if link.resolve().name in udp]
    orphan = subprocess.Popen(["sleep", "300"], pass_fds=held, start_new_session=True)
    pathlib.Path(os.environ["ORPHAN"]).write_text(str(orphan.pid))
    os._exit(1)

if not os.path.exists(os.environ["ORPHAN"]):
    KeeperLink.take_charge = die
"""


@pytest.fixture(scope="module")
def origin() -> Iterator[int]:
    with running_origins(1) as (port,):
        yield port


@pytest.fixture
def file(origin: int, tmp_path: Path) -> Iterator[dict[str, Any]]:
    yield {**configuration(origin, 2, web=listener(timeouts=PATIENT)), "shutdown_grace": "5m"}
    assert "Traceback" not in (tmp_path / "stderr").read_text()


@contextmanager
def uploading(daemon: Daemon) -> Iterator[list[Http3Client]]:
    """Clients whose requests begin before the block, and end after it from another port."""
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(daemon, idle_timeout=300)) for _ in range(6)]
        for client in clients:
            client.begin("/?size=5", "POST", last=False)
            assert client.request().status == 200
        yield clients
        for client in clients:
            client.rebind()
            client.send(0, b"end")
            assert len(client.response(0).body) == 5


def reload(daemon: Daemon, file: dict[str, Any]) -> None:
    daemon.write(file)
    assert by_request(daemon).ok


def udp_sockets(daemon: Daemon) -> int:
    own = f"0100007F:{daemon.address('web')[1]:04X}"
    return sum(line.split()[1] == own for line in Path("/proc/net/udp").read_text().splitlines())


def test_reloads_fail_no_request(file: dict[str, Any], tmp_path: Path) -> None:
    web = file["listeners"]["web"]
    off = {**file, "workers": 1, "listeners": {"web": {**web, "http3": "off"}}}
    with Daemon({**off, "workers": 2}, tmp_path) as daemon:
        for pid in (daemon.pid, *daemon.workers().values()):
            assert "ngtcp2" not in Path(f"/proc/{pid}/maps").read_text()
        reload(daemon, file)
        with uploading(daemon) as clients:
            web["tls"] = tls_for("new.example")
            reload(daemon, {**file, "workers": 3})
            assert [(client.request().status, client.goaways) for client in clients] == [(200, [])] * len(clients)
        with uploading(daemon) as clients:
            assert "new.example" in str(clients[0].certificate.extensions)
            file["workers"] = 1
            reload(daemon, file)
        with uploading(daemon) as clients:
            reload(daemon, off)
            assert announced(daemon) is None
            clients[0].wait(lambda: clients[0].goaways)
            with connect(daemon) as late:
                assert late.closed == CONNECTION_REFUSED
            reload(daemon, file)
            with uploading(daemon):
                reload(daemon, off)
        assert wait_until(lambda: not udp_sockets(daemon) and len(daemon.workers()) == 1, PATIENCE)


def test_a_new_worker_resets_old_clients_and_a_stop_ends_in_order(file: dict[str, Any], tmp_path: Path) -> None:
    with Daemon(file, tmp_path) as daemon:
        with connect(daemon, idle_timeout=300) as client, CurlHttp3(daemon.address("web")[1]) as curl:
            assert client.request().status == curl.request().status == 200
            for pid in daemon.workers().values():
                os.kill(pid, signal.SIGKILL)
            assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 4, PATIENCE)
            client.begin()
            client.flush()
            reset = client.quic._peer_cid.stateless_reset_token
            assert wait_until(lambda: any(packet.endswith(reset) for packet in client.arrived()), PATIENCE)
            # libcurl may report the reset instead of repeating its request. Without a reset, it would time out.
            assert curl.request().status == 200 or "ERR_DRAINING" in curl.error, curl.error
            assert curl.request().status == 200, curl.error
        with uploading(daemon) as clients:
            daemon.process.terminate()
            for client in clients:
                client.wait(lambda client=client: client.goaways)  # type: ignore[misc]
        assert daemon.process.wait(PATIENCE) == 0


def test_upgrades_neither_wait_for_requests_nor_fail_them(file: dict[str, Any], tmp_path: Path) -> None:
    with Daemon(file, tmp_path) as daemon:
        with uploading(daemon) as clients:
            clients[0].wait(lambda: clients[0].tickets)
            # This successor fails after it has taken its bank, because the admin address is taken.
            daemon.write({**file, "admin": {"bind": "{}:{}".format(*daemon.address("web"))}})
            assert upgrade(daemon)[0] != 200
            daemon.write(file)
            with uploading(daemon):
                assert upgrade(daemon)[0] == 200
                with uploading(daemon):
                    assert upgrade(daemon)[0] == 200
        assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
        with connect(daemon, session_ticket=clients[0].tickets[0]) as client:
            assert client.request().status == 200
            assert client.quic.tls.session_resumed


def test_the_workers_of_a_failed_upgrade_do_not_disturb_the_next(file: dict[str, Any], tmp_path: Path) -> None:
    """With more workers, the successor opens sockets. If these closed, the kernel would move later ones."""
    installation = Installation(tmp_path / "site")
    installation.put("2.0", broken=DIES_LATE)
    environ = {**installation.environ, "ORPHAN": str(tmp_path / "orphan")}
    with Daemon({**file, "workers": 1}, tmp_path, environ=environ, current_folder=tmp_path) as daemon:
        daemon.write(file)
        assert upgrade(daemon)[0] != 200
        orphan = int((tmp_path / "orphan").read_text())
        with ExitStack() as killing:
            killing.callback(os.kill, orphan, signal.SIGKILL)
            assert upgrade(daemon)[0] == 200
            with uploading(daemon):
                killing.close()
                assert wait_until(lambda: not is_alive(orphan), PATIENCE)


def test_a_restart_by_systemd_fails_no_request(file: dict[str, Any], tmp_path: Path) -> None:
    with Systemd(tmp_path) as systemd, systemd.start(file, tmp_path) as old, ExitStack() as stack:
        file["listeners"]["web"]["bind"] = "{}:{}".format(*old.address("web"))
        with uploading(old):
            assert old.stop(signal.SIGPWR) == 0
            new = stack.enter_context(systemd.start(file, tmp_path))
            with uploading(new) as clients:
                assert not any(client.goaways for client in clients)


def test_upgrades_can_switch_http3_on_and_off(file: dict[str, Any], tmp_path: Path) -> None:
    installation = Installation(tmp_path / "site")
    installation.put_commit(BASELINE)
    before = {**file, "listeners": {"web": {"bind": "127.0.0.1:0", "tls": tls_for("localhost")}}}
    with Daemon(before, tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        installation.put("2.0")
        daemon.write(file)
        assert upgrade(daemon)[0] == 200
        with uploading(daemon):
            installation.put("2.1")
            daemon.write(before)
            assert upgrade(daemon)[0] == 200
        assert wait_until(lambda: not udp_sockets(daemon), PATIENCE)
