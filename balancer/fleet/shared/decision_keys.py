"""Reads and writes the decisions at one key of the table. No I/O."""

from collections.abc import Sequence
from urllib.parse import unquote

from msgspec import UNSET
from msgspec.structs import replace

from balancer.cluster.store.responses import KeyValue
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.shared_values import change_of, decisions_in, key_of
from balancer.fleet.keys import CHANGES, DECISIONS, DEPLOYMENTS, Key, Put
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
    key = DEPLOYMENTS if path.startswith(DEPLOYMENTS.prefix) else row_of(path)[0]
    try:
        return decisions_in(path, key.decode(stored)) or None
    except (ValueError, UnreadableJsonError) as error:
        pool = unquote(DEPLOYMENTS.name_of(stored).removesuffix("/"))
        unsigned = Decision(kind="deployment", pool=pool, name="", is_on=False, id=path, is_shared=True)
        if key_of(unsigned) == path:  # so `status` reports it, and the next deployment replaces it
            return [unsigned]
        raise UnreadableJsonError(str(error)) from None
