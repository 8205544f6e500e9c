"""The limit of concurrency of one pool, as one worker sees it. Hot path.

The owner reports how each attempt ends, also if the pool may have no limit, and calls `look` many times per
second. While `places` is not None, the limit is on: the owner then also reports the requests to which it applies, and
the starts of their attempts.

Health checks that time out begin a limit (`busy_pool`). With `adaptive_concurrency`, waste does too (`controller`).

Invariant: without a limit, nothing is written to shared memory.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from balancer.balancing.backend import BackendState
from balancer.balancing.overload.board import AWAY, WINDOWS, Decision, LimitBoard
from balancer.balancing.overload.busy_pool import BusyPool, needs_windows
from balancer.balancing.overload.controller import Controller, End
from balancer.balancing.overload.long_pages import LONG_POLL, OVERTAKEN, LongPages, is_long_poll
from balancer.balancing.overload.places import Places
from balancer.balancing.overload.waste import EVERYONE, Alarm, Waste, slow_from
from balancer.balancing.queue.tables import QueueTables
from balancer.config.model import HealthCheck, Pool
from balancer.errors import (
    ATTEMPT_TIMEOUT,
    CLIENT_GONE,
    DEADLINE_EXCEEDED,
    EXCHANGE_TIMEOUT,
    FIRST_BYTE_TIMEOUT,
    Outcome,
)

WASTED: Final[tuple[Outcome, ...]] = (
    CLIENT_GONE,
    EXCHANGE_TIMEOUT,
    DEADLINE_EXCEEDED,
    FIRST_BYTE_TIMEOUT,
    ATTEMPT_TIMEOUT,
)
"""After these endings without a response, a backend may go on working for nobody."""
# An attempt loses its place after this multiple of the patience. Otherwise long polls that are not known yet, or
# patient clients at a backend that hangs, could occupy all places.
PLACE_KEPT: Final = 2.0
# Seconds after which an upload loses its place, because the backend waits for the client. Most bodies arrive at once.
UPLOAD_KEPT: Final = 0.05
RATE_EVERY: Final = 1.0  # seconds between two samples of the rate of responses
RATE_FADES: Final = 60.0  # seconds in which the highest sample fades


class Overload(NamedTuple):
    """For operators. `limit` is for the whole pool, and the rates are per second. `served` is 0 until it is known."""

    limit: int
    served: float
    offered: float
    backends: int
    one_client: bool

    @property
    def missing_backends(self) -> int | None:
        """How many more backends the present load would need, if they add as much capacity as the others have."""
        return max(math.ceil(self.backends * (self.offered / self.served - 1)), 0) if self.served else None


class Limiter:
    """`limit` is the number of places at a backend of average weight, or 0. `waste` is for reports.

    While the limit is that of a busy pool, `windows` has the places of each backend instead. Otherwise it is empty.
    """

    __slots__ = (
        "_backends",
        "_board",
        "_busy_pool",
        "_check",
        "_client",
        "_controller",
        "_decision",
        "_is_adaptive",
        "_known_backends",
        "_known_rate",
        "_pages",
        "_peak",
        "_peak_until",
        "_sampled_answers",
        "_sampled_at",
        "_slot",
        "_tables",
        "limit",
        "overload",
        "places",
        "waste",
        "windows",
    )

    def __init__(self) -> None:
        self.places: Places | None = None
        self.limit = 0.0
        self.windows: dict[BackendState, int] = {}
        self.overload: Overload | None = None
        self.waste = Waste()
        self._pages = LongPages()
        self._peak = self._peak_until = 0.0  # the highest of the recent response times
        self._known_rate = 0.0  # the most responses per second that this worker has lately got
        self._known_backends = 1  # those in use at that time; in a trouble, some may be ejected
        self._sampled_at = self._sampled_answers = 0.0
        self._tables: QueueTables | None = None  # None if the pool may have no limit
        self._slot = 0
        self._backends: Sequence[BackendState] = ()  # also those that are not in use
        self._board: LimitBoard | None = None  # created when it is needed
        self._is_adaptive = False
        self._check: HealthCheck | None = None  # None if the pool may have no windows
        # One of these two is set while this worker leads.
        self._controller: Controller | None = None
        self._busy_pool: BusyPool | None = None
        self._decision: Decision | None = None
        self._client = EVERYONE

    def configure(self, pool: Pool, tables: QueueTables, backends: Sequence[BackendState], now: float) -> None:
        self._is_adaptive = pool.finds_limit
        self._check = pool.health_check if pool.has_windows else None
        may_go_on = pool.has_windows if self.windows else pool.finds_limit
        if not may_go_on or not backends:
            self._end()
        if not pool.limits_itself or not backends:
            self._tables = self._board = None
            return
        self._tables, self._slot = tables, backends[0].slot  # no other pool has this slot
        self._backends = backends
        if self._board is not None and self._board.key != (self._slot, tuple(tables.others)):
            self._board.leave()
            board = self._board = LimitBoard(tables, self._slot)
            if self._controller is not None:
                self._controller.begin_round(board.counts(), now)
            if self._busy_pool is not None:
                self._busy_pool.move_to(board)
            if self.leads:
                board.renew(self._decision, now)
        if self.places is not None:
            self.places.recount(backends)

    @property
    def leads(self) -> bool:
        return self._controller is not None or self._busy_pool is not None

    @property
    def has_full_windows(self) -> bool:
        return bool(self.windows) and self.overload is not None

    @property
    def serves_fresh_first(self) -> bool:
        """Also if the adaptive limit has come before the windows, or it would serve fewer requests than they do."""
        return self.places is not None and self._check is not None

    @property
    def is_idle(self) -> bool:
        """Whether further looks change nothing until an attempt begins."""
        return self.places is None and self.waste.is_calm

    # Requests under the limit.

    @property
    def only_client(self) -> int:
        """The client that alone is under the limit, or EVERYONE."""
        return self._client

    def passes(self, method: bytes, target: bytes, now: float) -> bool:
        """Whether a request is known to be a stream or a long poll."""
        return self._pages.has(method, target, now)

    def was_overtaken_poll(self, method: bytes, target: bytes, since: float, now: float) -> bool:
        """Stricter than `passes`: the start of an overload can make any page look like a long poll."""
        return self._pages.short_at >= since and self._pages.has(method, target, now)

    def knows_stream(self, method: bytes, target: bytes, now: float) -> bool:
        return self._pages.has_stream(method, target, now)

    def arrived(self) -> None:
        if self._board is not None:
            self._board.arrived()

    def started(self, holder: object, backend: BackendState, now: float) -> None:
        """Take a place. `holder` stands for the attempt."""
        if self.places is not None:
            self.places.take(holder, backend.slot, now)

    # Results of all attempts.

    def answered(self, holder: object, method: bytes, target: bytes, seconds: float, now: float) -> None:
        """Report a response below 500. Errors say nothing, because they are often faster than real work."""
        if seconds < LONG_POLL:
            self._pages.note_short(method, target, now)
        elif self._is_long_poll(method, target, seconds, now):
            return
        self.waste.answered(seconds)
        if self.places is not None:
            self._count(self.places, holder, seconds, is_wasted=False)

    def wasted(
        self, holder: object, request: tuple[bytes, bytes, int], seconds: float, now: float, *, is_silent: bool = False
    ) -> None:
        """Report an attempt that has ended as in WASTED. `request` has its method, target and client.

        `is_silent` means that its backend has answered nothing meanwhile. Then the wait does not show a long poll.
        """
        method, target, client = request
        if self.passes(method, target, now) if is_silent else self._is_long_poll(method, target, seconds, now):
            return
        decision = self._decision
        places = self.places
        if places is None or places.slot_of(holder) is None:
            self.waste.wasted(seconds, client, now)
        elif self.windows:
            self.waste.wasted(seconds, client, now)
            self._count(places, holder, seconds, is_wasted=True)
        elif decision and seconds >= slow_from(self.waste.usual, decision.patience):
            self._count(places, holder, seconds, is_wasted=True)
        else:  # the client has spent its patience in the queue
            places.give_back(holder)

    def _count(self, places: Places, holder: object, seconds: float, *, is_wasted: bool) -> None:
        slot = places.slot_of(holder)
        places.give_back(holder)
        if slot is not None and self._board is not None:
            self._board.ended(slot, seconds, is_wasted=is_wasted)

    def _is_long_poll(self, method: bytes, target: bytes, seconds: float, now: float) -> bool:
        if is_long_poll(seconds, max(self.waste.latest, self._peak if now < self._peak_until else 0.0)):
            self._pages.add(method, target, now, seconds=seconds)
        return self._pages.has(method, target, now)

    def ended(self, holder: object) -> None:
        """Report the end of any attempt under the limit, after `answered` or `wasted`."""
        if self.places is not None:
            self.places.give_back(holder)

    def streams(self, method: bytes, target: bytes, now: float) -> None:
        """Report that a response has turned out to be a stream."""
        self._pages.add(method, target, now, is_stream=True)

    # Decisions.

    def look(
        self, now: float, usual: float, backends: Sequence[BackendState], *, waits: bool, has_work: bool = True
    ) -> bool:
        """Return whether the limit has changed. `usual` is the usual response time, and `backends` are those in use.
        `waits` says whether requests wait in the queue of any worker, and `has_work` whether this worker has any at the
        backends. O(workers), and O(backends * workers) while this worker leads windows.
        """
        tables = self._tables
        alarm = self.waste.look(now, usual, self._client, self._known_rate)
        if now >= self._sampled_at + RATE_EVERY:
            self._sample_rate(now, len(backends))
        if tables is None:
            return False
        if not self._is_adaptive:
            alarm = None
        check = self._check
        is_busy = check is not None and has_work and needs_windows(self._backends, backends)
        if alarm is None and not is_busy and self.places is None and now >= tables.last_limit() + AWAY:
            return False
        board = self._board = self._board or LimitBoard(tables, self._slot)
        limit_before = self.limit
        windows_before = self.windows
        if check is not None and is_busy and not self.leads and board.leader(now) is None:
            self._busy_pool = BusyPool(check.timeout, board, now)
        # A pool whose usual request takes as long as a long poll may have nothing else.
        elif alarm is not None and usual < LONG_POLL and self._is_news(alarm, board, now):
            self._controller = Controller(usual, alarm, board.counts(), now)
            self._client = alarm.client
        if self._controller is not None:
            self._lead(self._controller, board, now, len(backends), waits)
        elif self._busy_pool is not None:
            self._lead_windows(self._busy_pool, board, now, backends, waits)
        self._follow(board, now, backends)
        self._note_peak(self.waste.latest, now)
        return self.limit != limit_before or self.windows != windows_before

    def _is_news(self, alarm: Alarm, board: LimitBoard, now: float) -> bool:
        """An alarm begins a limit, or extends that of one client to everyone."""
        is_for_all = alarm.client == EVERYONE
        if board.is_paused(alarm.client, now) or (self.places is not None and not (self._client and is_for_all)):
            return False
        found = board.leader(now)  # another worker may have begun the limit since the last look
        return found is None or (found[1].client > EVERYONE and is_for_all)

    def _sample_rate(self, now: float, backends: int) -> None:
        elapsed, answers = now - self._sampled_at, self.waste.answers - self._sampled_answers
        self._sampled_at, self._sampled_answers = now, self.waste.answers
        if self.is_idle and backends:
            self._known_rate = max(answers / elapsed, self._known_rate * math.exp(-elapsed / RATE_FADES))
            self._known_backends = backends

    def _note_peak(self, latest: float, now: float) -> None:
        """When a backlog ends, quick responses overtake its last requests. That must not make them long polls."""
        if latest > self._peak or now >= self._peak_until:
            self._peak, self._peak_until = latest, now + OVERTAKEN * latest

    def _lead(self, controller: Controller, board: LimitBoard, now: float, backends: int, waits: bool) -> None:
        known_rate = 0.0 if self._client else board.known_rate()
        # While all backends are out of use behind their backlog, no request waits. They must not return to a flood.
        waits = waits or (not backends and any(each.check_timed_out for each in self._backends))
        end = controller.look(board.counts(), now, backends=max(backends, 1), waits=waits, known_rate=known_rate)
        if end is None:
            figures = controller.patience, controller.served, controller.offered
            board.renew(Decision(controller.limit, self._client, *figures), now)
            return
        if end is End.USELESS:
            board.pause(now)
        self._controller = None
        board.leave()

    def _lead_windows(
        self, busy_pool: BusyPool, board: LimitBoard, now: float, in_use: Sequence[BackendState], waits: bool
    ) -> None:
        table = None if self.places is None else self.places.table
        decision = busy_pool.look(self._backends, in_use, table, now, waits=waits)
        if decision is None:
            self._busy_pool = None
            board.leave()
        else:
            board.renew(decision, now)

    def _follow(self, board: LimitBoard, now: float, backends: Sequence[BackendState]) -> None:
        found = board.leader(now)
        if found is None:
            self._end()
            return
        leader, decision = found
        if leader != board.tables.own:
            self._controller = self._busy_pool = None
            board.renew(None, now)
        if self.places is None:
            self.places = Places(board.new_table())
            self.places.recount(self._backends)
            if decision.client != WINDOWS:
                self.waste.forget()
        board.share_rate(self._known_rate / self._known_backends)
        board.update(self.places.table, now)
        self.places.suspend_uploads(now - UPLOAD_KEPT)
        self._decision = decision
        if decision.client == WINDOWS:
            self._follow_windows(board, leader, decision, len(backends), now)
            self.places.expire(now - max(LONG_POLL, OVERTAKEN * self._peak))
            return
        self.places.expire(now - PLACE_KEPT * decision.patience)
        self.windows = {}
        self.limit, self._client = decision.limit, int(decision.client)
        total = round(decision.limit) * len(backends)
        self.overload = Overload(total, decision.served, decision.offered, len(backends), bool(self._client))

    def _follow_windows(self, board: LimitBoard, leader: int, decision: Decision, in_use: int, now: float) -> None:
        if not self.windows and self._check is not None:
            self._pages.forget_since(now - self._check.interval - 2 * self._check.timeout)
        self._note_peak(decision.patience, now)
        self.limit, self._client = 0.0, EVERYONE
        self.windows = {backend: board.window(leader, backend.slot) for backend in self._backends}
        overload = Overload(round(decision.limit), decision.served, decision.offered, in_use, one_client=False)
        self.overload = overload if decision.offered else None

    def _end(self) -> None:
        if self.places is None:
            return
        self.places.expire(math.inf)
        self.waste.forget()  # that of the attempts from before the limit
        if self._board is not None:
            self._board.leave()
        self.places = self.overload = self._controller = self._busy_pool = self._decision = None
        self.windows = {}
        self.limit, self._client = 0.0, EVERYONE
