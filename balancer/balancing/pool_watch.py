"""Watches the requests of one worker that wait at the backends of a pool. It holds back silent backends, suspends all
protections while the other backends are overloaded, and lets the pool's `Limiter` decide. No I/O.

The owner calls `look` many times per second. A look uses counters that exist anyway, and costs about a microsecond per
backend with waiting requests.

Invariant: silence never gives a backend more than GROWTH_MAX times the share that the weights of the pool give it.
"""

import math

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config import model
from balancer.health.headroom import Headroom, Sample
from balancer.health.pages import page_of
from balancer.health.silence import NO_EVIDENCE, Silence
from balancer.health.standing import TRIAL_PATIENCE

EVERY = 0.025  # seconds between two looks
SAMPLE_EVERY = 0.1  # seconds between two samples for `Headroom`
SLEEP_AFTER = 1.0  # seconds without requests after which the looks may pause
EXAMINES = 200e-6  # seconds between two searches for evidence, per waiting request; a search takes 2 us for each
GROWTH_MAX = 4  # so one backend of four can take over, but a small canary cannot
BACKENDS_PER_LOOK = 250
"""With more backends in pools with requests, the looks are rarer, which bounds their cost. With 10,000 backends there
is one look per second. That is enough, because a backend then gets only a few requests per second.
"""


