"""All members of a cluster are replaced by the steps of docs/how-to/manual-cluster.md, while clients write and
lock.
"""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from tests.integration.coordination.steady_use import SteadyUse, longest_gap
from tests.support.cluster.three_balancers import PATIENCE, Balancers, ask, configuration
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.upgrades import upgrade

MACHINES = ("n1", "n2", "n3", "n4", "n5")


class Machines(Balancers):
    """Real daemons, and the commands of their operator. `members` has the names in the configuration files."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, MACHINES)
        self.members = [*MACHINES[:3]]
        self.joined: set[str] = set()

    def configuration(self, name: str) -> dict[str, Any]:
        peers = {each: self.peers[each] for each in self.members}
        coordination = configuration(name, peers, self.clients[name], self.folder / name / "data")["coordination"]
        coordination["embedded"]["join"] = name in self.joined
        return {"coordination": coordination}

    def operate(self, *words: str) -> Result:
        """Run `balancer cluster` at the oldest member."""
        return CliRunner().invoke(
            main, ["cluster", "--endpoints", f"127.0.0.1:{self.clients[self.members[0]]}", *words]
        )

    def listed(self) -> dict[str, dict[str, Any]]:
        """Return the members of the cluster by name."""
        answers: list[Any] = []

        def answered() -> Any:
            answers.append(ask(self.clients[self.members[0]], "/v3/cluster/member/list", {"linearizable": True}))
            return answers[-1]

        assert wait_until(answered, PATIENCE), self.said()
        return {member["name"]: member for member in answers[-1]["members"]}

    def change(self, command: str, argument: str, holds: Callable[[dict[str, dict[str, Any]]], bool]) -> None:
        """Repeat a command until its change `holds`. The cluster may refuse it for a while, or lose the answer."""
        outputs = []

        def done() -> bool:
            result = self.operate("members", command, argument)
            outputs.append(result.output)
            changed = holds(self.listed())
            assert changed or result.exit_code, f"a confirmed change does not hold: {result.output}"
            return changed

        assert wait_until(done, PATIENCE), outputs[-1]

    def add(self, name: str) -> None:
        self.members.append(name)
        self.joined.add(name)
        if name in self.daemons:
            self.daemons[name].write(self.configuration(name))
            status, answer = upgrade(self.daemons[name])
            assert status == 200, answer
        else:
            self.start(name)
        self.change("add", f"http://127.0.0.1:{self.peers[name]}", lambda members: name in members)
        self.change("promote", name, lambda members: not members[name].get("isLearner"))
        for each in self.members:
            self.daemons[each].write(self.configuration(each))
        self.wait_until_healthy()

    def remove(self, name: str, *, runs: bool = True) -> None:
        self.members.remove(name)
        self.change("remove", name, lambda members: name not in members)
        if runs:
            assert wait_until(lambda: self.daemons[name].events("member.failed"), PATIENCE), self.said()
        shutil.rmtree(self.folder / name / "data")

    def wait_until_healthy(self) -> None:
        assert wait_until(lambda: self.operate("status").exit_code == 0, PATIENCE), self.operate("status").output


@pytest.mark.ci
@pytest.mark.both_engines
@pytest.mark.timeout(600)
@pytest.mark.parametrize("pause", [0.2, pytest.param(0.03, marks=pytest.mark.full)])
def test_all_members_are_replaced_under_load_without_a_lost_write_or_an_older_token(
    tmp_path: Path, pause: float
) -> None:
    with Machines(tmp_path) as machines:
        for name in machines.members:
            machines.start(name)
        machines.wait_until_healthy()
        founders = {member["ID"] for member in machines.listed().values()}
        with SteadyUse(machines.urls, "load", pause=pause) as use:

            def go_on() -> None:
                writes, tokens = len(use.acknowledged) + 50, len(use.tokens) + 5
                assert wait_until(lambda: len(use.acknowledged) > writes and len(use.tokens) > tokens, PATIENCE)

            go_on()
            machines.add("n4")  # a new machine takes the place of a working one
            machines.remove("n1")
            go_on()
            machines.daemons["n2"].kill()  # a machine breaks
            machines.remove("n2", runs=False)
            machines.add("n5")
            go_on()
            machines.remove("n3")  # a member gets an empty disk, and its balancer keeps running
            machines.add("n3")
            go_on()
        use.check()
        assert len(set(use.tokens)) == len(use.tokens)
        members = machines.listed()
        assert sorted(members) == ["n3", "n4", "n5"]
        assert founders.isdisjoint(member["ID"] for member in members.values())
        print(
            f"{len(use.acknowledged)} acknowledged writes, {len(use.tokens)} tokens, {len(use.errors)} errors, "
            f"longest time without a write {longest_gap(use.acknowledged.values()):.1f} s"
        )
