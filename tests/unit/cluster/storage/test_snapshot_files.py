"""Snapshot files: each file is complete or missing, also if it comes from another member."""

import errno
from collections.abc import Callable, Iterator
from random import Random

import pytest

from balancer.cluster.engine.log_entry import Membership, SnapshotMark
from balancer.cluster.storage.errors import SnapshotCorruptError, StorageFailedError
from balancer.cluster.storage.snapshot_files import SnapshotFiles, snapshot_name
from balancer.cluster.storage.snapshot_format import CHUNK, decode_snapshot_file, encode_snapshot_file
from tests.support.cluster.simulated_disk import PowerLoss, SimulatedDisk

CLUSTER = 7
MARK = SnapshotMark(30, 4, Membership((1, 2, 3), (4,), b"addresses"))
NAME = snapshot_name(MARK)


def encoded(data: list[bytes], mark: SnapshotMark = MARK) -> bytes:
    """Return the content of a snapshot file."""
    return b"".join(encode_snapshot_file(CLUSTER, mark, data))


def decoded(data: bytes, mark: SnapshotMark = MARK, cluster: int = CLUSTER) -> bytes:
    """Return the state in a snapshot file."""
    return b"".join(decode_snapshot_file("file", lambda at, size: data[at : at + size], cluster, mark))


def receive(files: SnapshotFiles, data: bytes, mark: SnapshotMark = MARK, chunk: int = 100) -> bool:
    """Receive a snapshot in chunks."""
    files.begin(mark, len(data))
    for at in range(0, len(data), chunk):
        files.write(at, data[at : at + chunk])
    return files.finish(mark)


@pytest.mark.parametrize("sizes", [[], [0], [1], [5, 0, 9], [CHUNK], [CHUNK + 1], [CHUNK - 1, 2], [3 * CHUNK + 7, 1]])
def test_a_snapshot_written_in_any_pieces_can_be_read_again(sizes: list[int]) -> None:
    pieces = [Random(size).randbytes(size) for size in sizes]
    files = SnapshotFiles(SimulatedDisk(), CLUSTER)
    files.save(MARK, iter(pieces))
    assert b"".join(files.pieces(MARK)) == b"".join(pieces)
    assert all(len(piece) <= CHUNK for piece in files.pieces(MARK))


class Interrupted(SimulatedDisk):
    """A disk on which another thread does something while the first file is removed."""

    def __init__(self) -> None:
        super().__init__()
        self.meanwhile: Callable[[], None] | None = None

    def unlink(self, name: str) -> None:
        meanwhile, self.meanwhile = self.meanwhile, None
        if meanwhile is not None:
            meanwhile()
        super().unlink(name)


def test_a_file_that_disappears_during_a_cleanup_is_no_error() -> None:
    """The thread of the log removes old files. At the same time, the event loop begins another snapshot."""
    disk = Interrupted()
    files = SnapshotFiles(disk, CLUSTER)
    files.save(SnapshotMark(10, 1), [])
    files.begin(MARK, 100)
    disk.meanwhile = lambda: files.begin(SnapshotMark(40, 4), 100)
    files.keep([])
    assert disk.names() == [f"{snapshot_name(SnapshotMark(40, 4))}.part"]


def test_a_snapshot_is_written_while_its_pieces_are_made() -> None:
    disk = SimulatedDisk()
    largest = 0

    def pieces() -> Iterator[bytes]:
        nonlocal largest
        for number in range(8):
            yield b"x" * CHUNK
            largest = max(largest, number * CHUNK - disk.size(f"{NAME}.tmp"))

    SnapshotFiles(disk, CLUSTER).save(MARK, pieces())
    assert largest <= 2 * CHUNK


def test_a_snapshot_with_a_flipped_bit_is_refused() -> None:
    data = encoded([b"some state", b"x" * 90])
    for offset in range(len(data)):
        for bit in (0, 5):
            flipped = bytearray(data)
            flipped[offset] ^= 1 << bit
            with pytest.raises(SnapshotCorruptError):
                decoded(bytes(flipped))


def test_a_shortened_or_extended_snapshot_is_refused() -> None:
    data = encoded([b"some state", b"x" * 90])
    for size in range(len(data)):
        with pytest.raises(SnapshotCorruptError):
            decoded(data[:size])
    for more in (b"\0", b"x", data):
        with pytest.raises(SnapshotCorruptError):
            decoded(data + more)


def test_a_snapshot_with_swapped_or_missing_chunks_is_refused() -> None:
    chunks = list(encode_snapshot_file(CLUSTER, MARK, [b"a" * CHUNK, b"b" * CHUNK, b"c" * CHUNK]))
    assert decoded(b"".join(chunks)) == b"a" * CHUNK + b"b" * CHUNK + b"c" * CHUNK
    chunks[1], chunks[2] = chunks[2], chunks[1]
    with pytest.raises(SnapshotCorruptError):
        decoded(b"".join(chunks))
    with pytest.raises(SnapshotCorruptError):
        decoded(b"".join([chunks[0], *chunks[2:]]))


@pytest.mark.parametrize(
    ("mark", "cluster"),
    [
        (SnapshotMark(31, 4, MARK.membership), CLUSTER),
        (SnapshotMark(30, 5, MARK.membership), CLUSTER),
        (SnapshotMark(30, 4, Membership((1, 2, 3))), CLUSTER),
        (MARK, 8),
    ],
)
def test_a_snapshot_with_the_name_of_another_snapshot_is_refused(mark: SnapshotMark, cluster: int) -> None:
    with pytest.raises(SnapshotCorruptError):
        decoded(encoded([b"x"]), mark, cluster)


