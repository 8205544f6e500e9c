"""Each way back leads to what served just before."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from balancer.cli import shared_config
from balancer.clock import monotonic
from tests.support.virtual.backends import Reply
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE
from tests.support.virtual.fleet import Fleet, Machine


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    """Version 1 of the shared site names BLUE, and GREEN is deployed."""
    with Fleet(tmp_path).machine("n1", "routes: [{respond: {status: 200}}]") as machine:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(shared_config, "time", SimpleNamespace(sleep=machine.virtual.advance, monotonic=monotonic))
        push(machine, BLUE)
        machine.virtual.reload(machine.whole("include: ['cluster:site']\nroutes: []"))
        assert machine.deploy(GREEN, "--cluster") == 0
        yield machine


def push(machine: Machine, backends: str, keys: str = "") -> Path:
    path = Path("site.yaml")
    path.write_text(f"pools:\n  app: {{backends: [{backends}], {keys}}}\nroutes: [{{name: all, pool: app}}]\n")
    machine.done("config", "push", str(path))
    return path


def go_back_as_printed(machine: Machine) -> None:
    (advice,) = re.findall("To go back: `balancer deploy app (.*?) --admin", machine.done("status"))
    assert machine.deploy(*shlex.split(advice)) == 0


def test_status_offers_the_release_before_also_after_a_failed_one(machine: Machine) -> None:
    assert machine.deploy(RED) == 0
    machine.virtual.backend(SPARE).reply = Reply(status=500)
    assert machine.deploy(SPARE, "--steps", "50") == 1
    go_back_as_printed(machine)
    assert machine.addresses() == [GREEN]


@pytest.mark.parametrize("later", [GREEN, RED, BLUE])
def test_a_rollback_returns_to_the_servers_that_were_in_use_with_its_version(machine: Machine, later: str) -> None:
    push(machine, later, "strategy: random")
    machine.virtual.backend(BLUE).targets.clear()
    said = machine.done("config", "rollback")
    assert (machine.addresses(), machine.virtual.backend(BLUE).targets) == ([GREEN], [])
    assert ("names the deployed servers" in said) == (later != BLUE)
    assert "random" not in machine.done("config", "show")


def test_a_rollback_that_cannot_name_the_deployed_servers_is_refused(machine: Machine) -> None:
    push(machine, f"&first {BLUE}")
    push(machine, RED)
    result = machine.command("config", "rollback")
    assert (result.exit_code, machine.addresses()) == (1, [RED])
    assert f"pool app was deployed to {GREEN}" in result.output


def test_diff_names_a_deployment_while_it_overrides_the_text(machine: Machine) -> None:
    note = f"pool app has {GREEN} in place of {BLUE}"
    assert note in machine.done("config", "diff", "site.yaml")
    assert note not in machine.done("config", "diff", str(push(machine, GREEN)))


def test_a_block_is_no_difference_from_the_file(machine: Machine) -> None:
    push(machine, GREEN)
    machine.done("block", "192.0.2.7", "--for", "1h")
    assert machine.differs() == []
    assert "192.0.2.7" not in machine.done("reload")
    status = machine.done("status")
    assert "192.0.2.7" in status
    assert "differs from the file" not in status
