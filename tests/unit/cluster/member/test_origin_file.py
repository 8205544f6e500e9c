"""The file `origin`: each stored form is read, and it records the engine."""

import tarfile
from pathlib import Path

import msgspec
import pytest

from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.member.bootstrap import ORIGIN, StartRefusedError, check_settings, load_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import IdentityError
from tests.support.cluster.simulated_disk import SimulatedDisk

RELEASED = Path(__file__).parents[3] / "released" / "dbb73f4" / "store.tar.xz"
PAXOS = Origin("n1", b"1" * 16, 5, 1, begun=True, engine="paxos")


def test_a_stored_origin_without_an_engine_means_raft(tmp_path: Path) -> None:
    with tarfile.open(RELEASED) as archive:
        file = archive.extractfile(next(name for name in archive.getnames() if name.endswith(f"data/{ORIGIN}")))
        assert file is not None
        released = file.read()
    (tmp_path / ORIGIN).write_bytes(released)
    origin = load_origin(OsDisk(str(tmp_path)))
    assert origin is not None
    assert origin.engine == "raft"
    disk = SimulatedDisk()
    save_origin(disk, origin)
    assert load_origin(disk) == origin


@pytest.mark.parametrize("newest_kind", [EntryKind.MEMBERSHIP, EntryKind.USER_COMMAND])
def test_the_origin_keeps_the_engine_with_and_without_users(newest_kind: int) -> None:
    disk, origin = SimulatedDisk(), msgspec.structs.replace(PAXOS, newest_kind=int(newest_kind))
    save_origin(disk, origin)
    assert load_origin(disk) == origin


def test_an_origin_with_an_unknown_engine_is_refused() -> None:
    disk = SimulatedDisk()
    save_origin(disk, msgspec.structs.replace(PAXOS, engine="later"))
    with pytest.raises(IdentityError, match="is of another version"):
        load_origin(disk)


def test_a_member_of_an_automatic_membership_learns_what_to_do_with_another_name() -> None:
    with pytest.raises(
        StartRefusedError, match=r"write `name: n1`.* directory away.* address changes too, .*takes its old place"
    ):
        check_settings(PAXOS, "n2", "paxos", automatic=True)
