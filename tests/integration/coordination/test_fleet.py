"""Pushes of a shared configuration under traffic, while commands, daemons, links and machines fail.

The tests share one cluster. After each, all balancers have the same version, and no visitor has seen a failure.
"""

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from balancer.client.blocking import Coordination
from balancer.fleet.keys import PUSH
from tests.integration.coordination.fleet import Fleet
from tests.integration.coordination.real_network import Namespaces, NoNamespacesError
from tests.support.cluster.three_balancers import NAMES, TOKEN
from tests.support.daemons.pausing import pause, resume

pytestmark = [pytest.mark.ci, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def running() -> Iterator[Fleet]:
    try:
        network = Namespaces(NAMES)
    except NoNamespacesError as error:
        pytest.skip(f"needs network namespaces: {error}")
    with ExitStack() as stack:
        stack.callback(lambda: asyncio.run(network.close()))
        folder = stack.enter_context(TemporaryDirectory(prefix="balancer-fleet-"))  # pytest's is closed to `nobody`
        fleet = Fleet(stack, Path(folder), network)
        fleet.start_all()
        fleet.until_running()
        fleet.finish(fleet.push("first"))
        fleet.finish(fleet.spawn("deploy", "app", fleet.address(fleet.new), "--cluster", "--drain-timeout", "0"))
        for name in NAMES:
            fleet.begin_visits(name)
        yield fleet


@pytest.fixture
def client(running) -> Iterator[Coordination]:
    with Coordination(f"http://{running.hosts['n1']}:2379", user="root", password=TOKEN) as made:
        yield made


@pytest.fixture
def fleet(running, client) -> Iterator[Fleet]:
    running.until_running()
    running.until(lambda: client.get(PUSH.prefix) is None)
    yield running
    metric = f'\nbalancer_shared_config_version{{name="site"}} {running.number()}'
    running.until(lambda: all(metric in running.admin(name, "/metrics")[1] for name in NAMES))
    assert len({running.word(name) for name in NAMES}) == 1
    assert running.take_failures() == {}
    assert running.old.seen("/visit") == []


def test_a_good_push_reaches_all(fleet):
    assert fleet.finish(fleet.push("good", at="n2")).endswith("is stored, and in use at n1, n2, n3\n")
    assert [fleet.word(name) for name in NAMES] == ["good"] * 3
    assert (fleet.folder / "n1/run/shared-config.json").stat().st_uid == 0


def test_a_push_that_one_machine_refuses_changes_nothing(fleet):
    before = fleet.number(), fleet.word("n1")
    for name in ("n1", "n3"):
        (fleet.folder / name / "page.html").write_text("sorry")
    assert "\nn2: site.yaml:5:" in fleet.finish(fleet.push("refused", page="page.html"), 1)
    assert (fleet.number(), fleet.word("n1")) == before


def test_a_wrong_health_check_harms_only_the_first_balancer_and_ends_no_deployment(fleet):
    """The file names the deployed server, which ends the deployment. The rollback must not lead to the old release."""
    before = fleet.number(), fleet.word("n1")
    output = fleet.finish(fleet.push("wrong", check="/wrong", backend=fleet.address(fleet.new)), 1)
    ended = time.time()
    (first,) = fleet.wrongly_checking
    assert output.endswith(f"failed at {first}; rolled back at {first}\n")
    assert (fleet.number(), fleet.word(first)) == before
    failures = fleet.take_failures()
    assert failures.keys() <= {first}
    assert [each for each in failures.get(first, ()) if each.at > ended] == []


def test_the_daemon_completes_a_push_whose_command_is_killed_during_the_check(fleet, client):
    with client.watch(PUSH.prefix) as watch:
        command, gate = fleet.held_push("check", 1)
        next(iter(watch))
    command.kill()
    fleet.finish(command, -signal.SIGKILL)
    gate.opened.set()
    fleet.until_all_use("check")


@pytest.mark.parametrize("position", [1, 2, 3])
def test_the_daemon_completes_a_push_whose_command_is_killed_during_a_reload(fleet, position):
    word = f"reload{position}"
    command, gate = fleet.held_push(word, position)
    gate.wait()
    command.kill()
    fleet.finish(command, -signal.SIGKILL)
    assert [fleet.word(name) for name in NAMES].count(word) == position
    gate.opened.set()
    fleet.until_all_use(word)


def test_the_daemon_completes_a_push_whose_command_is_killed_at_the_commit(fleet):
    number = fleet.number()
    command, gate = fleet.held_push("commit", 3)
    gate.wait()
    command.send_signal(signal.SIGSTOP)  # so it cannot see the end first
    gate.opened.set()
    fleet.until(lambda: fleet.number() > number)
    command.kill()
    fleet.finish(command, -signal.SIGKILL)
    fleet.until_all_use("commit")


def test_ctrl_c_rolls_all_back(fleet):
    """All have left the deployment by then. It must stay stored, for the machine that is replaced below."""
    before = fleet.number(), fleet.word("n1")
    command, gate = fleet.held_push("interrupted", 3, backend=fleet.address(fleet.new))
    gate.wait()
    command.send_signal(signal.SIGINT)
    assert "interrupted; rolling back\n" in iter(command.stdout.readline, "")
    gate.opened.set()
    assert fleet.finish(command, 1).endswith("interrupted; rolled back at n1, n2, n3\n")
    assert (fleet.number(), fleet.word("n1")) == before


def test_a_balancer_that_is_cut_off_during_its_trial_rolls_back_alone(fleet):
    word = fleet.word("n1")
    command, gate = fleet.held_push("cut", "n2")
    gate.wait()
    fleet.cut_off("n2")
    try:
        gate.opened.set()
        assert "Not seen to roll back: n2\n" in fleet.finish(command, 1)
        fleet.until_all_use(word)
    finally:
        fleet.reconnect("n2")


def test_a_supervisor_that_is_replaced_during_a_trial_rolls_back_with_its_deployment(fleet):
    word = fleet.word("n1")
    command, gate = fleet.held_push("crash", "n2", backend=fleet.address(fleet.new))
    gate.wait()
    fleet.end_visits("n2")
    keeper = fleet.daemons["n2"].process.pid
    pause(keeper)  # a quick replacement would get the order again, and complete the push
    try:
        os.kill(fleet.daemons["n2"].pid, signal.SIGKILL)
        gate.opened.set()
        assert "failed at n2" in fleet.finish(command, 1)
    finally:
        resume(keeper)
    fleet.until_all_use(word)
    fleet.begin_visits("n2")


def test_the_daemon_of_a_push_is_killed_misses_the_next_push_and_reboots_without_a_majority(fleet, client):
    """The three scenes share one start, which costs more than many pushes."""
    word = fleet.word("n1")
    command, gate = fleet.held_push("killed", 3, at="n3", backend=fleet.address(fleet.new))
    gate.wait()
    fleet.switch_off("n3")
    gate.opened.set()
    assert "all balancers roll back" in fleet.finish(command, 2)
    fleet.until_all_use(word, ["n1", "n2"])

    fleet.until_running(["n1", "n2"])
    fleet.until(lambda: client.get(PUSH.prefix) is None)
    assert "n3: is not running" in fleet.finish(fleet.push("missed"))

    fleet.cut_off("n3")
    try:
        fleet.start("n3")
        fleet.until_ready("n3")
        fleet.begin_visits("n3")
        assert fleet.word("n3") == word
        assert "does not reach its cluster" in fleet.finish(fleet.push("alone", at="n3"), 1)
        assert fleet.take_failures() == {}
    finally:
        fleet.reconnect("n3")
    fleet.until_all_use("missed")


def test_a_replaced_machine_needs_only_its_own_file_and_never_uses_the_old_release(fleet):
    word = fleet.word("n1")
    fleet.switch_off("n3")
    fleet.wipe("n3")
    fleet.change_members("remove", "n3")
    fleet.joining.add("n3")
    fleet.start("n3")
    fleet.until(lambda: fleet.admin("n3", "/readyz")[0] == 503)
    fleet.begin_visits("n3")
    fleet.change_members("add", f"http://{fleet.network.address('n3')}")
    fleet.until_ready("n3")
    assert fleet.word("n3") == word
    failures = fleet.take_failures()
    assert [each for each in failures.pop("n3") if each.kind != "refused"] == []
    assert failures == {}
    fleet.change_members("promote", "n3")
    history = fleet.finish(fleet.spawn("history"))
    assert [history.count(f"member n3 was {word}") for word in ("removed", "added")] == [1, 1], history
