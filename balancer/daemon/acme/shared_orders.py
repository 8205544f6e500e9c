"""Lets several balancers use the same certificate for a host: one balancer orders it, and the others receive it.

The balancers share certificates only if they have a cluster token or a `shared_secret_file`. Otherwise, each balancer
orders its own certificates, and the other balancers only help to answer the challenges. If a balancer cannot reach the
others for a long time, it orders alone.
"""

from collections.abc import Coroutine
from random import Random
from typing import TYPE_CHECKING, Any, Final

from balancer.admin.status import time_text
from balancer.client.errors import NotAcquiredError
from balancer.client.grant import Grant
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.daemon.acme import storage
from balancer.daemon.acme.certificate_orders import CertificateOrders, Reapply, Step, why
from balancer.daemon.acme.certificate_process import CertificateProcess
from balancer.daemon.acme.certificate_state import CertificateState, leaf_of
from balancer.daemon.acme.messages import Answer, Challenge, Failed, Made, Seal, Unseal
from balancer.daemon.acme.published_answers import PublishedAnswers
from balancer.daemon.acme.schedule import Schedule, alone_after
from balancer.disk.saved_json import UnreadableJsonError
from balancer.disk.text_encoding import EncodingError
from balancer.fleet.keys import CERTIFICATES
from balancer.fleet.shared.certificates import Sharing
from balancer.telemetry import events
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.fleet.parts import ClusterParts

log = get_logger()

_LOCKED: Final = 10.0
"""If another balancer is ordering the same certificate, this balancer tries again after this number of seconds.
Usually, the other balancer shares the certificate before then.
"""
_OUT_OF_REACH: Final = 60.0
"""If the other balancers cannot be reached, this balancer tries again after this number of seconds."""


class SharedOrders(CertificateOrders):
    """The certificate orders of a balancer that belongs to a cluster."""

    def __init__(
        self,
        process: CertificateProcess,
        answers: PublishedAnswers,
        counted: Aggregate,
        rng: Random,
        reapply: Reapply,
        *,
        parts: ClusterParts,
    ) -> None:
        super().__init__(process, answers, counted, rng, reapply)
        self._sharing = Sharing(parts.keys, answer=answers.answer_for_others, news=self.wake, connected=self._go_on)
        self._began = wall()

    def tasks(self) -> list[Coroutine[Any, Any, None]]:
        return [*super().tasks(), self._sharing.run()]

    def _go_on(self) -> None:
        """Check at once what is due. Earlier attempts may have failed only because the cluster had no leader yet."""
        for state in self.states.values():
            state.wait_until = 0.0
        self.wake()

    def _is_shared(self, state: CertificateState) -> bool:
        return state.wanted.settings.shared_secret_file is not None or self._sharing.has_token

    def _next(self, state: CertificateState) -> tuple[float, Step]:
        """Return the next action.

        A cluster adds two kinds of action: use the certificate of another balancer, and share our certificate.
        """
        if self._is_shared(state):
            sealed = self._sharing.sealed.get(state.wanted.shared_name, "")
            if sealed and sealed != state.judged:
                return 0.0, self._judge
            if state.content and (state.must_share or (self._sharing.is_known and not sealed)):
                return state.wait_until, self._share
        return super()._next(state)

    async def _order(self, state: CertificateState) -> None:
        """Order a certificate. Do nothing if another balancer is ordering it now or has just ordered it."""
        if not self._is_shared(state):
            await super()._order(state)
            return
        name, before = state.wanted.shared_name, state.content
        try:
            async with self._sharing.turn(name) as grant:
                if await self._sharing.latest(name) in ("", state.judged):
                    await super()._order(state)
                    if state.content != before:
                        state.must_share = True
                        await self._store(state, grant)
        except NotAcquiredError:
            state.wait_until = wall() + _LOCKED
        except CoordinationError:
            now, ends = wall(), None if state.leaf is None else state.leaf.ends
            if state.order_at > now:
                return  # the order itself is complete; only sharing the certificate has failed
            if now >= alone_after(max(state.order_at, self._began), ends):
                await super()._order(state)
            else:
                state.wait_until = now + _OUT_OF_REACH

    async def _publish(self, challenge: Challenge) -> None:
        await super()._publish(challenge)
        if challenge.kind == "http":  # the other answer contains a private key, which must not leave this balancer
            await self._sharing.spread(challenge.name, challenge.answer)

    async def _withdraw(self) -> None:
        await super()._withdraw()
        await self._sharing.withdraw()

    async def _judge(self, state: CertificateState) -> None:
        """Compare the certificate of another balancer with ours, and use the certificate that is valid for longer."""
        name = state.wanted.shared_name
        state.judged = sealed = self._sharing.sealed[name]
        answer = await self._ask(state, Unseal, sealed)
        content = answer.text.encode() if isinstance(answer, Made) else b""
        leaf = leaf_of(state.wanted, content)
        if leaf is None:
            reason = answer.reason if isinstance(answer, Failed) else "it does not fit this configuration"
            log.warning(events.KEY_IGNORED, part="certificates", key=CERTIFICATES.at(name), reason=reason)
        elif state.leaf is not None and state.leaf.ends >= leaf.ends:
            state.must_share = state.leaf.ends > leaf.ends
        else:
            state.schedule, state.must_share = Schedule(ask_at=wall()), False
            state.install(content, self._rng.random())
            log.info(events.CERTIFICATE_RECEIVED, host=state.wanted.host, expires=time_text(leaf.ends))
            await self._save_and_use(state)

    async def _share(self, state: CertificateState) -> None:
        """Store our certificate in the cluster, unless another balancer has just stored one."""
        name = state.wanted.shared_name
        try:
            async with self._sharing.turn(name) as grant:
                if await self._sharing.latest(name) in ("", state.judged):
                    await self._store(state, grant)
        except CoordinationError:
            state.wait_until = wall() + _LOCKED

    async def _store(self, state: CertificateState, grant: Grant) -> None:
        """Store our certificate in the cluster, encrypted. `grant` is the lock. Raises CoordinationError."""
        name = state.wanted.shared_name
        answer = await self._ask(state, Seal, state.content.decode())
        if isinstance(answer, Made):
            state.judged, state.must_share = answer.text, False
            await self._sharing.store(grant, name, answer.text)
            return
        state.wait_until = wall() + _OUT_OF_REACH
        reason = answer.reason if isinstance(answer, Failed) else "no answer"
        log.warning(events.KEY_IGNORED, part="certificates", key=CERTIFICATES.at(name), reason=reason)

    async def _ask(self, state: CertificateState, question: type[Seal] | type[Unseal], text: str) -> Answer:
        """Encrypt or decrypt `text` with the shared secret. `question` is Seal to encrypt, and Unseal to decrypt."""
        path, name = state.wanted.settings.shared_secret_file, state.wanted.shared_name
        if path is None and question is Seal:
            return Made(self._sharing.seal(name, text.encode()))
        if path is None:
            try:
                return Made(self._sharing.unseal(name, text).decode())
            except UnreadableJsonError as error:
                return Failed(str(error))
        try:
            secret = storage.read_named(path).strip()
            return await self._process.ask(question(secret, name, text))
        except (OSError, EncodingError) as error:
            return Failed(f"{path}: {why(error)}")
