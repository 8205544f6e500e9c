"""Detection of silent backends. This is the only guess from response times that is on by default.

Timeouts find a backend that hangs only after `first_byte`, and until then more and more requests would wait. So a
backend is *silent* if it has answered none of its last requests, while the others have answered so many of the requests
of the same time that chance does not explain it. Slow pages and long polls wait at all backends, so they only raise the
number of requests that this takes. Silence is no failure: only a timeout is.

A silent backend gets only single requests, called trials, until it answers any request. The first trial follows at
once, and the pauses grow. So a wrong guess costs little, and a long hang affects few clients.

Some backends often respond late, for example in bursts. If a silence ends with responses to the waiting requests, its
length is remembered for some minutes. Meanwhile, a new silence must be three times as long.
"""

from typing import NamedTuple

from balancer.health.comparison import Results, others_do_better

WAITING_MIN = 5  # fewer requests may all be slow by chance
CHANCE = 0.002  # five unanswered requests beside seven answered ones are less likely than this
CHANCE_KEPT = 0.02  # for a silent backend, or each request in flight elsewhere could end and begin the silence
JUDGED_EVERY = 0.25  # the most seconds between two verdicts; the pause grows with the time since the last request
USUAL_RATIO = 3.0
USUAL_HALVES = 60.0  # seconds in which the remembered length of earlier silences halves
PAUSE_MIN, PAUSE_MAX = 1.0, 60.0  # seconds between two trials; each pause is twice as long as the one before


class Evidence(NamedTuple):
    """A backend has left `unanswered` requests without a response since it was last heard, the first `seconds` ago.
    `waiting` of them still wait. Meanwhile, the rest of the pool got `others` requests. Known long polls, streams and
    running uploads are in none of these numbers.
    """

    unanswered: int = 0
    waiting: int = 0
    seconds: float = 0.0
    others: int = 0
    others_unanswered: int = 0


NO_EVIDENCE = Evidence()


class Silence:
    """One backend as one worker sees it. All methods cost O(1).

    - `is_suspect`: so many requests have waited for so long that `judge` must see the evidence.
    - `seconds`: the time for which the backend has left at least WAITING_MIN requests unanswered, from the first one.
    - `silent`: the other backends do better, so this one should get only trials.
    """

    __slots__ = (
        "_asked_at",
        "_heard",
        "_judge_at",
        "_limit",
        "_pause",
        "_trial_in",
        "_unanswered",
        "_usual",
        "_waited",
        "_watched",
        "evidence",
        "seconds",
        "silent",
    )

    def __init__(self, heard: int, waited: float) -> None:
        """The arguments are totals, as in `look`."""
        self._heard = heard
        self._waited = waited
        self._unanswered = 0
        self._usual = self._limit = 0.0  # `_usual` is the longest remembered silence
        self._restart()

    def _restart(self) -> None:
        self.evidence = NO_EVIDENCE
        self.silent = False
        self._asked_at = self._judge_at = 0.0  # values of `_watched`
        self.seconds = self._watched = self._pause = self._trial_in = 0.0

    def look(self, heard: int, waited: float, *, unanswered: int, waits: bool, elapsed: float, after: float) -> None:
        """Follow the counters of the backend. `waits` says whether any request waits for its response now.

        `heard` is the total of its response heads and resets, and `waited` that of its response times. It got
        `unanswered` requests since it was last heard. `elapsed` has the seconds since the last call. The caller caps it
        at the usual interval, so that a blocked worker does not blame the backend. `after` is the limit in seconds.
        """
        self._usual *= 0.5 ** (elapsed / USUAL_HALVES)
        if heard != self._heard:
            if self._unanswered >= WAITING_MIN:
                # If only a trial was answered, its time is short. The other requests may never be answered.
                self._usual = max(self._usual, min(self._watched, waited - self._waited))
            self._restart()
        elif waits:
            self._watched += elapsed if self._unanswered else 0.0
        elif not self.silent:
            self._restart()
        if unanswered != self._unanswered:
            self._asked_at = self._judge_at = self._watched
        self._heard, self._waited, self._unanswered = heard, waited, unanswered
        if USUAL_RATIO * self._usual <= after:
            self._usual = 0.0
        self._limit = max(USUAL_RATIO * self._usual, after)

    @property
    def is_suspect(self) -> bool:
        return self._unanswered >= WAITING_MIN and self._watched >= self._limit

    @property
    def needs_verdict(self) -> bool:
        return self._watched >= self._judge_at

    def judge(self, evidence: Evidence) -> None:
        """The backend is silent if several requests wait there for too long, while the others answer theirs."""
        self._judge_at = self._watched + min((self._watched - self._asked_at) / 4, JUDGED_EVERY)
        seconds = min(self._watched, evidence.seconds)
        self.evidence = evidence
        self.seconds = seconds if evidence.unanswered >= WAITING_MIN and seconds >= self._limit else 0.0
        own = Results(evidence.unanswered, evidence.unanswered)
        others = Results(evidence.others, evidence.others_unanswered)
        self.silent = self.seconds > 0 and others_do_better(own, others, CHANCE_KEPT if self.silent else CHANCE)

    @property
    def is_blank(self) -> bool:
        """Whether this object can be dropped if no request waits."""
        return not self.silent and not self._usual

    def needs_trial(self, elapsed: float) -> bool:
        """Whether the silent backend should get a trial now. `elapsed` has the seconds since the last call. Do not call
        this while a trial is already due, but no request has been used for it yet.
        """
        self._trial_in -= elapsed
        if self._trial_in > 0.0:
            return False
        self._trial_in = self._pause = min(max(2.0 * self._pause, PAUSE_MIN), PAUSE_MAX)
        return True
