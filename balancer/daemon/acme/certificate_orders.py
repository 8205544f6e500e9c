"""Orders and renews certificates when they are due. There is only one order at a time.

Invariant: a certificate stays in use until its replacement exists. After each failed order, the pause before the next
order is longer. The pause is never shorter than the authority demands.
"""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from balancer.admin.changes import ReloadResult
from balancer.admin.status import time_text
from balancer.clock import wall
from balancer.daemon.acme import storage
from balancer.daemon.acme.certificate_process import CertificateProcess
from balancer.daemon.acme.certificate_state import CertificateState
from balancer.daemon.acme.dns_settings import SettingError, access_to
from balancer.daemon.acme.messages import Advice, Authority, Challenge, Issued, Order, WhenToRenew
from balancer.daemon.acme.published_answers import PublishedAnswers
from balancer.daemon.acme.schedule import DAY, HOUR, Schedule, advised_renewal
from balancer.daemon.acme.wanted import Wanted
from balancer.daemon.privileges import root_paths
from balancer.daemon.privileges.privileges import make_folder
from balancer.disk.text_encoding import EncodingError
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import until_set

log = get_logger()

UNUSABLE = "cannot be used:"  # marks the saved error of an order that has failed before it left this machine
_LOOK_EVERY: Final = HOUR
"""The maximum number of seconds between two checks of the schedules. Without this limit, a renewal could be late if the
system's clock is changed during a long pause.
"""
_TRIES: Final = 5
"""The number of times that this module tries to make the workers use a new certificate. An attempt fails if a worker
has just died.
"""
_BEFORE_ANOTHER_TRY: Final = 2.0
_SAVE_AGAIN: Final = 60.0
"""If a certificate cannot be saved, for example because the disk is full, this is the number of seconds until the next
attempt.
"""
_ASK_AGAIN: Final = 6 * HOUR
"""If the authority does not answer when we ask for a renewal time, we ask again after this many seconds."""

type Reapply = Callable[[], Awaitable[ReloadResult]]
type Step = Callable[[CertificateState], Awaitable[None]]


