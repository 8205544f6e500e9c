"""Keeps the recent requests that failed, were repeated or were slow, and answers the admin API's questions about them.

Invariant: when there are too many requests, the oldest requests of the most frequent kinds are dropped. So a flood of
404 or of long polls does not push out a 502. Requests are of the same kind if they have the same route, status, ending,
and reason for being kept. Refused heads and connections have room of their own, and only a share of a list.
"""

import heapq
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice, zip_longest
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from balancer.errors import COMPLETED, OUTCOMES
from balancer.telemetry.failures import REFUSALS
from balancer.telemetry.request_record import SLOW, AttemptRecord, RequestRecord

REQUESTS_MAX = 10_000  # enough for hours of occasional failures; a search through all of them stays short
_AFTER_TRIMMING = REQUESTS_MAX * 9 // 10  # trimming examines all kinds of requests, so make it rare
REFUSALS_MAX = 200  # for each reason; enough to see which clients are affected
_REFUSED_SHARE = 0.25  # of a list that other requests could fill
_LATEST = 20  # this many requests of one kind usually include all backends that fail in this way


class RequestList(msgspec.Struct, frozen=True):
    """The answer of `/api/v1/requests`.

    `requests` is sorted newest first. `total` is the number of requests before the limit was applied. `meanings`
    explains each `reason`. `not_asked` has the balancers whose requests are missing, each with the cause.
    """

    requests: list[RequestRecord]
    total: int
    meanings: dict[str, str]
    not_asked: dict[str, str] = {}

    @property
    def gaps(self) -> list[str]:
        return [f"balancer {name} was not asked: {cause}" for name, cause in self.not_asked.items()]


class KeptRequests:
    def __init__(self) -> None:
        self._by_kind: defaultdict[tuple[str, int, str, str], deque[RequestRecord]] = defaultdict(deque)
        self._refusals: defaultdict[str, deque[RequestRecord]] = defaultdict(deque)  # by reason
        self._count = 0  # without the refusals
        self._left_out = 0  # the number of requests that workers have skipped, or that were removed here

    def __iter__(self) -> Iterator[RequestRecord]:
        return chain(*self._by_kind.values(), *self._refusals.values())

    def add(self, records: Iterable[RequestRecord], skipped: int = 0) -> None:
        """Keep the records that are marked for `balancer why`. `skipped` is the number of such requests without a
        record.
        """
        self._left_out += skipped
        for record in records:
            if record.kept_as and record.reason in REFUSALS:
                self._add_refusal(record)
            elif record.kept_as:
                self._by_kind[record.route, record.status, record.reason, record.kept_as].append(record)
                self._count += 1
        if self._count > REQUESTS_MAX:
            self._trim()

    def _add_refusal(self, record: RequestRecord) -> None:
        records = self._refusals[record.reason]
        records.append(record)
        if len(records) > REFUSALS_MAX:
            records.popleft()
            self._left_out += 1

    def refusals(self, listener: str, reason: str, since: float) -> list[RequestRecord]:
        """Return the kept refusals after the Unix time `since`, the newest last."""
        records = self._refusals.get(reason, ())
        return [each for each in records if each.listener == listener and each.time.timestamp() >= since]

    def _trim(self) -> None:
        """Repeatedly remove the oldest request of the most frequent kind.

        If kinds are equally frequent, use the older kind.
        """
        largest = [(-len(records), records[0].time, kind) for kind, records in self._by_kind.items()]
        heapq.heapify(largest)
        while self._count > _AFTER_TRIMMING:
            _, _, kind = heapq.heappop(largest)
            records = self._by_kind[kind]
            records.popleft()
            self._count -= 1
            self._left_out += 1
            if records:
                heapq.heappush(largest, (-len(records), records[0].time, kind))
            else:
                del self._by_kind[kind]

    def newest(self, limit: int, request_id: str = "", client: str = "") -> RequestList:
        """Return the newest requests, or only those with this id or trace id, or of this client. O(requests)."""
        with_id = (each for each in self if not request_id or _has_id(each, request_id))
        found = [each for each in with_id if not client or each.client == client]
        shown = _newest_first(_choose(found, limit))
        reasons = {each.reason for each in shown} | {attempt.reason for each in shown for attempt in each.attempts}
        known = [OUTCOMES[reason] for reason in sorted(reasons) if reason in OUTCOMES]  # another version may have more
        meanings = {each.reason: each.meaning for each in known}
        if any(each.status >= 400 and each.reason == COMPLETED.reason for each in shown):
            meanings[COMPLETED.reason] = f"The response was not broken off. {COMPLETED.remedy}"
        return RequestList(shown, len(found), meanings)

    def counts(self, since: float) -> Iterator[tuple[RequestRecord, int]]:
        """Yield the newest request of each kind, and about how many of this kind began after the Unix time `since`."""
        for records in list(self._by_kind.values()):
            if count := len(records) - bisect_left(records, since, key=lambda each: each.time.timestamp()):
                yield records[-1], count

    def latest(self) -> list[RequestRecord]:
        """Return the newest requests of each kind."""
        return [each for kind in self._by_kind.values() for each in islice(reversed(kind), _LATEST)]

    def latest_attempts(self) -> list[AttemptRecord]:
        """Return the attempts of the newest requests of each kind, the oldest first."""
        return [attempt for each in sorted(self.latest(), key=attrgetter("time")) for attempt in each.attempts]

    def why_unknown(self) -> str:
        """Return a text for a user who has asked for a request that is not kept."""
        times = [each.time for each in self]
        text = (
            "no kept request has this id. The balancer keeps only requests that failed, were repeated, or took "
            f"at least {SLOW:g} s, and only after their end. It has {len(times):,} now"
        )
        if times:
            text += f", the oldest from {min(times):%Y-%m-%d %H:%M:%S} UTC"
        if self._left_out:
            text += f", and had no room for {self._left_out:,} others"
        return f"{text}. The access log can have all requests"


def merged(lists: Mapping[str, RequestList], limit: int) -> RequestList:
    """`lists` are those of several balancers, by name."""
    records = [replace(each, balancer=name) for name, found in lists.items() for each in found.requests]
    meanings = {reason: text for found in lists.values() for reason, text in found.meanings.items()}
    return RequestList(_newest_first(_choose(records, limit)), sum(found.total for found in lists.values()), meanings)


def _newest_first(records: list[RequestRecord]) -> list[RequestRecord]:
    return sorted(records, key=attrgetter("time"), reverse=True)


def _choose(records: list[RequestRecord], limit: int) -> list[RequestRecord]:
    """Return the newest records. The reasons of refusals take turns, so a frequent one hides no other."""
    others = []
    by_reason = defaultdict(list)
    for record in _newest_first(records):
        if record.reason in REFUSALS:
            by_reason[record.reason].append(record)
        else:
            others.append(record)
    in_turns = filter(None, chain.from_iterable(zip_longest(*by_reason.values())))
    room = max(limit - len(others), int(limit * _REFUSED_SHARE))
    refusals = list(islice(in_turns, room))
    return others[: limit - len(refusals)] + refusals


def _has_id(record: RequestRecord, wanted: str) -> bool:
    return record.id == wanted or (record.trace is not None and record.trace.trace_id == wanted)