class PoolWatch:
    """`suspects` has the backends that left requests unanswered at the last look, whether or not they are held back."""

    __slots__ = (
        "_after",
        "_busy_at",
        "_examine_at",
        "_has_work",
        "_headroom",
        "_protects",
        "_sampled_at",
        "_silences",
        "_state",
        "_totals",
        "suspects",
    )

    def __init__(self, state: PoolState, pool: model.Pool) -> None:
        self._state = state
        self._silences: dict[BackendState, Silence] = {}  # backends with waiting requests or a remembered silence
        self.suspects: dict[BackendState, Silence] = {}
        self._headroom = Headroom()
        self._has_work = False  # at the last sample
        self._sampled_at = self._examine_at = self._busy_at = -math.inf
        self._totals: dict[BackendState, tuple[float, float, float]] = {}  # the counters at the last sample
        self.configure(pool)

    def configure(self, pool: model.Pool) -> None:
        detection = pool.outlier_detection
        enforces = detection is not None and detection.mode == "enforce"
        self._after = detection.silent_after if detection is not None and enforces and not pool.is_ordered else None
        self._protects = enforces or pool.slow_start is not None
        # A sleeping pool takes no sample, which would drop the backends that have left.
        self._totals = {each: self._totals[each] for each in self._state.backends if each in self._totals}
        kept = self._state.backends if self._after is not None else ()
        self._silences = {each: self._silences[each] for each in kept if each in self._silences}
        if self._after is None:
            self.suspects = {}
            self._state.hold_back(set(), overloaded=False)

    @property
    def usual(self) -> float:
        """The usual response time in seconds, or 0 before the first response."""
        return self._headroom.usual

    @property
    def is_idle(self) -> bool:
        """Whether further looks change nothing until a request begins."""
        state = self._state
        if self._has_abandoned():
            return False
        return not self._silences and not state.overloaded and state.limiter.is_idle and not any(state.loads.own)

    def may_sleep(self, now: float) -> bool:
        """Whether the looks may pause after the one at `now`, until an attempt begins or ends."""
        state = self._state
        if now != self._sampled_at or now < self._busy_at + SLEEP_AFTER or self._has_abandoned():
            return False
        if self._silences or self._headroom.is_overloaded(now) or not state.limiter.is_idle:
            return False
        return not self._awaits_response()

    def _awaits_response(self) -> bool:
        state = self._state
        return any(state.loads.own[each.slot] > each.answering for each in state.backends)

    def resume(self, now: float) -> None:
        """End a pause of the looks, before any counter changes."""
        self._busy_at = self._sampled_at = now
        self._headroom.skip_to(now)
        self._sample()  # other backends may be in use by now, and the next sample needs their totals

    def look(self, now: float, elapsed: float, queued: float = 0.0, *, waits: bool = False) -> bool:
        """Return whether the backends in use or their limits have changed. For the arguments, see `Silence.look`,
        `Sample` and `Limiter.look`.
        """
        state = self._state
        if state.abandoned is not None:
            state.abandoned.expire(now, overloaded=state.overloaded)
        self.suspects = {}
        for backend in state.backends:
            if backend.eligible and backend.weight > 0:
                self._look_at(backend, elapsed)
            else:
                self._silences.pop(backend, None)
        held = self._judge_suspects(now) if self.suspects else {}
        if now >= self._sampled_at + SAMPLE_EVERY:
            self._sampled_at = now
            sample = self._sample()._replace(queued=queued)
            self._headroom.add(sample, now)
            self._has_work = bool(sample.answers) or self._awaits_response()
            if sample.answers or sample.lost or sample.waiting or queued:
                self._busy_at = now
        overloaded = self._headroom.is_overloaded(now) and self._has_protections()
        overloaded = overloaded or state.limiter.has_full_windows
        for backend, silence in () if overloaded else held.items():
            if backend not in state.trials and silence.needs_trial(elapsed):
                state.offer_trial(backend, now, TRIAL_PATIENCE)
        changed = state.hold_back(set(held), overloaded=overloaded)
        return self._update_limit(now, waits=waits) or changed

    def _update_limit(self, now: float, *, waits: bool) -> bool:
        state = self._state
        had_windows = bool(state.limiter.windows)
        if not state.limiter.look(now, self._headroom.usual, state.eligible, waits=waits, has_work=self._has_work):
            return False
        if state.limiter.windows and not had_windows:
            state.waiters.take_places(now)
        state.apply_limits()
        return True

    def _has_abandoned(self) -> bool:
        return self._state.abandoned is not None and not self._state.abandoned.is_idle

    def _has_protections(self) -> bool:
        return self._protects and len(self._state.backends) > 1

    def _sample(self) -> Sample:
        """Sum up the backends that get the traffic of protected ones."""
        state, before = self._state, self._totals
        self._totals = {}
        answers = seconds = lost = 0.0
        latest = []
        waiting: dict[BackendState, int] = {}
        working = [each for each in state.eligible if each.eligible and not each.silent]
        top = max([backend.share for backend in working], default=1.0)
        for backend in working:
            if backend.share < top and not backend.start_is_cut:
                continue
            counters = backend.counters
            totals = self._totals[backend] = counters.timed(), counters.first_byte, counters.codes[0]
            last = before.get(backend, totals)
            answers += totals[0] - last[0]
            seconds += totals[1] - last[1]
            lost += totals[2] - last[2]
            if totals[0] > last[0]:
                latest.append(counters.last_first_byte)
                if state.serves_alone(backend):
                    state.recent_failures.page_served(page_of(b"", backend.answered_target))
            waiting[backend] = state.loads.own[backend.slot] - backend.answering
        return Sample(max(answers, 0.0), seconds, lost, _without_outlier(waiting), latest)

    def _look_at(self, backend: BackendState, elapsed: float) -> None:
        silence = self._silences.get(backend)
        # A download or tunnel can last for hours, but it has its response.
        waits = self._state.loads.own[backend.slot] > backend.answering
        if self._after is None or (silence is None and not waits):
            return
        heard, waited = backend.heard, backend.counters.first_byte
        if silence is None:
            silence = self._silences[backend] = Silence(heard, waited)
        silence.look(heard, waited, unanswered=backend.unanswered, waits=waits, elapsed=elapsed, after=self._after)
        if silence.silent or silence.is_suspect:
            self.suspects[backend] = silence
        elif not waits and silence.is_blank:
            del self._silences[backend]

    def _judge_suspects(self, now: float) -> dict[BackendState, Silence]:
        """Return the backends that get only trials: the silent ones, if enough others answer."""
        state = self._state
        due = [backend for backend, silence in self.suspects.items() if silence.needs_verdict]
        if due and now >= self._examine_at:
            evidence, count = state.waiters.examine(due, now)
            self._examine_at = now + count * EXAMINES
            for backend in due:
                self.suspects[backend].judge(evidence.get(backend, NO_EVIDENCE))
        silent = {backend: silence for backend, silence in self.suspects.items() if silence.silent}
        # Under a limit, backends are silent while they finish their backlog, and a silent one soon has no free place.
        if not silent or state.limiter.overload is not None:
            return {}
        stalled = {each for each, silence in self.suspects.items() if silence.silent or silence.seconds > self.usual}
        return silent if self._leaves_enough(stalled) else {}

    def _leaves_enough(self, stalled: set[BackendState]) -> bool:
        """Whether the backends that answer have enough of the weight, including that of ejected and unhealthy ones."""
        state = self._state
        are_backups = next(iter(stalled)).backup
        whole = left = 0
        for each in state.backends:
            if each.backup == are_backups and each.weight > 0 and (each.eligible or each.doubtful or each.fails_checks):
                weight = each.weight if state.strategy.honours_weights else 1
                whole += weight
                left += weight if each.eligible and not each.backoff_until and each not in stalled else 0
        return GROWTH_MAX * left >= whole


def _without_outlier(waiting: dict[BackendState, int]) -> int:
    """Sum up the waiting requests. One slow backend is no overload, unless it has most of the weight."""
    ranked = sorted(waiting, key=waiting.__getitem__)
    if len(ranked) < 2 or ranked[-1].weight > sum(each.weight for each in ranked[:-1]):
        return sum(waiting.values())
    return sum(waiting[each] for each in ranked[:-1]) + waiting[ranked[-2]]
