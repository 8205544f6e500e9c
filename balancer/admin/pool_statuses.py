"""Computes the state of pools and backends from the metrics of all workers."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Literal, Protocol

import msgspec

from balancer.admin.latency import latency_of
from balancer.admin.status import (
    DRAINING,
    FAILING,
    MIXED,
    NO_FAULTS,
    PARTLY,
    UNCHECKED,
    UNRESOLVED,
    UP,
    BackendStatus,
    Condition,
    Connections,
    Faults,
    LastCheck,
    Lately,
    PoolStatus,
    address_text,
    failures_of,
    needed_pools,
    time_text,
)
from balancer.config import model
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import CODES

_DRAIN_STATES = ("draining", "drained")
MEDIAN_OF = 20  # a median needs this many requests; with fewer, one slow route can dominate it by chance
# A backend counts as slow only if its median is at least this share of `slow_ms`. The check is needed because `slow_ms`
# may be a mean.
_SLOW_PART = 0.25

_BACKENDS_PER_TURN = 100  # after this many backends (about 5 ms), the event loop can do other work
_ADDRESSES_PER_TURN = 2000  # after this many addresses (about 5 ms), the event loop can do other work


class OperatorValues(Protocol):
    """The live changes that operators made."""

    def weight(self, pool: str, name: str) -> int | None:
        """Return the live weight, or None if the backend has none, so that the weight in the file applies."""

    def drained(self, pool: str, name: str) -> bool:
        """Whether an operator drains this backend."""

    def weight_by(self, pool: str, name: str) -> Literal["balancer", "cluster"] | None:
        """Return whether the live weight was set for this balancer or for the cluster.

        Return None without a live weight.
        """

    def drained_by(self, pool: str, name: str) -> tuple[Literal["balancer", "cluster"], ...]:
        """Return whether this balancer, the whole cluster, or both drain the backend."""

    def source(self, pool: str, name: str) -> Literal["file", "api", "cluster", "container"]:
        """Return where the backend comes from. "cluster" stands for each source in `backends_from`."""

    def is_deployed(self, pool: str, name: str) -> bool:
        """Whether the backend serves because of a deployment."""

    def deployment(self, pool: str) -> str:
        """Describe the deployment that is under way, or return ""."""


type Conditions = Callable[[str, str], Mapping[int, Condition]]
"""A function that gets the names of a pool and a backend. It returns the conditions of the backend's addresses, by
slot.

If an address is missing in the result, it is up.
"""


type RecentCounts = Callable[[str, str], list[float] | None]
"""A function that gets the names of a pool and a backend. It returns the backend's counts of the last minute: the cells
of BACKEND_REQUESTS and then those of BACKEND_DURATION, or None if there were no requests.
"""


type WhyUnresolved = Callable[[model.Backend], str]
"""A function that returns the reason why a backend has no address."""


class PoolFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The data for the state of all pools.

    `in_flight(slot)` returns the number of requests in flight from this machine to one address.
    `elsewhere(pool, backend)` returns the number of requests in flight from each other balancer to one backend.
    `faults(slot)` returns the faults of one address. `newest` is like `recent`, but goes back only far enough to
    include MEDIAN_OF requests. `needed` has the result of `needed_pools`. `health(slot)` returns the word for an
    address that is up. `failed` returns the cell of FAILED_ATTEMPTS, `bytes` that of BACKEND_BYTES, and
    `clients(pool)` the requests of a pool. `buffering(pool)` returns the two reasons for `PoolStatus`.
    `in_split` has the result of `needed_only_by_splits`.
    """

    aggregate: Aggregate
    in_flight: Callable[[int], int]
    conditions: Conditions
    operator: OperatorValues
    recent: RecentCounts
    idle: Lately  # the value of `last_minute` for a backend without requests
    why_unresolved: WhyUnresolved
    elsewhere: Callable[[str, str], dict[str, int | None]]
    faults: Callable[[int], Faults] = lambda slot: NO_FAULTS
    health: Callable[[int], str] = lambda slot: UP
    last_check: Callable[[int], LastCheck | None] = lambda slot: None
    newest: RecentCounts = lambda pool, name: None
    failed: RecentCounts = lambda pool, name: None
    bytes: Callable[[str, str, str], list[float] | None] = lambda pool, name, direction: None
    clients: Callable[[str], Lately] = lambda pool: Lately()
    needed: Collection[str | None] = ()
    in_split: Collection[str | None] = ()
    buffering: Callable[[model.Pool], tuple[str, str]] = lambda pool: ("", "")


def needed_only_by_splits(config: model.Config) -> set[str | None]:
    """Return those of `needed_pools` whose requests other pools of a split by weights can take."""
    undivided = tuple(
        route
        for route in config.routes
        if not isinstance(route.action, model.SharesAction) or len(route.action.serving) == 1
    )
    return needed_pools(config) - needed_pools(msgspec.structs.replace(config, routes=undivided))


