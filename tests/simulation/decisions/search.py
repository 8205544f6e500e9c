"""Plays the sequences of many seeds."""

from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import ExitStack
from traceback import format_exc
from types import SimpleNamespace
from unittest.mock import patch

from balancer.daemon.deployments import cluster_deployments, deployments
from balancer.daemon.saved_state import applied_decisions
from balancer.fleet.shared import cluster_decisions
from tests.simulation.decisions.sequence import Sequence

_SILENT = SimpleNamespace(info=lambda *_, **__: None, warning=lambda *_, **__: None)


async def failures(seeds: range, seen: Counter[str]) -> AsyncGenerator[str]:
    """Yield the story of each sequence that breaks a rule."""
    with ExitStack() as stack:
        for module in (cluster_deployments, deployments, cluster_decisions, applied_decisions):
            stack.enter_context(patch.object(module, "log", _SILENT))
        for seed in seeds:
            sequence = Sequence(seed, seen)
            try:
                await sequence.play()
            except AssertionError as error:
                yield "\n".join([f"seed {seed}", *sequence.log, f"FAILED: {error}"])
            except Exception:  # noqa: BLE001 - the story has the traceback
                yield "\n".join([f"seed {seed}", *sequence.log, f"FAILED: {format_exc()}"])
