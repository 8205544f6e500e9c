"""The longest turns of a cluster member that has very many keys or leases, in milliseconds of CPU time.

While a member carries out a command, it answers no other client and sends no heartbeat. Each row is one command, or the
longest step of the work that the command leaves for later. CPU time does not contain the time of other programs.
"""

import gc
import random
import time
from collections.abc import Callable

import click

from balancer.cluster.store.command import Command, Request, encode
from balancer.cluster.store.lessor import Lessor
from balancer.cluster.store.requests import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
)
from balancer.cluster.store.snapshot import View
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.watches import WatchHub
from balancer.python_process import collect_rarely

ALL = (b"\0", b"\0")


class Member:
    """A state machine with one watch of all keys."""

    def __init__(self) -> None:
        self.state = StateMachine()
        self.hub = WatchHub(self.state.space)
        self.stream = self.hub.open()
        self.stream.create(WatchCreateRequest(*ALL))

    def do(self, request: Request) -> None:
        """Apply a command and notify the watch."""
        applied = self.state.apply(self.state.applied_index + 1, 1, encode(Command(0, 0, 0, request)))
        self.hub.publish(applied.changes)

    def fill(self, keys: int, lease: int = 0) -> None:
        """Put so many short keys in a random order, and compact the history."""
        numbers = list(range(keys))
        random.Random(1).shuffle(numbers)
        for start in range(0, keys, 128):
            puts = [PutRequest(b"%06x" % number, b"", lease) for number in numbers[start : start + 128]]
            self.do(TxnRequest(success=tuple(RequestOp(request_put=put) for put in puts)))
            self.take()
        self.do(CompactionRequest(self.state.revision))
        while not self.state.space.swept:
            self.do(PutRequest(b"~"))
        self.take()

    def take(self) -> None:
        """Deliver all events."""
        while self.stream.ready:
            self.stream.take()


def turn(what: str, work: Callable[[], object]) -> None:
    """Print what one turn takes."""
    began = time.thread_time()
    work()
    print(f"{what:60} {1000 * (time.thread_time() - began):10.2f} ms", flush=True)


def steps(what: str, more: Callable[[], object], step: Callable[[], object]) -> None:
    """Print what the longest of many turns takes, and all of them."""
    longest = total = 0.0
    while more():
        began = time.thread_time()
        step()
        took = time.thread_time() - began
        longest, total = max(longest, took), total + took
    print(f"{what:60} {1000 * longest:10.2f} ms, all steps {total:.1f} s", flush=True)


def deletion(keys: int) -> None:
    """Delete all keys by their range."""
    member = Member()
    member.fill(keys)
    turn("snapshot: view of all keys", lambda: View(member.state))
    turn("read of all keys", lambda: member.state.range(RangeRequest(*ALL)))
    delete(member, f"deletion of {keys:,} keys", DeleteRangeRequest(*ALL, prev_kv=True))


def revocation(keys: int) -> None:
    """Revoke the lease of all keys."""
    member = Member()
    member.do(LeaseGrantRequest(TTL=60, ID=5))
    member.fill(keys, lease=5)
    delete(member, f"revocation of a lease with {keys:,} keys", LeaseRevokeRequest(5))


def delete(member: Member, what: str, request: Request) -> None:
    """Delete all keys, and compact the history."""
    work = member.state.space.work
    turn(what, lambda: member.do(request))
    steps("  a response to the watch", lambda: member.stream.ready, member.stream.take)
    steps("  a step of its work", lambda: work, work.proceed)
    member.do(PutRequest(b"~"))
    turn("  its compaction", lambda: member.do(CompactionRequest(member.state.revision)))
    steps("  a step of the compaction's work", lambda: work, work.proceed)


def leases(count: int) -> None:
    """List all leases, and set their deadlines."""
    member = Member()
    for lease in range(1, count + 1):
        member.do(LeaseGrantRequest(TTL=60, ID=lease))
    turn(f"list of {count:,} leases: copy of their ids", member.state.leases.numbers)
    lessor = Lessor()
    turn("election: first step for the leases", lambda: lessor.promote(member.state.leases, 0.0, 1.0))
    steps("election: a further step for the leases", lambda: lessor.work, lessor.work.proceed)


_PARTS = {"deletion": deletion, "revocation": revocation, "leases": leases}


@click.command(help=__doc__)
@click.option("--keys", default=1_000_000, type=click.IntRange(1), show_default=True, help="Keys or leases.")
@click.option("--only", type=click.Choice(list(_PARTS)), help="Only this part.")
def main(keys: int, only: str | None) -> None:
    collect_rarely()
    gc.freeze()
    for name, part in _PARTS.items():
        if only in (None, name):
            part(keys)
