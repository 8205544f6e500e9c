"""Three machines each have a real member and a candidate. The leader's machine is cut off, again and again."""

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from balancer.client import Coordination
from tests.integration.coordination.real_members import NAMES, PATIENCE, RealMembers, running_members
from tests.integration.coordination.real_network import DESK, links_of
from tests.support.running.polling import until


class Term(NamedTuple):
    machine: str
    first: float
    last: float


class Steps:
    """What the candidates have written, by their tokens."""

    def __init__(self, path: Path) -> None:
        self._file = path.open()
        self._terms: dict[int, Term] = {}

    def terms(self) -> list[Term]:
        for line in self._file.readlines():
            token, machine, time = line.split()
            term = self._terms.setdefault(int(token), Term(machine, float(time), 0.0))
            self._terms[int(token)] = term._replace(last=float(time))
        return [self._terms[token] for token in sorted(self._terms)]

    def close(self) -> None:
        self._file.close()


async def cut_off_leader(members: RealMembers, steps: Steps, rng: Random) -> None:
    await members.serve()
    async with Coordination(members.urls, timeout=PATIENCE) as client, asyncio.timeout(PATIENCE):
        while (await client.get_prefix("leader/")).count != len(NAMES) or not steps.terms():
            await asyncio.sleep(0.1)
    await asyncio.sleep(rng.random())  # any point between two renewals
    leader = steps.terms()[-1].machine
    links = links_of(leader, (*NAMES, DESK), hears=False, is_heard=False)
    await members.network.cut(links)
    await until(lambda: (term := steps.terms()[-1]).machine != leader and term.last > term.first + 0.3, PATIENCE)
    await members.network.mend(links)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("trials", [2, pytest.param(50, marks=pytest.mark.full)])
@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_the_last_step_of_a_leader_precedes_the_first_of_the_next(kind: str, trials: int, tmp_path: Path) -> None:
    async def play(stack: ExitStack) -> list[Term]:
        async with running_members(tmp_path) as members:
            if not members.network.cuts_clients:
                pytest.skip("only network namespaces can cut off a client")
            await members.serve()
            environ = os.environ | {"BALANCER_ENDPOINTS": ",".join(members.urls)}
            for name in NAMES:
                program = [sys.executable, Path(__file__).with_name("leading_program.py"), kind, path, name]
                candidate = stack.enter_context(
                    subprocess.Popen([*members.network.command(name), *program], env=environ)
                )
                stack.callback(candidate.kill)
            rng = Random(1)
            for _ in range(trials):
                await cut_off_leader(members, steps, rng)
            return steps.terms()

    path = tmp_path / "steps"
    path.touch()
    steps = Steps(path)
    with ExitStack() as stack:
        stack.callback(steps.close)
        terms = asyncio.run(play(stack))
    gaps = [successor.first - former.last for former, successor in pairwise(terms)]
    in_order = sum(gap > 0 for gap in gaps)
    print(f"{kind}: {trials} partitions, {in_order} of {len(gaps)} in order, gaps {min(gaps):.2f} to {max(gaps):.2f} s")
    assert in_order == len(gaps) >= trials
