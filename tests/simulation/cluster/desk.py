"""Handles the requests of clients at a member, as the member's service does, but without I/O."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from balancer.cluster.store import locks
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import TxnResponse
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.processes import Process, Wait

if TYPE_CHECKING:
    from tests.simulation.cluster.member import Member

REFUSED = sentinel("REFUSED")
"""The answer if the member does not run. The request was not done."""

type Answer = Callable[[object], None]


def ask(member: Member, kind: str, argument: Any, seconds: float) -> Wait:
    """Wait for the answer to a request: REFUSED, None if the outcome is unknown (timeout or reset), or the answer of
    the service.

    `kind`: submit (a change), read (a range), keep (a lease), lock (name, lease), give_up (name, lease).
    """

    def wait(process: Process, turn: int) -> None:
        world = member.world
        if not member.up:
            world.timeline.after(0.001, process.answer, turn, REFUSED)
            return
        number = next(world.numbers)
        life = member.life

        def answered(value: object) -> None:
            world.timeline.after(0.0005, process.answer, turn, value)

        def done(value: object) -> None:
            if member.asked.pop(number, None) is None:
                raise BrokenLawError(f"member {member.id} answers a request ({kind}) twice")
            answered(value)

        member.asked[number] = answered
        world.timeline.after(0.0005, member.happen, life, "ask", _SERVED[kind], member, argument, seconds, done)
        world.timeline.after(seconds / process.rate, process.answer, turn, None)

    return wait


def _submit(member: Member, request: Any, seconds: float, done: Answer) -> None:
    now = member.local()
    assert member.replica is not None
    member.replica.submit(request, now, now + seconds, done)


def _read(member: Member, request: Any, seconds: float, done: Answer) -> None:
    replica, now = member.replica, member.local()
    assert replica is not None

    def turn(refused: CoordinationError | None) -> None:
        try:
            done(refused or replica.machine.range(request))
        except CoordinationError as compacted:
            done(compacted)

    replica.read(now, now + seconds, turn)


def _keep(member: Member, lease: int, seconds: float, done: Answer) -> None:
    now = member.local()
    assert member.replica is not None
    member.replica.keep_alive(lease, now, now + seconds, done)


def _lock(member: Member, argument: tuple[bytes, int], seconds: float, done: Answer) -> None:
    """Do the same as `CoordinationService.lock`. The answer has the claim and its state."""
    name, lease = argument
    replica = member.replica
    assert replica is not None

    def acquired(answer: object) -> None:
        if not isinstance(answer, TxnResponse):
            done(answer)
            return
        claim, held = locks.claimed(name, lease, answer)
        state = locks.ClaimState.HELD
        if not held:
            state = member.waiters.wait(replica.machine.space, claim)
        if state is locks.ClaimState.WAITING:
            member.claims[claim] = lambda verdict: done((claim, verdict))
        else:
            done((claim, state))

    _submit(member, locks.acquire(name, lease), seconds, acquired)


def _give_up(member: Member, argument: tuple[bytes, int], seconds: float, done: Answer) -> None:
    """Do the same as the service when a waiting client cancels its request."""
    key = locks.owner_key(*argument)
    for claim in [each for each in member.claims if each.key == key]:
        del member.claims[claim]
        member.waiters.give_up(claim)
        _submit(member, locks.release(claim), seconds, lambda _: None)
    done(None)


_SERVED: dict[str, Callable[..., None]] = {
    "submit": _submit,
    "read": _read,
    "keep": _keep,
    "lock": _lock,
    "give_up": _give_up,
}
