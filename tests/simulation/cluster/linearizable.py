"""Searches for an order of operations in which every answer is right. Each operation must happen between its call and
its return.

This is the search of Wing and Gong with Lowe's cache. It takes one of the remaining operations that were called before
the first remaining return, and continues with the state after this operation. If no operation fits, it goes back. The
problem is NP-complete, and the time grows with the number of operations that overlap. An operation with an unknown
outcome never returns, and any answer to it is right.
"""

from collections.abc import Callable, Hashable, Sequence
from math import inf

from tests.simulation.cluster.history import Operation

STEPS_MAX = 200_000
"""After this number of steps, the search gives up."""


class UndecidedError(Exception):
    """The search took too many steps, so the result is unknown."""


def linearizable[S: Hashable](
    calls: Sequence[tuple[float, float]], start: S, step: Callable[[S, int], tuple[bool, S]], steps_max: int = STEPS_MAX
) -> bool:
    """Whether there is such an order. `calls` has the times of each operation's call and return. `step(state, i)`
    returns whether the answer to operation i is right, and the next state.
    """
    count = len(calls)
    events = sorted(
        [(called, 0, at) for at, (called, _) in enumerate(calls)]
        + [(returned, 1, at) for at, (_, returned) in enumerate(calls)]
    )
    end = len(events) + 1
    following = [*range(1, end + 1), end]
    before = [0, *range(end)]
    of = [-1, *(at for _, _, at in events), -1]
    is_return = [False, *(bool(kind) for _, kind, _ in events), False]
    return_of = [0] * count
    for place, (_, kind, at) in enumerate(events, 1):
        if kind:
            return_of[at] = place
    state, taken = start, 0
    chosen: list[tuple[int, S]] = []
    seen: set[tuple[int, S]] = set()
    place, steps = following[0], 0
    needed = sum(1 << at for at, (_, returned) in enumerate(calls) if returned != inf)
    while taken & needed != needed:
        steps += 1
        if steps > steps_max:
            raise UndecidedError
        if place != end and not is_return[place]:
            at = of[place]
            fits, after = step(state, at)
            if fits and (taken | 1 << at, after) not in seen:
                seen.add((taken | 1 << at, after))
                chosen.append((place, state))
                state, taken = after, taken | 1 << at
                for gone in (place, return_of[at]):
                    following[before[gone]] = following[gone]
                    before[following[gone]] = before[gone]
                place = following[0]
            else:
                place = following[place]
            continue
        if not chosen:
            return False
        place, state = chosen.pop()
        at = of[place]
        taken &= ~(1 << at)
        for back in (return_of[at], place):
            following[before[back]] = back
            before[following[back]] = back
        place = following[place]
    return True


def register_step(operations: Sequence[Operation]) -> Callable[[bytes | None, int], tuple[bool, bytes | None]]:
    """Return the `step` function for the operations on one key. The state is the value of the key."""

    def step(state: bytes | None, at: int) -> tuple[bool, bytes | None]:
        operation = operations[at]
        known = operation.returned != inf
        match operation.kind:
            case "put":
                return True, operation.value
            case "delete":
                return not known or operation.done == (state is not None), None
            case "cas":
                holds = state == operation.wanted
                if known and (holds != operation.done or (not holds and state != operation.found)):
                    return False, state
                return True, operation.value if holds else state
            case _:
                return not known or state == operation.found, state

    return step


def check_key(operations: Sequence[Operation]) -> bool:
    """Whether this history of one key is linearizable. Reads without an answer are left out."""
    told = [each for each in operations if each.kind != "get" or each.returned != inf]
    return linearizable([(each.called, each.returned) for each in told], None, register_step(told))
