"""Reads what the recipes' programs have recorded, and judges it."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path

import msgspec


class Sample(msgspec.Struct):
    """What a holder saw at one moment. `holder` is unique for each acquisition."""

    time: float
    held: bool
    token: int
    holder: str
    pid: int


def records[T](path: Path, kind: type[T]) -> list[T]:
    """Return the complete lines of a growing file."""
    lines = path.read_bytes().split(b"\n")[:-1] if path.exists() else []
    return [msgspec.json.decode(line, type=kind) for line in lines]


def lock_violations(samples: Sequence[Sample]) -> Iterator[str]:
    holders: dict[int, str] = {}
    for sample in samples:
        if holders.setdefault(sample.token, sample.holder) != sample.holder:
            yield f"token {sample.token} was given twice"
    held = sorted((sample for sample in samples if sample.held), key=lambda sample: sample.time)
    for earlier, later in pairwise(held):
        if later.token < earlier.token:
            yield f"{later.token} was still held after {earlier.token}"


def holders_together(samples: Sequence[Sample]) -> Iterator[set[int]]:
    """Yield the tokens that were held at the time of each sample. A grant holds from its first sample to its last."""
    held = sorted((sample for sample in samples if sample.held), key=lambda sample: sample.time)
    last = {sample.token: sample for sample in held}
    tokens = set()
    for sample in held:
        tokens.add(sample.token)
        yield tokens.copy()
        if sample is last[sample.token]:
            tokens.remove(sample.token)


def sharing_violations(readers: Sequence[Sample], writers: Sequence[Sample]) -> list[set[int]]:
    exclusive = {sample.token for sample in writers}
    return [tokens for tokens in holders_together([*readers, *writers]) if len(tokens) > 1 and tokens & exclusive]


def lost_writes(confirmed: Sequence[int], stored: int) -> list[int]:
    """Each write increments a counter. A lost value is confirmed again later, or is missing at the end."""
    repeated = [first for first, second in pairwise(sorted(confirmed)) if first == second]
    return repeated + [value for value in confirmed if value > stored]
