"""Takes orders for blocks and maintenance from the admin API, and brings those in force to the workers."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from balancer.admin.api import json_response, reading
from balancer.admin.change_requests import BadRequestError, author_of, decoded_body
from balancer.admin.changes import RefusedChangeError
from balancer.admin.restrictions import PATH, Decided, Order
from balancer.admin.status import time_text
from balancer.clock import monotonic, wall
from balancer.config.model.network_lists import is_file
from balancer.config.schema import addresses
from balancer.config.schema.scalars import duration, shown
from balancer.daemon.admin.operator import Operator
from balancer.daemon.messages.worker import Prepare, Restrict
from balancer.daemon.part import Part
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.workers.worker_slots import Workers
from balancer.fleet.decisions.decision import Decision
from balancer.protocols.http1.mapped_addresses import plain_network
from balancer.protocols.http1.network_sets import ALL, UNIX
from balancer.protocols.http1.network_table import UNLISTED, NetworkTable, parse_network
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response

log = get_logger()

IN_FORCE_MAX: Final = 1000  # each worker builds its table of networks on its event loop
SECONDS_MAX: Final = 365 * 86400
_ORDER_LIKE: Final = '{"kind": "block", "name": "203.0.113.7", "for": "1h"}'
_NAMES_MAX: Final = 10
_CLOCK_CHECK: Final = 1.0  # seconds


class RestrictionRequests(Part):
    """`generation()` returns the generation in use."""

    def __init__(
        self, decisions: AppliedDecisions, operator: Operator, workers: Workers, generation: Callable[[], Prepare]
    ) -> None:
        self._decisions = decisions
        self._operator = operator
        self._workers = workers
        self._generation = generation
        self._networks: dict[str, str] = {}  # of the blocks in force, by name; parsing all again would be slow
        self._clock_check: asyncio.TimerHandle | None = None
        self.paths = {PATH: {**reading(self._list), "POST": self._obey}}
        decisions.on_restrictions(self._publish)
        self._publish()

    def _publish(self) -> None:
        for words in self._run_out():
            log.info(events.RESTRICTION_ENDED, decision=words)
        blocks, routes, networks = {}, {}, {}
        record = self._decisions.changes
        restrictions = record.restrictions(0.0)
        if restrictions and self._clock_check is None:
            self._clock_check = asyncio.get_running_loop().call_later(_CLOCK_CHECK, self._check_clock)
        for each in restrictions:
            end = record.countdowns[each.id].end(record.clocks) if each.id in record.countdowns else math.inf
            if end <= monotonic():
                continue
            if each.kind == "maintenance":
                routes[each.name] = end
                continue
            with suppress(ValueError):  # a damaged key in the cluster must not end the workers
                network = networks[each.name] = self._networks.get(each.name) or _network(each.name)
                blocks[network] = end
        self._networks = networks
        self._workers.restrict(Restrict(blocks, routes))

    def _check_clock(self) -> None:
        self._clock_check = None
        if self._decisions.changes.restrictions(0.0):
            self._clock_check = asyncio.get_running_loop().call_later(_CLOCK_CHECK, self._check_clock)
            self._decisions.count_down()
        if self._run_out():
            self._publish()

    def _run_out(self) -> list[str]:
        published, now = self._workers.restrictions, monotonic()
        ends = {"block": published.blocks, "maintenance": published.routes}
        return [f"the {kind} of {name}" for kind, each in ends.items() for name, end in each.items() if end <= now]

    async def _list(self, request: Request) -> Response:
        self._decisions.count_down()
        in_force = self._decisions.changes.restrictions(wall())
        return json_response({"restrictions": [_decided(each, each.is_shared, []) for each in in_force]})

    async def _obey(self, request: Request) -> Response:
        order = decoded_body(request, Order, _ORDER_LIKE)
        try:
            name = _network(order.name) if order.kind == "block" else order.name
            decision = Decision(kind=order.kind, name=name, until=_end_of(order), is_on=not order.end)
        except ValueError as error:
            raise BadRequestError(400, "bad_body", str(error)) from None
        self._decisions.count_down()
        self._check(order, name)
        if order.kind == "maintenance" and not order.end and self._decisions.routes:
            decision = self._decisions.routes.marked(decision)
        outcome = await self._operator.decide(decision, everywhere=order.everywhere, author=author_of(request))
        self._publish()
        if not outcome.everywhere:  # the cluster's part logs the others
            if order.end:
                log.info(events.RESTRICTION_ENDED, decision=f"the {order.kind} of {name}")
            else:
                log.info(events.RESTRICTION_BEGAN, decision=f"the {order.kind} of {name}")
        await self._workers.until_responsive()  # a worker reads its messages in order
        notes = _passing_clients(name, self._generation()) if order.kind == "block" and not order.end else []
        return json_response(_decided(decision, outcome.everywhere, outcome.notes + notes))

    def _check(self, order: Order, name: str) -> None:
        in_force = [each.name for each in self._decisions.changes.restrictions(wall()) if each.kind == order.kind]
        if name in in_force:
            return
        if order.end:
            if not order.everywhere:  # with --cluster, it may have been ended at this balancer alone
                raise RefusedChangeError(f"there is no {order.kind} of {shown(name)}; in force: {_listed(in_force)}")
            return
        if len(in_force) >= IN_FORCE_MAX:
            raise RefusedChangeError(f"{IN_FORCE_MAX:,} are in force already; for long lists, give `deny` a file")
        routes = [route.name for route in self._generation().config.routes]
        if order.kind == "maintenance" and name not in routes:
            raise BadRequestError(
                404, "unknown_route", f"there is no route {shown(name)}; there are: {_listed(routes)}"
            )


def _network(text: str) -> str:
    """Return the one spelling of an address or network. Raises ValueError."""
    if "%" in text:
        raise ValueError(f"{shown(text)} has a zone; write the address without it")
    network = plain_network(addresses.network(text))
    return str(network.network_address if network.num_addresses == 1 else network)


def _passing_clients(network: str, generation: Prepare) -> list[str]:
    """A block applies to the client that a trusted proxy reports, and not to that proxy."""

    def has_proxy(entry: str) -> bool:
        if is_file(entry):
            version, first, _ = parse_network(network)
            return NetworkTable(generation.files[entry]).longest_prefix(version, first) != UNLISTED
        return entry == ALL or (entry != UNIX and plain_network(entry).overlaps(plain_network(network)))

    listeners = generation.config.listeners
    names = [each.name for each in listeners if any(map(has_proxy, each.trusted_proxies + each.proxy_protocol))]
    text = f"listener {_listed(names)} trusts {network} as a proxy, so its clients still pass; block their addresses"
    return [text] if names else []


def _end_of(order: Order) -> float | None:
    """Raises ValueError."""
    if order.end == (order.duration is not None):
        raise ValueError('write either "for" with a duration, or "end": true')
    if order.duration is None:
        return None
    seconds = duration(order.duration)
    if not 1 <= seconds <= SECONDS_MAX:
        raise ValueError(f"{shown(order.duration)} is not between 1s and a year; write lasting rules into the file")
    return wall() + seconds


def _decided(decision: Decision, everywhere: bool, notes: list[str]) -> Decided:
    until = None if decision.until is None else time_text(decision.until)
    return Decided(decision.kind, decision.name, until, everywhere, notes)


def _listed(names: list[str]) -> str:
    more = len(names) - _NAMES_MAX
    return (", ".join(names[:_NAMES_MAX]) or "none") + (f" and {more:,} more" if more > 0 else "")
