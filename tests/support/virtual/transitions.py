"""Checks each change of an exchange's state against the table in the header of its module.

The header is the only copy of that table, so a reader can rely on it.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from balancer.proxy.exchange import exchange
from balancer.proxy.exchange.exchange import Exchange

_EACH_STATE = "each state"
_ROW = re.compile(rf"^    ([A-Z_]+|{_EACH_STATE})?  .*  ([A-Z_]+)$", re.MULTILINE)


def _read_table(header: str) -> Iterator[tuple[str, str]]:
    """Yield the state and the next state of each row. A row without a state continues the one above."""
    state = ""
    for named, next_state in _ROW.findall(header):
        state = named or state
        yield state, next_state


TRANSITIONS = set(_read_table(exchange.__doc__ or ""))
_NAMES = {getattr(exchange, name): name for _, name in TRANSITIONS}


@contextmanager
def checked_transitions(report: Callable[[AssertionError], None]) -> Iterator[None]:
    """`report` gets each transition that the table lacks. If it were raised, the daemon could turn it into a 500."""
    slot = vars(Exchange)["state"]

    def change(owner: Exchange, state: int) -> None:
        before = _NAMES.get(getattr(owner, "state", exchange.DECIDING))
        after = _NAMES.get(state)
        if before != after and TRANSITIONS.isdisjoint([(before, after), (_EACH_STATE, after)]):
            report(AssertionError(f"the table in {exchange.__name__} has no transition from {before} to {after}"))
        slot.__set__(owner, state)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Exchange, "state", property(slot.__get__, change))
        yield
