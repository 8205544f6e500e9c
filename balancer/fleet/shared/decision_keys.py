"""Reads and writes the decisions at one key of the table. No I/O."""

from collections.abc import Sequence

from msgspec import UNSET
from msgspec.structs import replace

from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.shared_values import change_of, decisions_in
from balancer.fleet.keys import CHANGES, DECISIONS, Key, Put
from balancer.fleet.values import Change


def row_of(path: str) -> tuple[Key[Change], str]:
    key = CHANGES if path.startswith(CHANGES.prefix) else DECISIONS
    return key, path.removeprefix(key.prefix)


def put_at(path: str, decisions: Sequence[Decision], *, is_copy: bool = False) -> Put:
    key, name = row_of(path)
    if not decisions:
        return key.put(name, None)
    return key.put(name, replace(change_of(decisions), is_copy=is_copy or UNSET))


def decisions_at(stored: KeyValue) -> list[Decision] | None:
    """Raises UnreadableJsonError."""
    path = stored.key.decode(errors="replace")
    key, _ = row_of(path)
    try:
        return decisions_in(path, key.decode(stored)) or None
    except ValueError as error:
        raise UnreadableJsonError(str(error)) from None
