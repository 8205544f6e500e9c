"""A new supervisor has not seen why a busy backend is silent. The backend keeps its sessions all the same."""

import http.client
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.daemons.systemd import Systemd
from tests.support.daemons.upgrades import upgrade

pytestmark = pytest.mark.ci

CHECK = {"path": "/healthz", "interval": "500ms", "timeout": "1s"}


class Backend(ThreadingHTTPServer):
    """While it `is_busy`, it answers no check, but finishes one report for each."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.is_busy = False
        self.missed_checks = []
        self.reports = []
        self.turns = threading.Semaphore(0)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.turns.release(100)
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        backend = self.server
        if self.path == "/healthz" and backend.is_busy:
            backend.missed_checks.append(time.monotonic())
            backend.turns.release()
            self.rfile.read()
            return
        if self.path == "/report":
            backend.reports.append(self)
            backend.turns.acquire(timeout=PATIENCE)
        self.send_response(200)
        self.send_header("X-Port", str(backend.server_port))
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


class Shop:
    """One user is logged in at the backend `home`."""

    def __init__(self, daemon, backends):
        self.daemon = daemon
        self.address = daemon.address("web")
        self._cookie = ""
        headers = self._get("/")
        self._cookie = headers["Set-Cookie"].partition(";")[0]
        self.home = backends[int(headers["X-Port"])]

    def _get(self, target):
        with closing(http.client.HTTPConnection(*self.address, timeout=PATIENCE)) as connection:
            # A POST is never copied to another backend.
            connection.request("POST", target, headers={"Cookie": self._cookie})
            return connection.getresponse().headers

    def is_at_home(self, target="/"):
        return self._get(target)["X-Port"] == str(self.home.server_port)

    def until_checks_are_missed(self, count):
        total = len(self.home.missed_checks) + count
        assert wait_until(lambda: len(self.home.missed_checks) >= total, PATIENCE), self.daemon.stderr


def settings(backends, sticky="cookie"):
    pool = {"backends": [f"127.0.0.1:{port}" for port in backends], "sticky": sticky, "health_check": CHECK}
    return {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0", "pool": "shop"}}, "pools": {"shop": pool}}


@pytest.fixture
def backends():
    with Backend() as first, Backend() as second:
        yield {each.server_port: each for each in (first, second)}


@pytest.fixture
def shop(tmp_path, backends):
    with Daemon(settings(backends), tmp_path) as daemon:
        assert wait_until(lambda: len(daemon.events("backend.became_healthy")) == 2, PATIENCE)
        yield Shop(daemon, backends)


def test_a_new_supervisor_takes_no_silence_for_a_freeze(shop):
    shop.home.is_busy = True
    os.kill(shop.daemon.pid, signal.SIGKILL)
    assert wait_until(lambda: shop.daemon.events("daemon.supervisor_replaced"), PATIENCE)
    shop.until_checks_are_missed(7)
    assert shop.is_at_home()


def assert_after_a_start(shop, config, folder, *, stays):
    shop.home.is_busy = True
    with Daemon(config, folder) as shop.daemon:
        shop.address = shop.daemon.address("web")
        shop.until_checks_are_missed(10)
        assert shop.is_at_home() is stays


def test_sessions_leave_a_backend_that_had_no_backlog_at_the_stop(shop, backends, tmp_path):
    assert shop.daemon.stop() == 0
    assert_after_a_start(shop, settings(backends), tmp_path, stays=False)


def test_a_restart_by_systemd_rules_out_a_backlog_too(backends, tmp_path):
    config = settings(backends)
    with Systemd(tmp_path) as systemd, systemd.start(config, tmp_path) as daemon:
        assert wait_until(lambda: len(daemon.events("backend.became_healthy")) == 2, PATIENCE)
        shop = Shop(daemon, backends)
        assert daemon.stop(signal.SIGPWR) == 0
    assert_after_a_start(shop, config, tmp_path, stays=False)


def test_a_restart_keeps_the_sessions_of_a_backend_whose_requests_it_has_cut(backends, tmp_path):
    config = settings(backends) | {"shutdown_grace": "100ms"}
    with Daemon(config, tmp_path) as daemon, ThreadPoolExecutor(1) as users:
        assert wait_until(lambda: len(daemon.events("backend.became_healthy")) == 2, PATIENCE)
        shop = Shop(daemon, backends)
        users.submit(shop.is_at_home, "/report")
        assert wait_until(lambda: shop.home.reports, PATIENCE)
        assert daemon.stop() == 0
    assert_after_a_start(shop, config, tmp_path, stays=True)


def test_a_restart_keeps_the_sessions_of_a_backend_that_may_work_for_a_dead_worker(shop, backends, tmp_path):
    os.kill(shop.daemon.workers()[0], signal.SIGKILL)
    assert wait_until(lambda: len(shop.daemon.events("worker.became_ready")) == 2, PATIENCE)
    assert shop.daemon.stop() == 0
    assert_after_a_start(shop, settings(backends), tmp_path, stays=True)


@pytest.mark.parametrize(("sticky", "stays"), [("cookie", True), ({"start_grace": "5s"}, False)])
def test_after_a_crash_sessions_stay_for_start_grace(shop, backends, tmp_path, sticky, stays):
    assert shop.daemon.stop() == 0  # the result of this stop must not outlast the next daemon
    with Daemon(settings(backends), tmp_path) as daemon:
        daemon.kill()
    assert_after_a_start(shop, settings(backends, sticky), tmp_path, stays=stays)


def test_an_upgrade_counts_the_answers_that_the_old_workers_get(shop):
    with ThreadPoolExecutor(12) as users:
        reports = [users.submit(shop.is_at_home, "/report") for _ in range(12)]
        assert wait_until(lambda: len(shop.home.reports) == len(reports), PATIENCE)
        assert upgrade(shop.daemon)[0] == 200
        shop.home.is_busy = True
        shop.until_checks_are_missed(6)
        stays = shop.is_at_home()
        shop.home.turns.release(len(reports))
    assert stays
    assert all(report.result() for report in reports)
