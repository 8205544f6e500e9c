"""When `command` runs. The provider is a file that counts calls."""

from pathlib import Path
from pwd import getpwuid

import pytest

from balancer.floating.messages import Settings, Sight
from balancer.floating.problems import problems_of
from balancer.floating.provider import GIVE_WAY_FOR, TIMEOUT, Provider
from balancer.floating.rules import Actions, Fitness, Rules, State
from tests.support.daemons.daemon import wait_until

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # `subprocess` reaps a killed command later


class Holder:
    def __init__(self, folder: Path, script: str, *, is_routed: bool = False) -> None:
        self._calls = folder / "calls"
        self._calls.touch()
        command = ("sh", "-c", f'echo >> "$0"; {script}', str(self._calls))
        self.provider = Provider(Settings("a", ("203.0.113.7",), None, command, 10, ("", 0), 0, 0), is_routed=is_routed)
        self.rules = Rules("a", 10, 0, term=1, peers=[State("b")])

    def step(self, now: float) -> None:
        self.provider.observe(self.rules, now)
        self.provider.act(Actions(0, announce=False, probe=False), self.rules, 0, now)

    def calls_until(self, now: float) -> int:
        def has_ended() -> bool:
            self.step(now)
            return self.provider._process is None

        assert wait_until(has_ended, 60)
        return self._calls.read_text().count("\n")


def test_it_runs_after_a_split_but_not_after_an_upgrade_and_not_too_often(tmp_path: Path) -> None:
    holder = Holder(tmp_path, "true", is_routed=True)
    holder.rules.hear(State("b"), 1)
    assert holder.calls_until(1) == 0
    holder.rules.hear(State("b", holds=True), 2)
    assert holder.calls_until(2) == 1
    holder.rules.hear(State("b", holds=True), 3)
    assert [holder.calls_until(now) for now in (3, 12, 100)] == [1, 2, 2]


def test_after_three_failures_another_machine_may_try(tmp_path: Path) -> None:
    holder = Holder(tmp_path, "exit 7")
    assert [holder.calls_until(now) for now in (0, 0.5, 1)] == [1, 1, 2]
    assert not holder.provider.trouble(1)
    assert holder.calls_until(3) == 3
    assert holder.provider.trouble(3) == "the command sh ended with status 7"
    assert not holder.provider.trouble(3 + GIVE_WAY_FOR)


def test_a_command_that_hangs_is_killed_and_another_machine_may_try(tmp_path: Path) -> None:
    holder = Holder(tmp_path, "sleep 600")
    holder.step(0)
    holder.step(TIMEOUT + 1)
    assert (holder.provider.is_routed, holder.provider.failure) == (False, "the command sh did not end within 90 s")
    assert holder.provider.trouble(TIMEOUT + 1) == holder.provider.failure


def test_a_holder_is_a_problem_until_its_command_has_succeeded() -> None:
    sight = Sight(State("a", Fitness(ready=True)), (State("b", Fitness(ready=True, is_routed=False), holds=True),))
    (problem,) = problems_of(sight, Settings("a", ("203.0.113.7",), None, ("true",), 10, ("", 0), 0, 0))
    assert problem.text == "the command has not yet routed 203.0.113.7 to b"


def test_it_finds_its_credentials_in_the_home_of_the_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HOME", raising=False)  # as under systemd
    Holder(tmp_path, 'printf %s "$HOME" >> "$0"').calls_until(0)
    assert (tmp_path / "calls").read_text().strip() == getpwuid(0).pw_dir
