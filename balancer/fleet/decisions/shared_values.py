"""The keys and values in which the cluster stores decisions. No I/O.

Programs write, and 0.9.0 has stored, only the plain fields of `Change`. So these count, and `decisions` only adds to
them.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final
from urllib.parse import quote, unquote

from msgspec.structs import replace

from balancer.admin.authors import BY_MAX, one_line
from balancer.fleet import keys
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.values import Change

CHANGES: Final = keys.CHANGES.prefix
OTHERS: Final = keys.DECISIONS.prefix


def key_of(decision: Decision) -> str:
    place = f"{quote(decision.pool, safe='')}/{quote(decision.name, safe='')}"
    return CHANGES + place if decision.kind in ("drain", "weight") else f"{OTHERS}{decision.kind}/{place}"


def change_of(decisions: Sequence[Decision]) -> Change:
    """Return the value for the decisions of one key. Everybody may read CHANGES, so it has no messages."""
    in_force = {each.kind: each for each in decisions if each.is_on}
    drain, weight = in_force.get("drain"), in_force.get("weight")
    named = drain or decisions[-1]
    is_public = key_of(named).startswith(CHANGES)
    return Change(
        weight=None if weight is None else weight.weight,
        drained=drain is not None,
        keep_sessions=drain is not None and drain.keep_sessions,
        by=named.by,
        at=_time_text(named.at),
        decisions=tuple(replace(each, message="") if is_public else each for each in decisions),
    )


def decisions_in(key: str, change: Change) -> list[Decision]:
    """Raises ValueError if the key is invalid. Only one spelling is valid, so that a subject cannot have two keys."""
    stored = [replace(each, is_shared=True) for each in change.decisions if key_of(each) == key and each.id]
    if not key.startswith(CHANGES):
        return stored[:1]
    pool, _, name = map(unquote, key.removeprefix(CHANGES).partition("/"))
    plain = Decision(kind="drain", pool=pool, name=name, by=one_line(change.by, BY_MAX), at=_seconds(change.at))
    if not pool or not name or key_of(plain) != key:
        raise ValueError(f"a key looks like {CHANGES}POOL/NAME, both percent-encoded")
    drain = replace(plain, is_on=change.drained, keep_sessions=change.drained and change.keep_sessions)
    weight = replace(plain, kind="weight", is_on=change.weight is not None)
    if change.weight is not None:
        weight = replace(weight, weight=change.weight)
    decisions = []
    for said in (drain, weight):
        detailed = [each for each in stored if _meaning(each) == _meaning(said)]
        unique = f"{said.kind} {key} {change.by} {change.at} {said.weight} {said.keep_sessions}"
        decisions += detailed[:1] or ([replace(said, id=unique, is_shared=True)] if said.is_on else [])
    return decisions


def drain_mark(drain: Decision) -> str:
    return f"{drain.by} {_time_text(drain.at)}"


def _meaning(decision: Decision) -> object:
    return decision.subject, decision.is_on and (decision.weight, decision.keep_sessions)


def _time_text(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _seconds(text: str) -> float:
    try:
        return min(max(datetime.fromisoformat(text).timestamp(), 0.0), 1e11)
    except ValueError, OverflowError:  # a program has left it out
        return 0.0
