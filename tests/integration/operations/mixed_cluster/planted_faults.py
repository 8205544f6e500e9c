"""Controls for the verdicts. They cause real faults at a running site, and wait for the violations."""

import os
import signal
import time
from contextlib import closing
from random import Random
from urllib.parse import quote

from tests.integration.operations.mixed_cluster import agreement, temporary_files
from tests.integration.operations.mixed_cluster.balancers import PATIENCE
from tests.integration.operations.mixed_cluster.downloads import Downloader
from tests.integration.operations.mixed_cluster.journal import Violation
from tests.integration.operations.mixed_cluster.run import Run

DORMANT_BUGS = """
def _plant_bugs():
    from os.path import exists
    from balancer.daemon.admin.admin_view import metrics
    from balancer.telemetry.last_minute import LastMinute

    def of(self, *labels, right=LastMinute.of):
        cells = right(self, *labels)
        if not cells or not exists("bugs"):
            return cells
        self._counted.set(metrics.CONFIG_LAST_RELOAD_SUCCESS, (), -1)
        return [-cell for cell in cells]

    def turn(self, now, right=LastMinute.turn):
        assert not exists("bugs"), "planted"
        return right(self, now)

    LastMinute.of = of
    LastMinute.turn = turn

_plant_bugs()
"""
"""Code for the supervisor. It changes nothing until the daemon's folder has the file `bugs`."""


def assert_each_verdict_can_fail(run: Run) -> None:
    (run.site.spared.folder / "bugs").touch()
    run.lockers[0].lock_name = "another"
    run.lockers[0].turn_seconds = 3.0
    _move_sessions(run)
    for port in run.site.witness_ports:
        _drain(run, "app", f"127.0.0.1:{port}")
    os.kill(run.site.victims[0].pids("worker")[0], signal.SIGKILL)
    _drop_include(run)
    _leave_file(run)
    _corrupt_download(run)
    _expect(run, Violation.DIFFERENT_CONFIGURATION, "n3: /edition")
    _expect(run, Violation.LEFTOVER_FILE, "planted")
    _expect(run, Violation.LOST_REQUEST, "wrong bytes")
    _expect(run, Violation.LOST_REQUEST, ": 503 ")
    _expect(run, Violation.LOGOUT, "sent a session")
    _expect(run, Violation.TWO_HOLDERS, "is still held")
    _expect(run, Violation.CRASH, "worker.ended")
    _expect(run, Violation.CRASH, "task.failed")
    _expect(run, Violation.NEGATIVE_FIGURE, "pools")
    _expect(run, Violation.NEGATIVE_FIGURE, "Prometheus")


def _drop_include(run: Run) -> None:
    balancer = run.site.victims[1]
    balancer.includes_shared = False
    run.site.reload(balancer)
    agreement.check(run.site, agreement.stored_edition(run.site), patience=0)


def _leave_file(run: Run) -> None:
    (run.site.victims[1].temporary_folder / "planted").touch()
    temporary_files.check(run.site, patience=0)


def _corrupt_download(run: Run) -> None:
    with (run.site.folder / "public/files/panorama.jpg").open("r+b") as file:
        file.write(b"planted")
    with closing(Downloader(run.site, run.site.spared, Random(0), http2=False)) as client:
        client.download(seconds=0, wanted=1)


def _move_sessions(run: Run) -> None:
    """Drain all servers of the shop but one, without `--keep-sessions`."""
    pool = run.site.shop.name
    for backend in run.site.spared.pool(pool)["backends"][1:]:
        _drain(run, pool, backend["name"])


def _drain(run: Run, pool: str, backend: str) -> None:
    run.site.order(run.site.spared, "PATCH", f"pools/{pool}/backends/{quote(backend, safe='')}", {"state": "drain"})


def _expect(run: Run, expected: Violation, words: str) -> None:
    deadline = time.monotonic() + PATIENCE
    while not any(violation is expected and words in text for violation, text in run.journal.violations):
        assert time.monotonic() < deadline, f"no {expected} with {words!r} is reported"
        time.sleep(2)
        run.monitor.step()  # its own thread would come later
