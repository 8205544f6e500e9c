"""Describes the limits that apply to a request: for its connection, its body, its time and its attempts."""

import math
from typing import Final

import msgspec

from balancer.config import model
from balancer.config.schema.path_pattern import Groups
from balancer.health.retry import GATEWAY_TIMEOUT, IDEMPOTENT, SAFE, RetryRule
from balancer.protocols.grpc import Call, is_connect_stream
from balancer.proxy.upstream.pool_plan import OF_CALLS
from balancer.proxy.upstream.queue_keys import key_text, priority_in
from balancer.routing.values import RequestValues

_SIZES: Final = (("GiB", 1024**3), ("MiB", 1024**2), ("KiB", 1024), ("B", 1))


def max_body_of(listener: model.Listener, route: model.Route | None, *, is_stream: bool = False) -> int | None:
    """`is_stream` means a call without a Content-Length, to which the limit of the listener does not apply."""
    if route is not None and route.max_body is not None:
        return route.max_body
    return None if is_stream else listener.limits.max_body


def client_limits(listener: model.Listener, route: model.Route | None, *, is_stream: bool = False) -> dict[str, str]:
    """Return the limits that do not depend on a pool, by their keys in the file. Limits that are off are left out."""
    limits = {}
    rates = [f"{limit.name}: {rate_text(limit)}" for limit in listener.rate_limits if limit.of_connections]
    if rates:
        limits["connections"] = "; ".join(rates)
    if listener.limits.max_connections_per_client is not None:
        limits["max_connections_per_client"] = f"{listener.limits.max_connections_per_client:,}"
    max_body = max_body_of(listener, route, is_stream=is_stream)
    if max_body is not None:
        limits["max_body"] = size_text(max_body)
    if route is not None and route.timeout is not None:
        limits["timeout"] = f"{seconds_text(route.timeout)} for the whole request"
    return limits


def pool_limits(
    pool: model.Pool, route: model.Route, request: RequestValues, method: bytes | None, call: Call | None = None
) -> dict[str, str]:
    """Return the limits for the attempts at a pool. `method` is None for a TCP connection."""
    is_call = call is not None and pool.protocol == "http2"
    is_stream = is_call or (pool.protocol == "http2" and is_connect_stream(request.head))
    timeouts = {**msgspec.structs.asdict(pool.timeouts), **(OF_CALLS if is_stream else {}), **route.timeouts}
    if method is None:
        timeouts = {"connect": timeouts["connect"], "attempt": timeouts["attempt"], "tunnel_idle": pool.tunnel_idle}
    limits = {
        "timeouts": ", ".join(f"{key} {seconds_text(value)}" for key, value in timeouts.items() if value is not None),
        "retry": _retry_text(pool.retry, route, method),
    }
    if call is not None:
        has_deadline = call.timeout < math.inf
        limits["grpc-timeout"] = f"{seconds_text(call.timeout)} for the whole call" if has_deadline else "none"
    if pool.hedge is not None and method is not None:
        limits["hedge"] = _hedge_text(pool.hedge, route, method)
    is_adaptive = pool.limits_itself and method is not None
    if pool.can_be_full or is_adaptive:
        wait = "off" if pool.queue_timeout is None else seconds_text(pool.queue_timeout)
        if is_adaptive:
            rest = "" if pool.respect_retry_after is None else ", or all backends rest"
            cause = "adaptive_concurrency limits an overload" if pool.finds_limit else "the backends are overloaded"
            limits["queue_timeout"] = f"{wait}, if {cause}{rest}"
            if pool.has_windows and pool.queue_timeout_is_default:
                limits["queue_timeout"] += "; as long as first_byte while their health checks time out"
        else:
            rest = "" if pool.respect_retry_after is None else " or rest"
            limits["queue_timeout"] = f"{wait}, if all backends are at their max_connections{rest}"
        limits |= {} if pool.queue_timeout is None else _order_in_queue(pool, route, request)
    if pool.respect_retry_after is not None and method is not None:
        longest = seconds_text(pool.respect_retry_after)
        limits["respect_retry_after"] = f"a backend rests for up to {longest} after 429 or 503 with Retry-After"
    if pool.buffer_requests and method is not None and not is_call:
        limits["buffer_requests"] = size_text(pool.buffer_requests)
    elif pool.buffer_requests_is_auto and pool.fastcgi is not None and method is not None:
        limits["buffer_requests"] = "auto"
    if isinstance(pool.buffer_responses, int) and method is not None and not is_call:  # `auto` is alike in all pools
        limits["buffer_responses"] = size_text(pool.buffer_responses)
    return limits


