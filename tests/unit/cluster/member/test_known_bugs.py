"""Bugs of other systems that no other test covers. The numbers are those in tests/mutation."""

import ast
import os
import pickle
from collections.abc import Callable
from pathlib import Path
from random import Random

import msgspec
import pytest

from balancer.cluster.engine.log_entry import Entry, HardState
from balancer.cluster.engine.membership import decode as decode_membership
from balancer.cluster.engine.refusals import SafetyBrokenError
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.peers.frames import FrameError, decode_frame
from balancer.cluster.peers.hello import Handshake, HelloError, PeerIdentity
from balancer.cluster.storage.wal import Wal
from balancer.cluster.storage.wal_record import Identity
from balancer.cluster.store.command import decode
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.snapshot import Reader, SnapshotError
from tests.support.cluster.simulated_disk import SimulatedDisk
from tests.support.running.rows import failing

# 12: the disk has a commit index that is newer than the log, so the member does not start (PySyncObj 197).


def test_bug_12_after_any_crash_the_commit_index_is_within_the_log() -> None:
    """A follower that lags behind receives entries that were committed long ago."""

    def check(seed: int) -> None:
        disk, rng = SimulatedDisk(), Random(seed)
        disk.seed(seed)
        log = Wal.create(disk, Identity(1, 2, bytes(16)), segment_bytes=16_384)
        last = 0
        for _ in range(rng.randrange(1, 6)):
            entries = [Entry(index, 1, data=bytes(200)) for index in range(last + 1, last + rng.randrange(2, 6))]
            last = entries[-1].index
            log.append(HardState(1, 0, last), entries)
            log.flush()
        disk.crash(rng)
        _, recovered = Wal.open(disk)
        assert recovered.hard_state.commit <= len(recovered.entries) <= last

    assert failing(check, range(40)) == []


# 22: members send pickles, so everyone who can reach the port can run code (PySyncObj).

OWN = PeerIdentity(1, 2, bytes(16), "n2")
READERS: dict[str, Callable[[bytes], object]] = {
    "frame": decode_frame,
    "handshake": lambda data: Handshake(OWN, bytes(32)).take(data),
    "command": decode,
    "membership": decode_membership,
    "members": decode_members,
    "snapshot": lambda data: Reader().feed(data),
}


class Bomb:
    """Unpickling this object creates a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __reduce__(self) -> tuple[Callable[[Path], None], tuple[Path]]:
        return os.mkdir, (self.folder,)


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_bug_22_a_pickle_on_the_wire_is_refused_and_runs_nothing(
    read: Callable[[bytes], object], tmp_path: Path
) -> None:
    def check(protocol: int) -> None:
        folder = tmp_path / "made"
        data = pickle.dumps(Bomb(folder), protocol)
        with pytest.raises(
            (FrameError, HelloError, CoordinationError, SafetyBrokenError, SnapshotError, msgspec.MsgspecError)
        ):
            read(data)
        assert not folder.exists()
        pickle.loads(data)
        assert folder.exists()  # the pickle works
        folder.rmdir()

    assert failing(check, range(pickle.HIGHEST_PROTOCOL + 1)) == []


RUNS_CODE = {
    "pickle",
    "_pickle",
    "marshal",
    "shelve",
    "copyreg",
    "dill",
    "cloudpickle",
    "jsonpickle",
    "multiprocessing",
}


def readers_of_code(source: str) -> list[str]:
    """Return imports of modules that can create any object from bytes, and calls that run a text as code."""
    if not any(word in source for word in (*RUNS_CODE, "eval", "exec", "__import__")):
        return []  # most modules have none of these words, and parsing them takes seconds
    found = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                found += [each.name for each in names if each.name.partition(".")[0] in RUNS_CODE]
            case ast.ImportFrom(module=str(module)) if module.partition(".")[0] in RUNS_CODE:
                found.append(module)
            case ast.Call(func=ast.Name(id="eval" | "exec" | "__import__" as name)):
                found.append(name)
    return found


def test_bug_22_nothing_here_can_read_a_pickle(project: Path) -> None:
    sources = sorted((project / "balancer").rglob("*.py"))
    assert [path for path in sources if path.parent.name == "raft"]
    assert {str(path): found for path in sources if (found := readers_of_code(path.read_text(encoding="utf-8")))} == {}


@pytest.mark.parametrize(
    "source",
    ["import pickle", "from pickle import loads", "import multiprocessing.connection", "eval(text)", "exec(text)"],
)
def test_the_check_finds_imports_that_can_read_pickles(source: str) -> None:
    assert readers_of_code(source)
