"""One push: all balancers check the text, then they try it one at a time, and then it becomes the current version.

The daemon runs it, so a killed command interrupts nothing. If the daemon dies, the lease of the push ends, and each
balancer rolls back by itself (see `follower`).

Invariant: a text becomes current only after each balancer that includes it has used it, or was named as not running.
A stalled balancer is waited for. A text that none has checked is stored only if all have said that they do not use it.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from balancer.admin.authors import Author
from balancer.admin.shared_config import ANOTHER_PUSH, Base, Conflict, Push, PushRequest, Replacement, Result, Version
from balancer.admin.status import time_text
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue
from balancer.config.model.config import SCHEME
from balancer.config.reading.shared_parts import SECRETS, title_of
from balancer.disk.saved_json import UnreadableJsonError
from balancer.errors import BalancerError
from balancer.fleet.keys import PUSH, STALL_MAX, VERSIONS
from balancer.fleet.presence.report import Report
from balancer.fleet.saved.saved_shared import Copy
from balancer.fleet.shared.history_keys import history_put
from balancer.fleet.shared_config.orders import Order, Verdict
from balancer.fleet.shared_config.stored_versions import StoredVersions, digest_of
from balancer.fleet.values import History

_CLUSTER_WITHIN: Final = 10.0
_SETTLED_WITHIN: Final = 60.0
_REPORTED_WITHIN: Final = 5.0
_LOOK_EVERY: Final = 0.1
_ADDRESSES_MAX: Final = 500  # in one entry of the history, whose entries share a key


@dataclass(frozen=True, kw_only=True)
class Balancers:
    """`unreached` lists those that run outside the cluster. `ask` returns None if the balancer has stopped."""

    running: Callable[[], Collection[str]]
    reports: Callable[[], Mapping[str, Report]]
    missing: Callable[[], Awaitable[Sequence[str]]]
    unreached: Callable[[], Awaitable[Sequence[str]]]
    ask: Callable[[str, Order], Awaitable[Verdict | None]]


class _StoppedError(BalancerError):
    """The push ends without a new version."""


class Rollout:
    """`known` is the last version that this balancer has verified. It continues a history whose signature is lost.

    `decision` is the text for `balancer history`, if the request does not tell it. `put_secrets` are the names of
    the secrets that the push puts. `deployments` override the version that it replaces.
    """

    def __init__(
        self,
        request: PushRequest,
        stored: StoredVersions,
        balancers: Balancers,
        *,
        author: Author,
        base: Base | None,
        known: Copy | None,
        decision: str = "",
        put_secrets: tuple[str, ...] = (),
        deployments: Mapping[str, Replacement] = {},
    ) -> None:
        self.push = Push(id=secrets.token_hex(8))
        self.is_cancelled = False
        self._request = request
        self._stored = stored
        self._decision = decision
        self._balancers = balancers
        self._author = author
        self._base = base
        self._known = known
        self._title = title_of(request.name)
        self._is_secrets = request.name == SECRETS
        self.listing = "`balancer secret list`" if self._is_secrets else "`balancer config history`"
        self._tried: list[str] = []
        self._put_secrets = put_secrets
        self._deployments = deployments
        self._used_secrets: set[str] = set()
        self._is_committing = False

    async def run(self) -> None:
        try:
            outcome = await self._under_lease()
        except (_StoppedError, CoordinationError) as error:
            await self._end_without_version(str(error))
            return
        unsettled = await self._unsettled()
        if unsettled:
            self._end("incomplete", f"{outcome}, but it was not seen in use at {', '.join(unsettled)}")
        else:
            await self._until_reported()
            self._end("done", outcome + self._where_used())

    def _where_used(self) -> str:
        unused = [name for name in self._put_secrets if name not in self._used_secrets]
        is_used = self._tried and (self._used_secrets or not unused)
        text = f", and in use at {', '.join(sorted(self._tried))}" if is_used else ""
        if unused and not self._request.dry_run:
            advice = f"to use one, write {SCHEME}{unused[0]} in place of a file"
            text += f". No running balancer uses {', '.join(unused)}; {advice}"
        return text

    async def _under_lease(self) -> str:
        lease = await self._stored.client.lease(PUSH.lease).start(timeout=_CLUSTER_WITHIN)
        try:
            async with lease.while_held():
                revision = await self._stored.begin_push(self._request.text, lease.id)
                if not revision:
                    raise _StoppedError(ANOTHER_PUSH)
                return await self._roll_out(revision)
        finally:
            await lease.give_up()

    async def _roll_out(self, revision: int) -> str:
        request = self._request
        digest = digest_of(request.text)
        previous, history = await self._read_history()
        self._refuse_stale_base(history, digest)
        users = await self._check(Order("check", request.name, revision, digest))
        if request.dry_run:
            return "dry run: nothing was changed"
        for balancer in users:
            self._stop_if_cancelled()
            await self._try_at(balancer, Order("try", request.name, revision, digest, request.force, self._put_secrets))
        self._stop_if_cancelled()
        return await self._commit(digest, previous, history)

    async def _read_history(self) -> tuple[KeyValue | None, History]:
        """The commit fails if the key has changed since this reading, so what is decided on it still holds then."""
        histories = (await self._stored.snapshot()).histories
        previous = histories.get(self._request.name)
        if previous is None and not self._is_secrets and len(histories.keys() - {SECRETS}) >= VERSIONS.most:
            raise _StoppedError(f"the cluster has {VERSIONS.most} shared configurations, which is the limit")
        history = () if self._known is None else self._known.history
        with suppress(UnreadableJsonError):  # after a new token, this push signs the known history again
            history = self._stored.history_in(previous) or history
        return previous, history

    def _refuse_stale_base(self, history: History, digest: str) -> None:
        """Texts are compared, because a rollback gives a text a new number, and a restored backup reuses numbers."""
        base = self._base
        if base is None or not history or history[-1].digest == digest:
            return
        current = history[-1]
        kept = [each.digest for each in history if each.number == base.number and each.digest.startswith(base.digest)]
        if (base.digest and current.digest.startswith(base.digest)) or current.digest in kept:
            return
        if self._is_secrets:
            raise _StoppedError("the secrets have changed meanwhile; try again")
        self.push.lines += (_described(each) for each in history if each.number > base.number)
        self.push.conflict = Conflict(base=base.number if kept else 0, current=current.number)
        based_on = f"version {base.number}" if kept else f"a version {base.number} that this cluster does not have"
        raise _StoppedError(f"the push is based on {based_on}, but {self._title} is at version {current.number}")

    async def _check(self, order: Order) -> list[str]:
        """Return the balancers that include the name. The one with the least traffic comes first, such as a standby."""
        verdicts = await self._ask_all(order)
        absent = sorted(set(await self._balancers.missing()) - verdicts.keys())
        users, refusing = [], []
        described: Sequence[str] = ()
        for name, verdict in sorted(verdicts.items()):
            if not verdict.includes:
                self._say(name, "uses no secrets" if self._is_secrets else f"does not include {self._title}")
            elif verdict.problems:
                refusing.append(name)
                self._say(name, *verdict.problems)
            else:
                users.append(name)
                if verdict.changes != described:  # most balancers have the same changes
                    described = verdict.changes
                    self._say(name, *verdict.changes)
                self._say(name, *verdict.warnings, "check passed")
        for name in absent:
            self._say(name, "is not running; it takes the current version when it returns")
        if refusing:
            raise _StoppedError(f"refused by {', '.join(refusing)}")
        reports = self._balancers.reports()
        if not users and not self._is_secrets:  # a secret is checked when a configuration begins to name it
            self._allow_unused({name for report in reports.values() for name in report.shared}, absent)
        return sorted(users, key=lambda name: reports[name].per_second if name in reports else 0.0)

    async def _ask_all(self, order: Order) -> dict[str, Verdict]:
        """Return the verdict of each running balancer, also of one that joins meanwhile."""
        verdicts: dict[str, Verdict] = {}
        now = asyncio.get_running_loop().time
        patient_until = now() + STALL_MAX
        while True:
            self._stop_if_cancelled()
            unreached = ", ".join(name for name in await self._balancers.unreached() if name not in verdicts)
            if new := [name for name in self._balancers.running() if name not in verdicts]:
                answers = await asyncio.gather(*(self._balancers.ask(name, order) for name in new))
                verdicts |= {name: answer for name, answer in zip(new, answers, strict=True) if answer is not None}
            elif not unreached or self._request.force:
                return verdicts
            elif now() < patient_until:
                await asyncio.sleep(5 * _LOOK_EVERY)
            else:
                raise _StoppedError(
                    f"running, but not reached through the cluster: {unreached}. `balancer status` at that machine "
                    "shows the cause; or stop its balancer, or add --force"
                )

    def _allow_unused(self, others: set[str], absent: Sequence[str]) -> None:
        """The first version precedes the `include`. But a file such as site-new.yaml must not become a second name."""
        others -= {self._request.name, SECRETS}
        if others and not self._request.may_be_unused:
            raise _StoppedError(
                f"the balancers include {', '.join(sorted(others))}, and none includes {self._request.name}; "
                "choose the name with --name"
            )
        if absent and not self._request.force:
            raise _StoppedError(
                f"no running balancer includes {self._title}, so none can check it; "
                f"start {', '.join(absent)}, or add --force"
            )
        self.push.lines.append(f"no running balancer includes {self._title}, so only its syntax was checked")

    async def _try_at(self, balancer: str, order: Order) -> None:
        self._tried.append(balancer)
        verdict = await self._balancers.ask(balancer, order) or Verdict(
            problems=["it has stopped, or has lost the cluster"]
        )
        self._say(balancer, *verdict.problems, *verdict.warnings)
        if verdict.problems:
            raise _StoppedError(f"failed at {balancer}")
        self._used_secrets.update(verdict.used_secrets)
        self._say(balancer, "reloaded")

    async def _commit(self, digest: str, previous: KeyValue | None, history: History) -> str:
        request, author = self._request, self._author
        is_new = not history or history[-1].digest != digest
        if is_new:
            version = Version(
                number=history[-1].number + 1 if history else 1,
                digest=digest,
                time=time_text(wall()),
                author=author.by,
                restores=request.restores,
                message=author.message,
                before=_bounded(self._deployments) if history else {},
            )
            history += (version,)
        action = f"rollback {request.name} {request.restores}" if request.restores else f"push {request.name}"
        what = f"{self._decision or f'config {action}'}: version {history[-1].number}"
        entry = [history_put(author, what)] if is_new else []
        self._is_committing = True
        if not await self._stored.commit(request.name, history, request.text, *entry, previous=previous):
            self._is_committing = False
            raise _StoppedError("another client has written its key meanwhile")
        self.push.stored = history[-1]
        subject = self._title if self._is_secrets else request.name
        return f"version {history[-1].number} of {subject} is {'stored' if is_new else 'unchanged'}"

    async def _end_without_version(self, reason: str) -> None:
        if self._is_committing:
            self._end("incomplete", f"{reason}; {self.listing} shows whether the version was stored")
        elif not self._tried:
            self._end("refused", f"{reason}; nothing was changed")
        elif unsettled := await self._unsettled():
            self._end("incomplete", f"{reason}; no version was stored. Not seen to roll back: {', '.join(unsettled)}")
        else:
            self._end("rolled_back", f"{reason}; rolled back at {', '.join(sorted(self._tried))}")

    async def _unsettled(self) -> list[str]:
        """Wait until the balancers that have tried the text use the current version. Return those that do not."""
        unsettled = set(self._tried)

        async def settle(balancer: str, order: Order) -> None:
            if verdict := await self._balancers.ask(balancer, order):
                self._say(balancer, *verdict.problems, *verdict.warnings)
                if not verdict.problems:
                    unsettled.remove(balancer)

        with suppress(TimeoutError, CoordinationError):  # the result names those that were not seen
            async with asyncio.timeout(_SETTLED_WITHIN):
                order = Order("settle", self._request.name, (await self._stored.snapshot()).revision)
                await asyncio.gather(*(settle(balancer, order) for balancer in self._tried))
        return sorted(unsettled)

    async def _until_reported(self) -> None:
        """Wait until `balancer status --cluster` shows the new version."""
        stored = self.push.stored
        if stored is None:
            return
        for _ in range(round(_REPORTED_WITHIN / _LOOK_EVERY)):
            reports = (report for name, report in self._balancers.reports().items() if name in self._tried)
            if all(report.shared.get(self._request.name) == stored.number for report in reports):
                return
            await asyncio.sleep(_LOOK_EVERY)

    def _stop_if_cancelled(self) -> None:
        if self.is_cancelled:
            raise _StoppedError("interrupted")

    def _say(self, balancer: str, *texts: str) -> None:
        self.push.lines += (f"{balancer}: {line}" for text in texts for line in text.splitlines())

    def _end(self, result: Result, summary: str) -> None:
        self.push.result, self.push.summary = result, summary


def _bounded(deployments: Mapping[str, Replacement]) -> dict[str, Replacement]:
    totals = accumulate(len(each.written) + len(each.deployed) for each in deployments.values())
    return {
        pool: each if total <= _ADDRESSES_MAX else Replacement()
        for (pool, each), total in zip(deployments.items(), totals, strict=True)
    }


def _described(version: Version) -> str:
    action = f"rolled back to {version.restores}" if version.restores else "pushed"
    return f"version {version.number} was {action} by {version.author} at {version.time}  {version.message}".rstrip()
