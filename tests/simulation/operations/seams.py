"""Connects the unchanged code of the members to a history: its clock, threads, disks, randomness, limits and log."""

import asyncio
import gc
import os
import queue
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import click
import structlog

from balancer.client import contender, http, shutdown
from balancer.cluster.api.json import json, long_answers, methods, streams
from balancer.cluster.engine.log_entry import EntryKind, Membership
from balancer.cluster.engine.ready import Ready
from balancer.cluster.member import autopilot_rules, backups, bootstrap, driver, member, restored_start
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.engines import start_engine
from balancer.cluster.peers import peers
from balancer.cluster.storage import writer
from balancer.cluster.storage.storage import Storage
from balancer.cluster.store.revision_log import Changes
from balancer.telemetry import events
from balancer.transport.api import http_connection
from tests.simulation.operations.processes import Queue, Thread
from tests.simulation.virtual_time import virtual_clock

if TYPE_CHECKING:
    from tests.simulation.operations.machine import Machine
    from tests.simulation.operations.world import World

TICK = 0.1
"""Seconds per tick. Most of the cost of a history would be ticks, if they were as short as in the daemon."""
DEAD_AFTER = 25.0
"""Seconds that stand for the ten minutes after which a spare is evicted."""

# Each start of a member builds the same codecs again, which would take a third of a history's time.
_decoder, _encoder = cache(json.Decoder), cache(json.Encoder)


@contextmanager
def connected(world: World) -> Iterator[None]:
    """Let all members and clients that run inside the block use the parts of `world`."""
    dials, numbers = world.dials, dict[int, tuple[int, object]]()

    def random() -> Random:
        return Random(world.rng.getrandbits(64))

    def number(connection: object) -> int:
        """The order of a set must not depend on addresses in memory."""
        return numbers.setdefault(id(connection), (len(numbers), connection))[0]

    replaced: list[tuple[object, str, object]] = [
        (member, "TICK", TICK),
        (member, "OsDisk", lambda host: world.machines[int(host)].disk),
        (member, "SystemRandom", random),
        (member, "start_engine", partial(start_engine, limits=dials.limits)),
        (driver, "SNAPSHOT_EVERY", dials.snapshot_every),
        (autopilot_rules, "DEAD_AFTER", DEAD_AFTER),
        (bootstrap, "Random", random),
        (peers, "Random", random),
        (os, "urandom", random().randbytes),
        (contender, "own_identity", lambda _: b'{"host":"client","pid":1}'),  # its length moves the ends of batches
        (shutdown, "_unreleased", {}),  # the exit of this process must not release simulated locks
        (backups, "wall", world.timeline.time),
        (writer, "threading", SimpleNamespace(**vars(threading) | {"Thread": Thread})),
        (writer, "queue", SimpleNamespace(SimpleQueue=Queue, Empty=queue.Empty)),
        (http._Connection, "__hash__", number),
        (http_connection.Connection, "__hash__", number),
        (click, "echo", lambda text, **_: world.tell(text)),
        *((module, "Decoder", _decoder) for module in (methods, streams)),
        *((module, "Encoder", _encoder) for module in (methods, streams, long_answers)),
        *_observers(world),
    ]
    with ExitStack() as stack:
        for owner, name, value in replaced:
            stack.enter_context(patch.object(owner, name, value))
        for function in (Storage.create, Storage.open, restored_start.make_log):
            stack.enter_context(patch.dict(function.__kwdefaults__, segment_bytes=dials.segment_bytes))
        stack.enter_context(virtual_clock(world.timeline.time))
        structlog.configure(processors=[partial(_logged, world)], wrapper_class=structlog.BoundLogger)
        gc.disable()  # a history is short, and leaves little garbage
        stack.callback(gc.enable)
        yield


def _machine(world: World) -> Machine | None:
    """Return the machine whose code runs now, or None if this code is dead or belongs to no member."""
    process: Any = asyncio.get_running_loop() if Thread.running is None else Thread.running.process
    return world.machines.get(process.host) if process.alive else None


def _observers(world: World) -> list[tuple[object, str, object]]:
    """Return methods for the driver that also report to the laws and to the faults."""
    changed, membership, write = Driver.changed, Driver.membership, Driver.write

    def observe_changes(own: Driver, changes: Changes, revision: int) -> None:
        if machine := _machine(world):
            world.laws.applied(machine, changes, revision)
        changed(own, changes, revision)

    def observe_membership(own: Driver, new: Membership) -> None:
        if (machine := _machine(world)) and world.laws.uses(own.replica.node.status().applied, new):
            world.faults.at_change(machine, "applied")
        membership(own, new)

    def observe_write(own: Driver, ready: Ready) -> None:
        entries = ready.entries or [slot.entry for slot in ready.slots]
        if any(entry.kind is EntryKind.MEMBERSHIP for entry in entries) and (machine := _machine(world)):
            world.faults.at_change(machine, "proposed" if own.replica.leads else "received")
        if ready.snapshot is not None:
            world.counts["snapshots received"] += 1
        write(own, ready)

    return [
        (Driver, "changed", observe_changes),
        (Driver, "membership", observe_membership),
        (Driver, "write", observe_write),
    ]


def _logged(world: World, _logger: object, _level: str, event: Any) -> Any:
    if machine := _machine(world):
        if event["event"] == events.MEMBER_FAILED:
            machine.last_error = event["error"]
        world.tell(" ".join(map(str, event.values())), machine)
    raise structlog.DropEvent
