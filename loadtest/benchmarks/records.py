"""The stored results of a part of the benchmarks. The page and its plots are calculated from them alone."""

from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from loadtest.harness.proxies import EARLIER, OURS

type Row = dict[str, list[float]]
"""Contestant -> one value for each round. Values with the same index belong to the same round."""


@dataclass(slots=True)
class Samples:
    """What a part has measured. `facts` are single numbers that its text names, such as the length of a run."""

    rows: dict[str, Row] = field(default_factory=dict)
    facts: dict[str, float] = field(default_factory=dict)
    other_python: str = ""  # describes the Python of the row "other python"
    in_slices: bool = False  # whether its CPU times come from harness/slices.py
    beside_earlier: dict[str, Row] = field(default_factory=dict)  # for the gates; each has OURS and EARLIER

    def add(self, row: str, contestant: str, *values: float) -> None:
        """Append the values of further rounds. Six digits are more than any measurement has, and keep files small."""
        self.rows.setdefault(row, {}).setdefault(contestant, []).extend(float(f"{value:.6g}") for value in values)

    def set_earlier_aside(self, ours: str = OURS) -> None:
        """Move the values of EARLIER to `beside_earlier`, so that the page does not take it for a competitor."""
        self.facts.pop(EARLIER, None)
        for key, row in self.rows.items():
            if EARLIER in row:
                self.beside_earlier[key] = {OURS: list(row[ours]), EARLIER: row.pop(EARLIER)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A part with its circumstances. `other_load` is the number of cores that were busy just before and after it."""

    time: str
    commit: str
    machine: str
    balancer: str
    earlier: str = ""  # the version that `Samples.beside_earlier` has
    python: str
    peers: dict[str, str]
    rounds: int
    other_load: float
    samples: Samples


def write_record(record: Record, path: Path) -> None:
    """Store a record as JSON."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(record), indent=0) + b"\n")


def read_record(path: Path) -> Record:
    """Raises OSError and msgspec.DecodeError."""
    return msgspec.json.decode(path.read_bytes(), type=Record)
