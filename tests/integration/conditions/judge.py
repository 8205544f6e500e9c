"""Decides whether a cell is right: clients see no more errors than behind nginx, in the same condition.

What "no more" means depends on the condition. So a test fails because of the product, and never by chance:

- If every request can be answered by a second attempt, nginx has no errors, and the balancer must have none either.
- Otherwise, the first requests can fail before a proxy knows the faulty backends. How many of the requests under way
  reach them is chance. So as many errors are allowed as requests are sent at a time, which is one in half of the cells.
- A request that two backends have dropped is not repeated, so such errors can come in two rounds.
- POST requests can fail until the backend is ejected. After a dropped one, the client waits for the supervisor, so
  that the count does not depend on which process the machine runs first.
- With `sticky: address`, a backend that is ejected for error statuses keeps its clients for longer than a load lasts.
  Their requests fail, unless they can be repeated.
- If only one page is broken, nginx never avoids the backend. The number of errors is then drawn by chance in both
  proxies, and the balancer may have more by three standard deviations of the difference.
"""

from math import isqrt

from tests.integration.conditions.cells import Outcome
from tests.integration.conditions.load import REQUESTS
from tests.integration.conditions.table import CONDITIONS, Condition, Server

UNTIL_EJECTED = 5  # the default of `consecutive_failures`
_UNEVEN = 1.5  # a backend may have so many times its share of the clients


def allowed(outcome: Outcome) -> int:
    """How many errors are allowed in this cell."""
    condition = CONDITIONS[outcome.cell.condition]
    errors, at_once = outcome.nginx.errors, outcome.cell.at_once
    if outcome.cell.strategy == "sticky_address" and (stranded := _share_of_stranded_clients(condition)):
        return round(_UNEVEN * stranded * REQUESTS)
    if any(server.does.page for server in condition.servers.values()):
        errors += 3 * isqrt(2 * errors)
    elif sum(server.does.fault == "close" for server in condition.servers.values()) > 1:
        errors = max(errors, 2 * at_once)
    elif _first_requests_can_fail(condition):
        errors = max(errors, at_once + (UNTIL_EJECTED if condition.method == "POST" else 0))
    return errors if condition.most is None else min(errors, condition.most)


def problem(outcome: Outcome) -> str:
    """What is wrong with a cell, in words. Empty if it is right."""
    condition, ours = CONDITIONS[outcome.cell.condition], outcome.ours
    if ours.errors > allowed(outcome):
        return f"{outcome.cell}: {ours}. At most {allowed(outcome)} are allowed. nginx: {outcome.nginx}"
    if condition.returns and not ours.served[condition.returns]:
        return f"{outcome.cell}: backend {condition.returns} never got requests again. {ours}"
    return ""


def _share_of_stranded_clients(condition: Condition) -> float:
    """The share of the clients whose errors no retry hides. The clients of a fallback pool leave at once."""
    if any(server.fallback for server in condition.servers.values()):
        return 0.0
    mains = [server for server in condition.servers.values() if not server.backup]
    broken = [server for server in mains if _fails(server) and not server.does.page and not server.does.fault]
    return sum(not _repeatable(condition, server) for server in broken) / len(mains)


def _first_requests_can_fail(condition: Condition) -> bool:
    """Whether two attempts may not be enough, or the request cannot be repeated."""
    faulty = [server for server in condition.servers.values() if _fails(server)]
    return len(faulty) > 1 or any(not _repeatable(condition, server) for server in faulty)


def _fails(server: Server) -> bool:
    return server.does.status != 200 or server.does.fault != ""


def _repeatable(condition: Condition, server: Server) -> bool:
    if server.does.fault == "refuse":
        return True
    return condition.method == "GET" and server.does.status != 500 and server.does.fault != "reset"
