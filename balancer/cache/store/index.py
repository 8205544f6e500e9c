"""The supervisor's answers to the workers: which entry they use, which worker fills it, and which workers wait.

This is decision code. It gets the time as an argument, and collects its answers for the caller.

Invariant: a worker's question stays unanswered only while a fill for its entry is under way. A fill that began before a
purge or an invalidation never becomes an entry.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from balancer.cache.store.messages import (
    ARRIVING,
    BROKEN,
    COMPLETE,
    TOO_LARGE_FOR,
    Alone,
    Answer,
    Ask,
    Batch,
    Drop,
    Found,
    GaveUp,
    Granted,
    Grew,
    Renewed,
    Report,
    Stop,
    Varies,
    Wrote,
)
from balancer.cache.store.record import Record
from balancer.cache.store.space import Space

TRIES: Final = 3
"""This limit has two uses. At most this many fills run at once for one entry, even if they are all slow. And after this
many fills without a result, the waiting clients continue without the cache.
"""
FILLS_MAX: Final = 64
"""At most this many fills run at once for all variants of one key. A request that would need another fill continues
without the cache. The limit saves CPU time: when a worker reports on a fill, the index may compare each fill of the key
with each request that waits for the key.
"""
FOLLOW_FROM: Final = 64 * 1024
FOLLOW_AFTER: Final = 1.0
"""Clients may read a body while it is still arriving ("follow" the fill). This starts when the body has FOLLOW_FROM
bytes, or when it is still growing after FOLLOW_AFTER seconds. Until then they wait for the whole body, because a client
that has received bytes cannot switch to another fill.
"""
_STEPS: Final = 500  # evictions in one call of `tick`; they take a few milliseconds


@dataclass(slots=True, eq=False)
class _Fill:
    """A fill under way. `since` is the time of its last progress: the grant, the head, or new bytes that clients may
    already read.
    """

    worker: int
    record: Record
    since: float
    has_head: bool = False
    can_be_followed: bool = False
    stopped: bool = False
    followers: set[int] = field(default_factory=set)


@dataclass(slots=True)
class _Question:
    worker: int
    ask: Ask
    failures: int


@dataclass(slots=True)
class _Demand:
    """The running fills for one key, and the workers' questions that wait for these fills."""

    vary: bytes
    fills: list[_Fill] = field(default_factory=list)
    questions: list[_Question] = field(default_factory=list)


