"""Gives a restored or new store the decisions that this balancer knows.

Each write of decisions raises the store's `Position`, and each balancer saves the last one that it has seen. If that is
higher than the store's, the balancer replaces all decisions there, and so brings their ends too. The best informed
balancer wins, whichever returns first. An operator's decision in the restored store is ahead of them all.

An unrelated cluster keeps its own decisions, and only gains those that are in force here.

Invariant: up to _AT_ONCE keys change in one transaction, so no balancer sees a mixture of old and new drains.
"""

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from balancer.client.kv import get
from balancer.cluster.store.responses import CLOCK_REVISIONS, KeyValue, ResponseHeader
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DecisionRecord, Position
from balancer.fleet.decisions.shared_values import key_of
from balancer.fleet.key_space import AT_ONCE, KeySpace
from balancer.fleet.keys import CHANGES, DECISIONS, POSITION
from balancer.fleet.shared.decision_keys import decisions_at, put_at

_AT_ONCE: Final = AT_ONCE // 2  # even with the largest values, a request stays below an etcd's limit

type _ByKey = dict[str, list[Decision]]


async def catch_up(keys: KeySpace, known: DecisionRecord, copied: Callable[[Decision], None]) -> ResponseHeader:
    """Usually this is one read. Afterwards, the store has nothing older than `known`. Raises CoordinationError."""
    while True:
        answer = await keys.link.read_promptly(keys.link.client.range(get(POSITION.at())))
        header, marker = answer.header, answer.kvs[0] if answer.kvs else None
        theirs = POSITION.value_in(marker)
        is_moved = known.cluster not in (0, header.cluster_id)
        is_behind = known.position.number > (theirs.number if theirs else 0)
        is_related = _is_related(known, theirs, header)
        if not is_behind if is_related else not is_moved:
            return header
        found = await _read_all(keys)
        replaces = is_behind and (is_related or (theirs is None and not found))
        stored = _decisions_in(found)
        changes = _changes(known, stored, replaces=replaces)
        batch = dict(list(changes.items())[:_AT_ONCE])
        position = (theirs or Position(header.cluster_id)).after(header.revision)
        if replaces:
            position = known.position if batch == changes else Position(known.position.line)
        elif not changes:
            return header
        puts = [put_at(path, wanted, is_copy=True) for path, wanted in batch.items()]
        unchanged = {path: found.get(path) for path in batch} | {POSITION.at(): marker}
        if await keys.write(*puts, POSITION.put("", position), unchanged=unchanged):
            for path, wanted in batch.items():
                for each in set(wanted).difference(stored[path]):
                    copied(each)


def _is_related(known: DecisionRecord, theirs: Position | None, header: ResponseHeader) -> bool:
    """Whether the store continues the one in which this balancer has seen its position."""
    if not known.position.number:
        return False
    if header.revision in CLOCK_REVISIONS and (theirs is None or theirs.number not in CLOCK_REVISIONS):
        return True  # it has just been restored, perhaps from a backup that has no line
    return header.cluster_id == known.cluster if theirs is None else theirs.line == known.position.line


async def _read_all(keys: KeySpace) -> dict[str, KeyValue]:
    answers = [await keys.link.client.get_prefix(key.prefix) for key in (CHANGES, DECISIONS)]
    found = {kv.key.decode(errors="replace"): kv for answer in answers for kv in answer.kvs}
    found.pop(POSITION.at(), None)
    return found


def _decisions_in(found: dict[str, KeyValue]) -> _ByKey:
    stored: _ByKey = defaultdict(list)
    for path, kv in found.items():
        with suppress(UnreadableJsonError):  # it has no effect, and the mirror logs it
            stored[path] = decisions_at(kv) or []
    return stored


def _changes(known: DecisionRecord, stored: _ByKey, *, replaces: bool) -> _ByKey:
    """Return the decisions for each key that must change. Drains and weights come first."""
    wanted: _ByKey = defaultdict(list, {} if replaces else stored)
    for each in known.decisions:
        there = wanted[key_of(each)]
        is_needed = each.is_on and not any(other.is_on and other.subject == each.subject for other in there)
        if each.is_shared and not each.is_unconverted and (replaces or is_needed):
            wanted[key_of(each)] = [*(other for other in there if other.subject != each.subject), each]
    return {path: wanted[path] for path in sorted({*stored, *wanted}) if set(wanted[path]) != set(stored[path])}
