"""A real systemd runs the unit of `balancer systemd-unit`. Clients continue during start, reload, restart and stop."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import yaml

from balancer import python_process
from balancer.cli import systemd_unit
from tests.integration.operations import system_calls
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import children_of, is_alive, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.real_systemd import RealSystemd
from tests.support.network.ports import free_ports, is_listening
from tests.support.origins.echo_origin import running_origins

pytestmark = [pytest.mark.real_part("systemctl", "unshare"), pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def systemd() -> Iterator[RealSystemd]:
    with RealSystemd() as running:
        yield running


class Service:
    """A balancer that systemd runs, with the unit that it prints for itself."""

    def __init__(self, systemd: RealSystemd, origin: int) -> None:
        self._systemd = systemd
        self.port, admin = free_ports(2)
        self.path = systemd.folder / "balancer.yaml"
        configuration = {
            "workers": 2,
            "admin": {"bind": f"127.0.0.1:{admin}"},
            "runtime_dir": str(systemd.folder / "runtime"),
            "log": {"access": "off"},
            "shutdown_delay": "10ms",
            "listeners": {"web": {"bind": f"127.0.0.1:{self.port}"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"backends": [f"127.0.0.1:{origin}"]}},
        }
        self.path.write_text(yaml.safe_dump(configuration))
        command = python_process.command("balancer", "systemd-unit", str(self.path))
        unit = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
        (systemd.units / "balancer.service").write_text(unit)
        self.ctl("daemon-reload")

    def ctl(self, *words: str) -> str:
        """Run `systemctl`. It must succeed."""
        done = self._systemd.ctl(*words)
        assert done.returncode == 0, done.stderr + self._systemd.errors()
        return done.stdout


@pytest.fixture(scope="module")
def service(systemd: RealSystemd) -> Iterator[Service]:
    with running_origins(1) as (origin,):
        yield Service(systemd, origin)


def test_systemctl_start_and_reload_return_when_the_configuration_is_in_use(service: Service) -> None:
    service.ctl("start", "balancer")
    assert get(("127.0.0.1", service.port), "/?size=1")[0] == 200
    text = service.path.read_text()
    service.path.write_text(text.replace("pool: web", "respond: {status: 204}"))
    service.ctl("reload", "balancer")
    assert get(("127.0.0.1", service.port), "/?size=1")[0] == 204
    service.path.write_text(text)
    service.ctl("reload", "balancer")


@pytest.mark.ci
def test_a_restart_refuses_no_connection_and_cuts_no_request(service: Service) -> None:
    service.ctl("start", "balancer")
    address = ("127.0.0.1", service.port)
    with ExitStack() as stack:
        quick = stack.enter_context(SteadyLoad(address, clients=4, target="/?size=100"))
        slow = stack.enter_context(SteadyLoad(address, clients=2, target="/?size=100&wait=1"))
        for _ in range(2):
            quick.go_on(20)
            before = service.ctl("show", "--property=MainPID", "balancer")
            service.ctl("restart", "balancer")
            assert service.ctl("show", "--property=MainPID", "balancer") != before
            quick.go_on(20)
            slow.go_on(2)
    assert [*quick.failures, *slow.failures] == []


@pytest.mark.ci
def test_the_port_refuses_while_a_failed_restart_is_retried(service: Service, systemd: RealSystemd) -> None:
    def retries() -> int:
        return int(service.ctl("show", "--property=NRestarts", "--value", "balancer"))

    service.ctl("start", "balancer")
    text = service.path.read_text()
    service.path.write_text(text + "pols: {}\n")
    try:
        assert systemd.ctl("restart", "balancer").returncode == 1
        assert wait_until(lambda: not is_listening(service.port), PATIENCE)
        before = retries()
        assert wait_until(lambda: retries() > before, PATIENCE)
        assert not is_listening(service.port)
    finally:
        service.path.write_text(text)
    assert wait_until(lambda: is_listening(service.port), PATIENCE)
    assert get(("127.0.0.1", service.port), "/?size=1")[0] == 200


def running(configuration: Path) -> list[str]:
    """The processes that have this file on their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if os.fsencode(configuration) in path.read_bytes():
                found.append(path.parent.name)
    return found


@pytest.mark.ci
def test_a_stop_frees_the_port_and_leaves_no_process(service: Service) -> None:
    service.ctl("start", "balancer")
    (keeper,) = running(service.path)
    (supervisor,) = children_of(int(keeper))
    processes = [supervisor, *children_of(supervisor)]
    service.ctl("stop", "balancer")
    with pytest.raises(ConnectionRefusedError):
        get(("127.0.0.1", service.port), "/")
    assert running(service.path) == []
    assert not any(map(is_alive, processes))


def test_the_restrictions_of_the_unit_allow_the_system_calls_of_the_daemon(systemd: RealSystemd) -> None:
    def results(*settings: str) -> dict[str, str]:
        output = systemd.folder / "calls.json"
        program = f"ExecStart={sys.executable} {system_calls.__file__} {output}"
        (systemd.units / "calls.service").write_text("\n".join(["[Service]", "Type=oneshot", program, *settings]))
        assert systemd.ctl("daemon-reload").returncode == 0
        assert systemd.ctl("start", "calls").returncode == 0, systemd.errors()
        return dict(json.loads(output.read_text()))

    service = systemd_unit.unit(["balancer"], "/etc/balancer.yaml", None).split("[Service]")[1].split("[Install]")[0]
    restrictions = [line for line in service.splitlines() if not line.startswith(("Type=", "Exec", "Restart"))]
    free = results()
    assert results(*restrictions) == free
    assert results(*restrictions, "RestrictSUIDSGID=yes") == free | {"openat2": "ENOSYS"}, "the control"