def udp_limits(udp: model.Udp, pool: model.Pool) -> dict[str, str]:
    """Return the limits of a UDP session or query. The timeouts and the queue of the pool do not apply."""
    limits = {"idle": seconds_text(udp.idle), "max_sessions": f"{udp.max_sessions:,}", "retry": "off"}
    possible = ("connect_failure", "timeout") if udp.mode == "query" else ("connect_failure",)
    if pool.retry is not None and RetryRule(pool.retry).total > 1:
        when = [each for each in possible if each in pool.retry.when]
        limits["retry"] = f"after {', '.join(when)}" if when else "none"
        if "timeout" in when:
            limits["retry_after"] = f"{seconds_text(udp.retry_after)} without an answer is a timeout"
    if udp.mode == "query":
        limits["answers"] = f"{udp.answers:,}"
    return limits


def _order_in_queue(pool: model.Pool, route: model.Route, request: RequestValues) -> dict[str, str]:
    """Describe what decides the request's position in the queue. Leave out its `fair_by` value, which may be secret."""
    found = {}
    if route.priority != "0":
        text = key_text(route.priority, Groups(route.match.path_regex).names)
        source = "" if text.is_constant else f" (from {route.priority})"
        found["priority"] = f"{priority_in(text, request)}{source}; higher numbers leave the queue first"
    if pool.fair_by is not None:
        found["fair_by"] = f"waiting requests with different values of {pool.fair_by} take turns"
    return found


def _hedge_text(hedge: str | float, route: model.Route, method: bytes) -> str:
    if route.hedge == "off":
        return "no copy, because the route has `hedge: off`"
    if method not in SAFE and not route.retry_non_idempotent:
        return f"no copy, because {method.decode('ascii')} may change data"
    late = (
        "is among the slowest 5% of the route" if isinstance(hedge, str) else f"takes more than {seconds_text(hedge)}"
    )
    return f"another backend gets a copy if the response {late}"


def _retry_text(retry: model.Retry | None, route: model.Route, method: bytes | None) -> str:
    if retry is None or RetryRule(retry).total == 1:
        return "off"
    attempts = f"up to {RetryRule(retry).attempts} attempts"
    if method in SAFE or route.retry_non_idempotent:
        return f"{attempts}, after {', '.join(retry.when)}"
    if method in IDEMPOTENT:
        when = [word for word in retry.when if word not in ("timeout", str(GATEWAY_TIMEOUT))]
        text = f"{attempts}, after {', '.join(when)}" if when else "none"
        return text if len(when) == len(retry.when) else f"{text}; a write that timed out is not repeated"
    because = "" if method is None else f", because {method.decode('ascii')} is not idempotent"
    return ("only after connect_failure" if "connect_failure" in retry.when else "none") + because


def rate_text(limit: model.RateLimit) -> str:
    if limit.concurrent:
        parts = [f"{limit.count:,} at the same time"]
    else:
        parts = [f"{limit.count:,} in {seconds_text(limit.period)}", f"burst {limit.burst:,}"]
    parts += [f"waits up to {seconds_text(limit.wait)}"] if limit.wait else []
    parts += ["for all balancers together"] if limit.shared else []
    return ", ".join([*parts, "only observed"] if limit.observe else parts)


def seconds_text(seconds: float) -> str:
    return f"{seconds:.10g}s" if seconds >= 1 else f"{seconds * 1000:.10g}ms"


def size_text(size: int) -> str:
    unit, factor = next((unit, factor) for unit, factor in _SIZES if size % factor == 0 and (size or factor == 1))
    return f"{size // factor}{unit}"
