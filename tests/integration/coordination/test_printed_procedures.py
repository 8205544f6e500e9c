"""An operator runs the commands that the product prints, on machines that are network namespaces.

Whenever `cluster status` says that a machine may fail, the test kills one, and writes.
"""

import asyncio
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from tests.integration.coordination.real_network import Namespaces, NoNamespacesError
from tests.support.cluster.engines import ENGINES, chosen_engine
from tests.support.daemons.daemon import wait_until
from tests.support.running.polling import until

PATIENCE = 90
ADMIN = "127.0.0.1:9901"  # in the namespace of each member
NAMES = ("n1", "n2", "n3")


class Site:
    """Members with the default `client`, so each command runs on a member's machine."""

    def __init__(self, folder: Path, network: Namespaces) -> None:
        self.folder = folder
        self.network = network
        self.engine = chosen_engine()
        self.machines: dict[str, str] = {}  # by member
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        (folder / "secret").write_text("a secret of all members")
        (folder / "secret").chmod(0o600)

    def home(self, name: str) -> Path:
        return self.folder / name

    def configure(self, name: str, **more: object) -> None:
        member = {
            "name": name,
            "members": {each: self.network.address(machine) for each, machine in self.machines.items()},
            "data_dir": "data",
            "engine": self.engine,
            "peer_secret_file": "../secret",
        }
        config = {"admin": {"bind": ADMIN}, "runtime_dir": "run", "coordination": {"embedded": member | more}}
        self.home(name).mkdir(exist_ok=True)
        (self.home(name) / "balancer.yaml").write_text(json.dumps(config, indent=1))

    def start(self, name: str) -> None:
        with (self.home(name) / "log").open("wb") as log:
            self.daemons[name] = self._spawn(name, "balancer run balancer.yaml", log)

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        os.killpg(daemon.pid, signal.SIGKILL)
        daemon.wait()

    def run(self, name: str, command: str, exit_status: int | None = 0) -> str:
        process = self._spawn(name, command, subprocess.PIPE)
        output = process.communicate()[0].decode()
        print(f"{name}$ {command}\n{output[:3000]}")
        assert exit_status in (None, process.returncode)
        return output

    def shows(self, name: str, command: str, words: str) -> None:
        assert wait_until(lambda: words in self.run(name, command, None), PATIENCE)

    def logged(self, name: str, words: str) -> str:
        log = self.home(name) / "log"
        assert wait_until(lambda: words in log.read_text(), PATIENCE), log.read_text()
        return next(line for line in log.read_text().splitlines() if words in line)

    def metric_becomes(self, name: str, value: int) -> None:
        self.serves(name, "/metrics", f"\nbalancer_cluster_failure_tolerance {value}")

    def serves(self, name: str, path: str, words: str) -> None:
        curl = [*self.network.command(self.machines[name]), "curl", "-s", f"http://{ADMIN}{path}"]
        ask = partial(subprocess.run, curl, capture_output=True, text=True, check=False)
        asyncio.run(until(lambda: words in ask().stdout, PATIENCE, pause=0.5))

    def survives(self, victims: Sequence[str]) -> None:
        for victim in victims:
            other = next(name for name in NAMES if name != victim)
            assert "\n1 machine may fail\n" in self.run(other, f"balancer cluster status --wait {PATIENCE}")
            self.metric_becomes(other, 1)
            self.kill(victim)
            self.shows(other, f"balancer cluster kv put killed {victim}", "revision ")
            self.metric_becomes(other, 0)
            self.start(victim)
        self.run("n1", f"balancer cluster status --wait {PATIENCE}")

    def _spawn(self, name: str, command: str, output: object) -> subprocess.Popen[bytes]:
        words = [*self.network.command(self.machines[name]), sys.executable, "-m", *shlex.split(command)]
        environ = os.environ | {"XDG_STATE_HOME": str(self.home(name)), "BALANCER_ADMIN": ADMIN}
        return subprocess.Popen(
            words, cwd=self.home(name), env=environ, stdout=output, stderr=subprocess.STDOUT, start_new_session=True
        )


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    try:
        site = Site(tmp_path, Namespaces("abcdefg"))
    except NoNamespacesError as error:
        pytest.skip(f"needs network namespaces: {error}")
    yield site
    for name in [*site.daemons]:
        site.kill(name)
    asyncio.run(site.network.close())


def commands_in(text: str) -> list[str]:
    return re.findall(r"`(balancer cluster [^`]+)`", text)


def join(site: Site, name: str, machine: str) -> list[str]:
    site.machines[name] = machine
    site.configure(name, join=True)
    site.start(name)
    return commands_in(site.logged(name, "waiting to be added"))


def grow(site: Site) -> None:
    site.machines["n1"] = "a"
    site.configure("n1")
    site.start("n1")
    for command in join(site, "n2", "b"):
        site.run("n1", command)
    add, forgotten = join(site, "n3", "c")
    site.serves("n3", "/api/v1/status", add)
    site.run("n1", add)
    status = site.run("n1", "balancer cluster status", 1)
    assert "no machine may fail" in status
    assert forgotten in commands_in(status)
    site.run("n1", forgotten)
    site.configure("n1")
    site.run("n1", "balancer reload")


def separate_followers(site: Site) -> None:
    site.shows("n1", "balancer cluster members transfer n1", "leads now")
    asyncio.run(site.network.cut([("b", "c")]))
    site.logged("n1", "n2 and n3 are not connected")
    assert "n2 and n3 are not connected" in site.run("n1", "balancer cluster status", 1)
    for name in NAMES:
        site.metric_becomes(name, 0)
    asyncio.run(site.network.mend([("b", "c")]))


@pytest.mark.real_part("curl")
@pytest.mark.timeout(400)
def test_a_cluster_grows_and_says_what_it_survives(site: Site) -> None:
    grow(site)
    separate_followers(site)
    site.survives(["n1"])


@pytest.mark.full(small="test_a_cluster_grows_and_says_what_it_survives")
@pytest.mark.real_part("curl")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ENGINES)
def test_a_cluster_grows_replaces_a_machine_and_moves(site: Site, engine: str) -> None:
    site.engine = engine
    grow(site)
    separate_followers(site)
    site.survives(NAMES)

    site.kill("n2")
    site.home("n2").rename(site.folder / "lost")
    assert "start a new one with `join: true`" in site.run("n1", "balancer cluster status", 1)
    for command in join(site, "n2", "d"):
        site.run("n1", command)
    site.survives(NAMES)

    site.machines = dict(zip(NAMES, "efg", strict=True))
    for name in NAMES:
        site.kill(name)
    for name in NAMES:
        site.configure(name)
        site.start(name)
    save, restore = commands_in(site.logged("n1", "member.address_differs"))
    assert commands_in(site.logged("n1", "cluster.majority_lost")) == [save, restore]
    status = site.run("n1", "balancer cluster status", 1)
    assert (status.count("was not reached at"), commands_in(status)) == (2, [save, restore])
    for name in NAMES:
        site.run(name, "balancer stop")
        site.daemons.pop(name).wait()
    site.run("n1", save.replace("FILE", "../backup").replace("DIR", "data"))
    for name in NAMES:
        (site.home(name) / "data").rename(site.home(name) / "old")
        site.run(name, restore.replace("FILE", "../backup").replace("CONFIG", "balancer.yaml"))
        site.start(name)
    site.shows("n2", "balancer cluster kv get killed", "n3\n")
    site.survives(NAMES)
