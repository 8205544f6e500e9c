"""Random days of an operator. The backends that serve are those that "Which backends serve" in the manual names.

An upgrade is a start that inherits the runtime folder of the last daemon, and has another `runtime_dir`.
"""

import shutil
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, Terminal, file

SERVERS = (BLUE, GREEN, RED)


class Manual:
    def __init__(self) -> None:
        self.serving = {BLUE}
        self._deployed: set[str] = set()
        self._file_then = {BLUE}
        self._follows_file = True

    def deploy(self, addresses: set[str], written: set[str]) -> None:
        self.serving = self._deployed = addresses
        self._file_then = written
        self._follows_file = False

    def load(self, written: set[str], running: set[str]) -> None:
        if written == self._file_then:
            return
        answers = written <= running or bool(written & running and not self._deployed & running)
        if self._follows_file and self._deployed and not written & running and self._deployed <= running:
            self.deploy(self._deployed, self._deployed)
        elif self._follows_file or answers or written == self._deployed:
            self.serving = self._file_then = written
            self._follows_file = True


class Site:
    virtual: VirtualDaemon

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.written = {BLUE}
        self.running = {BLUE}
        self.pool = "app"
        self.runtime = folder / "run"
        self._folder = folder
        self._stack = stack

    def text(self) -> str:
        text = file(", ".join(sorted(self.written))) + "\nroutes: [{name: all, pool: app}]"
        runtime = "" if self.runtime.name == "run" else f"\nruntime_dir: {self.runtime}"
        return text.replace("app", self.pool) + runtime

    def run_only(self, servers: set[str]) -> None:
        self.running = servers
        for address in SERVERS:
            self.virtual.backend(address).connects = "accept" if address in servers else "refuse"

    def start(self, event: str, rng: Random) -> None:
        self._stack.close()
        inherits = self.runtime if event == "upgrade" else None
        if event == "upgrade":
            self.runtime = self._folder / rng.choice(["run", "first", "second"])
        if event == "reboot":
            shutil.rmtree(self._folder / "run", ignore_errors=True)
            self.running = rng.choice([set(), self.running])  # the application may start later
        self.virtual = self._stack.enter_context(virtual_daemon(self._folder))
        self.run_only(self.running)
        self.virtual.start(self.text(), inherits=inherits)


@pytest.mark.parametrize(
    "seed",
    [0, pytest.param(1, marks=pytest.mark.ci), *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 40))],
)
def test_the_manual_names_the_backends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = Random(seed)
    manual = Manual()
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        site.start("restart", rng)
        for event in rng.choices(
            ["deploy", "edit", "reload", "restart", "reboot", "upgrade"], [2, 3, 2, 1, 1, 1], k=25
        ):
            addresses = set(rng.sample(SERVERS, rng.choice([1, 1, 2])))
            print(event, addresses, site.running)
            if event == "deploy":
                site.run_only(site.running | addresses)
                terminal = Terminal(site.virtual, monkeypatch)
                terminal.rate = 0
                assert terminal.deploy(*sorted(addresses), "--drain-timeout", "0", pools=site.pool) == 0
                manual.deploy(addresses, site.written)
                site.run_only(rng.choice([addresses, site.running]))
            elif event == "edit":
                site.written = addresses
                site.virtual.write(site.text())
            else:
                for is_renamed in (False, True)[: rng.choice([1, 1, 2])]:
                    site.pool += "x" * is_renamed
                    if event == "reload":
                        site.virtual.reload(site.text())
                    else:
                        site.start(event, rng)
                    manual.load(site.written, site.running)
            [pool] = site.virtual.admin("/api/v1/pools")["pools"]
            assert {each["address"] for each in pool["backends"] if not each["drained"]} == manual.serving