async def pool_statuses(
    config: model.Config, resolved: Iterable[model.ResolvedBackend], facts: PoolFacts
) -> list[PoolStatus]:
    """Return the state of every pool, in the order of the file.

    `config` includes the backends that were added through the API. `resolved` has the addresses of all backends. A
    backend with several addresses is one entry in the result. This takes about 50 us per backend. The event loop can do
    other work after every 100 backends.
    """
    by_name: dict[tuple[str, str], list[model.ResolvedBackend]] = {}
    for place, one in enumerate(resolved, start=1):
        by_name.setdefault((one.pool, one.name), []).append(one)
        if place % _ADDRESSES_PER_TURN == 0:
            await asyncio.sleep(0)
    statuses = []
    done = 0
    for pool in config.pools:
        backends = []
        for backend in pool.backends:
            addresses = by_name.get((pool.name, backend.name), [])
            backends.append(_backend_status(pool, backend, addresses, facts))
            done += 1
            if done % _BACKENDS_PER_TURN == 0:
                await asyncio.sleep(0)
        detection = pool.outlier_detection
        buffers_requests, buffers_responses = facts.buffering(pool)
        statuses.append(
            PoolStatus(
                name=pool.name,
                strategy=pool.strategy,
                role=None if pool.health_check is None else pool.health_check.role,
                needed=pool.name in facts.needed,
                in_split=pool.name in facts.in_split,
                panic=bool(facts.aggregate.values(metrics.PANIC, (pool.name,))[0]),
                affinity=pool.sticky is not None or pool.strategy == "consistent_hash",
                avoids_slow=pool.strategy == "adaptive" or bool(detection and detection.latency),
                uses_weights=pool.uses_weights,
                queued=int(facts.aggregate.values(metrics.QUEUE_LENGTH, (pool.name,))[0]),
                deployment=facts.operator.deployment(pool.name),
                buffers_requests=buffers_requests,
                buffers_responses=buffers_responses,
                last_minute=facts.clients(pool.name),
                backends=tuple(backends),
            )
        )
    return statuses


def _backend_status(
    pool: model.Pool,
    backend: model.Backend,
    resolved: list[model.ResolvedBackend],
    facts: PoolFacts,
) -> BackendStatus:
    labels = (pool.name, backend.name)
    aggregate, operator = facts.aggregate, facts.operator
    codes = aggregate.values(metrics.BACKEND_REQUESTS, labels)
    conditions = facts.conditions(*labels)
    draining = [one for one in resolved if one.slot in conditions and conditions[one.slot].state in _DRAIN_STATES]
    # A server is drained in order to be stopped, so its faults say nothing about the other addresses.
    judged = [one for one in resolved if one not in draining] or resolved
    if resolved:
        together = _together([(address_text(*one.address), conditions.get(one.slot, Condition())) for one in judged])
    else:
        together = Condition(state=UNRESOLVED, evidence=facts.why_unresolved(backend))
    live, drained, source = operator.weight(*labels), operator.drained(*labels), operator.source(*labels)
    if drained and len(resolved) == 1:
        draining = []
    drained = drained or 0 < len(draining) == len(resolved)
    is_pod = source == "cluster" and pool.backends_from is not None and pool.backends_from.kubernetes is not None
    recent = facts.recent(*labels)
    faults = max((facts.faults(one.slot) for one in judged), default=NO_FAULTS)
    state = DRAINING if drained and together.state in (UP, PARTLY, MIXED) else together.state
    health, evidence = _health(judged, facts) if state == UP else (state, "")
    checks = [check for one in judged if (check := facts.last_check(one.slot)) is not None]
    return BackendStatus(
        name=backend.name,
        address=address_of(backend),
        addresses=tuple(address_text(*one.address) for one in resolved),
        state=state,
        health=health,
        since=None if together.since is None else time_text(together.since),
        evidence=evidence or together.evidence,
        source="kubernetes" if is_pod else source,
        deployed=operator.is_deployed(*labels),
        weight=backend.weight if live is None else live,
        weight_by=operator.weight_by(*labels),
        file_weight=backend.weight if source == "file" else None,
        share=together.share,
        drained=drained,
        drained_by=operator.drained_by(*labels),
        drained_addresses={address_text(*one.address): _work_at(one, resolved[0], facts) for one in draining},
        keeps_sessions=together.keeps_sessions,
        backup=backend.backup,
        terminating=backend.terminating,
        max_connections=backend.max_connections,
        in_flight=sum(facts.in_flight(one.slot) for one in resolved),
        in_flight_elsewhere=facts.elsewhere(*labels),
        requests={code: int(count) for code, count in zip(CODES, codes, strict=True)},
        latency=latency_of(aggregate.values(metrics.BACKEND_DURATION, labels)),
        failed_attempts=failures_of(codes, aggregate.values(metrics.FAILED_ATTEMPTS, labels)),
        last_minute=_lately(labels, recent, facts),
        rejected=0 if recent is None else round(recent[CODES.index("4xx")]),
        kept_in_use=together.kept,
        faults=confirmed(faults, facts.newest(*labels)) if faults.slow_ms else faults,
        last_check=max(checks, key=lambda check: (not check.ok, check.time), default=None),
        connections=_connections(aggregate, labels),
    )


