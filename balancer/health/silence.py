"""Detection of silent backends: several requests wait at the backend, and none of them gets a response.

Timeouts detect this as well, but only after `first_byte`. Until then, more and more requests would wait. So a silent
backend gets only single requests, called trials, until it responds to any request. Silence alone does not count as a
failure: only a timeout does.

The first trial follows at once, because a healthy backend also looks silent if it holds several long polls. The pauses
between further trials grow. So a backend returns soon after a short silence, and a long silence affects only a few
clients.

Some backends often respond late, for example in bursts. If a silence ends with responses to the waiting requests, its
length is remembered for some minutes. Meanwhile, a new silence must be three times as long before the backend counts as
silent.
"""

WAITING_MIN = 5
"""A backend is silent only if at least this number of requests is waiting. Fewer requests may all be slow by chance."""
USUAL_RATIO = 3.0
USUAL_HALVES = 60.0
"""The remembered length of earlier silences halves in this many seconds."""
PAUSE_MIN = 1.0
PAUSE_MAX = 60.0
"""Seconds between two trials. Each pause is twice as long as the one before, from PAUSE_MIN to PAUSE_MAX."""


class Silence:
    """One backend as one worker sees it. All methods cost O(1).

    - `silent`: the backend should get only trials.
    - `waiting`: the number of requests since the last response, or 0 if none of them waits any more. It includes
      requests that have timed out, and those whose clients have given up.
    - `seconds`: the time for which requests have waited without a response.
    """

    __slots__ = ("_answered", "_begun", "_pause", "_trial_in", "_usual", "_waited", "seconds", "silent", "waiting")

    def __init__(self, begun: int, answered: int, waited: float) -> None:
        """`begun`, `answered` and `waited` are totals as in `look`, taken before the oldest waiting request began."""
        self._begun = begun
        self._answered = answered
        self._waited = waited
        self._usual = 0.0  # the longest remembered silence
        self._restart(0)

    def _restart(self, waiting: int) -> None:
        self.waiting = waiting
        self.seconds = 0.0
        self.silent = False
        self._pause = self._trial_in = 0.0

    def look(self, begun: int, answered: int, waited: float, *, in_flight: int, elapsed: float, after: float) -> None:
        """Judge the backend. `in_flight` is the number of requests without a response head.

        Three arguments are totals: `begun` counts requests, `answered` counts response heads and resets, and
        `waited` is the sum of the waiting times in seconds. `elapsed` has the seconds since the last check. The caller
        caps it at the usual interval, so that a blocked worker does not blame the backend. `after` is the limit in
        seconds.
        """
        new, responses, response_time = begun - self._begun, answered - self._answered, waited - self._waited
        self._begun, self._answered, self._waited = begun, answered, waited
        self._usual *= 0.5 ** (elapsed / USUAL_HALVES)
        limit = USUAL_RATIO * self._usual
        if limit <= after:
            limit, self._usual = after, 0.0
        if responses:
            if self.waiting >= WAITING_MIN:
                # Remember at most the response time as the length of the silence. If only a trial was answered, this
                # time is short. That is intended, because the other requests may never be answered.
                self._usual = max(self._usual, min(self.seconds, response_time))
            # Assume that the number of waiting requests is the new requests minus the responses. This is not exact, but
            # good enough, because the time between checks is much shorter than `after`.
            self._restart(max(min(new - responses, in_flight), 0))
        elif in_flight or self.silent:
            if self.waiting and (in_flight or new):
                self.seconds += elapsed
            self.waiting += new
            self.silent = self.waiting >= WAITING_MIN and self.seconds >= limit
        else:
            self._restart(0)

    @property
    def is_blank(self) -> bool:
        """Whether this object can be dropped, because no request waits and no silence is remembered."""
        return not self.waiting and not self._usual

    def needs_trial(self, elapsed: float) -> bool:
        """Whether the silent backend should get a trial now. `elapsed` has the seconds since the last call. Do not call
        this while a trial is already due, but no request has been used for it yet.
        """
        self._trial_in -= elapsed
        if self._trial_in > 0.0:
            return False
        self._trial_in = self._pause = min(max(2.0 * self._pause, PAUSE_MIN), PAUSE_MAX)
        return True
