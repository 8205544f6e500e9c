"""What happens to a balancer in a year of operation, one test per event. Its clients lose no request.

The load has GET and POST requests over HTTP and HTTPS, on new and on kept connections. A request is lost if its client
gets no answer, or another one than 200. There are two exceptions. A POST request that a backend had received when it
was killed may be lost, because it must not be repeated. And while no supervisor runs, new requests may be refused.

Each test prints how many requests were answered and lost (`pytest -rP`).
"""

import json
import os
import signal
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.http2_load import Http2Load
from tests.support.clients.load_client import scrape
from tests.support.clients.long_load import Clients, Entry, LongLoad
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.moved_clock import MovedClock
from tests.support.daemons.pausing import pause
from tests.support.daemons.queries import client_ports_of, event_time, get
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_command, by_request, by_signal
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import issued
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins
from tests.support.origins.faulty_origin import HEALTH, NORMAL, FaultyOrigin, running_faulty_origins
from tests.support.real_parts.pebble import Pebble

pytestmark = [
    pytest.mark.full,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

PATIENCE = 120.0  # seconds; a busy machine must not lose a request
BODY = b"b" * 512
EACH = 2  # clients of each kind
HOUR, DAY = 3600, 86400
WITH_500 = ["connect_failure", "reset", "timeout", 500, 502, 503, 504]  # for `retry.when`


def configuration(origins: list[FaultyOrigin], **more: Any) -> dict[str, Any]:
    """A site with the default settings, and a log with the reason of each failure."""
    pair = issued("test.example")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    return {
        "workers": 2,
        "listeners": {"plain": {"bind": "127.0.0.1:0"}, "secure": {"bind": "127.0.0.1:0", "tls": tls}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}" for origin in origins]}},
        "log": {"access": "access.log"},
        **more,
    }


@pytest.fixture
def origins(tmp_path: Path) -> Iterator[list[FaultyOrigin]]:
    with running_faulty_origins(3, tmp_path) as origins:
        yield origins


def trusting() -> ssl.SSLContext:
    """The TLS settings of a client that accepts every certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class Visitors:
    """Clients of all kinds. They send requests for `target` until the end of the `with` block."""

    def __init__(self, daemon: Daemon, target: str = "/item/1") -> None:
        self._stack = ExitStack()
        self._log = daemon.folder / "access.log"
        self.loads = {
            f"{'POST' if sent else 'GET'} {listener} {'new' if new else 'kept'}": SteadyLoad(
                daemon.address(listener),
                clients=EACH,
                target=target,
                sent=sent,
                new=new,
                tls=trusting() if listener == "secure" else None,
                pause=0.1,
                patience=PATIENCE,
            )
            for sent, listener, new in product((None, BODY), ("plain", "secure"), (False, True))
        }

    def __enter__(self) -> Visitors:
        for load in self.loads.values():
            self._stack.enter_context(load)
        return self

    def stop(self) -> None:
        """Send no new requests, and wait for the remaining answers."""
        self._stack.close()

    def __exit__(self, *_: object) -> None:
        self.stop()
        lost = self.lost()
        sys.stdout.write(f"{self.answered} requests answered, {sum(lost.values())} lost\n")
        sys.stdout.writelines(f"  {count} x {what}\n" for what, count in (lost + self.reasons()).items())

    def go_on(self, answers: int = 15, method: str = "") -> None:
        """Wait until the clients of each kind have got this number of further answers. `method` selects clients."""
        due = {load: load.answered + answers for name, load in self.loads.items() if name.startswith(method)}
        for load, answered in due.items():
            load.go_on(answered - load.answered)

    @property
    def answered(self) -> int:
        """How many requests got the right answer."""
        return sum(load.answered for load in self.loads.values())

    def lost(self, method: str = "") -> Counter[str]:
        """How many requests were lost, by the kind of client and the error."""
        return Counter(
            f"{name}: {failure.kind} {failure.detail}"
            for name, load in self.loads.items()
            if name.startswith(method)
            for failure in load.failures
        )

    def reasons(self) -> Counter[str]:
        """The reasons for failed requests in the access log."""
        lines = self._log.read_text().splitlines() if self._log.exists() else []
        entries = [json.loads(line) for line in lines]
        return Counter(
            f"{one['method']} {one['status']} in the access log: {one['reason']}"
            for one in entries
            if one["status"] != 200
        )


@contextmanager
def visited(file: dict[str, Any], folder: Path, **more: Any) -> Iterator[tuple[Daemon, Visitors]]:
    """A daemon and clients that send requests to it."""
    file["log"] = {"access": str(folder / "access.log")}
    with Daemon(file, folder, **more) as daemon:
        with Visitors(daemon) as visitors:
            visitors.go_on()
            yield daemon, visitors


def command(daemon: Daemon, *words: str) -> None:
    """Run a command as an operator. It must succeed."""
    argv = [sys.executable, "-m", "balancer", *words, "--admin", daemon.admin]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stderr


# ---- backends


def test_no_request_is_lost_when_servers_are_drained_and_replaced(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    with visited(configuration(origins), tmp_path) as (daemon, visitors):
        for origin in origins:
            command(daemon, "drain", "web", f"127.0.0.1:{origin.port}", "--wait")
            origin.kill()
            visitors.go_on()
            origin.restart()
            command(daemon, "undrain", "web", f"127.0.0.1:{origin.port}")
            visitors.go_on()
    assert not visitors.lost()


def test_a_killed_backend_loses_only_post_requests_that_it_had_received(
    tmp_path: Path, origins: list[FaultyOrigin]
) -> None:
    with visited(configuration(origins), tmp_path) as (_, visitors):
        origins[0].kill()
        visitors.go_on(30)
        origins[0].restart()
        visitors.go_on(30)
    assert not visitors.lost("GET")
    assert sum(visitors.lost("POST").values()) <= 4 * EACH


@pytest.mark.parametrize("checked", [True, False], ids=["with health check", "without health check"])
def test_restarting_a_hanging_backend_loses_only_the_post_requests_waiting_there(
    tmp_path: Path, origins: list[FaultyOrigin], checked: bool
) -> None:
    file = configuration(origins)
    if checked:
        file["pools"]["web"]["health_check"] = HEALTH
    with visited(file, tmp_path) as (daemon, visitors):
        origins[0].pause()
        assert wait_until(lambda: daemon.events("backend.fell_silent"), PATIENCE)
        if checked:  # then the waiting GET requests need no restart
            assert wait_until(lambda: daemon.events("backend.became_unhealthy"), PATIENCE)
            visitors.go_on(30, "GET")
        origins[0].kill()
        origins[0].restart()
        visitors.go_on(30)
    assert not visitors.lost("GET")
    assert sum(visitors.lost("POST").values()) <= 4 * EACH


def test_no_request_is_lost_when_a_backend_is_slow(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    with visited(configuration(origins), tmp_path) as (_, visitors):
        origins[0].behave(replace(NORMAL, slowness=160.0))  # 0.8 s
        visitors.go_on(50)
        origins[0].behave()
        visitors.go_on()
    assert not visitors.lost()


def lost_to_500(file: dict[str, Any], folder: Path, failing: FaultyOrigin, path: str) -> Counter[str]:
    """Let one backend answer 500 for all URLs below `path`, for a while. Returns the lost requests."""
    with visited(file, folder) as (daemon, visitors), Visitors(daemon, "/page/1") as readers:
        failing.behave(replace(NORMAL, fail=1.0, fails_at=path))
        visitors.go_on(30)
        readers.go_on(30)
        failing.behave()
        visitors.go_on()
        assert scrape(daemon.admin, "balancer_backend_requests_total", code="5xx"), "the backend must have failed"
    return visitors.lost() + readers.lost()


@pytest.mark.parametrize(("path", "listed"), [("/page/", True), ("/", True), ("/", False)])
def test_clients_get_a_500_only_until_it_is_clear_that_one_backend_alone_fails(
    tmp_path: Path, origins: list[FaultyOrigin], path: str, listed: bool
) -> None:
    """By default, the balancer treats a 500 as an answer of the application, until the backend is ejected. One broken
    URL may never cause that. If the request was a POST, the client gets the 500, unless the route allows a repetition.
    """
    file = configuration(origins)
    if listed:
        file["pools"]["web"]["retry"] = {"when": WITH_500}
    lost = lost_to_500(file, tmp_path, origins[0], path)
    assert all("500 Internal Server Error" in each for each in lost)
    until_ejection = 5 + 8 * EACH  # five in a row, and a GET of each client that is already under way
    assert sum(count for each, count in lost.items() if each.startswith("GET")) <= (0 if listed else until_ejection)


@pytest.mark.parametrize("path", ["/page/", "/"])
def test_a_backend_that_answers_500_fails_no_request_if_every_request_may_be_retried(
    tmp_path: Path, origins: list[FaultyOrigin], path: str
) -> None:
    """These settings are for an application that never answers 500 on purpose, and recognises repeated requests."""
    file = configuration(origins)
    file["pools"]["web"]["retry"] = {"when": WITH_500}
    file["routes"][0]["retry_non_idempotent"] = True
    assert not lost_to_500(file, tmp_path, origins[0], path)


def test_no_request_is_lost_when_a_service_moves_to_other_servers(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    old, new, _ = (f"10 1 {origin.port} server.test." for origin in origins)
    service = "_http._tcp.app.test."
    with DnsServer() as dns:
        dns.records = {(service, "SRV"): [old], ("server.test.", "A"): ["127.0.0.1"]}
        file = configuration(origins, dns={"refresh": "1s", "servers": [dns.address]})
        file["pools"]["web"]["backends"] = [f"srv:{service}"]
        with visited(file, tmp_path) as (daemon, visitors):
            dns.records[service, "SRV"] = [new]
            name = f"server.test:{origins[1].port}".encode()
            assert wait_until(lambda: name in get(daemon.admin_address, "/api/v1/pools")[1], PATIENCE)
            visitors.go_on()
            origins[0].kill()
            visitors.go_on(30)
    assert not visitors.lost()


# ---- configuration and certificates


def test_no_request_is_lost_when_reloads_are_refused(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    file = configuration(origins)
    missing = {"certificates": [{"cert": "missing.pem", "key": "missing.key"}]}
    with visited(file, tmp_path) as (daemon, visitors):
        for mistake in (
            {"routes": [{"name": "all", "pool": "unknown"}]},
            {"listeners": {**file["listeners"], "taken": {"bind": f"127.0.0.1:{origins[0].port}"}}},
            {"listeners": {**file["listeners"], "secure": {"bind": "127.0.0.1:0", "tls": missing}}},
        ):
            daemon.write(file | mistake)
            assert (by_command(daemon).ok, by_signal(daemon).ok) == (False, False), mistake
            visitors.go_on()
    assert not visitors.lost()


def test_a_listener_that_moves_cuts_no_download(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    """The clients of the other listeners notice nothing."""
    file = configuration(origins)
    file["listeners"]["moving"] = {"bind": "127.0.0.1:0"}
    file["routes"].insert(0, {"name": "long", "match": {"path": "/long"}, "pool": "long"})
    with running_origins(1) as (port,):
        file["pools"]["long"] = {"backends": [f"127.0.0.1:{port}"]}
        with visited(file, tmp_path) as (daemon, visitors):
            before = daemon.address("moving")
            with LongLoad([Entry(before)], Clients(downloads=2, download_bytes=16 << 20)) as long:
                long.go_on()
                file["listeners"]["moving"]["bind"] = f"127.0.0.1:{free_ports(1)[0]}"
                daemon.write(file)
                assert by_command(daemon).ok
                assert wait_until(lambda: daemon.events("listener.closed"), PATIENCE)
                visitors.go_on()
                long.go_on()
    assert (long.failures, len(long.finished)) == ([], 2)
    assert not visitors.lost()


def test_no_request_is_lost_when_certificates_are_renewed(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    (http,) = free_ports(1)
    with Pebble(tmp_path, http=http, settings={"certificateValidityPeriod": 40}) as pebble:
        acme = pebble.settings(tmp_path / "certificates", hosts="site.test")
        file = configuration(origins)
        file["listeners"] = {
            "plain": {"bind": f"127.0.0.1:{http}"},
            "secure": {"bind": "127.0.0.1:0", "tls": {"acme": acme}},
        }
        with visited(file, tmp_path) as (daemon, visitors):
            assert wait_until(lambda: len(daemon.events("certificate.issued")) >= 3, PATIENCE), daemon.stderr
            visitors.go_on()
    assert not visitors.lost()


# ---- the machine


def test_no_request_is_lost_when_the_disk_is_full(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    """The log is on a small file system, which only the daemon can see."""
    disk = tmp_path / "disk"
    disk.mkdir()
    mount = f'mount -t tmpfs -o size=256k none "{disk}" && exec "$@"'
    file = configuration(origins)
    launcher = ["unshare", "--mount", "sh", "-c", mount, "sh"]
    with Daemon(file | {"log": {"access": str(disk / "access.log")}}, tmp_path, launcher=launcher) as daemon:
        seen = Path(f"/proc/{daemon.pid}/root{disk}")
        with Visitors(daemon) as visitors:
            (seen / "filler").write_bytes(bytes(64 * 1024))
            assert wait_until(lambda: daemon.events("access_log.write_failed"), PATIENCE)
            visitors.go_on()
            (seen / "filler").unlink()
            assert wait_until(lambda: daemon.events("access_log.write_recovered"), PATIENCE)
            visitors.go_on()
    assert not visitors.lost()


def test_rotated_logs_have_a_line_for_each_request(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    path = tmp_path / "access.log"
    with Daemon(configuration(origins) | {"log": {"access": str(path)}}, tmp_path) as daemon:
        with Visitors(daemon) as visitors:
            for number in range(5):
                visitors.go_on(10)
                path.rename(tmp_path / f"access.log.{number}")
                daemon.process.send_signal(signal.SIGUSR1)
                assert wait_until(path.exists, PATIENCE)
        assert not visitors.lost()

        def lines() -> int:
            return sum(each.read_text().count("\n") for each in tmp_path.glob("access.log*"))

        assert wait_until(lambda: lines() >= visitors.answered, PATIENCE)
        assert lines() == visitors.answered


def test_no_request_is_lost_when_the_clock_jumps(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    clock = MovedClock(tmp_path)
    with visited(configuration(origins), tmp_path, environ=clock.environ) as (daemon, visitors):
        for seconds in (HOUR, -2 * HOUR, 80 * DAY, 0):
            clock.move(seconds)
            visitors.go_on()
            daemon.forget()
            assert by_request(daemon).ok
            assert wait_until(lambda: daemon.events("config.reload_unneeded"), PATIENCE)
            moved = event_time(daemon.events("config.reload_unneeded")[0]) - time.time()
            assert abs(moved - seconds) < PATIENCE
    assert not visitors.lost()


# ---- processes


def test_a_killed_worker_loses_only_its_own_requests(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    with visited(configuration(origins), tmp_path) as (daemon, visitors):
        victim = daemon.workers()[0]
        pause(victim)  # so that its connections do not change
        doomed = set[int]().union(*(client_ports_of(victim, daemon.address(name)[1]) for name in daemon.listening))
        os.kill(victim, signal.SIGKILL)
        visitors.go_on(30)
    assert sum(visitors.lost().values()) <= len(doomed)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
def test_after_the_daemon_ends_requests_fail_only_until_it_is_started_again(
    tmp_path: Path, origins: list[FaultyOrigin], number: signal.Signals
) -> None:
    """Its workers finish their requests, and then close the kept connections."""
    file = configuration(origins)
    for listener, port in zip(file["listeners"].values(), free_ports(2), strict=True):
        listener["bind"] = f"127.0.0.1:{port}"
    with visited(file, tmp_path) as (daemon, visitors):
        daemon.process.send_signal(number)
        daemon.process.wait(PATIENCE)
        with Daemon(file, tmp_path):
            ready = time.time()
            visitors.go_on(30)
            visitors.stop()
    failures = [failure for load in visitors.loads.values() for failure in load.failures]
    assert [failure for failure in failures if failure.at > ready] == []
    cut = [failure for failure in failures if failure.kind != "refused"]
    assert {failure.kind for failure in cut} <= {"unanswered", "reset"}
    assert len(cut) <= 4 * EACH, "each kept connection once"


def test_an_upgrade_from_the_baseline_loses_no_request(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    installation = Installation(tmp_path / "site")
    installation.put_commit(BASELINE)
    more = {"environ": installation.environ, "current_folder": tmp_path}
    with visited(configuration(origins), tmp_path, **more) as (daemon, visitors):
        installation.put("2.0")
        assert upgrade(daemon)[0] == 200, daemon.stderr
        visitors.go_on()
    assert not visitors.lost()


def test_no_http2_request_is_lost_during_upgrades_and_reloads(tmp_path: Path, origins: list[FaultyOrigin]) -> None:
    file = configuration(origins)
    with Daemon(file | {"log": {"access": "off"}}, tmp_path) as daemon, ExitStack() as stack:
        loads = [
            stack.enter_context(Http2Load(daemon.address("secure"), clients=2, together=4, tls=True, sent=sent))
            for sent in (None, BODY)
        ]
        for number in range(2):
            assert upgrade(daemon)[0] == 200, daemon.stderr
            file["pools"]["web"]["tunnel_idle"] = f"{number + 1}m"
            daemon.write(file | {"log": {"access": "off"}})
            assert by_command(daemon).ok
            for load in loads:
                load.go_on(400)
        stack.close()
        sys.stdout.write(f"{sum(load.answered for load in loads)} requests answered\n")
    assert [load.failures for load in loads] == [[], []]
