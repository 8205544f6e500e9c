"""Plays the sequences of many seeds."""

from collections import Counter
from collections.abc import Generator
from pathlib import Path
from tempfile import TemporaryDirectory
from traceback import format_exc

from tests.simulation.decisions.machine import Fleet
from tests.simulation.decisions.sequence import NAMES, Sequence


def failures(seeds: range, seen: Counter[str]) -> Generator[str]:
    """Yield the story of each sequence that breaks a rule."""
    with TemporaryDirectory() as folder:
        for seed in seeds:
            fleet = Fleet(Path(folder), NAMES)
            sequence = Sequence(seed, seen, fleet)
            try:
                with fleet.opened():
                    sequence.play()
            except Exception:  # noqa: BLE001 - the story has the traceback
                yield "\n".join([f"seed {seed}", *sequence.log, f"FAILED: {format_exc(-3)}"])
