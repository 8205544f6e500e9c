"""The supervisor's side of the data path: the workers, what they share, what they ask for, and what they report."""

import os
from collections.abc import Callable, Mapping
from functools import partial
from random import Random

from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.config.model import Config
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.functions.functions import Functions
from balancer.daemon.handover.metrics_relay import MetricsRelay
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.logins.providers import Providers
from balancer.daemon.messages.worker import Counters
from balancer.daemon.part import Parts, Stage, Task
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.reloading.generation import Generation
from balancer.daemon.sources.all_sources import AllSources
from balancer.daemon.starting.missing_parts import MissingParts
from balancer.daemon.starting.opened import Opened
from balancer.daemon.trace_export import TraceExport
from balancer.daemon.workers import log_rotation
from balancer.daemon.workers.retiring_slots import RetiringSlots
from balancer.daemon.workers.shared_memory import Area
from balancer.daemon.workers.shared_memory_slots import SharedMemorySlots, memory_for
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.exemplars import add_exemplars
from balancer.telemetry.recent_events import RECENT
from balancer.transport.scheduling.containment import contained


class DataPlane:
    """`in_use`, `sources` and `view` return what is built later. `Workers` describes the other keywords."""

    def __init__(
        self,
        config: Config,
        config_path: str,
        opened: Opened,
        parts: Parts,
        *,
        in_use: Callable[[], Generation],
        sources: Callable[[], AllSources],
        view: Callable[[], AdminView],
        limit_use: Callable[[Mapping[int, int]], None],
        lifeline: Callable[[], int],
        accept: bool,
    ) -> None:
        self._view = view
        rng, runtime = Random(), opened.runtime
        self.counted = counted = Aggregate()
        self.metrics = MetricsRelay(counted)
        self.traces = TraceExport(rng)
        self.memory = memory_for(config, opened.texts, opened.bindings.slots)
        self.standings: Standings = Standings(
            send=lambda slot, states: self.workers.send(slot, replace(states, generation=in_use().number)),
            workers=lambda: [child.slot for child in self.workers.ready()],
            counted=counted,
            rng=rng,
            now=monotonic,
            in_flight=partial(self.memory.total, Area.IN_FLIGHT),
            unreachable=lambda slot: sources().name_refresh.unreachable(slot),
            reached=lambda slot, time: sources().dead_names.succeeded(slot, time),
            check_now=lambda slots: self.health.check_now(slots),
            is_restoring=lambda: not view().ready,
        )
        self.health: HealthChecks = parts.add(HealthChecks(self.standings, rng, self.memory.kinds()))
        self.workers: Workers = Workers(
            config.workers,
            bindings=opened.bindings,
            memory=self.memory,
            standings=self.standings,
            private=(os.path.abspath(config_path), os.path.abspath(runtime.path), str(opened.state.path)),
            generation=lambda: in_use().whole,
            on_report=self._worker_reported,
            on_exit=self._worker_exited,
            on_login=lambda received: self.providers.received(received),
            limit_use=limit_use,
            lifeline=lifeline,
            accept=accept,
        )
        workers = self.workers
        self.functions = parts.add(Functions(runtime.path, workers.oldest_in_use, after_crash=runtime.after_crash))
        saved = runtime.path / runtime_dir.KNOWN_PROVIDERS
        self.providers: Providers = parts.add(Providers(saved, self.standings.standing, workers.send_all))
        self.rotation = parts.add(log_rotation.RotationWatch(self._reopen_log))
        self._missing = parts.add(MissingParts(config, opened.files, lambda: in_use().whole, self._reopen_log))
        self._retiring = RetiringSlots(counted, lambda: [one.slot for one in workers.configured()], self.standings.has)
        self.slots = SharedMemorySlots(self.memory, counted, workers.pull_counters, self._retiring)
        tidy = partial(self.slots.tidy, lambda: (in_use().number, in_use().table.config), workers.oldest_in_use)
        parts.include(Task(Stage.ALWAYS, "slots", tidy), Task(Stage.IN_CHARGE, "session tickets", workers.tickets.run))

    def _reopen_log(self, path: str) -> None:
        if not self._missing.has_log(path):
            log_rotation.reopen_one(path, self.workers.living())

    def _worker_reported(self, slot: int, report: Counters) -> None:
        with contained("statistics"):
            self.metrics.add(slot, report.samples)
        self.standings.results(report.results)
        RECENT.add(report.events)
        if report.retiring is not None:
            self._retiring.reported(slot, report.retiring)
        if report.recorded is not None:
            self._view().kept.add(report.recorded.requests, report.recorded.skipped)
            self.traces.add(report.recorded)
            add_exemplars(self.counted, report.recorded.requests)

    def _worker_exited(self, slot: int) -> None:
        """Forget the gauges of the worker. Other workers take over its trial requests."""
        with contained("statistics"):
            self.metrics.worker_gone(slot)
        self.standings.worker_gone(slot)
        if slot not in self.workers.slots:
            self._view().forget_worker(slot)