def test_a_snapshot_can_be_sent_and_received_in_parts() -> None:
    sender, receiver = SnapshotFiles(SimulatedDisk(), CLUSTER), SnapshotFiles(SimulatedDisk(), CLUSTER)
    sender.save(MARK, [b"state " * 1000])
    size = sender.size(MARK)
    assert len(sender.read(MARK, 0, size + 50)) == size
    receiver.begin(MARK, size)
    for at in range(0, size, 999):
        receiver.write(at, sender.read(MARK, at, 999))
    assert receiver.size(MARK) == 0, "not before it is adopted"
    assert receiver.finish(MARK)
    receiver.adopt(MARK)
    assert receiver.size(MARK) == size
    assert b"".join(receiver.pieces(MARK)) == b"state " * 1000


def test_a_missing_snapshot_has_no_bytes() -> None:
    files = SnapshotFiles(SimulatedDisk(), CLUSTER)
    assert files.size(MARK) == 0
    assert files.read(MARK, 0, 10) == b""
    assert files.is_valid(MARK) is False


def test_a_damaged_received_snapshot_is_refused_and_deleted() -> None:
    disk = SimulatedDisk()
    files = SnapshotFiles(disk, CLUSTER)
    data = encoded([b"state"])
    assert receive(files, data[:-1] + b"?") is False
    assert receive(files, data[:-1]) is False
    assert receive(files, encoded([b"state"], SnapshotMark(31, 4))) is False
    assert files.finish(MARK) is False, "nothing is being received"
    assert disk.names() == []
    assert receive(files, data) is True


def test_a_new_snapshot_replaces_a_partly_received_snapshot() -> None:
    disk = SimulatedDisk()
    files = SnapshotFiles(disk, CLUSTER)
    other = SnapshotMark(40, 4)
    files.begin(other, 1000)
    files.write(0, b"part of another")
    assert receive(files, encoded([b"state"]))
    assert disk.names() == [f"{NAME}.part"]
    assert receive(files, encoded([b"newer"], other), other)
    files.adopt(other)
    assert disk.names() == [snapshot_name(other)], "the older one will not be adopted any more"


def test_a_cleanup_keeps_named_and_unfinished_snapshots() -> None:
    disk = SimulatedDisk()
    files = SnapshotFiles(disk, CLUSTER)
    marks = [SnapshotMark(index, 1) for index in (10, 20, 30)]
    for mark in marks:
        files.save(mark, [b"state"])
    for name in ("snap-left.tmp", f"{NAME}.tmp", f"{NAME}.broken", "identity"):
        disk.replace(name, b"")
    files.begin(SnapshotMark(99, 1), 10)
    files.keep(marks[1:])
    assert disk.names() == sorted(
        [
            *map(snapshot_name, marks[1:]),
            f"{snapshot_name(SnapshotMark(99, 1))}.part",
            "snap-left.tmp",
            f"{NAME}.broken",
            "identity",
        ]
    )


def test_a_damaged_snapshot_is_renamed_and_kept_for_the_operator() -> None:
    disk = SimulatedDisk()
    files = SnapshotFiles(disk, CLUSTER)
    files.save(MARK, [b"state"])
    assert files.is_valid(MARK)
    disk.flip(NAME, 60)
    assert not files.is_valid(MARK)
    disk.crash(Random(1), tearing="lose")
    assert disk.names() == [f"{NAME}.broken"]


def test_a_crash_leaves_a_complete_snapshot_or_no_snapshot() -> None:
    for number in range(20):
        for seed in range(10):
            disk = SimulatedDisk()
            disk.crash_at(number)
            done = True
            try:
                SnapshotFiles(disk, CLUSTER).save(MARK, [b"x" * 3000])
            except PowerLoss:
                done = False
            disk.crash(Random(seed))
            if done or NAME in disk.names():
                assert SnapshotFiles(disk, CLUSTER).is_valid(MARK)
    assert done


def test_after_a_crash_a_received_snapshot_is_in_use_or_does_not_exist() -> None:
    for number in range(20):
        for seed in range(10):
            disk = SimulatedDisk()
            files = SnapshotFiles(disk, CLUSTER)
            assert receive(files, encoded([b"x" * 3000]))
            disk.crash_at(disk.operations + number)
            done = True
            try:
                files.adopt(MARK)
            except PowerLoss:
                done = False
            disk.crash(Random(seed))
            if done or NAME in disk.names():
                assert SnapshotFiles(disk, CLUSTER).is_valid(MARK)
    assert done


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_after_a_failed_operation_all_further_operations_are_refused(code: int) -> None:
    disk = SimulatedDisk()
    files = SnapshotFiles(disk, CLUSTER)
    disk.fail("write", name="snap", code=code)
    with pytest.raises(StorageFailedError, match="save of a snapshot"):
        files.save(MARK, [b"x"])
    assert "suspect" in disk.names()
    for call in (
        lambda: files.save(MARK, [b"x"]),
        lambda: files.begin(MARK, 1),
        lambda: files.adopt(MARK),
        lambda: files.keep([]),
    ):
        with pytest.raises(StorageFailedError, match="refused"):
            call()
