"""Where io_uring is forbidden or fails, the socket layer makes plain calls, without a message or a lost byte."""

import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from balancer.transport.sockets.layer.extension import MISSING, RING_SWITCH
from tests.support.network.transport_link import Case

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)


@cache
def ring_with(obstacle: str) -> tuple[bool, bool]:
    """Return whether the ring was open before and after some busy turns."""
    command = [sys.executable, "-m", "tests.support.network.ring_trial", obstacle]
    done = subprocess.run(command, cwd=Path(__file__).parents[4], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    before, after = done.stdout.split()
    return before == "True", after == "True"


@pytest.fixture
def allowed() -> None:
    if not ring_with("nothing")[0]:
        pytest.skip("this machine does not allow io_uring")


@pytest.mark.ci
@pytest.mark.parametrize("obstacle", ["setup is refused", "setup kills", "enter kills", "enter traps"])
def test_a_filter_that_forbids_the_ring_does_no_harm(obstacle: str) -> None:
    assert ring_with(obstacle) == (False, False)


@pytest.mark.ci
def test_the_limit_of_locked_memory_does_no_harm() -> None:
    before, after = ring_with("no locked memory")  # only some kernels count the ring
    assert before == after


@pytest.mark.ci
@pytest.mark.usefixtures("allowed")
@pytest.mark.parametrize("obstacle", ["enter is interrupted", "enter takes nothing", "other thread"])
def test_plain_calls_take_over_from_a_ring_that_fails(obstacle: str) -> None:
    assert ring_with(obstacle) == (True, False)


@pytest.mark.ci
@pytest.mark.usefixtures("allowed")
@pytest.mark.parametrize("obstacle", ["nothing", "harmless filter", "other user", "fork"])
def test_the_ring_stays_in_use(obstacle: str) -> None:
    assert ring_with(obstacle) == (True, True)


@pytest.mark.usefixtures("allowed")
@pytest.mark.parametrize("value", ["", "1"])
async def test_the_switch_turns_the_ring_off(value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from balancer.transport.sockets.layer import _layer  # it may not be built

    monkeypatch.setenv(RING_SWITCH, value)
    Case("layer").transports()
    assert _layer.has_ring() == (not value)
