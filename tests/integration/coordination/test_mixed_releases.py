"""Members of release 0.1.0 and of today's code form one cluster, until the cluster has users."""

from base64 import b64encode
from pathlib import Path

import pytest

from balancer.client.tls import Tls
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.wal_replay import replay
from balancer.cluster.storage.wal_segment import read_segments
from tests.integration.coordination.mixed_releases import (
    SNAPSHOT_EVERY,
    MixedReleases,
    certificates,
    install_released,
)
from tests.integration.coordination.steady_use import SteadyUse
from tests.support.cluster.three_balancers import NAMES

pytestmark = [pytest.mark.ci, pytest.mark.raft_only("release 0.1.0 has no other engine")]


def text(value: str) -> str:
    return b64encode(value.encode()).decode()


def work_at(cluster: MixedReleases, name: str, round_: str) -> None:
    """Use everything for which a follower sends messages to its leader: a write, a read, a lease and a lock."""
    key = {"key": text(f"{round_}/{name}")}
    lease = cluster.ask(name, "/v3/lease/grant", {"TTL": 60})["ID"]
    cluster.ask(name, "/v3/kv/put", {**key, "value": text(name), "lease": lease})
    assert int(cluster.ask(name, "/v3/lease/keepalive", {"ID": lease})["result"]["TTL"]) == 60
    lock = cluster.ask(name, "/v3/lock/lock", {"name": text("lock"), "lease": lease})["key"]
    cluster.ask(name, "/v3/lock/unlock", {"key": lock})
    for reader in NAMES:
        assert cluster.ask(reader, "/v3/kv/range", key)["kvs"][0]["value"] == text(name)


def get_a_snapshot(cluster: MixedReleases, name: str, leader: str, *, old: bool) -> None:
    """Stop a member until the leader no longer has the entries that it needs. Then start it with today's code, or with
    release 0.1.0 if `old` is True.
    """
    cluster.lead(leader)
    for each in NAMES:
        work_at(cluster, each, f"{leader} leads")
    cluster.stop(name)
    for _ in range(2 * SNAPSHOT_EVERY):
        cluster.ask(leader, "/v3/kv/put", {"key": text("many"), "value": text(name)})
    cluster.start(name, old=old)
    cluster.serve(name)


def got_a_snapshot(data: Path) -> bool:
    """Whether a snapshot of another member has replaced the log in this data directory."""
    return replay(read_segments(OsDisk(str(data))))[0].first_index > 1


def test_a_cluster_of_release_0_1_can_enable_tls_and_then_users_under_load(tmp_path: Path) -> None:
    released = install_released(tmp_path / "released")
    with MixedReleases(tmp_path, released, tls={**certificates(), "required": False}) as cluster:
        for name in NAMES:
            cluster.start(name, old=True)
        cluster.serve(*NAMES)
        with SteadyUse([cluster.url(name) for name in NAMES], "load", pause=0.2) as use:
            get_a_snapshot(cluster, "n3", leader="n1", old=False)
            get_a_snapshot(cluster, "n1", leader="n3", old=True)
            for name in ("n1", "n2"):
                cluster.exchange(name, old=False)
            cluster.https = Tls(**certificates()).context()
            cluster.serve(*NAMES)
            cluster.https = None
            cluster.exchange("n2", old=True)  # back to the old release
            for name in NAMES:
                work_at(cluster, name, "at the end")
        use.check()
        release_0_1_stays_out_once_there_are_users(cluster)
        for name in ("n1", "n3"):
            cluster.stop(name)
            assert got_a_snapshot(tmp_path / name)


def release_0_1_stays_out_once_there_are_users(cluster: MixedReleases) -> None:
    """At first, only n2 runs release 0.1.0."""
    user = {"name": "alice", "password": "a password"}
    assert "n2 runs an older release: upgrade it" in cluster.refusal("n1", "/v3/auth/user/add", user)
    cluster.exchange("n2", old=False)

    # n3 is down when the first user is added, and comes back with the old release.
    cluster.stop("n3")
    cluster.ask("n1", "/v3/auth/user/add", user)
    cluster.start("n3", old=True)
    reason = "n3 runs an older release, which cannot read the users of this cluster: install the same release on n3"
    cluster.until(lambda: all(reason in cluster.log_of(name) for name in NAMES))

    # n2 has the user in its log.
    cluster.stop("n2")
    assert cluster.refuses_to_start("n2", old=True)
    assert "the file `origin` in the data directory is of another version" in cluster.log_of("n2")
    cluster.start("n2", old=False)
    cluster.serve("n2")
