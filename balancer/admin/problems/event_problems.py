"""Finds the problems that are visible only in logged events, such as a crashed worker or a failed upgrade.

Invariant: every such problem ends. A problem expires when its event has not repeated for some time. Another event may
clear the problem earlier.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from signal import Signals

import msgspec

from balancer.admin.history import HOUR
from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Kind, Problem
from balancer.admin.status import time_text
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents, Value
from balancer.transport.scheduling.containment import contained

EACH_MAX = 10  # the maximum number of problems per row of the table; more would only repeat the same cause
REPEATED = 75.0  # a problem's duration in seconds, if its event is logged once a minute while the cause lasts
SHORT = 45.0  # a problem's duration, if its event is logged at least every 20 s while the cause lasts
PAST = 120.0  # a problem's duration, if the failure has ended but may happen again
LONG = 600.0  # a problem's duration, if its event is logged only once and its end is not logged
OFTEN = 3  # events within LONG
HANG_RATIO = 1.5  # a silence counts as a hang only if it is this many times as long as the pool's slowest answer

type _Fields = Mapping[str, Value]
type _LongestAnswer = Callable[[str], float]


class _Row(msgspec.Struct, frozen=True):
    """A kind of event that is shown as a problem for `lasts` seconds.

    The function `text` gets the fields of the latest event. An empty text means that this event is not a problem. `by`
    lists the fields that identify the problem: events with equal values in these fields belong to the same problem. An
    event `ended_by` with the same values ends the problem.
    """

    event: str
    kind: Kind
    lasts: float
    text: Callable[[_Fields], str] | str
    by: tuple[str, ...] = ()
    ended_by: str = ""
    remedy: str = ""
    at_least: int = 1  # events, with those that were not logged


def _worker_ended(fields: _Fields) -> str:
    if fields["asked"]:
        return ""
    names: dict[Value, str] = {each.value: each.name for each in Signals}
    number = fields["signal"]
    how = f"signal {names.get(number, number)}" if number else f"exit code {fields['code']}"
    return f"worker {fields['worker']} crashed or was killed ({how}), and its connections were lost"


def _backend_hangs(fields: _Fields) -> str:
    return f"it hangs, unless it serves long polls: it has answered nothing for {_silent_seconds(fields):,.0f} s"


def _backend_rests(fields: _Fields) -> str:
    duration_ms = fields["duration_ms"]
    rest = f"a rest of {duration_ms / 1000:,g} s" if isinstance(duration_ms, int) else "a rest"
    return f"it answered {fields['status']} with Retry-After, and was given {rest}"


def _traces_lost(fields: _Fields) -> str:
    """Return the text of the problem if traces were lost because of the collector, and otherwise ""."""
    causes: dict[Value, str] = {"queue_full": "is away or too slow", "refused": "refused them"}
    cause = causes.get(fields["reason"])
    return f"{fields['count']:,} traces were lost, because the collector {cause}" if cause else ""


_NOT_SAVED = (
    (events.NAMES_NOT_SAVED, "the addresses of host names"),
    (events.REGISTRATIONS_NOT_SAVED, "registered backends"),
    (events.CONTAINERS_NOT_SAVED, "the known containers"),
    (events.PROVIDERS_NOT_SAVED, "the keys of providers"),
    (events.SESSION_SECRET_NOT_SAVED, "the secret of sticky sessions"),
)
_NOT_BUFFERED = (
    (events.UPLOAD_NOT_STORED, "uploads of unknown length get 503, because they"),
    (events.UPLOAD_NOT_BUFFERED, "uploads"),
    (events.RESPONSE_NOT_STORED, "responses for slow clients"),
)
_BUFFER_REMEDY = "Give `TMPDIR` a writable directory with room. If `buffer_space` is full, raise it."
_ROWS = (
    _Row(
        events.CLIENT_FLOODS,
        kinds.CLIENT_FLOODS,
        SHORT,
        "client {client} floods it: one worker gets {per_second:,.0f} requests per second from this client, which is "
        "{share:.0%} of its requests",
        by=("listener", "client"),
    ),
    _Row(
        events.FLOOD_STOPPED,
        kinds.RATE_LIMITED,
        REPEATED,
        "client {client} floods it over HTTP/2 or HTTP/3, so its connections are closed: {detail}",
        by=("listener", "client"),
        remedy="Block the client with `deny` of the listener, or in the firewall.",
    ),
    _Row(
        events.BACKEND_HANGS,
        kinds.BACKEND_HANGS,
        LONG,  # only waiting requests repeat the event, and a silent backend gets few
        _backend_hangs,
        by=("pool", "backend", "address"),
        ended_by=events.HANG_ENDED,
    ),
    _Row(
        events.PROTECTIONS_SUSPENDED,
        kinds.POOL_SLOW,
        SHORT,
        "its working backends were overloaded, so failing, slow and starting backends got their whole share: "
        "{backends}",
        by=("pool",),
        remedy="Give the backends `max_connections`, or add backends. Repair those that also fail without load.",
    ),
    _Row(
        events.BACKEND_RESTS,
        kinds.BACKEND_RESTS,
        HOUR,  # the longest possible backoff; `_of_row` ends the problem earlier
        _backend_rests,
        by=("pool", "backend"),
    ),
    _Row(
        events.WORKER_KILLED,
        kinds.WORKER_FAILED,
        PAST,
        "worker {worker} hung for {silence_ms:,} ms, so the balancer killed it",
        remedy="The balancer replaces the worker. Check whether the machine swaps or lacks CPU time.",
    ),
    _Row(events.WORKER_FAILED, kinds.WORKER_FAILED, PAST, "worker {worker} failed: {error}"),
    _Row(events.WORKER_ENDED, kinds.WORKER_FAILED, PAST, _worker_ended, by=("asked",)),
    _Row(
        events.UPGRADE_FAILED,
        kinds.UPGRADE_FAILED,
        HOUR,
        "the upgrade failed, and the previous version still runs: {error}",
    ),
    _Row(
        events.REDIRECT_LOOP,
        kinds.REDIRECT_LOOP,
        SHORT,
        "its backends redirect requests to their own URL, so browsers never get the page: status {status} for {url}",
        by=("pool",),
    ),
    _Row(events.FILE_NOT_SENT, kinds.FILE_NOT_SENT, REPEATED, "{path} was not sent: {detail}"),
    _Row(
        events.REGISTRATION_REFUSED,
        kinds.BACKENDS_LEFT_OUT,
        LONG,
        "the registration {key} has an invalid value: {problem}",
        by=("pool",),
        remedy="Correct the value in the program that registers the backend.",
    ),
    _Row(
        events.REGISTRATION_LEFT_OUT,
        kinds.BACKENDS_LEFT_OUT,
        LONG,
        "some registered backends are not used, because {reason}",
        by=("pool",),
        remedy="Remove or rename these backends. The log names them.",
    ),
    _Row(
        events.LOOK_UPS_FAIL,
        kinds.LOOK_UPS_FAIL,
        HOUR,
        "lookups of host names fail, so backends keep their old addresses: {host}: {error}",
        ended_by=events.LOOK_UPS_WORK,
    ),
    _Row(
        events.ACCESS_LOG_REOPEN_FAILED,
        kinds.NOT_SAVED,
        HOUR,
        "the access log {path} cannot be opened again, so its old file stays in use: {error}",
        by=("path",),
        ended_by=events.ACCESS_LOG_REOPENED,
    ),
    *(
        _Row(event, kinds.NOT_SAVED, REPEATED, what + " cannot be stored in {folder}: {error}", remedy=_BUFFER_REMEDY)
        for event, what in _NOT_BUFFERED
    ),
    _Row(
        events.UPLOAD_DELAYED,
        kinds.UPLOADS_DELAYED,
        LONG,
        "request bodies of unknown length often wait 5 s for their end, and are then streamed",
        by=("pool",),
        at_least=OFTEN,
    ),
    _Row(events.CERTIFICATE_NOT_SAVED, kinds.NOT_SAVED, LONG, "the certificate {file} cannot be saved: {error}"),
    *(
        _Row(event, kinds.NOT_SAVED, LONG, what + " cannot be saved in {path} for the next start: {error}")
        for event, what in _NOT_SAVED
    ),
    _Row(
        events.TRACE_EXPORT_FAILED,
        kinds.TRACES_LOST,
        LONG,
        "the collector {collector} does not accept traces: {error}",
        ended_by=events.TRACE_EXPORT_RECOVERED,
    ),
    _Row(events.TRACES_LOST, kinds.TRACES_LOST, REPEATED, _traces_lost, by=("reason",)),
    _Row(
        events.SUPERVISOR_REPLACED,
        kinds.DAEMON_CRASHED,
        LONG,
        "the supervisor was replaced, because {cause}; this is replacement {number} since the start",
    ),
    _Row(events.DAEMON_RECOVERED, kinds.DAEMON_CRASHED, LONG, "it has started after a crash, a kill or a power loss"),
    _Row(events.TASK_FAILED, kinds.TASK_FAILED, LONG, "an internal error ({error}) interrupted: {task}", by=("task",)),
    _Row(
        events.REQUEST_FAILED,
        kinds.INTERNAL_ERROR,
        REPEATED,
        "an internal error ended the request {request_id}",
    ),
)


def event_problems(recent: RecentEvents, started: float, now: float, longest: _LongestAnswer) -> list[Problem]:
    """Return the problems in the events since `started`. Earlier events are ignored, because their problems ended with
    the previous supervisor.

    `started` and `now` are Unix times. `longest(pool)` returns the duration in seconds of the slowest recent successful
    answer in a pool. O(rows * recent_events.EACH_MAX).
    """
    found: list[Problem] = []
    for row in _ROWS:
        with contained("problems"):
            found += _of_row(row, recent, started, now, longest)
    return found


def _of_row(row: _Row, recent: RecentEvents, started: float, now: float, longest: _LongestAnswer) -> Iterator[Problem]:
    groups: dict[tuple[str, ...], list[LoggedEvent]] = defaultdict(list)
    for each in recent.since(max(started, now - row.lasts), row.event, row.ended_by):
        if each.event == events.BACKEND_RESTS and _is_past_backoff(each, now):
            continue
        key = tuple(str(each.fields.get(name)) for name in row.by)
        if each.event == row.event:
            groups[key].append(each)
        else:
            groups.pop(key, None)
    for logged in list(groups.values())[-EACH_MAX:]:
        if row.at_least > 1 and sum(map(_cases, logged)) < row.at_least:
            continue
        fields = logged[-1].fields
        began = logged[0].time
        if row.event == events.BACKEND_HANGS:
            if _is_usual_silence(fields, longest):
                continue
            began = min(each.time - _silent_seconds(each.fields) for each in logged)
            fields = {**fields, "silent_ms": round((now - began) * 1000)}
        text = row.text.format_map(fields) if isinstance(row.text, str) else row.text(fields)
        if text and row.lasts == PAST and len(logged) > 1:
            text += f"; {len(logged)} such cases in the last {PAST / 60:g} minutes"
        if text:
            listener, pool, backend = (_name(fields.get(name)) for name in ("listener", "pool", "backend"))
            since = time_text(began)
            reason = "" if pool else row.event
            yield row.kind.problem(
                text, remedy=row.remedy, since=since, listener=listener, pool=pool, backend=backend, reason=reason
            )


def _cases(event: LoggedEvent) -> int:
    return event.count + int(str(event.fields["unlogged"]))


def _is_usual_silence(fields: _Fields, longest: _LongestAnswer) -> bool:
    """Whether such a long silence is normal for this pool, for example because of long polls."""
    return _silent_seconds(fields) <= HANG_RATIO * longest(str(fields["pool"]))


def _silent_seconds(fields: _Fields) -> float:
    return float(str(fields["silent_ms"])) / 1000


def _is_past_backoff(event: LoggedEvent, now: float) -> bool:
    """Whether a backend's backoff ended more than SHORT seconds ago.

    The problem is shown for this extra time. Otherwise, operators would seldom see short backoffs, even if they repeat.
    """
    duration_ms = event.fields["duration_ms"]
    return isinstance(duration_ms, int) and event.time + duration_ms / 1000 + SHORT < now


def _name(value: Value) -> str | None:
    return value if isinstance(value, str) else None
