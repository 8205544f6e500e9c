"""Reads a line of HAProxy: `option httplog`, `httpslog` or `tcplog`, after any prefix of syslog or the journal.

HAProxy logs the beginning of a request, and timers in milliseconds. A timer is -1 if its phase was not completed.
"""

import re
from datetime import timedelta
from typing import Final

from balancer import errors
from balancer.diagnosis.simulation.access_log import NOTHING
from balancer.diagnosis.simulation.proxy_logs.proxy_line import (
    CLF_DATE,
    MissingFieldError,
    ProxyLine,
    method_and_target,
    moment,
)

PRODUCT: Final = "HAProxy"
LOG_BACKENDS: Final = "write `option httplog`"
LOG_EXACT_TIMES: Final = LOG_BACKENDS
_NO_TIMERS: Final = (
    "it has no timers (%TR/%Tw/%Tc/%Tr/%Ta). Write this into `defaults` of haproxy.cfg, in place of any `log-format`:\n"
    "  option httplog"
)
_TCP: Final = "each TCP connection counts as one request, although its client may have decided how long it lasts"
_ASAP: Final = "because of `option logasap`, the times end at the head of the response"

_line = re.compile(
    rf":\d{{1,5}} \[(?P<date>{CLF_DATE}\.\d{{3}})\] \S+ (?P<pool>[^\s/]+)/(?P<server>\S+) "
    r"(?:(?P<http>(?:-?\d+/){4}\+?-?\d+) (?P<status>-?\d+) \+?\d+ \S+ \S+|(?P<tcp>(?:-?\d+/){2}\+?-?\d+) \+?\d+) "
    r'(?P<state>\S\S)\S* (?:\d+/){4}\+?(?P<retries>\d+) \d+/\d+(?:[^"]*"(?P<request>[^"]*))?'
).search
_other_format = re.compile(rf"Connect from \S+ to \S+ \(|:\d{{1,5}} \[{CLF_DATE}\.\d{{3}}\] \S+ \S+/\S+ ").search

# By the first two letters of the termination state: who ended the request, and in which phase.
_OUTCOMES: Final = {
    "SC": errors.CONNECT_FAILED,
    "sC": errors.CONNECT_TIMEOUT,
    "SH": errors.UPSTREAM_RESET,
    "sH": errors.FIRST_BYTE_TIMEOUT,
    "SD": errors.UPSTREAM_TRUNCATED,
    "sD": errors.BODY_IDLE_TIMEOUT,
    "sQ": errors.QUEUE_TIMEOUT,
    "CQ": errors.CLIENT_GONE_IN_QUEUE,
    "CC": errors.CLIENT_GONE,
    "CH": errors.CLIENT_GONE,
    "cH": errors.BODY_TIMEOUT,
}


def recognises(text: str) -> bool:
    return bool(_other_format(text))


def parse(text: str) -> ProxyLine:
    """Raises ValueError."""
    found = _line(text)
    if found is None:
        if _other_format(text):
            raise MissingFieldError(_NO_TIMERS)
        raise ValueError("it is not in the format of the other lines")
    timers = found["http"] or found["tcp"]
    numbers = [int(timer) for timer in timers.split("/")]
    receiving, queued, connecting, answering, active = numbers if found["http"] else (0, *numbers[:2], -1, numbers[2])
    # Before version 1.7, the first timer includes the idle time of the connection. So a request begins after it.
    total = max(active - max(receiving, 0), 0)
    retries, state = int(found["retries"]), found["state"]
    connecting = max(connecting, 0)  # includes the earlier attempts
    outcome = _OUTCOMES.get(state, errors.COMPLETED)
    if found["tcp"] and state[1] == "D":  # TCP connections often end with a reset or a timeout
        outcome = errors.COMPLETED
    backend = NOTHING if found["server"].startswith("<") or state[1] == "Q" else found["server"]
    if backend == NOTHING and state == "SC":
        outcome = errors.POOL_DOWN
    method, target = method_and_target(found["request"] or "")
    return ProxyLine(
        time=moment(found["date"])[0] + timedelta(milliseconds=active),
        pool=found["pool"],
        backend=backend,
        status=max(int(found["status"]), 0) if found["http"] else 200 if outcome is errors.COMPLETED else 0,
        reason=outcome.reason,
        total_ms=total,
        first_byte_ms=None if answering < 0 else answering + (0 if retries else connecting),
        backend_ms=max(total - max(queued, 0) - (connecting if retries else 0), 0),
        attempts=retries + 1,
        client=text[: found.start()].rpartition(" ")[2],
        method=method,
        target=target,
        assumed=(_TCP,) * bool(found["tcp"]) + (_ASAP,) * ("+" in timers),
    )
