"""The state of UDP listeners, and their problems: a full table of sessions, and lost datagrams.

Sessions and queries count as requests, so failing backends are found as for HTTP. `UdpListeners.reworded` replaces the
advice that is only right for HTTP.
"""

from collections.abc import Collection, Iterator, Sequence

import msgspec

from balancer import errors
from balancer.admin.listener_status import UdpStatus
from balancer.admin.problems.causes import Cause
from balancer.admin.problems.kinds import DATAGRAMS_LOST, POOL_DOWN, POOL_EMPTY, SESSIONS_FULL, Problem
from balancer.config import model
from balancer.config.checks.role_advice import checks_own_port
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.dropped_datagrams import Drop
from balancer.telemetry.last_minute import LastMinute

DROPS = {
    Drop.DENIED: Cause(
        "`allow`, `deny` or a block refuses the client", "If it is wanted, add it to `allow`, or end its block."
    ),
    Drop.RATE_LIMIT: Cause("the client begins too many sessions", "If the client is wanted, raise the rate limit."),
    Drop.SESSIONS_FULL: Cause(
        "`udp.max_sessions` is reached, and all sessions have had an answer",
        "Raise `udp.max_sessions` of the listener, or lower `udp.idle`.",
    ),
    Drop.NO_SOCKET: Cause(
        "this machine has no file descriptor or local port for another session",
        "Lower `udp.idle` of the listener. Or raise the limit of open files (`LimitNOFILE` of the systemd unit, or "
        "`ulimit -n`) or `net.ipv4.ip_local_port_range`.",
    ),
    Drop.NO_BACKEND: Cause(
        "all backends are out of use, or at their `max_connections`",
        "Put a backend into use, or raise `max_connections` of the backends, which counts sessions.",
    ),
    Drop.BACKEND_REFUSED: Cause("no backend that was tried accepts them", errors.CONNECT_FAILED.remedy),
    Drop.TOO_LARGE: Cause(
        "they are too large for IPv4, or with the header of the PROXY protocol",
        "Let the senders use smaller datagrams, or remove `proxy_protocol` from the pool.",
    ),
    Drop.NO_ROUTE: Cause(
        "this machine has no route to the backend, or its own firewall forbids them",
        "Check the addresses of the backends with `ip route get`, and this machine's rules for outgoing packets. A "
        "full table of tracked connections (`nf_conntrack_max`) has the same effect.",
    ),
    Drop.SEND_FAILED: Cause(
        "the kernel cannot send them",
        "Check the routes, the firewall and the load of the network. For bursts, raise `net.core.wmem_max`.",
    ),
    Drop.RECEIVE_BUFFER_FULL: Cause(
        "they arrive faster than the workers read them, and the kernel's buffer is full",
        "For bursts, raise `net.core.rmem_max`, unless root starts the balancer. For a lasting load, give the balancer "
        "more CPU cores and raise `workers`. Both need a restart.",
    ),
}
_LOSSES = [drop for drop in Drop if drop not in (Drop.DENIED, Drop.RATE_LIMIT, Drop.SESSIONS_FULL)]
_OF_POOL = (Drop.NO_BACKEND, Drop.BACKEND_REFUSED)
_FOR_UDP = {
    errors.FIRST_BYTE_TIMEOUT.remedy: "Check that the backend runs, and that no firewall drops datagrams. If it needs "
    "this time, raise `udp.retry_after` and `udp.idle` of the listener.",
    errors.CONNECT_FAILED.cause: "the backend refuses datagrams or cannot be reached",
    errors.NOT_CONNECTED.cause: "this machine cannot send datagrams to the backend",
    errors.NOT_CONNECTED.remedy: "Check the routes and the firewall of this machine, and its free file descriptors, "
    "local ports and memory.",
    errors.POOL_FULL.remedy: "Add backends, raise their `max_connections`, or lower `udp.idle` of the listener.",
    errors.POOL_DOWN.remedy: "The events of the pool show why its backends were out.",
    errors.POOL_EMPTY.remedy: "Keep at least one backend in use.",
    POOL_DOWN.remedy: "Repair one of its backends.",
    POOL_EMPTY.remedy: "Put a backend into use (`balancer undrain`, `balancer weight`).",
    "clients get 503": "datagrams are dropped",
    "refused with 503": "dropped",
}
_TCP_CHECK = "The health check uses TCP. If the backends only speak UDP, give `health_check` the type udp or dns."


