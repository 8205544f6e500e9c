"""Runs scenarios with short timeouts of the client, which a busy machine must not use up."""

from collections.abc import Coroutine
from typing import Any

import pytest

from balancer.client import Coordination
from tests.support.running.virtual_loop import loop_time, run_without_stalls


def run_unhurried(scenario: Coroutine[Any, Any, None]) -> None:
    """Each client of the scenario reads the clock of the loop."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(Coordination.__init__.__kwdefaults__ or {}, "clock", loop_time)
        run_without_stalls(scenario)
