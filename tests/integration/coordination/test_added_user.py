"""Root runs a balancer without `user` first, and then follows the advice to set one."""

import os
import pwd
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.cluster.three_balancers import PATIENCE, ask
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the user")
def test_the_member_keeps_its_default_data_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    peer, client = free_ports(2)
    member = {"members": [f"127.0.0.1:{peer}"], "client": f"127.0.0.1:{client}", "token_file": "cluster.token"}
    file = {"workers": 1, "runtime_dir": None, "coordination": {"embedded": member}}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        monkeypatch.setenv("STATE_DIRECTORY", str(folder / "state"))
        assert CliRunner().invoke(main, ["cluster", "token", str(folder / "cluster.token")]).exit_code == 0
        with Daemon(file, folder) as daemon:
            assert wait_until(lambda: ask(client, "/v3/kv/put", {"key": "YQ==", "value": "MQ=="}), PATIENCE)
            assert daemon.stop() == 0
        with Daemon(file | {"user": "nobody"}, folder) as daemon:
            assert wait_until(lambda: ask(client, "/v3/kv/range", {"key": "YQ=="}), PATIENCE), daemon.stderr
            assert ask(client, "/v3/kv/range", {"key": "YQ=="})["kvs"][0]["value"] == "MQ=="
            assert (folder / "state/member").stat().st_uid == pwd.getpwnam("nobody").pw_uid
