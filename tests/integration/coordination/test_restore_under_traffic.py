"""The manual's steps for a restore, at real balancers whose whole site is in the cluster."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.integration.coordination.test_secrets import WithSecrets
from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.three_balancers import NAMES, PATIENCE, merged
from tests.support.daemons.daemon import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

SITE = """\
listeners: {web: {bind: "127.0.0.1:${PORT}"}}
routes: [{name: all, deny: [{file: "cluster:banned"}], respond: {status: 200, body: WORD}}]
"""


class Listed(WithSecrets):
    """The members are a list of addresses, of the machines in `listed`."""

    listed: tuple[str, ...] = NAMES

    def configuration(self, name):
        members = [f"127.0.0.1:{self.peers[each]}" for each in self.listed]
        member = {"members": members, "address": f"127.0.0.1:{self.peers[name]}"}
        return merged(super().configuration(name), {"workers": 1, "coordination": {"embedded": member}})

    def push_word(self, word: str) -> None:
        self.run("config", "push", "-", "--name", "site", stdin=SITE.replace("WORD", word))

    def snapshot(self, *words: object, status: int = 0) -> str:
        endpoint = ["--endpoints", f"127.0.0.1:{self.clients['n1']}", "--user", "root", "--password-file", self.token]
        done = CliRunner().invoke(main, [*map(str, ("cluster", *endpoint, "snapshot", *words))])
        assert done.exit_code == status, done.output
        return done.output


@pytest.mark.parametrize(
    ("running", "listed"),
    [
        pytest.param(("n1",), ("n1",), id="a lost majority"),
        pytest.param(NAMES, ("n1", "n2"), id="a backup", marks=pytest.mark.full),
    ],
)
def test_no_request_fails_during_a_restore(tmp_path: Path, running: tuple[str, ...], listed: tuple[str, ...]) -> None:
    backup = tmp_path / "cluster.backup"
    with ExitStack() as stack:
        site = stack.enter_context(Listed(tmp_path))
        site.until_running()
        site.run("secret", "put", "banned", "-", stdin="192.0.2.1\n")
        site.push_word("saved")
        loads = [
            stack.enter_context(SteadyLoad(("127.0.0.1", site.ports[name]), clients=1, pause=0.05, new=True))
            for name in running
        ]
        from_data = ("save", backup, "--data-dir", tmp_path / "n1" / "data")
        if running == NAMES:
            site.snapshot("save", backup)
            site.run("secret", "put", "banned", "-", stdin="192.0.2.2\n")
            site.push_word("later")
        else:
            site.daemons["n2"].kill()
            site.daemons["n3"].kill()
            assert "balancer stop --member" in site.snapshot(*from_data, status=1)

        for name in running:
            site.run("stop", "--member", at=name)
        if running != NAMES:
            site.snapshot(*from_data)
        site.listed = listed
        for name in running:
            (tmp_path / name / "data").rename(tmp_path / name / "data.old")
            site.daemons[name].write(site.configuration(name))
            if name in listed:
                site.snapshot("restore", backup, site.daemons[name].config_path)
        assert "`balancer stop --member` has stopped it" in site.admin("n1", "/api/v1/cluster/balancers")[1]
        for name in running:
            site.run("upgrade", at=name)

        def have_returned() -> bool:
            shown = site.admin("n1", "/api/v1/cluster/balancers")[1]
            return '"error":""' in shown and shown.count('"state":"ready"') == len(running)

        assert wait_until(have_returned, PATIENCE), site.said()
        assert site.words(running) == {"later" if running == NAMES else "saved"}
        site.push_word("restored")
        assert site.words(running) == {"restored"}
        history = site.run("history")
        assert history.count("restored from a backup") == 1, history
        assert [history.count(f"upgrade of {name} from ") for name in running] == [1] * len(running), history
        assert [load.failures for load in loads] == [[]] * len(running)
        assert all(load.answered for load in loads)