class UdpListeners:
    """The caller must keep `counts` and `terminations` up to date."""

    def __init__(self, counted: Aggregate, now: float, terminations: LastMinute) -> None:
        self._counted = counted
        self._terminations = terminations
        self._dropped = LastMinute(counted, now, metrics.UDP_DROPPED)
        self.counts = (self._dropped,)
        self._settings: dict[str, model.Udp] = {}
        self._pools: Collection[str | None] = ()
        self._checked_by_tcp: Collection[str | None] = ()

    def configure(self, config: model.Config) -> None:
        self._settings = {each.name: each.udp for each in config.listeners if each.udp is not None}
        of_routes = {each.action.pool for each in config.routes if isinstance(each.action, model.PoolAction)}
        self._pools = {udp.pool for udp in self._settings.values()} - of_routes
        self._checked_by_tcp = {
            pool.name
            for pool in config.pools
            if pool.name in self._pools and pool.health_check and not pool.health_check.is_udp and checks_own_port(pool)
        }

    def statuses(self) -> list[UdpStatus]:
        return [
            UdpStatus(
                listener=name,
                pool=udp.pool,
                mode=udp.mode,
                sessions=round(self._counted.values(metrics.UDP_SESSIONS, (name,))[0]),
                max_sessions=udp.max_sessions,
                dropped={drop.value: round(cells[0]) for drop in Drop if (cells := self._dropped.of(name, drop.value))},
            )
            for name, udp in self._settings.items()
        ]

    def problems(self) -> list[Problem]:
        if not self._settings:
            return []
        evicted = {
            listener: round(cells[0])
            for (listener, _, _, reason), cells in self._terminations.each()
            if cells and reason == errors.SESSION_EVICTED.reason
        }
        return [problem for each in self.statuses() for problem in _problems(each, evicted.get(each.listener, 0))]

    def reworded(self, problems: Sequence[Problem]) -> list[Problem]:
        return [_for_udp(self._with_check(each)) if each.pool in self._pools else each for each in problems]

    def _with_check(self, problem: Problem) -> Problem:
        if problem.pool not in self._checked_by_tcp or "health checks fail" not in problem.text:
            return problem
        return msgspec.structs.replace(problem, remedy=f"{_TCP_CHECK} {problem.remedy}")


def _problems(status: UdpStatus, evicted: int) -> Iterator[Problem]:
    refused = status.dropped.get(Drop.SESSIONS_FULL, 0)
    parts = [f"{_were(refused, 'datagram')} dropped"] if refused else []
    if evicted and status.mode != "datagram":  # such a session is bound to no backend, and waits for no answer
        parts.append(f"{_were(evicted, 'unanswered session')} evicted")
    if parts:
        yield SESSIONS_FULL.problem(
            f"there is no room for more sessions: {' and '.join(parts)} in the last minute",
            details=(f"{status.summary} now; each counts once for every backend that it uses",),
            listener=status.listener,
            reason=Drop.SESSIONS_FULL.value if refused else errors.SESSION_EVICTED.reason,
        )
    for drop in _LOSSES:
        if count := status.dropped.get(drop, 0):
            yield DATAGRAMS_LOST.problem(
                f"{_were(count, 'datagram')} dropped in the last minute, because {DROPS[drop].words}",
                remedy=DROPS[drop].remedy,
                listener=status.listener,
                pool=status.pool if drop in _OF_POOL else None,
                reason=drop.value,
            )


def _were(count: int, noun: str) -> str:
    return f"1 {noun} was" if count == 1 else f"{count:,} {noun}s were"


def _for_udp(problem: Problem) -> Problem:
    return msgspec.structs.replace(
        problem,
        text=_in_words_of_udp(problem.text),
        remedy=_in_words_of_udp(problem.remedy),
        details=tuple(map(_in_words_of_udp, problem.details)),
        effects=tuple(msgspec.structs.replace(each, text=_in_words_of_udp(each.text)) for each in problem.effects),
    )


def _in_words_of_udp(text: str) -> str:
    for of_http, of_udp in _FOR_UDP.items():
        text = text.replace(of_http, of_udp)
    return text
