"""Finds out which automatic certificates a configuration needs, and passes the existing ones to the workers.

`Gatherer` calls `expand` for each new configuration. `expand` adds the certificates that exist, and the workers use
them like certificates from files. A listener without any certificate gets a placeholder, so the daemon can start
without waiting for an order.

Invariant: orders are made only when they are due. A restart does not make a certificate due.
"""

import asyncio
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Final

import msgspec

from balancer.admin.problems.kinds import CERTIFICATE_NOT_ORDERED, Problem
from balancer.admin.status import CertificateStatus
from balancer.clock import wall
from balancer.config.model import Certificate, Config, Listener
from balancer.daemon.acme import storage
from balancer.daemon.acme.certificate_orders import UNUSABLE, CertificateOrders, Reapply
from balancer.daemon.acme.certificate_process import CertificateProcess
from balancer.daemon.acme.certificate_state import CertificateState
from balancer.daemon.acme.messages import Made, MakePlaceholder
from balancer.daemon.acme.published_answers import PublishedAnswers
from balancer.daemon.acme.schedule import Schedule
from balancer.daemon.acme.wanted import Wanted, wanted_by
from balancer.daemon.part import NotUsableError, Part, Stage, task
from balancer.daemon.workers.worker_slots import Workers
from balancer.telemetry import events
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.fleet.parts import ClusterParts

log = get_logger()

PLACEHOLDER: Final = "placeholder"
"""The key under which a generation stores the placeholder among its files. All other files are stored by path."""
_KEEPS_FAILING: Final = 3
"""If this many orders fail in a row, the status shows a warning, even if the old certificate is still valid."""
_AFTER_ERROR: Final = 60.0  # seconds; each restart may place an order, and authorities limit their number


class AutomaticCertificates(Part):
    """All automatic certificates of this balancer. Create it inside the running event loop.

    `reapply()` makes the workers use a new certificate. `parts` is None if this balancer works alone.
    """

    def __init__(
        self, workers: Workers, counted: Aggregate, rng: Random, reapply: Reapply, parts: ClusterParts | None = None
    ) -> None:
        self._rng = rng
        self._has_run = False
        self._process = CertificateProcess()
        # Placeholders are made in a separate process: an order can take minutes, and a reload must not wait for it.
        self._placeholders = CertificateProcess()
        answers = PublishedAnswers(workers)
        if parts is None:
            self._orders = CertificateOrders(self._process, answers, counted, rng, reapply)
        else:
            # Import this only if necessary, because a balancer that works alone needs no client for a cluster.
            from balancer.daemon.acme.shared_orders import SharedOrders

            self._orders = SharedOrders(self._process, answers, counted, rng, reapply, parts=parts)
        self._known: dict[str, CertificateState] = {}  # the certificates that the configuration needs, by path
        self._placeholder = b""
        self._without: set[str] = set()  # the names of the listeners that use the placeholder

    @task(Stage.SOLE, "automatic certificates")
    async def run(self) -> None:
        """Order and renew certificates, until cancelled."""
        if self._has_run:
            log.error(events.ORDERS_INTERRUPTED)
            await asyncio.sleep(_AFTER_ERROR)
        self._has_run = True
        try:
            async with asyncio.TaskGroup() as tasks:
                for work in self._orders.tasks():
                    tasks.create_task(work)
        finally:
            self._process.close()

    # ---- the configuration

    async def expand(self, config: Config) -> Config:
        """Return `config` with the existing automatic certificates in its listeners. Raises NotUsableError if a
        listener needs a placeholder, and no placeholder can be made.
        """
        if not any(listener.tls is not None and listener.tls.acme is not None for listener in config.listeners):
            return config
        listeners = [await self._expanded(listener, config) for listener in config.listeners]
        return msgspec.structs.replace(config, listeners=tuple(listeners))

    async def _expanded(self, listener: Listener, config: Config) -> Listener:
        if listener.tls is None or listener.tls.acme is None:
            return listener
        states = [self._of(wanted) for wanted in wanted_by(listener, config)]
        paths = [one.wanted.path for one in states if one.content]
        if not paths and not listener.tls.certificates:
            if not self._placeholder:
                made = await self._placeholders.ask(MakePlaceholder())
                self._placeholders.close()
                if not isinstance(made, Made):
                    reason = getattr(made, "reason", "no answer")
                    raise NotUsableError(f"listener {listener.name}: there is no certificate yet, and {reason}")
                self._placeholder = made.text.encode()
            paths = [PLACEHOLDER]
        automatic = (Certificate(cert=path, key=path, automatic=True) for path in paths)
        tls = msgspec.structs.replace(listener.tls, certificates=(*listener.tls.certificates, *automatic))
        return msgspec.structs.replace(listener, tls=tls)

    def _of(self, wanted: Wanted) -> CertificateState:
        """Return the state of the certificate `wanted`. The first call reads the file of the certificate."""
        state = self._known.get(wanted.path)
        if state is None:
            state = self._known[wanted.path] = CertificateState(wanted, storage.read_schedule(wanted) or Schedule())
            with suppress(OSError):  # if this fails, the next order reports that the folder cannot be used
                state.install(storage.read(wanted.path), self._rng.random())
        return state

    def files(self, config: Config) -> dict[str, bytes]:
        """Return the contents of the automatic certificates in `config`, by path. `config` is a result of `expand`."""
        paths = (
            one.cert
            for listener in config.listeners
            if listener.tls is not None
            for one in listener.tls.certificates
            if one.automatic
        )
        return {path: self._placeholder if path == PLACEHOLDER else self._known[path].content for path in paths}

    def use(self, config: Config) -> None:
        """Order and renew the certificates for this configuration from now on. `config` is a result of `expand`."""
        wanted = {one.path: one for listener in config.listeners for one in wanted_by(listener, config)}
        for path in self._known.keys() - wanted.keys():
            del self._known[path]
            self._orders.forget(path)
        for path, one in wanted.items():
            state = self._known[path]
            state.wanted = one
            self._orders.count(state)
        self._orders.states = dict(self._known)
        without = {
            listener.name
            for listener in config.listeners
            if listener.tls is not None and any(one.cert == PLACEHOLDER for one in listener.tls.certificates)
        }
        for name in sorted(without - self._without):
            log.warning(events.PLACEHOLDER_USED, listener=name)
        self._without = without
        self._orders.wake()

    def retry(self) -> None:
        """End the pause after failed orders. Call this when an operator has reloaded the configuration, because the
        operator may have solved the problem.

        If the authority demands a pause, that pause is not shortened. Only a few reloads per hour cause a new order,
        because reloads can be frequent.
        """
        now = wall()
        for state in self._orders.states.values():
            state.try_early(now)
        self._orders.wake()

    # ---- for operators

    def warnings(self) -> list[str]:
        """Return one warning for each certificate whose first order has failed, or whose renewal keeps failing."""
        now = wall()
        return [
            f"{one.wanted.host}: {'the renewal keeps failing' if one.content else 'there is no certificate yet'}: "
            f"{one.schedule.error}; the next attempt is at {one.status(now).next_order}"
            for one in self._orders.states.values()
            if one.schedule.failures >= (_KEEPS_FAILING if one.content else 1)
        ]

    def problems(self) -> list[Problem]:
        remedy = "Correct this on the balancer's machine. The daemon's user must be able to write to `acme.storage`."
        return [
            CERTIFICATE_NOT_ORDERED.problem(text, remedy=remedy if UNUSABLE in text else "") for text in self.warnings()
        ]

    def statuses(self) -> list[CertificateStatus]:
        return [state.status(wall()) for state in self._orders.states.values()]
