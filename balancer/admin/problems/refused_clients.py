"""Finds the listeners and rate limits that refused many clients in the last minute.

Scanners cause some refusals at every address on the internet. So refusals are a problem only above a minimum count and
a minimum share of the traffic. One scanner can reach both with invalid heads or handshakes, so these also need several
clients. `statuses` shows them from the first one on.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from balancer import errors
from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems.kinds import CLIENTS_REFUSED, RATE_LIMITED, Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.failures import REFUSALS
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.recent_events import RecentEvents
from balancer.telemetry.request_record import RequestRecord

LOGGED_WITHIN = 75.0  # seconds; the counts cover this time, and workers log each reason once a minute
CLIENTS_SHOWN = 3
_UNTRUSTED = (
    "If {client} is your proxy or CDN, add it to `trusted_proxies` of the listener, and run `balancer reload`. Each "
    "client behind it then has its own limit. Trust only addresses that you know: any client can send this field."
)


class _Level(NamedTuple):
    """A threshold. Refusals with the same reason are a problem if they reach both this count and this share of the
    listener's traffic, and come from this many addresses.
    """

    least: int
    share: float
    clients: int = 0


_SCANNERS = _Level(100, 0.5)  # for refusals caused by scanners; a quiet scanner sends at most one request a second
_USERS = _Level(20, 0.05)  # for refusals that almost always affect real clients
_INVALID = _SCANNERS._replace(clients=5)
_OVERSIZED = _USERS._replace(clients=5)
_LOGINS = _Level(100, 0.9)  # many clients first try each request without a login, so 50 % refusals are normal

_LEVELS = {
    errors.NO_ROUTE.reason: _SCANNERS,
    errors.METHOD_NOT_ROUTED.reason: _SCANNERS,
    errors.CLIENT_DENIED.reason: _SCANNERS,
    errors.LOGIN_REQUIRED.reason: _LOGINS,
    errors.AUTH_REFUSED.reason: _LOGINS,
    errors.TOKEN_REQUIRED.reason: _LOGINS,
    errors.TOKEN_INVALID.reason: _LOGINS,
    errors.USER_DENIED.reason: _LOGINS,
    errors.BAD_REQUEST.reason: _INVALID,
    errors.HEAD_TIMEOUT.reason: _INVALID,
    errors.BODY_TIMEOUT.reason: _USERS,
    errors.BODY_TOO_LARGE.reason: _USERS,
    errors.HEAD_TOO_LARGE.reason: _OVERSIZED,
    errors.URI_TOO_LONG.reason: _OVERSIZED,
    errors.CLIENT_CONNECTIONS.reason: _USERS,
    errors.TLS_REFUSED_BY_CLIENT.reason: _USERS,
    errors.TLS_CERTIFICATE_REFUSED.reason: _USERS,
    errors.TLS_CERTIFICATE_MISSING.reason: _INVALID,
    errors.TLS_NO_SHARED_VERSION.reason: _INVALID,
    errors.TLS_NO_SHARED_CIPHER.reason: _INVALID,
    errors.TLS_HANDSHAKE_BROKEN.reason: _INVALID,
    errors.TLS_HANDSHAKE_TIMEOUT.reason: _INVALID,
    errors.TLS_NOT_SPOKEN.reason: _INVALID,
    errors.PROXY_HEADER_INVALID.reason: _USERS,
    errors.PROXY_HEADER_TIMEOUT.reason: _USERS,
}
_PER_TURN = 500  # after this many metric series (about 4 ms), other tasks can run
_EXAMPLES = (events.HANDSHAKE_FAILED, events.PROXY_HEADER_REFUSED, events.REQUEST_REFUSED)


class RefusedClients:
    """The refusals of the last minute. The caller must keep `counts` and `requests` up to date."""

    def __init__(self, counted: Aggregate, now: float, requests: LastMinute, kept: KeptRequests) -> None:
        self._kept = kept
        self._requests = requests
        self.ended = LastMinute(counted, now, metrics.TERMINATIONS)
        self._limited = LastMinute(counted, now, metrics.RATE_LIMITED)
        self.counts = (self.ended, self._limited)

    async def problems(self, recent: RecentEvents, now: float) -> list[Problem]:
        """Return the problems. Example clients are taken from `recent`. `now` is in Unix time."""
        return [*self._of_rate_limits(recent, now), *await self._of_listeners(recent, now)]

    def statuses(self, now: float) -> list[RefusalStatus]:
        """Return the refused heads and connections, the most frequent first. `now` is in Unix time."""
        statuses = []
        for (listener, _, _, reason), cells in self.ended.each():
            if reason not in REFUSALS or not cells or not round(cells[0]):
                continue
            outcome = errors.OUTCOMES[reason]
            records = self._kept.refusals(listener, reason, now - LOGGED_WITHIN)
            status = RefusalStatus(
                listener=listener,
                reason=reason,
                count=round(cells[0]),
                cause=outcome.cause,
                remedy=outcome.remedy,
                example=_describe(records[-1]) if records else "",
            )
            statuses.append(status)
        return sorted(statuses, key=lambda each: -each.count)

    async def _of_listeners(self, recent: RecentEvents, now: float) -> list[Problem]:
        many = [
            (round(cells[0]), listener, reason)
            for (listener, _, _, reason), cells in self.ended.each()
            if cells and reason in _LEVELS and cells[0] >= _LEVELS[reason].least
        ]
        if not many:
            return []
        requests = Counter[str]()
        for place, ((listener, _, _), cells) in enumerate(self._requests.each(), start=1):
            requests[listener] += round(sum(cells))
            if place % _PER_TURN == 0:
                await asyncio.sleep(0)
        found = []
        logged = [each.fields for each in recent.since(now - LOGGED_WITHIN, *_EXAMPLES)]
        examples = {(each["listener"], each["reason"]): f"client {each['client']}: {each['detail']}" for each in logged}
        for count, listener, reason in sorted(many, reverse=True):
            refusal = errors.OUTCOMES[reason]
            if reason.startswith(("tls_", "proxy_header_")):  # these refusals happen before the client sends a request
                total = requests[listener] + count
                text = f"{count:,} {'TLS handshakes' if reason.startswith('tls_') else 'connections'} failed"
            else:
                total = max(requests[listener], count)
                text = f"{count:,} of {total:,} requests were refused"
            clients = {each.client for each in self._kept.refusals(listener, reason, now - LOGGED_WITHIN)}
            if count >= total * _LEVELS[reason].share and len(clients) >= _LEVELS[reason].clients:
                example = examples.get((listener, reason))
                problem = CLIENTS_REFUSED.problem(
                    f"{text} in the last minute, because {refusal.cause}: {reason}",
                    remedy=refusal.remedy,
                    details=(f"for example {example}",) if example else (),
                    listener=listener,
                    reason=reason,
                )
                found.append(problem)
        return found

    def _of_rate_limits(self, recent: RecentEvents, now: float) -> Iterator[Problem]:
        for (limit, result), cells in self._limited.each():
            if result != "refused" or not cells or cells[0] < _USERS.least:
                continue
            logged = [each.fields for each in recent.since(now - LOGGED_WITHIN, events.RATE_LIMIT_EXCEEDED)]
            logged = [each for each in logged if each["rate_limit"] == limit]
            clients = [client for client, _ in Counter(str(each["client"]) for each in logged).most_common()]
            text = f"the rate limit {limit} refused {cells[0]:,.0f} requests in the last minute"
            proxy = next((each["client"] for each in reversed(logged) if each.get("proxied")), None)
            remedy = ""
            if proxy is not None:
                text += f", and counts all clients behind {proxy} as one: its requests have X-Forwarded-For or the like"
                remedy = _UNTRUSTED.format(client=proxy)
            elif cells[0] < _SCANNERS.least:
                continue
            elif len(clients) == 1:
                text = f"client {clients[0]} floods it: {text}"
            elif clients:
                text = f"{text}, of clients such as {', '.join(clients[:CLIENTS_SHOWN])}"
            listener = str(logged[-1]["listener"]) if logged else None
            yield RATE_LIMITED.problem(text, remedy=remedy, listener=listener, reason=errors.RATE_LIMITED.reason)


def _describe(record: RequestRecord) -> str:
    request = f"{record.method} {record.path}".strip() or "a connection"
    text = f"{request} from {record.client}"
    return f"{text}: {record.refusal}" if record.refusal else text
