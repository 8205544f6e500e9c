"""Raft and Paxos never mix: not in a data directory, and not in a cluster. A backup moves from one to the other."""

import json
import signal
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT
from tests.integration.coordination.mixed_releases import SNAPSHOT_EVERY, MixedReleases
from tests.support.cluster.three_balancers import NAMES, PATIENCE

pytestmark = pytest.mark.ci

BOTH_WAYS = pytest.mark.parametrize(("engine", "other"), [("raft", "paxos"), ("paxos", "raft")])
ADVICE = "all members need the same `coordination.embedded.engine`"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MixedReleases]:
    with MixedReleases(tmp_path) as members:
        yield members


def listed(cluster: MixedReleases, *names: str) -> dict[str, str]:
    return {name: f"127.0.0.1:{cluster.peers[name]}" for name in names}


def command(cluster: MixedReleases, *words: str, at: str = "n1") -> Result:
    return CliRunner().invoke(main, ["cluster", "--endpoints", cluster.url(at), *words])


def output_of(cluster: MixedReleases, *words: str, at: str = "n1") -> str:
    result = command(cluster, *words, at=at)
    assert result.exit_code == 0, result.output + cluster.said()
    return result.stdout


def start_alone(cluster: MixedReleases, engine: str) -> None:
    cluster.start("n1", engine=engine, members=listed(cluster, "n1"))


def files_of(cluster: MixedReleases, name: str) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in (cluster.folder / name).iterdir() if file.name != "lock"}


def has_begun(cluster: MixedReleases, name: str) -> bool:
    origin = load_origin(OsDisk(str(cluster.folder / name)))
    return origin is not None and origin.begun


def until_logged(cluster: MixedReleases, text: str, *names: str) -> None:
    cluster.until(lambda: all(text in cluster.log_of(name) for name in names))


# ---- the data directory


@BOTH_WAYS
def test_a_member_refuses_the_data_of_the_other_engine(cluster: MixedReleases, engine: str, other: str) -> None:
    start_alone(cluster, engine)
    cluster.serve("n1")
    output_of(cluster, "kv", "put", "color", "green")
    cluster.stop("n1")
    before = files_of(cluster, "n1")

    start_alone(cluster, other)
    assert cluster.processes["n1"].wait(PATIENCE) == EXIT_SUSPECT
    assert f"a cluster that runs {engine}, but `coordination.embedded.engine` is {other}" in cluster.log_of("n1")
    assert "balancer cluster snapshot restore" in cluster.log_of("n1")
    assert files_of(cluster, "n1") == before

    start_alone(cluster, engine)
    cluster.serve("n1")
    assert output_of(cluster, "kv", "get", "color").strip() == "green"


# ---- the other members


def test_a_cluster_is_founded_only_after_the_operator_has_corrected_the_engine(cluster: MixedReleases) -> None:
    for name, engine in (("n1", "paxos"), ("n2", "paxos"), ("n3", "raft")):
        cluster.start(name, engine=engine)
    for name in ("n1", "n2"):
        until_logged(cluster, f"{name} runs paxos and n3 runs raft: {ADVICE}", name, "n3")
    assert not any(has_begun(cluster, name) for name in NAMES)

    cluster.stop("n3")
    cluster.start("n3", engine="paxos")
    cluster.serve(*NAMES)
    for name in NAMES:
        first = output_of(cluster, "status", "--json", at=name).splitlines()[0]
        assert json.loads(first)["engine"] == "paxos"
    heading, row, *_ = output_of(cluster, "status").splitlines()
    assert (heading.split()[-1], row.split()[-1]) == ("engine", "paxos")


@BOTH_WAYS
def test_a_member_is_added_only_with_the_engine_of_the_cluster(cluster: MixedReleases, engine: str, other: str) -> None:
    start_alone(cluster, engine)
    join = partial(cluster.start, "n2", join=True, members=listed(cluster, "n1", "n2"))
    join(engine=other)
    cluster.serve("n1")
    reason = f"n1 runs {engine} and n2 runs {other}: {ADVICE}"
    until_logged(cluster, reason, "n1", "n2")
    address = f"http://127.0.0.1:{cluster.peers['n2']}"
    for _ in range(5):
        refused = command(cluster, "members", "add", address)
        assert (refused.exit_code, reason in refused.output) == (1, True), refused.output
    assert [cluster.log_of(name).count("peer.refused") for name in ("n1", "n2")] == [1, 1]

    cluster.stop("n2")
    join(engine=engine)
    until_logged(cluster, "waiting to be added", "n2")
    output_of(cluster, "members", "add", address)
    cluster.serve("n2")


# ---- backups


def restore(cluster: MixedReleases, file: Path, engine: str, *names: str) -> None:
    """Found a new cluster of these members from a backup. Their old data directories are moved away."""
    members = listed(cluster, *names)
    for name in names:
        data = cluster.folder / name
        if data.exists():
            data.rename(cluster.folder / f"{name}.before-{file.name}")
        config = cluster.folder / f"{name}.yaml"
        embedded = {"name": name, "members": members, "data_dir": str(data), "engine": engine}
        config.write_text(yaml.safe_dump({"coordination": {"embedded": embedded}}))
        output_of(cluster, "snapshot", "restore", str(file), str(config))
        cluster.start(name, engine=engine, members=members)
    cluster.serve(*names)


def write_keys(cluster: MixedReleases, prefix: str) -> None:
    """Write so many keys that the member has a snapshot, and entries after it."""
    for number in range(SNAPSHOT_EVERY + 10):
        key = b64encode(f"{prefix}{number}".encode()).decode()
        cluster.ask("n1", "/v3/kv/put", {"key": key, "value": key})


def keys_at(cluster: MixedReleases, name: str) -> list[dict[str, str]]:
    """Return the keys of `write_keys` with their values and revisions: all keys from "a" to "c"."""
    keys: list[dict[str, str]] = cluster.ask(name, "/v3/kv/range", {"key": "YQ==", "range_end": "Yw=="})["kvs"]
    return keys


@BOTH_WAYS
def test_backups_and_rescued_data_can_be_restored_with_the_other_engine(
    cluster: MixedReleases, engine: str, other: str
) -> None:
    saved, rescued = cluster.folder / "saved", cluster.folder / "rescued"
    start_alone(cluster, engine)
    cluster.serve("n1")
    write_keys(cluster, "a")
    keys = keys_at(cluster, "n1")
    output_of(cluster, "snapshot", "save", str(saved))
    cluster.stop("n1")

    restore(cluster, saved, other, *NAMES)
    assert [keys_at(cluster, name) for name in NAMES] == [keys] * 3
    cluster.stop("n3")  # from now on, each confirmed change is on the disk of n1
    cluster.serve("n1")
    write_keys(cluster, "b")
    keys = keys_at(cluster, "n1")
    assert len(keys) == 2 * (SNAPSHOT_EVERY + 10)
    for name in ("n1", "n2"):
        cluster.stop(name, signal.SIGKILL)

    printed = output_of(cluster, "snapshot", "save", str(rescued), "--data-dir", str(cluster.folder / "n1"))
    assert f"saved {len(keys) + 1} keys" in printed  # `serve` writes one more key
    restore(cluster, rescued, engine, "n1")
    assert keys_at(cluster, "n1") == keys
    assert json.loads(output_of(cluster, "status", "--json"))["engine"] == engine
