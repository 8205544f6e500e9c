"""The faults: what happens to the backends during the load, and the limits for the results."""

import asyncio
import os
import signal
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from typing import Any

from loadtest.resilience.steady import bounds
from loadtest.resilience.steady.load import Load
from loadtest.resilience.steady.proxies import RunningProxy
from loadtest.resilience.steady.rows import Bound, Row
from tests.support.daemons.pausing import pause
from tests.support.daemons.queries import client_ports_of
from tests.support.origins.faulty_origin import NORMAL, Behaviour, FaultyOrigin

BEGIN, END = 0.12, 0.7  # shares of the load before the fault, and before it is over
_RETURN = 0.6  # of all at once: what is left shows how long that goes unseen
_REFUSED_SECONDS = 2.0
_IDLE_SECONDS = 0.02  # mean, of the same size as the time between two requests on an upstream connection
_SLOWNESS = 30.0
RESET_SHARE = 0.02


@dataclass(frozen=True, slots=True)
class Stage:
    """The objects that a fault may use."""

    origins: list[FaultyOrigin]
    proxy: RunningProxy
    load: Load
    row: Row

    async def reach(self, share: float) -> None:
        """Wait until this share of the time of the load is over."""
        await self.load.started.wait()
        await asyncio.sleep(self.load.began + share * self.load.size.seconds - time.monotonic())

    async def behave(self, behaviour: Behaviour, *origins: FaultyOrigin) -> None:
        """Change the behaviour of backends during the load. Returns when all have changed it."""
        await asyncio.gather(*(asyncio.to_thread(origin.behave, behaviour) for origin in origins))

    def mark(self, name: str) -> None:
        """Note the present time under this name."""
        self.row.marks[name] = time.monotonic()


type Fault = Callable[[Stage], Coroutine[Any, Any, None]]


@dataclass(frozen=True, slots=True)
class Scenario:
    """A fault and its row in the table. `must` is the limit for the results, in words.

    `evidence`: the kind of line that backends log if the fault had an effect, or "" if it always has one. `judged_by`:
    the figures of a `Summary` that compare two proxies. The first one that differs decides.
    """

    name: str
    what: str
    fault: Fault
    bound: Bound
    must: str
    strategy: str = "round_robin"
    evidence: str = ""
    reset_share: float = 0.0
    workers_die: bool = False
    judged_by: tuple[str, ...] = ("failed", "duplicates", "p99")


async def _kill(stage: Stage) -> None:
    victim = stage.origins[0]
    await stage.reach(BEGIN)
    await asyncio.to_thread(victim.kill)
    await stage.reach(END)
    await asyncio.to_thread(victim.restart)


async def _kill_all_but_one(stage: Stage) -> None:
    victims = stage.origins[1:]
    await stage.reach(BEGIN)
    stage.mark("killing")
    for pid in [victim.process.pid for victim in victims if victim.process is not None]:
        os.kill(pid, signal.SIGKILL)  # one after the other a request could be under way at each of them
    await asyncio.gather(*(asyncio.to_thread(victim.kill) for victim in victims))
    stage.mark("killed")
    await stage.reach(END)
    await asyncio.gather(*(asyncio.to_thread(victim.restart) for victim in victims))


async def _refuse(stage: Stage) -> None:
    await stage.reach(BEGIN)
    await stage.behave(replace(NORMAL, listening=False), stage.origins[0])
    await asyncio.sleep(_REFUSED_SECONDS)
    await stage.behave(NORMAL, stage.origins[0])


async def _stop(stage: Stage) -> None:
    victim = stage.origins[0]
    await stage.reach(BEGIN)
    await asyncio.to_thread(victim.pause)
    await stage.reach(END)
    await asyncio.to_thread(victim.resume)


def _one(behaviour: Behaviour) -> Fault:
    """The first backend behaves in this way for a while."""

    async def fault(stage: Stage) -> None:
        await stage.reach(BEGIN)
        await stage.behave(behaviour, stage.origins[0])
        await stage.reach(END)
        await stage.behave(NORMAL, stage.origins[0])

    return fault


def _all(behaviour: Behaviour) -> Fault:
    """Every backend behaves in this way during the whole load."""

    async def fault(stage: Stage) -> None:
        await stage.behave(behaviour, *stage.origins)

    return fault


