"""Translates `limit_req` and `limit_conn` of nginx.

In nginx, the burst does not include the first request, so our `burst` is one higher. Without `nodelay`, the requests of
the burst are delayed.

A zone of nginx has one count, but each `limit_req` has its own burst. A limit of ours has both. So a zone with several
bursts becomes one limit with the largest burst, which all its routes share, and a further limit for each other burst.
The same holds for the numbers of `limit_conn`.

Invariant: all routes of a zone together pass no more requests than the largest burst allowed in nginx.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from balancer.config.checks.foreign_variables import with_decoded_parameters
from balancer.migration.names import of_rate_limit
from balancer.migration.nginx.blocks import Directive, Scope, number
from balancer.migration.nginx.directives import inside
from balancer.migration.nginx.text import Context, text_of
from balancer.migration.plan import Listener, Loss, Plan, Rule
from balancer.migration.units import duration, present
from balancer.migration.words import flag, option, use

_RATE: Final = re.compile(r"([1-9][0-9]*)r/([sm])")
_SECONDS: Final = {"s": 1, "m": 60}


def bursts(http: Scope) -> dict[str, set[tuple[int, int]]]:
    """Map each zone to its bursts. Each is the number of requests in the burst, and of those that are not delayed."""
    found: dict[str, set[tuple[int, int]]] = {}
    for each in [each for each in inside(http.directives) if each.name == "limit_req"]:
        words = list(map(str, each.args))  # copies, because a location may never use this directive
        found.setdefault(option(words, "zone"), set()).add(_burst(words))
    return found


def concurrency(http: Scope) -> dict[str, int]:
    """Map each zone of `limit_conn` to its largest number."""
    largest: dict[str, int] = {}
    for each in inside(http.directives):
        if each.name == "limit_conn" and (most := _most(each)):
            largest[each.args[0]] = max(most, largest.get(each.args[0], 0))
    return largest


def rate_limits(scope: Scope, context: Context) -> list[str]:
    """Return the names of the rate limits that apply in a block. The limits are added to the plan."""
    names = [name for each in scope.all("limit_req") for name in _limits(each, scope, context)]
    names += [name for each in scope.all("limit_conn") for name in _concurrent_limits(each, scope, context)]
    return list(dict.fromkeys(names))


def limits_after_jump(first: Rule, second: Rule, plan: Plan) -> dict[str, Any]:
    """nginx applies the `limit_req` of the first location that has some, and separately so for `limit_conn`."""
    own = first.settings.get("rate_limits", [])
    kinds = {_is_concurrent(name, plan) for name in own}
    further = [name for name in second.settings.get("rate_limits", ()) if _is_concurrent(name, plan) not in kinds]
    return present(rate_limits=[*own, *further])


def limits_concurrency(listener: Listener, plan: Plan) -> bool:
    return any(_is_concurrent(name, plan) for rule in listener.rules for name in rule.settings.get("rate_limits", ()))


def _is_concurrent(name: str, plan: Plan) -> bool:
    return "concurrent" in plan.settings["rate_limits"][name]


def drop_unused_limits(plan: Plan) -> None:
    """Remove the limits of locations that get no requests."""
    used = {name for each in plan.listeners for rule in each.rules for name in rule.settings.get("rate_limits", ())}
    limits = {name: limit for name, limit in plan.settings.pop("rate_limits", {}).items() if name in used}
    plan.settings |= present(rate_limits=limits)


def _limits(each: Directive, scope: Scope, context: Context) -> Iterator[str]:
    name, own = option(each.args, "zone"), _burst(each.args)
    zone = next((one for one in scope.all("limit_req_zone") if _name(one) == name), None)
    rate = None if zone is None else _RATE.fullmatch(option(zone.args, "rate"))
    if zone is None or rate is None:
        context.plan.omit(
            each.place, "the rate is not in these files; write it into `rate_limits` of the file", Loss.TASK
        )
        return
    option(zone.args, "zone")
    by, unknown = text_of(use(zone.args[0]), scope, context)
    by = with_decoded_parameters(by)
    if unknown:
        context.plan.omit(each.place, f"requests cannot be limited by {unknown[0]}; choose another `by`", Loss.TASK)
        return

    def limit(burst: int, at_once: int) -> dict[str, Any]:
        wait = (burst - at_once) * _SECONDS[rate[2]] / int(rate[1])
        return present(
            requests=f"{rate[1]}/{rate[2]}",
            burst=at_once + 1,
            by=by if by != "{client}" else "",
            wait=duration(wait, most=60) if wait > 0 else "",
            mode="observe" if scope.is_on("limit_req_dry_run") else "",
        )

    if scope.one("limit_req_status") is None:
        context.plan.warn("Clients over a `limit_req` get 429 instead of 503.")
    others = context.bursts[name]
    largest = max(others)[0]
    shared = own if len(others) == 1 else (largest, largest)
    if own != shared:
        context.plan.remark(
            f"The zone {name} has several bursts. Its routes share one limit with the largest burst. A smaller burst "
            "is a further limit, which counts only the requests of its own routes."
        )
        yield of_rate_limit(limit(*own), f"{name}-burst-{own[0]}", context.plan)
    yield of_rate_limit(limit(*shared), name, context.plan)


def _concurrent_limits(each: Directive, scope: Scope, context: Context) -> Iterator[str]:
    most = _most(each)
    if not most:
        context.plan.omit(each.place, "its number is unknown; write it as `concurrent` into `rate_limits`", Loss.TASK)
        return
    name = use(*each.args)
    by = _concurrency_key(name, scope, context)
    if not by:
        advice = "the key of its zone is missing or has no counterpart, so it counts by client; check `by` of the limit"
        context.plan.omit(each.place, advice, Loss.TASK)
    if scope.one("limit_conn_status") is None:
        context.plan.warn("Clients over a `limit_conn` get 429 instead of 503.")
    settings = present(
        by=by if by != "{client}" else "",
        mode="observe" if scope.is_on("limit_conn_dry_run") else "",
    )
    largest = context.concurrency.get(name, most)
    if most < largest:
        context.plan.remark(
            f"The zone {name} has several numbers. Its routes share one limit with the largest. A smaller number is a "
            "further limit, which counts only the requests of its own routes."
        )
        yield of_rate_limit({"concurrent": most, **settings}, f"{name}-{most}", context.plan)
    yield of_rate_limit({"concurrent": largest, **settings}, name, context.plan)


def _concurrency_key(name: str, scope: Scope, context: Context) -> str:
    """Return `by` for a zone of `limit_conn`, or "" if it is unknown."""
    zone = next((one for one in scope.all("limit_conn_zone") if _name(one) == name), None)
    if zone is None:
        return ""
    option(zone.args, "zone")
    by, unknown = text_of(use(zone.args[0]), scope, context)
    return "" if unknown else with_decoded_parameters(by)


def _most(limit_conn: Directive) -> int:
    """Return the number of the directive, or 0 if it has none."""
    word = "".join(limit_conn.args[1:])
    return int(word) if len(limit_conn.args) == 2 and word.isdecimal() else 0


def _name(zone: Directive) -> str:
    return option(map(str, zone.args), "zone").partition(":")[0]


def _burst(words: list[str]) -> tuple[int, int]:
    burst = number(words, "burst") or 0
    delay = min(number(words, "delay") or 0, burst)
    return burst, burst if flag(words, "nodelay") else delay
