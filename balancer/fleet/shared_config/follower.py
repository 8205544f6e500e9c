"""Keeps this balancer on the current version of the shared configurations that it includes.

During a push, a balancer may use the new text on trial. The trial ends when the key of the push is gone. If the text
has become current by then, nothing changes. Otherwise the balancer rolls back. It also does so if it has not seen the
cluster for UNCONFIRMED_MAX. So all balancers end with one version, whatever happens to the push. A rollback also
brings back the drains and deployments that the trial has ended.

Invariant: only a current version is saved, and an included one only while it is in use.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.backoff import Backoff
from balancer.clock import monotonic
from balancer.config.model.config import SCHEME
from balancer.config.reading.files import Texts
from balancer.config.reading.shared_parts import SECRETS, awaited_in, shared_in, title_of, with_shared_of
from balancer.credentials.cluster_token import ClusterToken
from balancer.fleet.host import Decisions, Host, Wanted
from balancer.fleet.key_space import KeySpace
from balancer.fleet.saved import saved_shared
from balancer.fleet.saved.saved_shared import Copies, Copy
from balancer.fleet.shared_config.current_versions import NO_VERSION, CurrentVersions
from balancer.fleet.shared_config.orders import Order, Verdict, shortened
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import until_set

log = get_logger()

UNCONFIRMED_MAX: Final = 15.0  # seconds; longer than an election
START_PATIENCE: Final = 5.0  # seconds for which a balancer with a saved version waits for the cluster to become ready
_LOOK_EVERY: Final = 5.0  # seconds between two checks of the token, and two attempts to save
_LOOK_IN_TRIAL: Final = 1.0
_RETRY_FIRST, _RETRY_MAX = 2.0, 60.0  # a refusal may end without a reload, for example when DNS answers again

_WAITS_FOR_CLUSTER: Final = "It arrives when the cluster answers. `balancer cluster status` shows which members run."
_PUSH_TEXT: Final = "Store one with `balancer config push FILE`."
_PUT_SECRET: Final = "Store it with `balancer secret put NAME FILE`."
_SAME_TOKEN: Final = "Give all balancers the same cluster token. If it is new, add the old one as a second line."
_MEND_SECRETS: Final = f"{_SAME_TOKEN} Or put a secret with --force, which stores all again."
_MEND_TEXT: Final = f"{_SAME_TOKEN} Or run `balancer config push FILE`."


@dataclass
class _Trial:
    order: Order
    text: bytes
    began: float
    before: Texts
    after: Texts | None = None
    confirmed_at: float = 0.0


class Start(NamedTuple):
    """What the start has found in the state directory, and what it has loaded. An upgrade is not `fresh`."""

    saved: Copies
    texts: Texts
    is_fresh: bool


class Follower:
    def __init__(self, keys: KeySpace, host: Host, live: Decisions, start: Start, counted: Aggregate) -> None:
        saved = start.saved
        self._due = asyncio.Event()
        self.current = CurrentVersions(keys, saved.by_name, lambda: self.in_use, self._due)
        self.settled_revision = 0  # this balancer has acted on all changes up to this revision
        self._host = host
        self._live = live
        self.replacements = live.replacements
        self._counted = counted
        self._good = dict(saved.by_name)
        self._is_saved = not saved.by_name  # a first save repairs the owner of the file
        self._cluster_token = keys.token
        self._sealed = saved.sealed  # kept while the secrets are unknown, because the right token may return
        self._sealed_with: ClusterToken | None = None
        self._save_problem = ""
        self._one_at_a_time = asyncio.Lock()
        self._trial: _Trial | None = None
        self._refused: dict[str, bytes] = {}  # the texts that the last reload has refused, for `_refusal`
        self._refusal: Sequence[str] = ()
        self._backoff = Backoff(_RETRY_FIRST, _RETRY_MAX)
        self._retry_at = 0.0
        self._shown: dict[str, int] = {}
        self._patient_until = monotonic() + START_PATIENCE if start.is_fresh else 0.0
        # A supervisor that replaces a crashed one has its texts, which may be newer than the saved ones.
        self._unconfirmed_until = monotonic() + UNCONFIRMED_MAX
        if self._has_unsaved_text(shared_in(start.texts)):
            live.begin_trial()

    # ---- what other parts read

    @property
    def in_use(self) -> dict[str, bytes | None]:
        return shared_in(self._host.texts())

    def wanted(self) -> dict[str, bytes]:
        """Return the texts for a reload."""
        texts = {name: copy.text.encode() for name, copy in self.current.copies.items()}
        if self._trial is not None:
            texts[self._trial.order.name] = self._trial.text
        return texts

    def is_on_trial(self) -> bool:
        return self._trial is not None

    def numbers(self) -> dict[str, int]:
        """Return the version of each included name. During a trial, that is still the last good one."""
        good = {name: copy.number for name, copy in self._good.items()}
        return {name: 0 if text is None else good.get(name, 0) for name, text in self.in_use.items()}

    def why_not_ready(self) -> str | None:
        if awaited := awaited_in(self._host.texts()):
            return f"it has no version of {SCHEME}{awaited[0]} yet"
        if self.in_use and not self.settled_revision and monotonic() < self._patient_until:
            return "it asks the cluster for a newer shared configuration"
        return None

    def problems(self) -> list[Problem]:
        found = []
        for name, number in self.numbers().items():
            texts = self._host.texts()
            state = f"version {number} of {title_of(name)} is in use"
            missing = (*texts.missing_secrets, *texts.missing_side_secrets) if name == SECRETS else ()
            awaited = ", ".join(SCHEME + each for each in missing) or title_of(name)
            if missing and not texts.missing_secrets:
                state = f"there is no version of {awaited} here, so what needs it is off: `notify` or `tracing`"
            elif missing or self.in_use[name] is None:
                state = f"there is no version of {awaited} here, so this balancer serves no traffic"
            complaint = self.current.complaint(name)
            if missing and name not in self._refused and complaint in ("", NO_VERSION) and self.current.seen.revision:
                found.append(kinds.SHARED_CONFIG_MISSING.problem(state, remedy=_PUT_SECRET))
            elif complaint and name == SECRETS:
                found.append(kinds.SHARED_CONFIG_MISSING.problem(f"{state}; {complaint}", remedy=_MEND_SECRETS))
            elif complaint:
                remedy = self._remedy_for(complaint)
                found.append(kinds.SHARED_CONFIG_MISSING.problem(f"{state}; {complaint}", remedy=remedy))
            elif name in self._refused and name in self.current.copies:
                current = self.current.copies[name].number
                found.append(kinds.SHARED_CONFIG_BEHIND.problem(f"{state}; the current version {current} was refused"))
            elif missing or self.in_use[name] is None:
                found.append(kinds.SHARED_CONFIG_MISSING.problem(state, remedy=_WAITS_FOR_CLUSTER))
        if self._save_problem and self.in_use:
            found.append(kinds.NOT_SAVED.problem(f"the shared configuration cannot be saved: {self._save_problem}"))
        return found

    def _remedy_for(self, complaint: str) -> str:
        if complaint == NO_VERSION:
            return _PUSH_TEXT
        return _MEND_TEXT if self.current.has_cluster_token else kinds.SHARED_CONFIG_MISSING.remedy

    def reloaded(self) -> None:
        self._due.set()

    # ---- the orders of a push

    async def check(self, order: Order, text: str) -> Verdict:
        copy = self.current.copies.get(order.name)
        is_stored = copy is not None and any(version.digest == order.digest for version in copy.history)
        pushed = "" if is_stored else order.name
        shared = {order.name: text.encode()}
        result = await self._host.reload(lambda: Wanted(self.wanted() | shared, pushed=pushed), dry_run=True)
        if not result.ok:
            # Each problem needs an edit, such as a line with `was:`, so all that fit are listed.
            return Verdict(problems=shortened(result.problems, len(result.problems)))
        return Verdict(warnings=shortened(result.problems), changes=shortened(result.changes))

    async def try_out(self, order: Order, text: str) -> Verdict:
        async with self._one_at_a_time:
            await self._end_trial()  # that of an earlier push, whose end we have not seen yet
            await self._host.until_caught_up()
            trial = self._trial = _Trial(order, text.encode(), monotonic(), self._host.texts())
            self._live.begin_trial()
            self._due.set()
            tried = await self._host.try_reload(partial(self._trial_sources, trial))
            trial.after = tried.texts
            problems: Sequence[str] = tried.lost if tried.result.ok else tried.result.problems
            unusable = tried.unusable
            if tried.result.ok and order.force:
                problems, unusable = (), [*unusable, *problems]
            trial.confirmed_at = monotonic()  # nothing has looked at the cluster meanwhile
            if problems:
                await self._end_trial()
            used = [name for name in order.secrets if name in trial.after.named_secrets]
            return Verdict(problems=shortened(problems), warnings=shortened(unusable), used_secrets=used)

    def _trial_sources(self, trial: _Trial) -> Wanted:
        trial.before = self._host.texts()  # a reload may have ended while the trial waited for its turn
        return Wanted(self.wanted())

    def verdict_on_current(self, name: str) -> Verdict:
        """Call this when `settled_revision` has passed the end of a push."""
        copy = self.current.copies.get(name)
        if copy is None or self.in_use.get(name) == copy.text.encode():
            warnings = [f"a restart loses it: {self._save_problem}"] if self._save_problem else []
            return Verdict(warnings=warnings)
        return Verdict(problems=shortened(self._refusal) or ["it uses another version"])

    # ---- following the cluster

    async def run(self) -> None:
        while True:
            self._due.clear()
            async with self._one_at_a_time:
                await self._converge()
            await self._until_due()

    async def _until_due(self) -> None:
        pause = None
        if self._trial is not None or self._refused:
            pause = _LOOK_IN_TRIAL
        elif self.in_use or SECRETS in self._good or not self._is_saved:
            pause = _LOOK_EVERY
        if not await until_set(self._due, pause):
            if self._trial is not None:
                self.current.read_again()
            await self.current.notice_new_token()

    async def _converge(self) -> None:
        seen, trial = self.current.seen, self._trial
        if trial is not None:
            # Revisions cannot show that a reading is newer than the trial, because a restore can lower them.
            has_ended = self.current.seen_at > trial.began and seen.push != trial.order.revision
            if has_ended or monotonic() > max(trial.began, trial.confirmed_at, self.current.seen_at) + UNCONFIRMED_MAX:
                await self._end_trial()
        if seen.revision or monotonic() > self._unconfirmed_until:
            await self._catch_up()
        await self._save()
        if self._trial is None and not self._has_unsaved_text(self.in_use):
            self._live.end_trial()
        self._show()
        self.settled_revision = seen.revision

    async def _end_trial(self) -> None:
        trial, self._trial = self._trial, None
        if trial is None or self.wanted().get(trial.order.name) == trial.text:
            return
        log.warning(events.SHARED_CONFIG_ROLLED_BACK, name=trial.order.name)
        await self._host.reload(partial(self._rollback_sources, trial), ends_trial=True)

    def _rollback_sources(self, trial: _Trial) -> Wanted:
        # The trial has also read the local files, which may have changed and may not fit the old version.
        # A reload since then has read them on purpose, even if it has found equal texts.
        # No file is read now, because one that has broken since would make the rollback fail.
        in_use = self._host.texts()
        if in_use is trial.after:
            return Wanted(texts=trial.before)
        return Wanted(texts=with_shared_of(in_use, trial.before, trial.order.name))

    async def _catch_up(self) -> None:
        behind = self._behind()
        if behind and (behind != self._refused or monotonic() >= self._retry_at):
            if behind != self._refused:
                self._backoff.reset()
            await self._host.until_caught_up()
            self._refusal = (await self._host.reload(None, ends_trial=True)).problems
            self._retry_at = monotonic() + self._backoff.next_pause()
        self._refused = {name: text for name, text in self._behind().items() if behind.get(name) == text}

    def _has_unsaved_text(self, in_use: Mapping[str, bytes | None]) -> bool:
        """Whether a restart would begin with another text."""
        good = {name: copy.text.encode() for name, copy in self._good.items()}
        return any(text != good.get(name) for name, text in in_use.items())

    def _behind(self) -> dict[str, bytes]:
        wanted = self.wanted()
        return {name: wanted[name] for name, text in self.in_use.items() if wanted.get(name, text) != text}

    async def _save(self) -> None:
        good = _good_copies(self.current.copies, self.in_use, self._good)
        token, secrets = self._cluster_token.current, good.get(SECRETS)
        if (
            token is not None
            and secrets is not None
            and (token, secrets) != (self._sealed_with, self._good.get(SECRETS))
        ):
            self._sealed, self._sealed_with, self._is_saved = saved_shared.seal(secrets, token), token, False
        if good == self._good and self._is_saved:
            return
        self._good, self._is_saved = good, False
        self._save_problem = await self._host.save_shared(saved_shared.encoded(good, self._sealed))
        self._is_saved = not self._save_problem

    def _show(self) -> None:
        numbers = self.numbers()
        for name in self._shown.keys() - numbers.keys():
            self._counted.remove(metrics.SHARED_CONFIG_VERSION, (name,))
        for name, number in numbers.items():
            self._counted.set(metrics.SHARED_CONFIG_VERSION, (name,), float(number))
            if number and number != self._shown.get(name):
                log.info(events.SHARED_CONFIG_IN_USE, name=name, version=number)
        self._shown = numbers


def _good_copies(
    current: Mapping[str, Copy], in_use: Mapping[str, bytes | None], before: Mapping[str, Copy]
) -> dict[str, Copy]:
    good = {}
    for name, copy in current.items():
        if name not in in_use or in_use[name] == copy.text.encode():
            good[name] = copy
        elif name in before:
            good[name] = before[name]
    return good
