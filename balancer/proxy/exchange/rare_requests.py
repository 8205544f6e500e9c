"""Answers requests that must not be forwarded because of a rarely used header field. Usual requests skip
this module.
"""

from typing import TYPE_CHECKING

from balancer.errors import DESTINATION_ELSEWHERE, LOOP
from balancer.proxy.exchange import local_replies
from balancer.proxy.upstream.backend_heads import copies_elsewhere

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.plans.snapshot import RoutePlan


def take_over(exchange: "Exchange", route: "RoutePlan") -> bool:
    """Answer the request if no backend may get it. Return whether it was answered."""
    head, downstream = exchange.head, exchange.downstream
    if head.rare.max_forwards == 0:
        exchange.reply_at_once(local_replies.by_route(exchange, route))
        return True
    loops = downstream.forwarder.loops(head)
    if loops or (head.rare.destination and copies_elsewhere(exchange, route)):
        exchange.attempt.clear()
        exchange.reply(LOOP if loops else DESTINATION_ELSEWHERE)
        return True
    if head.rare.login and not downstream.may_log_in:
        exchange.attempt.clear()
        exchange.require_http1()
        return True
    return False
