"""An upgrade or a restart never replaces a member by another one, or its cluster by an empty one."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.cluster.three_balancers import PATIENCE, configuration, merged, put, value_at
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import get
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

VALUE = "a2VwdA=="


class Alone:
    """The configurations of a balancer whose cluster has one member."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.peer, self.client = free_ports(2)

    def config(self, data: str = "data", **member: Any) -> dict[str, Any]:
        text = configuration("n1", {"n1": self.peer}, self.client, self.folder / data)
        return merged(text, {"workers": 1, "coordination": {"embedded": member}})

    def write(self, daemon: Daemon) -> None:
        assert wait_until(lambda: put(self.client, VALUE), PATIENCE), daemon.stderr

    def has_the_key(self) -> bool:
        return wait_until(lambda: value_at(self.client) == VALUE, PATIENCE)


@pytest.fixture
def alone(tmp_path: Path) -> Alone:
    return Alone(tmp_path)


def refusal(daemon: Daemon, config: dict[str, Any]) -> str:
    daemon.write(config)
    status, answer = upgrade(daemon)
    assert status != 200
    return str(answer)


def accept(daemon: Daemon, config: dict[str, Any]) -> None:
    daemon.write(config)
    status, answer = upgrade(daemon)
    assert status == 200, answer


@pytest.mark.ci
def test_an_upgrade_needs_the_directory_and_the_address_of_the_running_member(alone: Alone, tmp_path: Path) -> None:
    with Daemon(alone.config(), tmp_path) as daemon:
        alone.write(daemon)
        shutil.copytree(tmp_path / "data", tmp_path / "copy")
        for data in ("empty", "copy"):
            assert f"Write `data_dir: {tmp_path / 'data'}`" in refusal(daemon, alone.config(data))
        elsewhere = {"n1": f"127.0.0.1:{free_ports(1)[0]}"}
        assert f"Write 127.0.0.1:{alone.peer} again" in refusal(daemon, alone.config(members=elsewhere))
        (tmp_path / "data").rename(tmp_path / "moved")
        assert f"Write `data_dir: {tmp_path / 'moved'}`" in refusal(daemon, alone.config())
        assert len(daemon.events("member.became_ready")) == 1, "the first member still runs"

        (tmp_path / "link").symlink_to("moved")
        accept(daemon, alone.config("link", join=True))
        assert alone.has_the_key(), daemon.stderr


@pytest.mark.ci
def test_a_restart_founds_an_empty_cluster_only_on_purpose(alone: Alone, tmp_path: Path) -> None:
    with Daemon(alone.config(), tmp_path) as daemon:
        alone.write(daemon)
        record = daemon.runtime_dir / "member-data-dir"
        assert wait_until(record.exists, PATIENCE)
        assert daemon.stop() == 0
    with Daemon(alone.config("other"), tmp_path) as daemon:
        assert wait_until(lambda: daemon.events("member.became_suspect"), PATIENCE), daemon.stderr
        (failed,) = daemon.events("member.failed")
        assert f"write `data_dir: {tmp_path / 'data'}`" in failed["error"]
        assert get(daemon.address("web"), "/")[0] == 200
        assert f"delete {record}" in refusal(daemon, alone.config("other"))

        record.unlink()
        accept(daemon, alone.config("other"))
        alone.write(daemon)


@pytest.mark.full
def test_the_member_of_the_baseline_is_protected(alone: Alone, tmp_path: Path) -> None:
    installed = Installation(tmp_path / "installed")
    installed.put_commit(BASELINE)
    with Daemon(alone.config(), tmp_path, environ=installed.environ, current_folder=installed.folder) as daemon:
        alone.write(daemon)
        installed.put("9.0.0")
        assert "is not the directory that the running member n1 uses" in refusal(daemon, alone.config("other"))
        assert "members remove n1" in refusal(daemon, alone.config("other", join=True))
        accept(daemon, alone.config())
        assert alone.has_the_key(), daemon.stderr


@pytest.mark.parametrize("stop_first", [True, False])
def test_an_upgrade_starts_a_restored_member(alone: Alone, tmp_path: Path, stop_first: bool) -> None:
    def snapshot(*words: str) -> None:
        done = CliRunner().invoke(main, ["cluster", "--endpoints", f"127.0.0.1:{alone.client}", "snapshot", *words])
        assert done.exit_code == 0, done.output

    backup = str(tmp_path / "backup")
    with Daemon(alone.config(), tmp_path) as daemon:
        alone.write(daemon)
        snapshot("save", backup)
        assert wait_until(lambda: put(alone.client, "bGF0ZXI="), PATIENCE)
        if stop_first:
            accept(daemon, {key: value for key, value in alone.config().items() if key != "coordination"})
        (tmp_path / "data").rename(tmp_path / "data.old")
        daemon.write(alone.config())
        snapshot("restore", backup, str(daemon.config_path))
        accept(daemon, alone.config())
        assert alone.has_the_key(), daemon.stderr
