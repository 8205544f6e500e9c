"""What `balancer cluster` shows about ZooKeeper's clients, at real daemons."""

import json
from pathlib import Path

from click.testing import CliRunner

from balancer.cli.main import main
from tests.integration.zookeeper.three_members import ThreeMembers
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.three_balancers import NAMES, PATIENCE
from tests.support.daemons.daemon import wait_until


def test_one_member_shows_sessions_and_nodes(tmp_path: Path) -> None:
    def run(*words: str, code: int = 0) -> str:
        result = CliRunner().invoke(main, ["cluster", "--endpoints", f"127.0.0.1:{three.clients['n1']}", *words])
        assert result.exit_code == code, result.output
        return result.output

    secret, backup = tmp_path / "secret", str(tmp_path / "backup")
    secret.write_text("password")
    root, ann = (("--user", name, "--password-file", str(secret)) for name in ("root", "ann"))
    with ThreeMembers(tmp_path) as three:
        assert wait_until(lambda: all(map(three.accepts_writes, NAMES)), PATIENCE)
        assert run("sessions").startswith("no ZooKeeper sessions")
        run("user", "add", "ann", "--new-password-file", str(secret))
        with zk.Client(three.addresses["n1"]) as holder, zk.Client(three.addresses["n2"]) as waiter:
            holder.call(zk.create("/l"))
            for client in (holder, waiter):
                client.call(zk.create("/l/\u202e__lock__", flags=zk.EPHEMERAL | zk.SEQUENTIAL))
            address = f"127.0.0.1:{holder.socket.getsockname()[1]}"
            lines = [line.split() for line in run("sessions", "/l/").splitlines()]
            assert [hex(holder.session.id), "n1", address, "-", "40s", "1"] in lines
            assert ["holds", hex(holder.session.id), address, "/l/?__lock__0000000000"] in lines
            waiting = json.loads(run("sessions", "--json").splitlines()[1])
            assert (waiting["session"], waiting["nodes"][0]["state"]) == (hex(waiter.session.id), "waits")
            assert (waiting["member"], waiting["client"]) == ("n2", f"127.0.0.1:{waiter.socket.getsockname()[1]}")
            assert "keys and 3 nodes" in run("snapshot", "save", backup)
            assert json.loads(run("snapshot", "status", "--json", backup))["nodes"] == 3
            status = run("status")
        assert "3 nodes and 2 ZooKeeper sessions" in status
        assert "no ZooKeeper node" in run("sessions", "/missing", code=1)
        assert "balancer cluster sessions" in zk.word(three.addresses["n1"], "cons")
        run(*root, "auth", "enable")
        run(*root, "sessions")
        assert "role root" in run(*ann, "sessions", code=1)