def _work_at(address: model.ResolvedBackend, first: model.ResolvedBackend, facts: PoolFacts) -> int:
    """Old workers report their requests by name, so each may be at any address. `first` has them already."""
    work = facts.in_flight(address.slot)
    if address is not first:
        work += int(facts.aggregate.of_workers(metrics.BACKEND_IN_FLIGHT, (address.pool, address.name)))
    return work


def _connections(aggregate: Aggregate, labels: tuple[str, str]) -> Connections:
    def connects(result: str) -> int:
        return int(aggregate.values(metrics.UPSTREAM_CONNECTS, (*labels, result))[0])

    def connections(state: str) -> int:
        return int(aggregate.values(metrics.UPSTREAM_CONNECTIONS, (*labels, state))[0])

    return Connections(
        active=connections("active"),
        idle=connections("idle"),
        opened=connects("ok"),
        failed=connects("failed") + connects("timeout"),
    )


def _health(resolved: list[model.ResolvedBackend], facts: PoolFacts) -> tuple[str, str]:
    """Return the word for a backend whose state is "up", and the evidence if it is another word."""
    words = [facts.health(one.slot) for one in resolved]
    if FAILING in words:
        one = resolved[words.index(FAILING)]
        faults, place = facts.faults(one.slot), f"{address_text(*one.address)}: " if len(resolved) > 1 else ""
        count = faults.failures_in_a_row
        failed = "its last attempt failed:" if count == 1 else f"{count:,} failures in a row, last"
        return FAILING, f"{place}{failed} {faults.last_failure}"
    if UP in words:
        return UP, ""
    return UNCHECKED, "it has no health check, and has answered no request since it came into use"


def confirmed(faults: Faults, cells: list[float] | None) -> Faults:
    """Return `faults`, but remove a report of slowness that the histogram `cells` contradicts. This is the case if most
    of the newest requests were much faster than reported.

    Such reports occur because busy workers send only the mean of many response times. More requests to a slow route
    raise this mean, but not the median.
    """
    median = None if cells is None else latency_of(cells[len(CODES) :]).p50_ms
    if median is None or median >= faults.slow_ms * _SLOW_PART:
        return faults
    return msgspec.structs.replace(faults, slow_ms=0.0, usual_ms=0.0)


def _lately(labels: tuple[str, str], cells: list[float] | None, facts: PoolFacts) -> Lately:
    codes = [0.0] * len(CODES) if cells is None else cells[: len(CODES)]
    requests, seconds = sum(codes), facts.idle.seconds
    bytes_in, bytes_out = (round(sum(facts.bytes(*labels, direction) or ())) for direction in ("in", "out"))
    return Lately(
        seconds=seconds,
        requests=round(requests),
        per_second=round(requests / seconds, 2),
        errors=failures_of(codes, facts.failed(*labels)),
        client_errors=round(codes[CODES.index("4xx")]),
        unanswered=round(codes[CODES.index("none")]),
        bytes_in=bytes_in,
        bytes_out=bytes_out,
        latency=facts.idle.latency if cells is None else latency_of(cells[len(CODES) :]),
    )


def _together(conditions: list[tuple[str, Condition]]) -> Condition:
    """Combine the `conditions` of a backend's addresses into one condition for the backend.

    The backend is up only if all its addresses are up. `since` is the time of the latest change at one of the
    addresses.
    """
    if len(conditions) == 1:
        return conditions[0][1]
    states = {condition.state for _, condition in conditions}
    times = [condition.since for _, condition in conditions if condition.since is not None]
    reasons = [
        f"{address} {condition.state}" + (f": {condition.evidence}" if condition.evidence else "")
        for address, condition in conditions
        if condition.state != UP
    ]
    differing = PARTLY if UP in states else MIXED
    return Condition(
        state=states.pop() if len(states) == 1 else differing,
        share=round(sum(condition.share for _, condition in conditions) / len(conditions), 3),
        since=max(times, default=None),
        evidence="; ".join(reasons),
        kept="; ".join(f"{address}: {condition.kept}" for address, condition in conditions if condition.kept),
        keeps_sessions=any(condition.keeps_sessions for _, condition in conditions),
    )


def address_of(backend: model.Backend) -> str:
    """Return the address of a backend as the configuration file has it."""
    return address_text(backend.host, backend.port, backend.path) if backend.host or backend.path else backend.looked_up
