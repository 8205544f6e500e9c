"""Real releases hand a deployment, a drain, a weight and the cookies' secret to this version, and get them back."""

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.daemon.privileges import runtime_dir
from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import LAST_VERSION, RELEASES
from tests.support.daemons.upgrades import upgrade
from tests.support.origins.echo_origin import running_origins

pytestmark = pytest.mark.timeout(300)

OLD_FOLDERS = ["0.5.0", "0.6.0"]  # these releases save their state in other places
SOON = 60.0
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

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.installation = Installation(folder / "site")
        self.old, *self.new = (f"127.0.0.1:{port}" for port in stack.enter_context(running_origins(3)))
        self.file: dict[str, Any] = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"sticky": "cookie", "strategy": "weighted", "backends": [self.old]}},
        }
        self._stack = stack
        self._environ = self.installation.environ | {
            "STATE_DIRECTORY": f"{folder}/state",
            "XDG_RUNTIME_DIR": str(folder),
        }
        self.runtime = runtime_dir.default_path(f"{folder}/balancer.yaml", self._environ, folder.stat().st_uid)
        stack.callback(shutil.rmtree, self.runtime, ignore_errors=True)

    def start(self) -> None:
        daemon = DefaultFolders(
            self.file, self.folder, environ=self._environ, current_folder=self.folder, ready_within=SOON
        )
        self.daemon = self._stack.enter_context(daemon)

    def change_all(self) -> None:
        """The orders go to the API, because each release has its own command."""
        for order in (
            {"action": "begin", "addresses": self.new},
            {"action": "shift", "percent": 100},
            {"action": "finish"},
        ):
            body = json.dumps({"owner": "job", **order}).encode()
            url = f"{self.daemon.admin}/api/v1/pools/web/deployment"
            urlopen(Request(url, body, {"Content-Type": "application/json"}), timeout=SOON).close()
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

    def assert_whole(self, *further: str) -> None:
        with urlopen(f"{self.daemon.admin}/api/v1/pools", timeout=SOON) as response:
            [pool] = json.load(response)["pools"]
        backends = {each["name"]: (each["drained"], each["weight"]) for each in pool["backends"]}
        assert backends == {self.new[0]: (True, 1), self.new[1]: (False, 7)} | dict.fromkeys(further, (False, 1))
        assert not self._new_cookie(self._cookie), "the secret has changed"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.parametrize(
    ("release", "has_runtime_dir", "way"),
    [
        ("0.5.0", False, "restart"),
        ("0.6.0", False, "upgrade"),
        (LAST_VERSION, False, "upgrade"),
        *(
            pytest.param(*case, marks=pytest.mark.full)
            for case in (
                ("0.5.0", False, "upgrade"),
                ("0.6.0", False, "restart"),
                ("0.6.0", False, "reboot"),
                ("0.7.0", False, "upgrade"),
                ("0.8.0", False, "upgrade"),
                *product(OLD_FOLDERS, [True], ["restart", "upgrade"]),
            )
        ),
    ],
)
def test_all_is_taken_over(site: Site, release: str, has_runtime_dir: bool, way: str) -> None:
    if has_runtime_dir:
        site.file["runtime_dir"] = "state"
    site.installation.put_commit(RELEASES[release])
    site.start()
    site.change_all()
    site.installation.put("2.0")
    if way == "upgrade":
        site.upgrade()
    else:
        site.daemon.stop()
        if way == "reboot":
            shutil.rmtree(site.runtime)
        site.start()
    site.assert_whole()
    assert len(list((site.folder / "state").rglob("live-changes.*"))) == 1
    assert not list(site.runtime.glob("live-changes.*"))
    site.daemon.stop()
    shutil.rmtree(site.runtime, ignore_errors=True)
    site.start()
    site.assert_whole()


@pytest.mark.parametrize("release", ["0.6.0", pytest.param("0.5.0", marks=pytest.mark.full)])
def test_a_downgrade_names_its_step_and_then_loses_nothing(site: Site, release: str) -> None:
    site.installation.put("2.0")
    site.start()
    site.change_all()
    site.installation.put_commit(RELEASES[release])
    status, answer = upgrade(site.daemon)
    assert status == 409
    assert "write the deployed addresses into the file (pools: web) and set `runtime_dir`" in str(answer)
    site.file["runtime_dir"] = "written"
    site.file["pools"]["web"]["backends"] = site.new
    site.daemon.write(site.file)
    site.installation.put("2.0")
    site.upgrade()
    site.installation.put_commit(RELEASES[release])
    site.upgrade()
    site.assert_whole()


@pytest.mark.parametrize("way", ["upgrade", pytest.param("restart", marks=pytest.mark.full)])
def test_a_downgrade_to_0_7_needs_no_step(site: Site, way: str) -> None:
    site.installation.put("2.0")
    site.start()
    site.change_all()
    with running_origins(1) as [port]:
        added = f"127.0.0.1:{port}"
        site.file["pools"]["web"]["backends"].append(added)
        site.daemon.write(site.file)
        assert CliRunner().invoke(main, ["reload", "--admin", site.daemon.admin]).exit_code == 0
        for install in (
            partial(site.installation.put_commit, RELEASES["0.7.0"]),
            partial(site.installation.put, "2.0"),
        ):
            install()
            if way == "upgrade":
                site.upgrade()
            else:
                site.daemon.stop()
                site.start()
            site.assert_whole(added)


@pytest.mark.full(small="test_all_is_taken_over")
@pytest.mark.parametrize("release", OLD_FOLDERS)
def test_a_failed_upgrade_and_kills_during_the_takeover_lose_nothing(site: Site, release: str) -> None:
    site.installation.put_commit(RELEASES[release])
    site.start()
    site.change_all()
    site.installation.put("2.0", broken=DIES_WHEN_PREPARED)
    assert upgrade(site.daemon)[0] == 409
    site.daemon.stop()
    site.installation.put_commit(RELEASES[release])
    site.start()
    site.assert_whole()
    site.daemon.stop()
    site.installation.put("2.0", broken=DIES_AFTER_ONE_STEP)
    kills = 0
    while site.daemon.process.poll() is not None and kills < 20:
        try:
            site.start()
        except DaemonFailedError:
            kills += 1
    assert 4 <= kills < 20
    site.assert_whole()
