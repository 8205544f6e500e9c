"""What the file decides after a deployment, and how an operator learns what overrides it."""

import re
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, SPARE, Terminal, file

BACKENDS = "/api/v1/pools/app/backends"


@pytest.fixture
def deployed(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> Terminal:
    virtual.start(file(f"{{address: {BLUE}, max_connections: 2}}"))
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(GREEN) == 0
    return terminal


def run(*words: str) -> str:
    result = CliRunner().invoke(main, [*words, "--admin", "unix:/virtual"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def test_edited_settings_apply_and_end_no_drain(virtual: VirtualDaemon, deployed: Terminal) -> None:
    virtual.admin(f"{BACKENDS}/{GREEN}", "PATCH", {"state": "drain"})
    for keys, settings in (("max_connections: 8, weight: 3", (8, 3)), ("name: blue", (None, 1))):
        virtual.reload(file(f"{{address: {BLUE}, {keys}}}"))
        [backend] = deployed.pool()["backends"]
        assert (backend["max_connections"], backend["weight"]) == settings
        assert (backend["address"], backend["drained"]) == (GREEN, True)


def test_an_ended_deployment_does_not_return(virtual: VirtualDaemon, deployed: Terminal) -> None:
    virtual.reload(file(RED))
    for stopped in (SPARE, BLUE):
        virtual.backend(stopped).crash()
        virtual.reload(file(stopped))
        assert deployed.addresses() == [stopped]


def test_the_file_wins_if_nobody_answers(virtual: VirtualDaemon, deployed: Terminal) -> None:
    virtual.backend(GREEN).crash()
    virtual.backend(RED).crash()
    virtual.reload(file(RED))
    assert deployed.addresses() == [RED]


def test_the_guard_outlasts_a_restart_of_the_server_and_ends_by_itself(
    virtual: VirtualDaemon, deployed: Terminal
) -> None:
    virtual.backend(RED).crash()
    virtual.write(file(RED))
    assert "the pool keeps the deployed" in run("reload")
    virtual.backend(GREEN).crash()
    virtual.advance(10)
    assert deployed.addresses() == [GREEN]
    virtual.backend(GREEN).connects = virtual.backend(RED).connects = "accept"
    assert {call.status for call in virtual.traffic(10, 3)} == {200}
    assert deployed.addresses() == [RED]
    assert virtual.admin("/api/v1/status")["problems"] == []


def test_the_start_reload_and_status_name_ways_back_that_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        assert Terminal(virtual, monkeypatch).deploy(GREEN, RED) == 0
        run("drain", "app", GREEN)
        run("weight", "app", RED, "3")
    with virtual_daemon(tmp_path) as virtual:
        virtual.start(file())
        Terminal(virtual, monkeypatch)
        [event] = virtual.events("live.differs_from_file")
        lines = [re.sub("(`balancer [^`]*)`", r"\1 --admin unix:/virtual`", line) for line in event["overrides"]]
        assert len(lines) == 3
        assert "differs from the file" not in run("reload", "--dry-run", "--discard-live")
        while lines:
            for words in (["reload"], ["reload", "--dry-run"], ["status"]):
                assert [line for line in run(*words).splitlines() if "differs" in line] == lines
            run(*shlex.split(re.findall("`balancer (.*?)`", lines.pop())[0]))
        assert "nothing differs" in run("reload")


def test_the_guard_waits_for_the_health_check(virtual: VirtualDaemon, deployed: Terminal) -> None:
    virtual.backend(RED).check_reply = Reply(503)
    virtual.reload(file(RED, "health_check: /up"))
    virtual.advance(10)
    assert deployed.addresses() == [GREEN]
    virtual.backend(RED).check_reply = Reply()
    assert {call.status for call in virtual.traffic(10, 3)} == {200}
    assert deployed.addresses() == [RED]
    assert deployed.deploy("--back") == 0
    assert deployed.addresses() == [GREEN]


def test_a_later_pool_at_the_old_address_inherits_nothing(virtual: VirtualDaemon, deployed: Terminal) -> None:
    for pool, written, serving in (("other", RED, RED), ("blog", BLUE, BLUE), ("app", BLUE, BLUE)):
        virtual.reload(file(written).replace("app", pool) + f"\nroutes: [{{name: {pool}, pool: {pool}}}]")
        assert deployed.addresses() == [serving]


@pytest.mark.parametrize("key", ["weight: 0", "backup: true"])
def test_the_file_can_rest_a_deployed_address(virtual: VirtualDaemon, deployed: Terminal, key: str) -> None:
    assert deployed.deploy(GREEN, RED) == 0
    virtual.reload(file(f"{BLUE}, {{address: {RED}, {key}}}"))
    virtual.backend(RED).reply = Reply(418)
    assert {call.status for call in virtual.traffic(6, 1)} == {200}


def test_cached_pages_end_with_their_deployment(virtual: VirtualDaemon, deployed: Terminal) -> None:
    virtual.backend(GREEN).reply = Reply(body=b"deployed")
    for address in (BLUE, RED):
        virtual.reload(file(address) + "\nroutes: [{name: all, pool: app, cache: 1h}]")
        assert (virtual.ask().body == b"deployed") == (address == BLUE)


def test_settings_apply_during_a_step(virtual: VirtualDaemon, deployed: Terminal) -> None:
    def edit() -> None:
        virtual.reload(file(f"{{address: {BLUE}, max_connections: 9}}"))
        assert [(each["max_connections"], each["weight"]) for each in deployed.pool()["backends"]] == [(9, 3), (9, 1)]

    deployed.at(25, edit)
    assert deployed.deploy(RED, "--steps", "25", "--step-time", "1", "--step-timeout", "1") == 0
    assert [(each["address"], each["max_connections"]) for each in deployed.pool()["backends"]] == [(RED, 9)]
