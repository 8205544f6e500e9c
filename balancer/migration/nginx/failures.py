"""Translates how nginx treats failing backends: `proxy_next_upstream`, `max_fails` and `health_check`."""

import re
from typing import Any, Final

from balancer.migration.nginx.blocks import Directive, Scope, number, parsed_option, whole_number
from balancer.migration.plan import Plan
from balancer.migration.units import at_most, duration, present, seconds
from balancer.migration.words import flag, option, use

_FAILURES: Final = {"error": ("connect_failure", "reset"), "timeout": ("timeout",), "invalid_header": ("reset",)}
_ONE_ADDRESS: Final = re.compile(r"unix:.*|(?:localhost|[\d.]+|\[.*\]):\d+")
_ATTEMPTS_MAX: Final = 10
_EJECTION_MAX: Final = 300  # the default of `max_ejection`, in seconds


def retry(scope: Scope, prefix: str) -> dict[str, Any] | str:
    """Return `retry` for the pool of a block. It is empty if the block leaves the decision to the defaults."""
    words = _conditions(scope, prefix)
    tries = scope.parsed(f"{prefix}_next_upstream_tries", whole_number)
    flag(words, "on")  # the form in `stream`
    when: list[str | int] = []
    for word in words:
        if word in _FAILURES:
            when += _FAILURES[use(word)]
        elif re.fullmatch(r"http_[45]\d\d", word):
            when.append(int(use(word).removeprefix("http_")))
    if flag(words, "off") or tries == 1:
        return "off"
    return present(attempts=tries and at_most(tries, _ATTEMPTS_MAX), when=[*dict.fromkeys(when)])


def once_per_server(written: dict[str, Any] | str, backends: list[Any], plan: Plan) -> dict[str, Any] | str:
    """Complete the `retry` of a pool. nginx asks each server at most once, by default after `error` and `timeout`.

    A host name may stand for several servers. This is assumed only if the original has settings for retries.
    """
    if isinstance(written, str):
        return written
    addresses = [each["address"] if isinstance(each, dict) else each for each in backends]
    is_counted = all(map(_ONE_ADDRESS.fullmatch, addresses))
    if len(addresses) == 1 and (is_counted or not written):
        return {"when": ["connect_failure"]}
    if not is_counted and written.get("attempts", 0) > len(addresses):
        plan.remark(
            "`retry` assumes that a backend's name has several addresses. If it has one, that server gets a failed "
            "request again, unlike in nginx. `when: [connect_failure]` prevents this."
        )
    made = {**written, "when": written.get("when", [*_FAILURES["error"], *_FAILURES["timeout"]])}
    return made | present(attempts=is_counted and min(len(addresses), made.get("attempts", 0)))


def repeats_all_methods(scope: Scope, prefix: str) -> bool:
    return bool(flag(_conditions(scope, prefix), "non_idempotent"))


def _conditions(scope: Scope, prefix: str) -> list[str]:
    return [word for each in scope.all(f"{prefix}_next_upstream") for word in each.args]


def ejection(servers: list[Directive], plan: Plan) -> dict[str, Any]:
    """Return `outlier_detection` and `slow_start` for a pool. The first server with a parameter sets it for all."""
    found: dict[str, float] = {}
    for each in servers:
        for name, parse in (("max_fails", whole_number), ("fail_timeout", seconds), ("slow_start", seconds)):
            value = parsed_option(each.args[1:], name, parse)
            if value is None:
                continue
            if len(servers) == 1:
                plan.skip(name, "nginx ignores it for a single server, too")
            elif found.setdefault(name, value) != value:
                plan.omit(each.place, f"all backends of a pool get the `{name}` of the first one that has it")
    failures, time, start = (found.get(name) for name in ("max_fails", "fail_timeout", "slow_start"))
    detection = present(
        consecutive_failures=failures and at_most(int(failures), 1000),
        base_ejection=time and duration(time, least=0.01),
        max_ejection=time and time > _EJECTION_MAX and duration(time),
    )
    return present(
        outlier_detection="off" if 0 in (failures, time) else detection,
        slow_start=duration(start) if start else None,
    )


def health_check(scope: Scope, plan: Plan, *, tcp: bool) -> dict[str, Any]:
    """Return `health_check` for the pool of a block. It is empty if the block has no check."""
    for each in scope.own("health_check")[:1]:
        each.is_read = True
        interval = parsed_option(each.args, "interval", seconds)
        kind = "tcp" if tcp else flag(each.args, "type=grpc").removeprefix("type=")
        if kind == "grpc" and option(each.args, "grpc_status"):
            plan.omit(each.place, "a check of gRPC needs the health service, so this one only opens a connection")
            kind = "tcp"
        timeout = scope.parsed("health_check_timeout" if tcp else "proxy_read_timeout", seconds)
        return present(
            type=kind,
            service=kind == "grpc" and option(each.args, "grpc_service"),
            path="" if kind else option(each.args, "uri") or "/",
            port=number(each.args, "port"),
            interval=interval and duration(interval, least=0.01),
            fast_interval=duration(interval or 5, least=0.01),
            timeout=duration(timeout or (5 if tcp else 60), most=600),
            unhealthy_after=number(each.args, "fails") or 1,
            healthy_after=number(each.args, "passes") or 1,
        )
    return {}
