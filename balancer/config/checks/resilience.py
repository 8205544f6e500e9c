"""Checks of health checks, outlier detection and retries."""

from collections.abc import Iterator

from balancer.config.checks.headers import own_field, same_name
from balancer.config.model.resilience import UDP_CHECKS
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.pools import Pool
from balancer.config.schema.resilience import HealthCheck, OutlierDetection, Retry
from balancer.errors import Problem

_HTTP_ONLY = ("path", "method", "host", "headers", "body", "expect_status", "protocol")
_TYPES_OF_KEY = {**dict.fromkeys(("send", "send_hex", "expect_hex"), ("udp", "tcp")), "name": ("dns",)}
_NOT_FOR_GRPC = ("path", "method", "body", "expect_status", "expect_text")


def check_resilience(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    if pool.health_check is not None:
        yield from _health_check(pool.health_check, (*place, "health_check"), source)
        yield from _unix_backends(pool, pool.health_check, (*place, "health_check"), source)
        if pool.health_check.role is not None and source.given((*place, "panic_threshold")):
            yield source.problem(
                (*place, "panic_threshold"),
                "has no effect beside health_check.role, because only backends whose check passes serve; remove it",
                warning=True,
            )
    yield from _check_ports(pool, place, source)
    if pool.outlier_detection is not None:
        yield from _outliers(pool.outlier_detection, (*place, "outlier_detection"), source)
    if pool.retry is not None:
        yield from _retry(pool.retry, (*place, "retry"), source)
    if pool.hedge is not None:
        yield from _hedge(pool, place, source)


def _check_ports(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    for index, backend in enumerate(pool.backends):
        if backend.check_port is None:
            continue
        spot = (*place, "backends", index, "check_port")
        if pool.health_check is None and not source.damaged((*place, "health_check")):
            yield source.problem(spot, "has no effect without health_check; add it, or remove this key", warning=True)
        elif backend.address.startswith("unix:"):
            yield source.problem(
                spot, "has no effect on a backend on a Unix socket, which is checked there; remove it", warning=True
            )


def written(seconds: float) -> str:
    for unit, length in (("h", 3600.0), ("m", 60.0), ("s", 1.0)):
        if seconds >= length and seconds % length == 0:
            return f"{seconds / length:.10g}{unit}"
    return f"{seconds:.10g}s" if seconds > 1 else f"{seconds * 1000:.10g}ms"


def _right(source: Source, *places: Path) -> bool:
    """Whether all values at `places` are valid. An invalid value is replaced by its default, so checks must skip it."""
    return not any(source.damaged(place) for place in places)


def _health_check(check: HealthCheck, place: Path, source: Source) -> Iterator[Problem]:
    if check.type == "tcp":
        for key in _HTTP_ONLY:
            if source.given((*place, key)):
                yield source.problem(
                    (*place, key, KEY),
                    f"a check of type tcp speaks no HTTP, so {key} says nothing; remove one of the two",
                )
    for key, kinds in _TYPES_OF_KEY.items():
        if check.type not in kinds and source.given((*place, key)) and _right(source, (*place, "type")):
            kind = " or ".join(kinds)
            message = f"only a check of type {kind} has {key}; write type: {kind}, or remove it"
            yield source.problem((*place, key, KEY), message)
    if check.send is not None and check.send_hex is not None:
        yield source.problem((*place, "send_hex", KEY), "a check sends only once; remove send or send_hex")
    if check.type == "tcp" and check.send is not None and check.send.endswith("\\n"):
        message = "ends with a backslash and the letter n; write the text in double quotes, where \\n ends a line"
        yield source.problem((*place, "send"), message, warning=True)
    if check.type in UDP_CHECKS:
        yield from _datagram(check, place, source)
    if check.type == "grpc":
        yield from _grpc(check, place, source)
    elif source.given((*place, "service")) and _right(source, (*place, "type")):
        yield source.problem(
            (*place, "service", KEY), "only a check of type grpc asks about a service; write type: grpc, or remove it"
        )
    if check.expect_text is not None and check.method == "HEAD":
        yield source.problem(
            (*place, "expect_text"), "an answer to HEAD has no content (RFC 9110 section 9.3.2); use the method GET"
        )
    if check.body and check.type == "http" and "content-type" not in map(str.lower, check.headers):
        yield source.problem(
            (*place, "body"),
            "is sent without a Content-Type; add one to `headers`, or write expect_text if you mean the response",
            warning=True,
        )
    for name in check.headers:
        spot = (*place, "headers", name, KEY)
        if name.lower() == "host":
            yield source.problem(spot, "a request has exactly one Host; write host: in health_check instead")
        else:
            yield from own_field(name, spot, source)
    yield from same_name(list(check.headers), (*place, "headers"), source)
    yield from _intervals(check, place, source)


def _datagram(check: HealthCheck, place: Path, source: Source) -> Iterator[Problem]:
    for key in (*_HTTP_ONLY, "expect_text", "tls"):
        if source.given((*place, key)) and (check.type, key) != ("udp", "expect_text"):
            hint = "; `name` is what to ask about" if check.type == "dns" else ""
            message = f"a check of type {check.type} sends one datagram, so {key} says nothing; remove it{hint}"
            yield source.problem((*place, key, KEY), message)
    given = [key for key in ("send", "send_hex") if source.given((*place, key))]
    if check.type == "udp" and not given:
        yield source.problem(
            place,
            "needs a datagram that the backends answer; write {type: udp, send: TEXT}, or send_hex for bytes; for "
            "DNS, write health_check: dns",
        )


def _grpc(check: HealthCheck, place: Path, source: Source) -> Iterator[Problem]:
    for key in _NOT_FOR_GRPC:
        if source.given((*place, key)):
            yield source.problem(
                (*place, key, KEY),
                f"a check of type grpc always calls grpc.health.v1 and expects SERVING, so {key} says nothing; remove "
                "it; `service` names what to ask about",
            )
    if check.protocol == "http1":
        yield source.problem((*place, "protocol"), "gRPC needs HTTP/2; remove this key")
    for name in check.headers:
        if name.lower() == "content-type" or name.lower().startswith("grpc-"):
            yield source.problem((*place, "headers", name, KEY), f"{name} belongs to gRPC itself; remove it")


def _intervals(check: HealthCheck, place: Path, source: Source) -> Iterator[Problem]:
    has_timeout = source.given((*place, "timeout"))
    if has_timeout and check.timeout > check.interval and _right(source, (*place, "timeout"), (*place, "interval")):
        yield source.problem(
            (*place, "timeout"),
            f"the timeout ({written(check.timeout)}) is above the interval ({written(check.interval)}), so checks of a "
            "silent backend come later than this; make the timeout shorter",
            warning=True,
        )
    given = source.given((*place, "fast_interval"))
    if given and check.fast_interval > check.interval and _right(source, (*place, "fast_interval")):
        yield source.problem(
            (*place, "fast_interval"),
            f"is above interval ({written(check.interval)}), which is used instead; make it shorter, or remove it",
            warning=True,
        )


def _unix_backends(pool: Pool, check: HealthCheck, place: Path, source: Source) -> Iterator[Problem]:
    if not any(backend.address.startswith("unix:") for backend in pool.backends):
        return
    if check.type in UDP_CHECKS:
        yield source.problem(place, "a backend on a Unix socket gets no datagrams; write health_check: tcp")
    # With `host: backend`, another check reports the missing host.
    unnamed = check.type == "http" and check.host is None and pool.host == "keep"
    if unnamed and _right(source, (*place, "host"), (*place, "type"), (*place[:-1], "host")):
        yield source.problem(place, "a backend on a Unix socket has no host to send; set host in health_check")
    if check.port is not None:
        yield source.problem(
            (*place, "port"), "has no effect on backends on Unix sockets; they are checked there", warning=True
        )


def _outliers(outliers: OutlierDetection, place: Path, source: Source) -> Iterator[Problem]:
    spots = (*place, "base_ejection"), (*place, "max_ejection")
    if outliers.base_ejection > outliers.max_ejection and _right(source, *spots):
        key = "max_ejection" if source.given((*place, "max_ejection")) else "base_ejection"
        yield source.problem(
            (*place, key),
            f"base_ejection ({written(outliers.base_ejection)}) is above max_ejection "
            f"({written(outliers.max_ejection)}); make base_ejection shorter, or max_ejection longer",
        )
    if not (outliers.consecutive_failures or outliers.failure_rate or outliers.latency or outliers.silent_after):
        yield source.problem(place, "everything in it is switched off; write outlier_detection: off", warning=True)


def _retry(retry: Retry, place: Path, source: Source) -> Iterator[Problem]:
    if not retry.when and not source.damaged((*place, "when")):
        yield source.problem((*place, "when"), "is empty, so nothing is tried again; write retry: off")
    if retry.budget is None and source.given((*place, "budget_min")):
        yield source.problem(
            (*place, "budget_min"), "has no effect while budget is off; remove one of the two", warning=True
        )


def _hedge(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    spot = (*place, "hedge")
    if pool.retry is None or pool.retry.attempts == 1:
        yield source.problem(spot, "a copy is a second attempt, which `retry` forbids here; remove one of the two")
    if pool.sticky is not None:
        yield source.problem(
            spot, "a copy would go to a backend that does not know the session; remove hedge or sticky"
        )
    if pool.health_check is not None and pool.health_check.role is not None:
        yield source.problem(spot, "is not possible beside health_check.role; remove one of the two")
    limit = pool.timeouts.first_byte
    if isinstance(pool.hedge, float) and limit is not None and pool.hedge >= limit:
        message = f"has no effect, because timeouts.first_byte ends the attempt after {written(limit)}; make it shorter"
        yield source.problem(spot, message, warning=True)
