"""The events that this process has logged lately, for the admin API. The configured log level does not filter them.

Workers pass their events on to the supervisor, so the supervisor has the events of the whole balancer.

Invariant: each kind of event has its own limit. So a thousand ejections do not push out the reload that caused them.
Within a kind, the subject with the most events loses its oldest one. So the trials of one dead backend do not push out
the ejection of another.
"""

import threading
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter

import msgspec

# The number of events that are kept per kind; a person reads fewer, and 100 kinds take at most about 10 MB.
EACH_MAX = 200
TEXT_MAX = 300  # characters kept per field; the log has the whole text
ITEMS_MAX = 10  # items kept per list field
# An event is a repeat if the same one was logged within this many seconds. This is twice the default of `max_ejection`.
REPEAT_WITHIN = 600.0
_SHOWN_FOR = 3600.0  # the admin API shows no older event

type Value = str | int | float | bool | list[str] | None

# These fields name what an event is about. Other fields, such as the number of a worker or a client, vary in repeats.
_SUBJECT_FIELDS = (
    *("listener", "pool", "backend", "address", "host", "file", "path", "rate_limit", "container", "key"),
    *("peer", "node", "part", "duty", "task", "reason"),
)
type Subject = tuple[str, ...]


class LoggedEvent(msgspec.Struct, frozen=True, array_like=True):
    """One event. `time` is in Unix time, and `event` is a name in `telemetry.events`.

    It can be the latest of `count` repeats, the first of which was logged at `first_time`.
    """

    time: float
    level: str
    event: str
    fields: dict[str, Value]
    count: int = 1
    first_time: float | None = None

    @property
    def began(self) -> float:
        return self.time if self.first_time is None else self.first_time

    def subject(self) -> Subject:
        """Return what the event is about. The level separates a crash of a worker from its planned end."""
        return (self.level, *(str(self.fields[name]) for name in _SUBJECT_FIELDS if name in self.fields))

    def merged(self, other: LoggedEvent) -> LoggedEvent:
        """Return the later of two repeats, with the count and the first time of both."""
        later = self if self.time > other.time else other
        return msgspec.structs.replace(later, count=self.count + other.count, first_time=min(self.began, other.began))


class _Kind:
    """At most EACH_MAX events of one kind, by subject. Adding one takes O(subjects) if the limit is reached."""

    def __init__(self) -> None:
        self._by_subject: dict[Subject, deque[LoggedEvent]] = {}  # in the order of their last events
        self._size = 0

    def __iter__(self) -> Iterator[LoggedEvent]:
        return chain.from_iterable(self._by_subject.values())

    def add(self, logged: LoggedEvent) -> None:
        subject = logged.subject()
        repeats = self._by_subject[subject] = self._by_subject.pop(subject, deque())
        repeats.append(logged)
        self._size += 1
        if self._size > EACH_MAX:
            self._evict(logged.time)

    def _evict(self, now: float) -> None:
        subject, stalest = next(iter(self._by_subject.items()))
        busiest = max(self._by_subject.values(), key=len)
        if len(busiest) == 1 or stalest[-1].time < now - _SHOWN_FOR:
            self._size -= len(self._by_subject.pop(subject))
            return
        oldest = busiest.popleft()
        self._size -= 1
        if busiest[0].began - oldest.time <= REPEAT_WITHIN:
            busiest[0] = oldest.merged(busiest[0])


class RecentEvents:
    """The newest events of each kind. Any thread may use it."""

    def __init__(self) -> None:
        self._by_kind: defaultdict[str, _Kind] = defaultdict(_Kind)
        self._lock = threading.RLock()  # reentrant, because a finalizer may log during any allocation

    def add(self, logged: Iterable[LoggedEvent]) -> None:
        with self._lock:
            for each in logged:
                self._by_kind[each.event].add(each)

    def since(self, time: float, *kinds: str) -> list[LoggedEvent]:
        """Return the events after `time`, the oldest first. Without `kinds`, return events of all kinds."""
        with self._lock:
            chosen = [list(self._by_kind.get(kind, ())) for kind in kinds or list(self._by_kind)]
        return sorted((each for one in chosen for each in one if each.time > time), key=attrgetter("time"))

    def take(self) -> list[LoggedEvent]:
        """Return all events, the oldest first, and forget them."""
        with self._lock:
            taken, self._by_kind = self._by_kind, defaultdict(_Kind)
        return sorted(chain.from_iterable(taken.values()), key=attrgetter("time"))


RECENT = RecentEvents()
"""The events of this process. `telemetry.logs` adds them."""


def newest_of_each_kind(logged: Sequence[LoggedEvent], limit: int) -> list[LoggedEvent]:
    """Return at most `limit` events, in their original order.

    Drop the oldest events of the most frequent kinds first.
    """
    later: Counter[str] = Counter()
    ranks = []
    for place in reversed(range(len(logged))):
        later[logged[place].event] += 1
        ranks.append((later[logged[place].event], -place))
    return [logged[place] for place in sorted(-place for _, place in sorted(ranks)[:limit])]


def short_fields(fields: Mapping[str, object]) -> dict[str, Value]:
    """Return the fields of an event in a form that is small and can be written as JSON.

    The query and the parameters are removed from a `target`, because the admin API has more readers than the log.
    """
    short = {name: _short(value) for name, value in fields.items()}
    if isinstance(target := short.get("target"), str):
        short["target"] = target.partition("?")[0].partition(";")[0]
    return short


def _short(value: object) -> Value:
    if value is None or isinstance(value, bool | float) or (isinstance(value, int) and abs(value) < 2**53):
        return value
    if isinstance(value, list | tuple):
        more = [f"and {len(value) - ITEMS_MAX:,} more"] if len(value) > ITEMS_MAX else []
        return [_text(each) for each in value[:ITEMS_MAX]] + more
    if isinstance(value, dict):
        return _text(",".join(f"{name}:{msgspec.json.encode(_short(each)).decode()}" for name, each in value.items()))
    return _text(value)


def _text(value: object) -> str:
    text = str(value)
    # File names may contain bytes that are not UTF-8.
    return text[:TEXT_MAX].encode(errors="backslashreplace").decode() + ("..." if len(text) > TEXT_MAX else "")
