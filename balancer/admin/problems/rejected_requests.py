"""Finds the pools and login services that answer nearly all requests with a 4xx that points to a wrong setting.

Metrics count only classes of statuses, so the exact statuses come from the requests that `balancer why` keeps.
Clients cause 403, 404 and 429 also in a working site. So these are a problem only if the pool has never served a
request. Scanners alone cause nothing but 404, so this status also needs a missing home page.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator

from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems.causes import STATUS
from balancer.admin.problems.kinds import LOGIN_BROKEN, POOL_ONLY_REFUSES, POOL_REJECTS, Problem
from balancer.errors import AUTH_REFUSED, COMPLETED
from balancer.telemetry.last_minute import LastMinute
from balancer.telemetry.metrics import CODES

WITHIN = 75.0  # seconds; the counts of the last minute cover at most this time
SHARE = 0.9  # of all requests
POOL_MIN = 20  # fewer requests with 400 may come from one scanner
LOGIN_MIN = 5  # clients cannot make a login service send such statuses, so a few are enough
_MISDIRECTED = (400, 421, 426)  # what servers answer to plain HTTP at a TLS port, or to an unknown host
_REFUSING = (403, 404, 429)  # what servers answer to a wrong host or path, or to an unknown proxy
_OF_LOGINS = (401, 403, 407, 429)
_CLIENT_ERROR = CODES.index("4xx")
_SERVED = slice(CODES.index("1xx"), _CLIENT_ERROR)
_PER_TURN = 500  # after this many metric series (about 4 ms), other tasks can run


class _Answers:
    """The requests of a pool or route, those with 4xx, and a sample of these by status."""

    def __init__(self) -> None:
        self.requests = self.rejected = 0
        self.sample = Counter[int]()
        self.has_served = False  # at any time since the start
        self.lacks_home_page = False

    def only_status(self) -> int:
        """Return the status of a large sample that has only one of _REFUSING, and otherwise 0."""
        [(status, count), *others] = self.sample.most_common()
        if status == 404 and not self.lacks_home_page:
            return 0
        return status if status in _REFUSING and count >= POOL_MIN and not others else 0

    def mostly(self, is_wrong: Callable[[int], bool], least: int) -> int:
        """Return the most frequent wrong status if nearly all requests got a wrong one, and otherwise 0."""
        wrong = Counter({status: count for status, count in self.sample.items() if is_wrong(status)})
        if not wrong or self.rejected * wrong.total() / self.sample.total() < max(least, SHARE * self.requests):
            return 0
        return wrong.most_common(1)[0][0]


async def rejected_requests(requests: LastMinute, kept: KeptRequests, now: float) -> list[Problem]:
    """Return the problems of the last minute. `requests` has the counts of `metrics.REQUESTS`. `now` is Unix time."""
    pools: dict[str, _Answers] = defaultdict(_Answers)
    logins: dict[str, _Answers] = defaultdict(_Answers)  # by route
    for place, (record, count) in enumerate(kept.counts(now - WITHIN), start=1):
        if 400 <= record.status < 500 and record.reason == AUTH_REFUSED.reason:
            logins[record.route].sample[record.status] += count
        elif 400 <= record.status < 500 and record.pool:
            pools[record.pool].sample[record.status if record.reason == COMPLETED.reason else 0] += count
        if place % _PER_TURN == 0:
            await asyncio.sleep(0)
    for pool in {each.pool for each in kept if each.status == 404 and each.path == "/"} & pools.keys():
        pools[pool].lacks_home_page = True
    is_suspect = (each.only_status() or not each.sample.keys().isdisjoint(_MISDIRECTED) for each in pools.values())
    if not logins and not any(is_suspect):
        return []
    for place, ((listener, route, pool), cells) in enumerate(requests.every(), start=1):
        if pool in pools and any(requests.since_start(listener, route, pool)[_SERVED]):
            pools[pool].has_served = True
        for answers in (pools.get(pool), logins.get(route)):
            if cells and answers is not None:
                answers.requests += round(sum(cells))
                answers.rejected += round(cells[_CLIENT_ERROR])
        if place % _PER_TURN == 0:
            await asyncio.sleep(0)
    return [*_problems(pools, logins)]


def _problems(pools: dict[str, _Answers], logins: dict[str, _Answers]) -> Iterator[Problem]:
    for pool, answers in pools.items():
        if status := answers.mostly(_MISDIRECTED.__contains__, POOL_MIN):
            text = f"its backends reject nearly all requests with the status {status}: {_count(answers)}"
            yield POOL_REJECTS.problem(text, pool=pool, reason=f"{STATUS}{status}")
        elif (status := answers.only_status()) and not answers.has_served and answers.rejected >= POOL_MIN:
            text = f"its backends answer only with the status {status}, and no request has succeeded since the start"
            yield POOL_ONLY_REFUSES.problem(f"{text}: {_count(answers)}", pool=pool, reason=f"{STATUS}{status}")
    for route, answers in logins.items():
        if status := answers.mostly(lambda status: status not in _OF_LOGINS, LOGIN_MIN):
            text = f"the login service answers {status}, which neither admits a client nor asks for a login"
            yield LOGIN_BROKEN.problem(f"{text}: {_count(answers)}", route=route, reason=f"{STATUS}{status}")


def _count(answers: _Answers) -> str:
    return f"{answers.rejected:,} of {answers.requests:,} requests were refused in the last minute"
