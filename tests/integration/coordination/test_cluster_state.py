"""/api/v1/cluster shows the members and locks of a real cluster, and reports the locks that it may not read."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.guarded_balancers import Guarded
from tests.support.cluster.three_balancers import PATIENCE, ask
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get

pytestmark = pytest.mark.ci


def state_with_locks(daemon: Daemon) -> dict[str, Any]:
    found: dict[str, Any] = {}

    def complete() -> object:
        found.update(json.loads(get(daemon.admin_address, "/api/v1/cluster")[1]))
        return found["reached"] and found["leader"] and found["balancers"] and found["locks"]

    assert wait_until(complete, PATIENCE), found
    return found


def test_a_cluster_with_users_shows_only_the_locks_of_the_balancers(tmp_path: Path) -> None:
    with Guarded(tmp_path) as guarded:
        state = state_with_locks(guarded.daemons["n1"])
    assert (state["embedded"], state["leader"], state["balancers"]) == (True, "n1", ["n1"])
    assert state["members"] == [{"name": "n1", "leader": True, "learner": False}]
    assert [(lock["name"], lock["holder"]) for lock in state["locks"]] == [("/balancer/duties/compaction", "n1")]
    assert "may not read the keys of other users" in state["locks_note"]


def test_the_locks_of_an_etcd_are_shown(tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    with Etcd(tmp_path / "etcd") as etcd:
        port = int(etcd.urls[0].rpartition(":")[2])
        assert ask(port, "/v3/lease/grant", {"ID": 255, "TTL": 600})
        assert ask(port, "/v3/lock/lock", {"name": "YS9i", "lease": 255})
        file = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "respond": {"body": "ok"}}],
            "coordination": {"etcd": {"endpoints": etcd.urls, "name": "b1"}},
        }
        with Daemon(file, tmp_path) as daemon:
            state = state_with_locks(daemon)
    assert (state["embedded"], state["balancers"], state["locks_note"]) == (False, ["b1"], "")
    assert state["locks"] == [{"name": "a/b", "holder": "lease ff", "token": 2, "waiting": []}]
