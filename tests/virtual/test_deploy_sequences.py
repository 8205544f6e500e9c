"""Random days of an operator. The backends that serve are those that "Deployments and the file" in the manual names.

An upgrade is a start that inherits the folders of the last daemon, and has another `runtime_dir`.
"""

import shutil
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon
from tests.support.virtual.deploying import BLUE, GREEN, RED, Terminal, file

SERVERS = (BLUE, GREEN, RED)
EVENTS = {
    "deploy": 3,
    "back": 1,
    "edit": 3,
    "limit": 1,
    "servers": 2,
    "reload": 3,
    "restart": 1,
    "reboot": 1,
    "upgrade": 1,
}


class Manual:
    """The model. Settings always come from the loaded file."""

    def __init__(self) -> None:
        self.loaded = {BLUE}
        self.former: set[str] = set()  # for `--back`
        self._deployed: set[str] = set()
        self._listed: set[str] = set()  # what the file had at the deployment
        self._last_file: set[str] = set()
        self.is_guarded = False

    @property
    def serving(self) -> set[str]:
        return self._deployed if self.is_guarded else self._deployed | (self.loaded - self._listed)

    def deploy(self, addresses: set[str], written: set[str]) -> None:
        if addresses != self.serving:
            self.former = self.serving
        self._deployed = addresses
        self._last_file = written
        self._listed = written | (self.loaded - addresses)
        self.is_guarded = False
        if addresses == written == self.loaded:
            self._deployed = self._listed = set()

    def load(self, written: set[str], running: set[str]) -> None:
        self.loaded = written
        is_other = (
            not written & (self._listed - self._deployed or self._listed)
            and written != self._last_file
            and written != self._deployed
        )
        self.is_guarded = is_other and bool(self._deployed & running) and not written <= running
        if self.is_guarded:
            return
        self._last_file = written
        if is_other:
            self.former = self._deployed or self.former
        removed = (self._listed & self._deployed) - written
        self._deployed = self._deployed - removed or self._deployed
        self._listed = self._listed - removed
        if is_other or self.serving == written:
            self._deployed = self._listed = set()

    def wait(self, running: set[str]) -> None:
        if self.is_guarded and self.loaded & running:
            self.load(self.loaded, running)


class Site:
    virtual: VirtualDaemon

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.written = {BLUE}
        self.running = {BLUE}
        self.limit = 1
        self.pool = "app"
        self.runtime = folder / "run"
        self._folder = folder
        self._stack = stack

    def text(self) -> str:
        entries = (f"{{address: {each}, max_connections: {self.limit}}}" for each in sorted(self.written))
        text = file(", ".join(entries)) + "\nroutes: [{name: all, pool: app}]"
        runtime = "" if self.runtime.name == "run" else f"\nruntime_dir: {self.runtime}"
        was = "" if self.pool == "app" else f"was: {self.pool[:-1]}, "
        return text.replace("app", self.pool).replace(f"{self.pool}: {{", f"{self.pool}: {{{was}") + runtime

    def run_only(self, servers: set[str]) -> None:
        self.running = servers
        for address in SERVERS:
            self.virtual.backend(address).connects = "accept" if address in servers else "refuse"

    def wait(self, servers: set[str], manual: Manual) -> None:
        self.run_only(servers)
        self.visit(3)
        manual.wait(servers)

    def start(self, event: str, rng: Random) -> None:
        self._stack.close()
        inherits = self.virtual.folders if event == "upgrade" else None
        if event == "upgrade":
            self.runtime = self._folder / rng.choice(["run", "first", "second"])
        if event == "reboot":
            shutil.rmtree(self._folder / "run", ignore_errors=True)
            self.running = rng.choice([set(), self.running])  # the application may start later
        self.virtual = self._stack.enter_context(virtual_daemon(self._folder))
        self.run_only(self.running)
        self.virtual.start(self.text(), inherits=inherits)
        for address in SERVERS:
            self.virtual.backend(address).reply = lambda request: Reply(
                status=500 if "broken" in request.target else 200
            )

    def visit(self, seconds: float) -> None:
        """Light traffic with errors gives the statistics a past."""
        for _ in range(round(seconds / 3)):
            self.virtual.begin("/broken")
            self.virtual.traffic(2 / 3, 3)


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
        site.visit(120)
        limit = site.limit
        for event in rng.choices(list(EVENTS), list(EVENTS.values()), k=30):
            addresses = set(rng.sample(SERVERS, rng.choice([1, 1, 2])))
            print(event, addresses, site.running)
            if event in ("deploy", "back"):
                words = sorted(addresses)
                if event == "back" and manual.former:
                    site.wait(site.running | manual.former, manual)  # the file may take over first
                    words, addresses = ["--back"], manual.former
                site.wait(site.running | addresses, manual)
                terminal = Terminal(site.virtual, monkeypatch)
                assert terminal.deploy(*words, "--drain-timeout", "0", pools=site.pool) == 0
                manual.deploy(addresses, site.written)
                site.run_only(rng.choice([addresses, site.running]))
            elif event == "servers":
                site.wait(addresses, manual)
            elif event == "limit":
                site.limit += 1
            elif event == "edit":
                site.written = addresses
                site.virtual.write(site.text())
            else:
                limit = site.limit
                for is_renamed in (False, True)[: rng.choice([1, 1, 2])]:
                    site.pool += "x" * is_renamed
                    if event == "reload":
                        site.virtual.reload(site.text())
                    else:
                        site.start(event, rng)
                    manual.load(site.written, site.running)
            status = site.virtual.admin("/api/v1/pools")
            [pool] = status["pools"]
            assert {each["address"] for each in pool["backends"] if not each["drained"]} == manual.serving
            assert {each["max_connections"] for each in pool["backends"]} == {limit}
            assert ("overrides" in status) == (manual.serving != manual.loaded)
            assert ("deployment_kept" in str(status["problems"])) == manual.is_guarded
