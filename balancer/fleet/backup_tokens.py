"""Which cluster token a backup needs. The reports of its balancers name it, and its signed values prove it. No I/O."""

from collections.abc import Iterable
from contextlib import suppress

from balancer.admin.tokens import Tokens
from balancer.client.kv import prefix_range
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.state_machine import StateMachine
from balancer.config.reading.shared_parts import title_of
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.presence import reports
from balancer.fleet.presence.report import read_report
from balancer.fleet.shared_config.stored_versions import HISTORIES, history_in
from balancer.fleet.signed_keys import NotSignedError


def fingerprints_in(state: StateMachine) -> list[str]:
    """Return the tokens that the balancers had. There are two during a rotation, and none after all have stopped."""
    found: set[str] = set()
    for stored in _below(state, reports.PREFIX):
        with suppress(UnreadableJsonError):  # another program has written it
            found.update(read_report("", stored.value).tokens)
    return sorted(found)


def unreadable_in(state: StateMachine, signers: Tokens) -> list[str]:
    """Return the titles of the shared configurations and secrets that another token has signed."""
    titles = []
    for stored in _below(state, HISTORIES):
        try:
            history_in(stored, signers)
        except NotSignedError:
            titles.append(title_of(stored.key.decode(errors="replace").removeprefix(HISTORIES)))
        except UnreadableJsonError:
            continue  # no token helps, and `balancer status` reports it
    return titles


def _below(state: StateMachine, prefix: str) -> Iterable[KeyValue]:
    return state.space.each(*prefix_range(prefix))
