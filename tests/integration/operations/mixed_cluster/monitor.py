"""Reads the logs, the reports and Prometheus for crashes and negative figures, and records the memory."""

import json
import re
import threading
import time
from collections import Counter
from typing import Any

import httpx

from tests.integration.operations.mixed_cluster.balancers import Balancer
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.journal import Violation
from tests.support.daemons.queries import anonymous_memory
from tests.support.monitoring.prometheus import Prometheus

_REPORTS = ("status", "pools", "overview", "events", "cluster")
_NEGATIVE = re.compile(r'[ :,\["(]-\d')  # as a value, or within a text
_CRASHES = ("task.failed", "daemon.crashed", "request.failed")
_ENDS = {
    "daemon.supervisor_replaced": "supervisor",
    "daemon.fork_server_lost": "fork server",
    "member.ended": "member",
    "function.failed": "function",
}
_COLUMNS = 7


class LogReader:
    """Follows the log of one balancer through all its restarts."""

    def __init__(self, balancer: Balancer) -> None:
        self._balancer = balancer
        self._offset = 0
        self._ends: Counter[str] = Counter()

    def new_crashes(self) -> list[str]:
        with (self._balancer.folder / "stderr").open("rb") as log:
            log.seek(self._offset)
            lines = [line for line in log.read().splitlines(keepends=True) if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        return [line.decode().strip() for line in lines if self._is_crash(line)]

    def _is_crash(self, line: bytes) -> bool:
        if not line.startswith(b"{"):
            return b"Traceback" in line or b"Fatal Python error" in line
        event = json.loads(line)
        return "exception" in event or event["event"] in _CRASHES or self._ended_by_itself(event)

    def _ended_by_itself(self, event: dict[str, Any]) -> bool:
        if event["event"] == "worker.ended":
            return not event["asked"] and event["pid"] not in self._balancer.killed_pids
        role = _ENDS.get(event["event"])
        if role is None:
            return False
        # These events have no process id, so each kill explains one of them.
        if self._ends[role] == self._balancer.kills[role]:
            return True
        self._ends[role] += 1
        return False


class Monitor:
    def __init__(self, site: Site, prometheus: Prometheus) -> None:
        self._site = site
        self._journal = site.journal
        self._prometheus = prometheus
        self._logs = {balancer: LogReader(balancer) for balancer in site.balancers}
        self._lock = threading.Lock()
        self._began = time.monotonic()
        self._memory: list[tuple[float, dict[str, float]]] = []  # minutes, and MB by process of the spared balancer

    def step(self) -> None:
        with self._lock:
            self._look()

    def _look(self) -> None:
        for balancer, log in self._logs.items():
            for line in log.new_crashes():
                self._journal.report(Violation.CRASH, f"{balancer.name}: {line}")
            self._check_keeper(balancer)
            self._record_memory(balancer)
            histories = [f"history?kind=pool&name={pool.name}" for pool in (self._site.shop, self._site.search)]
            for report in (*_REPORTS, *histories):
                self._read_report(balancer, report)
        self._read_prometheus()
        (self._journal.folder / "summary.txt").write_text(self.summary())

    def _check_keeper(self, balancer: Balancer) -> None:
        keeper = balancer.daemon.process
        if keeper.poll() is not None and keeper.pid not in balancer.killed_pids:
            self._journal.report(Violation.CRASH, f"{balancer.name}: the daemon ended with {keeper.returncode}")

    def _read_report(self, balancer: Balancer, report: str) -> None:
        try:
            response = balancer.admin.get(f"/api/v1/{report}")
        except httpx.TransportError:
            self._journal.count("reports: no response")
            return
        self._journal.count(f"reports: status {response.status_code}")
        if response.status_code == 500:
            self._journal.report(Violation.CRASH, f"{balancer.name}: {report}: {response.text}")
        elif negative := _NEGATIVE.search(response.text):
            excerpt = response.text[max(0, negative.start() - 200) : negative.end() + 60]
            self._journal.report(Violation.NEGATIVE_FIGURE, f"{balancer.name}: {report}: {excerpt}")

    def _read_prometheus(self) -> None:
        for series in self._query('({job="balancer"} < 0)[2m:5s]'):
            self._journal.report(Violation.NEGATIVE_FIGURE, f"Prometheus: {series}")
        for series in self._query("up"):
            self._journal.count(f"Prometheus: up is {series['value'][1]}")
        for series in self._query('count by (alertname) (ALERTS{alertstate="firing"})'):
            self._journal.count(f"Prometheus: {series['metric']['alertname']} fires")

    def _query(self, expression: str) -> list[dict[str, Any]]:
        return self._prometheus.ask("query", {"query": expression})["result"]

    def _record_memory(self, balancer: Balancer) -> None:
        sizes = {f"{role}\t{pid}": anonymous_memory(pid) / 1e6 for pid, role in balancer.processes().items()}
        for process, size in sizes.items():
            self._journal.append("memory.tsv", f"{balancer.name}\t{process}\t{size:.2f}")
        if balancer is self._site.spared:
            self._memory.append(((time.monotonic() - self._began) / 60, sizes))

    def summary(self) -> str:
        """The counts, and the memory of the spared balancer's present processes over time."""
        last = len(self._memory) - 1
        samples = [self._memory[last * column // _COLUMNS] for column in range(1, _COLUMNS + 1)]
        rows = {"MB at minute": [f"{minute:.0f}" for minute, _ in samples]}
        for process in samples[-1][1]:
            rows[process] = [f"{sizes[process]:.1f}" if process in sizes else "" for _, sizes in samples]
        lines = [name.expandtabs(12).ljust(24) + "".join(cell.rjust(8) for cell in row) for name, row in rows.items()]
        return "\n".join([self._journal.summary(), *lines, ""])
