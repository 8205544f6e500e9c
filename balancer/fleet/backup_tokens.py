"""Which cluster token a backup needs. The reports of its balancers name it, and its signed values prove it. No I/O."""

from collections.abc import Iterable

from balancer.admin.tokens import Tokens
from balancer.client.kv import prefix_range
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.state_machine import StateMachine
from balancer.config.reading.shared_parts import title_of
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.keys import REPORTS, VERSIONS
from balancer.fleet.protection import Keyring, NotSignedError


def fingerprints_in(state: StateMachine) -> list[str]:
    """Return the tokens that the balancers had. There are two during a rotation, and none after all have stopped."""
    reports = (REPORTS.value_in(stored) for stored in _below(state, REPORTS.prefix))
    return sorted({each for report in reports if report is not None for each in report.tokens})


def unreadable_in(state: StateMachine, signers: Tokens) -> list[str]:
    """Return the titles of the shared configurations and secrets that another token has signed."""
    titles = []
    for stored in _below(state, VERSIONS.prefix):
        try:
            VERSIONS.decode(stored, Keyring(signers))
        except NotSignedError:
            titles.append(title_of(VERSIONS.name_of(stored)))
        except UnreadableJsonError:
            continue  # no token helps, and `balancer status` reports it
    return titles


def _below(state: StateMachine, prefix: str) -> Iterable[KeyValue]:
    return state.space.each(*prefix_range(prefix))
