"""Members of the baseline and of today's code form one cluster, whichever of them leads."""

from base64 import b64encode
from pathlib import Path

import pytest

from tests.integration.coordination.mixed_releases import SNAPSHOT_EVERY, MixedReleases
from tests.integration.coordination.steady_use import SteadyUse
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.three_balancers import NAMES

pytestmark = [pytest.mark.ci, pytest.mark.both_engines]


def text(value: str) -> str:
    return b64encode(value.encode()).decode()


def work_at(cluster: MixedReleases, name: str, round_: str) -> None:
    """Use everything for which a follower sends messages to its leader: keys, leases, locks, roles and nodes."""
    key = {"key": text(f"{round_}/{name}")}
    lease = cluster.ask(name, "/v3/lease/grant", {"TTL": 60})["ID"]
    cluster.ask(name, "/v3/kv/put", {**key, "value": text(name), "lease": lease})
    assert int(cluster.ask(name, "/v3/lease/keepalive", {"ID": lease})["result"]["TTL"]) == 60
    lock = cluster.ask(name, "/v3/lock/lock", {"name": text("lock"), "lease": lease})["key"]
    cluster.ask(name, "/v3/lock/unlock", {"key": lock})
    cluster.ask(name, "/v3/auth/role/add", {"name": f"{round_}-{name}"})
    with zk.Client(cluster.zookeepers[name]) as client:
        assert client.call(zk.create(f"/{round_}-{name}", name.encode())).error == zk.Error.OK
    for reader in NAMES:
        assert f"{round_}-{name}" in cluster.ask(reader, "/v3/auth/role/list", {})["roles"]
        with zk.Client(cluster.zookeepers[reader]) as client:
            assert client.call(zk.get_data(f"/{round_}-{name}")).body[0] == name.encode()
        assert cluster.ask(reader, "/v3/kv/range", key)["kvs"][0]["value"] == text(name)


def get_a_snapshot(cluster: MixedReleases, name: str, leader: str, *, old: bool) -> None:
    """Stop a member until the leader no longer has the entries that it needs. Then start it with today's code, or with
    the baseline if `old` is True.
    """
    cluster.lead(leader)
    for each in NAMES:
        work_at(cluster, each, f"{leader}-leads")
    cluster.stop(name)
    for _ in range(2 * SNAPSHOT_EVERY):
        cluster.ask(leader, "/v3/kv/put", {"key": text("many"), "value": text(name)})
    cluster.start(name, old=old, engine=chosen_engine())
    cluster.serve(name)
    assert "got a snapshot" in cluster.log_of(name)


def test_old_and_new_members_exchange_entries_and_snapshots_under_load(tmp_path: Path) -> None:
    with MixedReleases(tmp_path) as cluster:
        for name in NAMES:
            cluster.start(name, old=True, engine=chosen_engine())
        cluster.serve(*NAMES)
        with SteadyUse([cluster.url(name) for name in NAMES], "load", pause=0.2) as use:
            get_a_snapshot(cluster, "n3", leader="n1", old=False)
            get_a_snapshot(cluster, "n1", leader="n3", old=True)
            cluster.lead("n2")
            for name in NAMES:
                work_at(cluster, name, "n2-leads")
        use.check()