async def _nothing(stage: Stage) -> None:
    """Do nothing, because the requests themselves ask for the fault."""


async def _kill_workers(stage: Stage) -> None:
    """Kill one worker, and later another one. Each is stopped first, so that the list of its connections is exact."""
    stage.load.patience = 60.0  # requests wait for a new worker, which starts slowly on a busy machine
    port = stage.proxy.address[1]
    for share, which in ((BEGIN, 0), (0.5, -1)):
        await stage.reach(share)
        pid = sorted(stage.proxy.workers())[which]
        pause(pid)
        stage.row.cut_ports |= await asyncio.to_thread(client_ports_of, pid, port)
        os.kill(pid, signal.SIGKILL)


async def _all_down(stage: Stage) -> None:
    await stage.reach(BEGIN)
    await stage.behave(replace(NORMAL, listening=False), *stage.origins)
    stage.mark("down")
    await stage.reach(_RETURN)
    stage.mark("returning")
    await stage.behave(NORMAL, *stage.origins)
    stage.mark("returned")


_NO_GET = "no GET fails"

SCENARIOS = (
    Scenario("killed", "a backend is killed and started again later", _kill, bounds.no_get_fails, _NO_GET),
    Scenario(
        "three_killed",
        "three of the four backends are killed at once and started again later",
        _kill_all_but_one,
        bounds.only_gets_under_way_fail,
        "no GET fails, unless it is under way at the kill",
    ),
    Scenario("refused", "a backend refuses connections for 2 s", _refuse, bounds.no_get_fails, _NO_GET),
    Scenario(
        "silence",
        "a backend accepts requests and health checks, but never answers",
        _one(replace(NORMAL, silent=True)),
        bounds.no_get_fails,
        _NO_GET,
        evidence="silent",
    ),
    Scenario("stopped", "a backend is stopped with SIGSTOP and continued later", _stop, bounds.no_get_fails, _NO_GET),
    Scenario(
        "idle_closed",
        "all backends close idle connections at random moments (after 20 ms on average)",
        _all(replace(NORMAL, close_idle=_IDLE_SECONDS)),
        bounds.no_get_fails,
        _NO_GET,
        evidence="idle_closed",
    ),
    Scenario(
        "black_hole",
        "a backend answers every request with 500, but its health check passes. The strategy is least connections",
        _one(replace(NORMAL, fail=1.0, at_once=True)),
        bounds.no_get_fails,
        _NO_GET,
        strategy="least_connections",
        evidence="500",
    ),
    Scenario(
        "half_500",
        "a backend answers half of its requests with 500, but its health check passes",
        _one(replace(NORMAL, fail=0.5)),
        bounds.no_get_fails,
        _NO_GET,
        evidence="500",
    ),
    Scenario(
        "all_half_500",
        "all backends answer half of their requests with 500",
        _all(replace(NORMAL, fail=0.5)),
        bounds.errors_and_attempts,
        "clients get no more errors than the backends produce, with at most 1.45 attempts per request",
        evidence="500",
        # More attempts buy fewer errors here, and the backends pay: who exceeds the bound is not the better for it.
        judged_by=("attempts_beyond", "failed", "duplicates", "p99"),
    ),
    Scenario(
        "reset",
        f"backends reset the connection in the middle of {RESET_SHARE:.0%} of the responses",
        _nothing,
        bounds.only_marked_fail,
        "no other request fails",
        evidence="reset",
        reset_share=RESET_SHARE,
    ),
    Scenario(
        "worker_killed",
        "a worker of the proxy is killed, and another one later",
        _kill_workers,
        bounds.only_cut_fail,
        "only the requests in flight in this worker fail",
        workers_die=True,
    ),
    Scenario(
        "all_down",
        "all backends refuse connections, and return at the same time",
        _all_down,
        bounds.down_is_told_and_return_is_seen,
        "in a long outage, clients get 503 within 5 ms, and the first 200 within 1 s after the backends return",
    ),
    Scenario(
        "slow",
        "one backend is 30 times slower. The strategy is least connections",
        _one(replace(NORMAL, slowness=_SLOWNESS)),
        bounds.no_get_fails,
        "no GET fails. The p99 is reported",
        strategy="least_connections",
    ),
)