class CertificateOrders:
    """The orders of a balancer that works alone. `SharedOrders` is the class for several balancers.

    `states` has the wanted certificates by path. Call `wake` after changing it. `reapply` makes the workers use a new
    certificate.
    """

    def __init__(
        self, process: CertificateProcess, answers: PublishedAnswers, counted: Aggregate, rng: Random, reapply: Reapply
    ) -> None:
        self.states: Mapping[str, CertificateState] = {}
        self._reapply = reapply
        self._process = process
        self._answers = answers
        self._counted = counted
        self._rng = rng
        self._wake = asyncio.Event()

    def wake(self) -> None:
        self._wake.set()

    def tasks(self) -> list[Coroutine[Any, Any, None]]:
        """Return the coroutines of this object. They run until they are cancelled."""
        return [self._answers.run(), self._work()]

    async def _work(self) -> None:
        """In an endless loop, wait until a certificate is due, and do what its schedule requires."""
        while True:
            self._wake.clear()
            steps = [(*self._next(state), state) for state in self.states.values()]
            left = _LOOK_EVERY
            if steps:
                at, step, state = min(steps, key=lambda each: each[0])
                left = min(at - wall(), _LOOK_EVERY)
                if left <= 0:
                    await step(state)
                    continue
            await until_set(self._wake, left)

    def _next(self, state: CertificateState) -> tuple[float, Step]:
        """Return the time and the kind of the next action for a certificate.

        There are three kinds: save the certificate, ask the authority for the renewal time, or order the certificate.
        """
        order_at = max(state.order_at, state.wait_until)
        if 0 < state.save_at < order_at:
            return state.save_at, self._save
        if state.content and 0 < state.schedule.ask_at < order_at:
            return state.schedule.ask_at, self._ask_for_advice
        return order_at, self._order

    async def _order(self, state: CertificateState) -> None:
        """Order a certificate. The log and the schedule show whether this succeeded."""
        wanted = state.wanted
        try:
            # Check the folder before the order. If the folder cannot be used, the new certificate cannot be saved. The
            # certificate would then be lost at each start, and be ordered again.
            by_root = wanted.settings.storage in root_paths.in_use().to_create
            make_folder(wanted.settings.storage, by_root=by_root)
            make_folder(wanted.folder, by_root=by_root)
            if state.read_again(self._rng.random()):
                await self._use(state)
                return
            storage.write_schedule(wanted, state.schedule)
            order = _question(state)
        except SettingError as error:
            self._failed(state, f"dns_provider {UNUSABLE} {error}")
            return
        except (OSError, EncodingError) as error:
            path = getattr(error, "filename", None) or wanted.folder
            self._failed(state, f"{path} {UNUSABLE} {why(error)}")
            return
        try:
            answer = await self._process.ask(order, self._publish)
        finally:
            await self._withdraw()
        if left := getattr(answer, "left", ""):
            log.warning(events.CERTIFICATE_RECORD_LEFT, host=wanted.host, error=left)
        account = getattr(answer, "account", None)
        if account is not None and account != order.account:
            with suppress(OSError):  # if this fails, the next order creates another account
                storage.write_account(wanted, account)
        if isinstance(answer, Issued):
            await self._issued(state, f"{answer.chain.rstrip()}\n{answer.key}".encode())
        else:
            self._failed(state, getattr(answer, "reason", "no answer"), getattr(answer, "wait", 0.0))

    async def _publish(self, challenge: Challenge) -> None:
        await self._answers.publish(challenge)

    async def _withdraw(self) -> None:
        """Make the workers delete the challenge answers of the last order."""
        self._answers.withdraw()

    async def _issued(self, state: CertificateState, content: bytes) -> None:
        before, state.schedule = state.schedule, Schedule(ask_at=wall())
        if not state.install(content, self._rng.random()) or state.leaf is None:
            state.schedule = before
            self._failed(state, "the authority sent a certificate that does not fit the order")
            return
        log.info(
            events.CERTIFICATE_ISSUED,
            host=state.wanted.host,
            authority=state.wanted.settings.authority,
            expires=time_text(state.leaf.ends),
        )
        await self._save_and_use(state)

    async def _save_and_use(self, state: CertificateState) -> None:
        state.save_at = 0.0
        await self._save(state)
        await self._use(state)

    async def _save(self, state: CertificateState) -> None:
        """Save a certificate. If this fails, try again later. The workers use the certificate in any case."""
        try:
            storage.write(state.wanted.path, state.content)
            storage.write_schedule(state.wanted, state.schedule)
        except OSError as error:
            if not state.save_at:
                log.error(events.CERTIFICATE_NOT_SAVED, file=state.wanted.path, error=why(error))  # noqa: TRY400
            state.save_at = wall() + _SAVE_AGAIN
        else:
            state.save_at = 0.0

    async def _use(self, state: CertificateState) -> None:
        self.count(state)
        for _ in range(_TRIES):
            if (await self._reapply()).ok:
                return
            await asyncio.sleep(_BEFORE_ANOTHER_TRY)

    def _failed(self, state: CertificateState, reason: str, wait: float = 0.0) -> None:
        life = None if state.leaf is None else state.leaf.ends - state.leaf.begins
        state.schedule = state.schedule.after_failure(reason, wait, wall(), self._rng.random(), life=life)
        # Ignore an error here. The order may have failed for the same reason, such as a full disk, and that failure is
        # logged below.
        with suppress(OSError):
            storage.write_schedule(state.wanted, state.schedule)
        self.count(state)
        log.warning(
            events.CERTIFICATE_ORDER_FAILED,
            host=state.wanted.host,
            error=reason,
            failures=state.schedule.failures,
            next_attempt=time_text(state.schedule.order_at),
        )

    async def _ask_for_advice(self, state: CertificateState) -> None:
        """Ask the authority when to renew the certificate (RFC 9773), and change its schedule accordingly."""
        ask_at, renew_at = wall() + _ASK_AGAIN, state.schedule.renew_at
        with suppress(OSError, EncodingError):  # if a file cannot be read, the next order reports the problem
            question = WhenToRenew(_authority(state.wanted), state.content.decode())
            answer = await self._process.ask(question)
            if isinstance(answer, Advice) and state.leaf is not None:
                if answer.renew_at:
                    renew_at = advised_renewal(answer.renew_at, state.leaf.begins, state.leaf.ends)
                    ask_at = min(max(answer.ask_again_at, wall() + _LOOK_EVERY), wall() + DAY)
                else:
                    ask_at = 0.0  # the authority gives no advice, so do not ask it again
        state.schedule = msgspec.structs.replace(state.schedule, renew_at=renew_at, ask_at=ask_at)
        self.count(state)
        with suppress(OSError):  # if this fails, the authority is asked again after a restart
            storage.write_schedule(state.wanted, state.schedule)

    def count(self, state: CertificateState) -> None:
        path = state.wanted.path
        self._counted.set(metrics.CERTIFICATE_ORDER_FAILURES, (path,), float(state.schedule.failures))
        self._counted.set(metrics.CERTIFICATE_ORDER_TIME, (path,), state.order_at)

    def forget(self, path: str) -> None:
        self._counted.remove(metrics.CERTIFICATE_ORDER_FAILURES, (path,))
        self._counted.remove(metrics.CERTIFICATE_ORDER_TIME, (path,))


def _question(state: CertificateState) -> Order:
    """Return the order for the certificate process. Raises OSError, EncodingError and SettingError."""
    wanted, settings = state.wanted, state.wanted.settings
    external = settings.external_account
    return Order(
        host=wanted.host,
        authority=_authority(wanted),
        account=storage.read_account(wanted),
        email=settings.email,
        external_account=None if external is None else (external.key_id, storage.read_named(external.key_file).strip()),
        key_type=settings.key_type,
        challenge=wanted.challenges[state.schedule.failures % len(wanted.challenges)],
        dns=None if settings.dns_provider is None else access_to(settings.dns_provider),
        dns_program=settings.dns_program,
        replaces="" if state.leaf is None else state.leaf.pem.decode("ascii"),
    )


def _authority(wanted: Wanted) -> Authority:
    path = wanted.settings.authority_ca
    trusted = "" if path is None else storage.read_named(path)
    if path is not None and not trusted:  # "" would trust the CAs of the system
        raise OSError(errno.ENODATA, "the file is empty", path)
    return Authority(wanted.settings.authority, trusted)


def why(error: Exception) -> str:
    """Return the reason of an error as text. The text does not contain the path of the file."""
    return getattr(error, "strerror", None) or str(error)
