"""A deployment, a drain, a weight and the cookies' secret survive an upgrade, a move, and each release."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.saved_state.saved_decisions import VERSION
from tests.released.interfaces import FOLDER
from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade
from tests.support.origins.echo_origin import running_origins

pytestmark = pytest.mark.timeout(300)

SOON = 60.0
FROZEN = sorted(FOLDER.glob("*/state*.json"))
FROZEN_SERVERS = ["127.0.0.1:23531", "127.0.0.1:23532", "127.0.0.1:23533"]
DIES_WHEN_PREPARED = "Predecessor.prepared = lambda *_: os.kill(os.getpid(), 9)"
DIES_AFTER_ONE_STEP = """
steps = []
def count_step(event, arguments):
    if event in ("os.rename", "os.remove") and os.path.exists(arguments[0]):
        if Path(arguments[0]).stem in ("live-changes", "session-secret"):
            if steps:
                os.kill(os.getpid(), 9)
            steps.append(event)
sys.addaudithook(count_step)
"""


class DefaultFolders(Daemon):
    def with_defaults(self, text: str) -> str:
        return super().with_defaults(text).replace(f"runtime_dir: {self.runtime_dir}\n", "")


class Site:
    daemon: Daemon

    def __init__(self, folder: Path, servers: list[str], stack: ExitStack) -> None:
        self.folder = folder
        self.installation = Installation(folder / "site")
        self.old, *self.new = servers
        self.file: dict[str, Any] = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"sticky": "cookie", "strategy": "weighted", "backends": [self.old]}},
        }
        self._stack = stack
        self._environ = {"STATE_DIRECTORY": f"{folder}/state", "XDG_RUNTIME_DIR": str(folder)}
        self.runtime = runtime_dir.default_path(f"{folder}/balancer.yaml", self._environ, folder.stat().st_uid)
        stack.callback(shutil.rmtree, self.runtime, ignore_errors=True)

    def start(self, folder: Path | None = None) -> None:
        folder = folder or self.folder
        folder.mkdir(exist_ok=True)
        environ = self._environ | (self.installation.environ if self.installation.package.exists() else {})
        daemon = DefaultFolders(self.file, folder, environ=environ, current_folder=self.folder, ready_within=SOON)
        self.daemon = self._stack.enter_context(daemon)

    def change_all(self) -> None:
        for order in (
            {"action": "begin", "addresses": self.new},
            {"action": "shift", "percent": 100},
            {"action": "finish"},
        ):
            body = json.dumps({"owner": "job", **order}).encode()
            url = f"{self.daemon.admin}/api/v1/pools/web/deployment"
            urlopen(Request(url, body, self.daemon.admin_headers), timeout=SOON).close()
        for words in (["drain", "web", self.new[0]], ["weight", "web", self.new[1], "7"]):
            result = CliRunner().invoke(main, [*words, "--admin", self.daemon.admin])
            assert result.exit_code == 0, result.output
        self._cookie = self._new_cookie("").partition(";")[0]
        assert self._cookie

    def _new_cookie(self, sent: str) -> str:
        with urlopen(Request(self.daemon.listening["web"][0], headers={"Cookie": sent}), timeout=SOON) as response:
            return str(response.headers.get("Set-Cookie", ""))

    def upgrade(self) -> None:
        old = self.daemon.pid
        status, answer = upgrade(self.daemon)
        assert status == 200, answer
        assert wait_until(lambda: old not in self.daemon.supervisors(), SOON)

    def assert_whole(self) -> None:
        self.assert_changes()
        assert not self._new_cookie(self._cookie), "the secret has changed"

    def assert_changes(self) -> None:
        with urlopen(f"{self.daemon.admin}/api/v1/pools", timeout=SOON) as response:
            [pool] = json.load(response)["pools"]
        backends = {each["name"]: (each["drained"], each["weight"]) for each in pool["backends"]}
        assert backends == {self.new[0]: (True, 1), self.new[1]: (False, 7)}

    def saved(self, name: str) -> list[bytes]:
        """Return the content of each such file, wherever it lies."""
        return [path.read_bytes() for folder in (self.folder / "state", self.runtime) for path in folder.rglob(name)]

    def unpack(self, frozen: Path) -> bytes:
        """Write the files that a release has left, in their order. Return the secret."""
        if "runtime-dir" in frozen.name:
            self.file["runtime_dir"] = "state"
        places = {
            "state": self.folder / "state",
            "runtime": self.runtime,
            "uid": os.geteuid(),
            "digest": runtime_dir.digest_of(f"{self.folder}/balancer.yaml"),
        }
        for time, (name, text) in enumerate(json.loads(frozen.read_text())["files"].items(), start=1):
            path = Path(name.format_map(places))
            path.parent.mkdir(0o700, parents=True, exist_ok=True)
            path.write_text(text)
            os.utime(path, (time, time))
        return self.saved("session-secret")[0]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with running_origins(3) as ports, ExitStack() as stack:
        yield Site(tmp_path, [f"127.0.0.1:{port}" for port in ports], stack)


@pytest.fixture
def stopped_site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, FROZEN_SERVERS, stack)


def test_a_failed_upgrade_changes_nothing_and_the_next_one_takes_all_over(site: Site) -> None:
    site.installation.put_commit(BASELINE)
    site.start()
    site.change_all()
    before = site.saved("live-changes.*")
    site.installation.put("2.0", broken=DIES_WHEN_PREPARED)
    assert upgrade(site.daemon)[0] == 409
    assert site.saved("live-changes.*") == before
    site.installation.put("2.0")
    site.upgrade()
    site.assert_whole()
    assert [json.loads(each)["version"] for each in site.saved("live-changes.*")] == [VERSION]
    site.file["shutdown_grace"] = "20s"
    site.daemon.write(site.file)
    assert CliRunner().invoke(main, ["reload", "--admin", site.daemon.admin]).exit_code == 0
    token = site.daemon.token
    site.daemon.stop()
    shutil.rmtree(site.runtime, ignore_errors=True)
    site.daemon.config_path.unlink()
    site.start(site.folder / "moved")
    site.assert_whole()
    assert site.daemon.token == token


@pytest.mark.parametrize("frozen", FROZEN, ids=lambda path: f"{path.parent.name}-{path.stem}")
def test_the_state_of_a_release_is_converted_once(stopped_site: Site, frozen: Path) -> None:
    site = stopped_site
    secret = site.unpack(frozen)
    for _ in range(2):
        site.start()
        site.assert_changes()
        site.daemon.stop()
        shutil.rmtree(site.runtime, ignore_errors=True)  # a reboot
        assert site.saved("session-secret") == [secret]
        assert [json.loads(each)["version"] for each in site.saved("live-changes.*")] == [VERSION]


@pytest.mark.full(small="test_the_state_of_a_release_is_converted_once")
@pytest.mark.parametrize("release", ["de44315", "71e515a"])  # these save their state in other places
def test_kills_during_the_takeover_lose_nothing(stopped_site: Site, release: str) -> None:
    site = stopped_site
    secret = site.unpack(FOLDER / release / "state.json")
    site.installation.put("2.0", broken=DIES_AFTER_ONE_STEP)
    kills = 0
    while kills < 20:
        try:
            site.start()
            break
        except DaemonFailedError:
            kills += 1
    assert 4 <= kills < 20
    site.assert_changes()
    assert site.saved("session-secret") == [secret]