class Index:
    """`largest` is the size of the largest body that is stored. Call `tick` several times per second.

    The caller sends the messages in `answers` to their workers, and removes them.
    """

    def __init__(self, space: Space, largest: int) -> None:
        self.space = space
        self.largest = largest
        self.answers: defaultdict[int, Batch] = defaultdict(list)
        self._fills: dict[int, _Fill] = {}
        self._demands: dict[bytes, _Demand] = {}
        self._handed_over = False

    def handle(self, worker: int, report: Report, now: float) -> None:
        if self._handed_over:
            self._handle_without_changes(worker, report)
            return
        if isinstance(report, Ask):
            self._ask(_Question(worker, report, report.failures), now)
        elif isinstance(report, Drop):
            record = self.space.get(report.id)
            if record is not None and record.version == report.version and record in self.space.queues:
                self.space.retire(record, now)
        elif report.id in self._fills:
            used = self.space.used
            self._filled(self._fills[report.id], report, now)
            while self.space.used > max(self.space.size, used):
                self._shrink(now)

    def tick(self, now: float) -> bool:
        """Free memory, and let waiting clients start new fills where the current fill is slow. Returns whether more
        must be evicted.
        """
        if self._handed_over:
            return False
        self.space.tidy(now)
        for key in [key for key, demand in self._demands.items() if demand.questions]:
            self._serve(key, now)
        for _ in range(_STEPS):
            if self.space.used <= self.space.size:
                return False
            self._shrink(now)
        return True

    def worker_gone(self, worker: int, now: float) -> None:
        for demand in self._demands.values():
            demand.questions = [each for each in demand.questions if each.worker != worker]
        for fill in [each for each in self._fills.values() if each.worker == worker]:
            self.handle(worker, GaveUp(fill.record.id, failed=False), now)

    def keys(self) -> list[bytes]:
        return [*self.space.stored, *self._demands]

    def purge(self, key: bytes, now: float) -> int:
        """Remove the entries of `key`, and return their number. Clients that are reading them can finish."""
        if self._handed_over:
            return 0
        records = self.space.variants(key)
        for record in records:
            self.space.retire(record, now)
        if key in self._demands:
            for fill in list(self._demands[key].fills):
                self._withdraw(fill)
            self._serve(key, now)
        return len(records)

    def hand_over(self) -> None:
        """Stop changing the cells and the memory, because another supervisor owns them from now on."""
        self._handed_over = True
        for demand in self._demands.values():
            for question in demand.questions:
                self._send(question.worker, Alone(question.ask.number))
        self._demands.clear()

    def _send(self, worker: int, answer: Answer) -> None:
        self.answers[worker].append(answer)

    # ---- questions

    def _ask(self, question: _Question, now: float) -> None:
        key = question.ask.key
        if key not in self._demands:
            stored = next(iter(self.space.variants(key)), question.ask)
            self._demands[key] = _Demand(stored.vary)
        self._demands[key].questions.append(question)
        self._serve(key, now)

    def _serve(self, key: bytes, now: float) -> None:
        """Answer all questions for `key` that can be answered now."""
        demand = self._demands.get(key)
        if demand is None:
            return
        for fill in [each for each in demand.fills if self.space.is_invalidated(each.record)]:
            self._withdraw(fill, in_vain=True)
        questions, demand.questions = demand.questions, []
        for question in questions:
            answer = self._answer(demand, question, now)
            if answer is None:
                demand.questions.append(question)
            else:
                self._send(question.worker, answer)
        if not demand.fills:
            del self._demands[key]

    def _answer(self, demand: _Demand, question: _Question, now: float) -> Answer | None:
        ask = question.ask
        if ask.vary != demand.vary:
            return Varies(ask.number, demand.vary)
        record = self.space.stored.get(ask.key, {}).get(ask.variant)
        if record is not None and self.space.is_invalidated(record):
            self.space.retire(record, now)
        elif record is not None and record.version != ask.rejected:
            self.space.note_use(record)
            return _found(ask, record, COMPLETE)
        fills = [each for each in demand.fills if _is_for(each.record, ask)]
        working = [each for each in fills if now - each.since < ask.patience]
        for fill in working:
            if fill.can_be_followed:
                fill.followers.add(question.worker)
                return _found(ask, fill.record, ARRIVING)
        if working or (len(fills) >= TRIES and ask.patience):
            return None
        if len(demand.fills) >= FILLS_MAX:
            return Alone(ask.number)
        record = self.space.new(ask.key, ask.vary, ask.variant, ask.url_cell, now)
        if record is None:
            return Alone(ask.number)
        self._fills[record.id] = _Fill(question.worker, record, now)
        demand.fills.append(self._fills[record.id])
        has_others = ask.key in self.space.stored or len(demand.fills) > 1
        return Granted(ask.number, record.id, record.slot, record.stamp, self.largest, question.failures, has_others)

    # ---- fills

    def _filled(self, fill: _Fill, report: Wrote | Renewed | GaveUp, now: float) -> None:
        record = fill.record
        if self.space.is_invalidated(record):
            self._withdraw(fill, in_vain=True)
        if isinstance(report, Wrote):
            self._wrote(fill, report, now)
        elif isinstance(report, Renewed):
            self._renewed(fill, report, now)
        else:
            self._withdraw(fill, in_vain=True, failed=report.failed, pass_for=report.pass_for)
            self._end(fill, BROKEN)
            self.space.retire(record, now)
        self._serve(record.key, now)

    def _wrote(self, fill: _Fill, wrote: Wrote, now: float) -> None:
        record, space = fill.record, self.space
        if not fill.has_head:
            self._begin(fill, wrote, now)
        record.size = wrote.size
        if wrote.size > self.largest:
            self._withdraw(fill, pass_for=TOO_LARGE_FOR)
        if wrote.state != ARRIVING:
            if wrote.state == COMPLETE and self._is_listed(fill):
                space.reserve(record, wrote.size, now)  # evict first, so that the new entry is not evicted
            self._finish(fill, wrote.state, now)
            return
        # Even if a body is too large, its fill continues while clients read it. These clients have no other way to get
        # the rest of the body.
        is_needed = not fill.stopped and (wrote.size <= self.largest or fill.followers)
        if not (is_needed and space.reserve(record, max(wrote.size, wrote.length), now)):
            self._stop(fill)
            space.count(record, wrote.size)
        elif self._is_listed(fill) and (wrote.size >= FOLLOW_FROM or now - fill.since >= FOLLOW_AFTER):
            fill.can_be_followed = True
            space.publish(record)
        if fill.can_be_followed:
            fill.since = now
        self._tell_followers(fill, ARRIVING)

    def _begin(self, fill: _Fill, wrote: Wrote, now: float) -> None:
        record = fill.record
        fill.has_head, fill.since = True, now
        record.vary, record.variant, record.length = wrote.vary, wrote.variant, wrote.length
        record.head_size = record.body_at = wrote.head_size
        if self._is_listed(fill) and self._demands[record.key].vary != wrote.vary:
            self._demands[record.key].vary = wrote.vary
            for other in self.space.variants(record.key):
                self.space.retire(other, now)

    def _finish(self, fill: _Fill, state: int, now: float) -> None:
        record, space = fill.record, self.space
        before = space.stored.get(record.key, {}).get(record.variant)
        is_wanted = self._is_listed(fill) and self._demands[record.key].vary == record.vary
        is_newest = before is None or before.version < record.id
        self._withdraw(fill, in_vain=state == BROKEN)
        self._end(fill, state)
        space.count(record, record.size)
        if state == COMPLETE and is_wanted and is_newest:
            record.length = record.size
            space.store(record, now)
        else:
            space.retire(record, now)

    def _renewed(self, fill: _Fill, renewed: Renewed, now: float) -> None:
        head, record = fill.record, self.space.get(renewed.entry)
        is_wanted = self._is_listed(fill)
        self._withdraw(fill)
        self._end(fill, BROKEN)
        if is_wanted and record is not None and record in self.space.queues:
            head.head_size = renewed.head_size
            self.space.renew(record, head)
        else:
            self.space.retire(head, now)

    def _is_listed(self, fill: _Fill) -> bool:
        """Whether the fill can still become an entry."""
        demand = self._demands.get(fill.record.key)
        return demand is not None and fill in demand.fills

    def _withdraw(
        self,
        fill: _Fill,
        *,
        in_vain: bool = False,
        failed: bool = False,
        pass_for: float = 0.0,
    ) -> None:
        """Stop using the fill for waiting questions. The caller must then call `_serve`."""
        if not self._is_listed(fill):
            return
        demand = self._demands[fill.record.key]
        demand.fills.remove(fill)
        self.space.withdraw(fill.record)
        questions, demand.questions = demand.questions, []
        for question in questions:
            question.failures += in_vain and _is_for(fill.record, question.ask)
            if pass_for or question.failures >= TRIES:
                self._send(question.worker, Alone(question.ask.number, failed, pass_for))
            else:
                demand.questions.append(question)

    def _stop(self, fill: _Fill) -> None:
        self._withdraw(fill, in_vain=True)
        if not fill.stopped:
            fill.stopped = True
            self._send(fill.worker, Stop(fill.record.id))

    def _end(self, fill: _Fill, state: int) -> None:
        del self._fills[fill.record.id]
        self._tell_followers(fill, state)

    def _tell_followers(self, fill: _Fill, state: int) -> None:
        for worker in fill.followers:
            self._send(worker, Grew(fill.record.id, fill.record.size, state))

    def _shrink(self, now: float) -> None:
        record = self.space.shrink(now)
        if record is None:
            return
        fill = self._fills.get(record.id)
        if fill is not None:
            self._stop(fill)
            self._end(fill, BROKEN)
        self.space.evictions += 1
        self.space.discard(record)
        self._serve(record.key, now)

    # ---- after an upgrade

    def _handle_without_changes(self, worker: int, report: Report) -> None:
        """Handle a report after the hand-over. The old workers still get the known entries, and they finish the fills
        that clients are already reading.
        """
        if isinstance(report, Ask):
            record = self.space.stored.get(report.key, {}).get(report.variant)
            if record is not None and _is_for(record, report) and self.space.is_current(record):
                self._send(worker, _found(report, record, COMPLETE))
            else:
                self._send(worker, Alone(report.number))
            return
        fill = self._fills.get(report.id)
        if fill is None or isinstance(report, Drop):
            return
        if not isinstance(report, Wrote):
            self._end(fill, BROKEN)
            return
        fill.record.size = report.size
        if report.state != ARRIVING:
            self._end(fill, report.state)
            return
        self._tell_followers(fill, ARRIVING)
        if not fill.followers or report.size > self.largest:
            self._stop(fill)


def _is_for(record: Record, ask: Ask) -> bool:
    return record.vary == ask.vary and record.variant == ask.variant and record.version != ask.rejected


def _found(ask: Ask, record: Record, state: int) -> Found:
    return Found(
        number=ask.number,
        id=record.id,
        slot=record.slot,
        stamp=record.stamp,
        version=record.version,
        head_size=record.head_size,
        body_at=record.body_at,
        length=record.length,
        size=record.size,
        state=state,
    )
