"""`balancer status --cluster` has a row for each balancer, and local changes name the balancers that they leave out."""

import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer import __version__
from balancer.admin.balancers import PATH
from balancer.cli.main import main
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, ask
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get

pytestmark = pytest.mark.ci

BACKEND = "127.0.0.1:9"


def site(_name: str) -> dict[str, Any]:
    return {"workers": 1, "pools": {"app": {"backends": [BACKEND]}}}


def command(daemon: Daemon, *words: str) -> Result:
    return CliRunner().invoke(main, [*words, "--admin", "{}:{}".format(*daemon.admin_address)])


def rows_at(daemon: Daemon) -> dict[str, dict[str, Any]]:
    return {row["name"]: row for row in json.loads(get(daemon.admin_address, PATH)[1])["balancers"]}


def wait_for_states(daemon: Daemon, **states: str) -> dict[str, dict[str, Any]]:
    def are_shown() -> bool:
        return {name: row["state"] for name, row in rows_at(daemon).items()} == states

    assert wait_until(are_shown, PATIENCE), rows_at(daemon)
    return rows_at(daemon)


def write_key(three: Three, key: str, value: str) -> None:
    body = {"key": b64encode(key.encode()).decode(), "value": b64encode(value.encode()).decode()}
    assert ask(three.clients["n1"], "/v3/kv/put", body, token=three.daemons["n1"].token)


def test_three_members_see_each_other_and_their_differences(tmp_path: Path) -> None:
    with Three(tmp_path, extra=site) as three:
        first, second, third = three.daemons.values()
        rows = wait_for_states(first, n1="ready", n2="ready", n3="ready")
        [alike] = {row["fingerprint"] for row in rows.values()}
        assert f'balancer_config_info{{fingerprint="{alike}"}} 1'.encode() in get(second.admin_address, "/metrics")[1]
        assert json.loads(command(first, "status", "--cluster", "--json").stdout)["name"] == "n1"

        drained = command(second, "drain", "app", BACKEND, "--wait")
        assert (drained.exit_code, drained.stdout.splitlines()[-1]) == (0, "nothing is in flight any more")
        assert "n1, n3 may still use the backend" in drained.stderr.splitlines()[-1]
        for words in (("undrain", "app", BACKEND), ("weight", "app", BACKEND, "2")):
            assert "only balancer n2, and not n1, n3" in command(second, *words).stderr
        assert "only balancer" not in command(second, "weight", "app", BACKEND, "1", "--cluster").stderr

        closed = {"name": "closed", "match": {"path": "/admin"}, "respond": {"status": 403}}
        settings = three.configuration("n2")
        second.write(settings | {"routes": [closed, *settings["routes"]]})
        assert command(second, "reload").exit_code == 0
        assert wait_until(lambda: rows_at(first)["n2"]["fingerprint"] != alike, PATIENCE)
        assert get(second.admin_address, "/metrics")[1].count(b"\nbalancer_config_info{") == 1
        second.write(settings | {"routes": "hunter2"})
        assert command(second, "reload").exit_code == 1
        for _ in range(30):
            assert get(second.address("web"), "/")[0] == 200
        third.stop()
        write_key(three, "/balancer/nodes/old\x1b[2J", '{"pools": {}, "version": 1, "release": "0.9.0"}')

        def has_news() -> bool:
            row = rows_at(first)["n2"]
            return row["per_second"] > 0 and any("file_refused" in problem for problem in row["problems"])

        assert wait_until(has_news, PATIENCE), rows_at(first)
        shown = command(first, "status", "--cluster")
        lines = [" ".join(line.split()) for line in shown.stdout.splitlines()]
        assert shown.exit_code == 0
        assert any(line.startswith(f"n1 {__version__} ready {alike} 0 0 ") for line in lines), lines
        assert {"n3 - missing - - - -", "old?[2J 0.9.0 unknown - - - -"} <= set(lines)
        assert "the fingerprints differ" in shown.stdout
        assert "hunter2" not in shown.stdout
        problems = command(first, "status", "--cluster", "--problems")
        assert (problems.exit_code, "n3 is missing" in problems.stdout) == (1, True)


def test_with_an_etcd_a_missing_balancer_has_a_row_until_its_key_is_deleted(tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    with Etcd(tmp_path / "etcd") as etcd, Three(tmp_path, extra=site, etcd=etcd.urls) as three:
        first, second, third = three.daemons.values()
        wait_for_states(first, **dict.fromkeys(NAMES, "ready"))
        second.stop()
        third.kill()
        wait_for_states(first, n1="ready", n2="missing", n3="missing")
        words = ["cluster", "--endpoints", etcd.urls[0], "kv", "del", "/balancer/known/n2"]
        assert CliRunner().invoke(main, words).exit_code == 0
        wait_for_states(first, n1="ready", n3="missing")
