"""The rounds of a workload. Each contestant is a proxy in one mode, and has its own processes."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from loadtest.harness.bursts import longest_wait
from loadtest.harness.idle import IdleRun, http1_client, http2_client, run_idle, run_idle_streams, tls_client
from loadtest.harness.load import Load, Run, run, verify
from loadtest.harness.paused_clients import Schedule
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import PEERS, VARIANTS, Site, running_proxy
from loadtest.harness.sites import with_own_origin
from loadtest.harness.statistics import in_turn
from loadtest.proxy.cpu.workloads import Workload

_ATTEMPTS = 3  # one accident must not lose the other workloads of a long run
_IDLE_CLIENTS = {"idle": http1_client, "tls_idle": tls_client, "http2_idle": http2_client}
type Progress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Plan:
    """How much to measure."""

    proxies: tuple[str, ...]
    rounds: int
    seconds: float


@dataclass(slots=True)
class Row:
    """All runs of one contestant: a proxy in a mode of the workload."""

    proxy: str
    mode: str
    runs: list[Run] = field(default_factory=list)
    idle: list[IdleRun] = field(default_factory=list)

    @property
    def label(self) -> str:
        """`nginx`, or `nginx, varying` when the workload has several modes."""
        return f"{self.proxy}, {self.mode}" if self.mode else self.proxy

    @property
    def void(self) -> str | None:
        """The first reason why this row does not count; None = it does."""
        return next((void for void in [one.void for one in self.runs] + [one.void for one in self.idle] if void), None)

    @property
    def costs(self) -> list[float]:
        """The figure of which less is better, by round: CPU microseconds per request, or bytes per idle connection."""
        return [one.cpu_us for one in self.runs] or [one.bytes_per_connection for one in self.idle]


def measure(workload: Workload, plan: Plan, site: Site, progress: Progress) -> list[Row]:
    """The rows of `workload`: one per proxy and mode, each with `plan.rounds` runs."""
    rows = [Row(proxy, mode) for proxy in plan.proxies for mode in modes(workload, proxy)]
    if workload.request is None:
        _measure_idle(rows, plan, site, progress, workload.name)
        return rows
    with ExitStack() as stack:
        loads = []
        for row in rows:
            own = stack.enter_context(with_own_origin(site))
            proxy = stack.enter_context(running_proxy(row.proxy, own, _variant(row)))
            verify(proxy)
            loads.append(Load(workload.request, proxy, own.origin, row.mode))
        progress(f"{workload.name}: {plan.rounds} rounds")
        schedule = Schedule(plan.rounds, plan.seconds, workload.request.slice_seconds)
        for row, runs in zip(rows, run(loads, schedule), strict=True):
            row.runs = runs
    return rows


def valid_rows(workload: Workload, plan: Plan, site: Site, say: Progress) -> list[Row]:
    """Measure a workload. If a row is invalid, all are measured again, so that they stay paired. Raises RunError."""
    for _ in range(_ATTEMPTS):
        rows = measure(workload, plan, site, lambda _text: None)
        reasons = [f"{row.label}: {row.void}" for row in rows if row.void]
        if not reasons:
            return rows
        say(f"  {workload.name} is invalid: {'; '.join(reasons)}")
    raise RunError(f"{workload.name} was invalid {_ATTEMPTS} times")


def measure_waits(proxies: Sequence[str], rounds: int, site: Site) -> dict[str, list[float]]:
    """Proxy -> the milliseconds that the last client of a burst waits, by round."""
    waits: dict[str, list[float]] = {name: [] for name in proxies}
    with ExitStack() as stack:
        started = [stack.enter_context(running_proxy(name, site, "bursts")) for name in proxies]
        for number in range(rounds):
            for proxy in in_turn(started, number):
                site.origin.settled()
                waits[proxy.name].append(1000 * longest_wait(proxy))
    return waits


def modes(workload: Workload, proxy: str) -> tuple[str, ...]:
    """The modes in which `proxy` takes part."""
    if proxy not in PEERS:
        return workload.modes + workload.ours_also
    return () if workload.ours_only else workload.modes + workload.peers_also


def _variant(row: Row) -> str:
    return row.mode if row.mode in VARIANTS else ""


def _measure_idle(rows: Sequence[Row], plan: Plan, site: Site, progress: Progress, name: str) -> None:
    """Memory grows only once in a process's life, so that every run has a proxy of its own."""
    for number in range(plan.rounds):
        for row in in_turn(rows, number):
            progress(f"idle: round {number + 1} of {plan.rounds}, {row.label}")
            with running_proxy(row.proxy, site, _variant(row)) as proxy:
                if name == "grpc_idle":
                    row.idle.append(run_idle_streams(proxy, site.origin))
                else:
                    row.idle.append(run_idle(proxy, site.origin, _IDLE_CLIENTS[name]))
