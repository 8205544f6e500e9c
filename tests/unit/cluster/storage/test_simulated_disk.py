"""The simulated disk loses data in a crash, but only data that were not synced."""

import errno
from collections import Counter
from random import Random

import pytest

from tests.support.cluster.simulated_disk import SECTOR, PowerLoss, SimulatedDisk

OLD, NEW, SIZE = b"o", b"n", 8


def written(*, synced: bool) -> SimulatedDisk:
    """Return a disk with a durable file of eight sectors, all of which were written again."""
    disk = SimulatedDisk()
    file = disk.create("a")
    file.write(OLD * SECTOR * SIZE, 0)
    file.sync()
    disk.sync_directory()
    file.write(NEW * SECTOR * SIZE, 0)
    if synced:
        file.sync()
    return disk


def sectors(disk: SimulatedDisk, name: str = "a") -> str:
    """Return a letter for each sector: o for old, n for new, and ? for a mixture."""
    data = disk.read(name)
    found = (data[at : at + SECTOR] for at in range(0, len(data), SECTOR))
    return "".join(chr(sector[0]) if sector == sector[:1] * SECTOR else "?" for sector in found)


def after_crash(disk: SimulatedDisk, seed: int, **how: object) -> str:
    """Crash a copy of the disk, and return the sectors of the copy."""
    twin = disk.copy()
    twin.crash(Random(seed), **how)  # type: ignore[arg-type]
    return sectors(twin)


def test_synced_bytes_survive_a_crash() -> None:
    disk = written(synced=True)
    assert {after_crash(disk, seed, garble=1.0) for seed in range(100)} == {"n" * SIZE}


def test_a_crash_may_keep_or_lose_or_tear_each_unsynced_sector() -> None:
    disk = written(synced=False)
    found = Counter(after_crash(disk, seed) for seed in range(400))
    assert found["n" * SIZE] > 50
    assert found["o" * SIZE] > 50
    assert all(set(one) <= {"o", "n"} for one in found)
    in_order = {"n" * count + "o" * (SIZE - count) for count in range(SIZE + 1)}
    assert in_order <= set(found)
    assert len(set(found) - in_order) > 20, "any sector may be the one that is missing"


def test_a_crash_can_leave_noise_in_unsynced_sectors() -> None:
    disk = written(synced=False)
    assert {"?"} <= set("".join(after_crash(disk, seed, garble=0.5) for seed in range(20)))
    assert after_crash(disk, 1, garble=1.0, tearing="lose") == "?" * SIZE
    assert after_crash(disk, 1, tearing="keep") == "n" * SIZE


def test_a_file_that_grew_may_be_short_or_empty_after_a_crash() -> None:
    disk = SimulatedDisk()
    file = disk.create("a")
    disk.sync_directory()
    file.write(b"x" * SECTOR * 3, 0)
    found = {after_crash(disk, seed) for seed in range(200)}
    assert {"", "xxx", "\0\0\0"} <= found


def test_a_killed_process_loses_only_its_open_files() -> None:
    disk = written(synced=False)
    file = disk.open("a")
    disk.kill()
    assert sectors(disk) == "n" * SIZE
    with pytest.raises(OSError) as raised:
        file.write(b"x", 0)
    assert raised.value.errno == errno.EBADF


def test_file_names_are_durable_after_a_directory_sync() -> None:
    disk = SimulatedDisk()
    for name in ("a", "b"):
        disk.create(name).sync()
    disk.sync_directory()
    disk.rename("a", "c")
    disk.unlink("b")
    disk.create("d")
    found = set()
    for seed in range(300):
        twin = disk.copy()
        twin.crash(Random(seed))
        names = twin.names()
        assert ("a" in names) != ("c" in names), "a rename is atomic"
        found.add("".join(names))
    possible = {
        "".join(sorted(first + second + third)) for first in "ac" for second in ("b", "") for third in ("d", "")
    }
    assert found == possible
    disk.sync_directory()
    disk.crash(Random(1), tearing="lose")
    assert disk.names() == ["c", "d"]


def test_a_sync_after_a_failed_sync_succeeds_although_data_is_lost() -> None:
    found = set()
    for seed in range(50):
        disk = written(synced=False)
        disk.seed(seed)
        disk.fail("sync")
        file = disk.open("a")
        with pytest.raises(OSError) as raised:
            file.sync()
        assert raised.value.errno == errno.EIO
        file.sync()
        assert sectors(disk) == "n" * SIZE, "the page cache has it all"
        device = after_crash(disk, seed)
        disk.drop_cache("a")
        assert sectors(disk) == device, "and the device has what it has"
        found.add(device)
    assert len(found) > 20


def test_a_failed_write_may_have_written_a_part() -> None:
    found = set()
    for seed in range(50):
        disk = written(synced=True)
        disk.seed(seed)
        disk.fail("write", code=errno.ENOSPC)
        with pytest.raises(OSError) as raised:
            disk.open("a").write(b"x" * SECTOR * SIZE, 0)
        assert raised.value.errno == errno.ENOSPC
        found.add(sectors(disk))
    assert found <= {"x" * count + "n" * (SIZE - count) for count in range(SIZE + 1)}
    assert len(found) > 4


def test_the_simulated_disk_fails_only_at_the_chosen_operations() -> None:
    disk = SimulatedDisk()
    disk.fail("create", after=1, times=2, name="a")
    disk.create("a1")
    disk.create("b1")
    for _ in range(2):
        with pytest.raises(OSError):
            disk.create("a2")
    disk.create("a2")
    disk.fail("any")
    disk.heal()
    disk.create("a3")
    assert disk.names() == ["a1", "a2", "a3", "b1"]


def test_the_power_fails_at_the_chosen_operation() -> None:
    disk = SimulatedDisk()
    disk.crash_at(2)
    file = disk.create("a")
    disk.sync_directory()
    with pytest.raises(PowerLoss):
        file.write(b"x" * SECTOR, 0)
    disk.crash(Random(1))
    assert disk.names() == ["a"]
    disk.create("b")


def test_the_same_seed_gives_the_same_crash() -> None:
    disk = written(synced=False)
    for seed in range(20):
        assert after_crash(disk, seed, garble=0.3) == after_crash(disk, seed, garble=0.3)


def test_a_flipped_bit_is_on_the_device_and_in_the_cache() -> None:
    disk = written(synced=True)
    disk.flip("a", 700, 3)
    assert sectors(disk) == "n?" + "n" * (SIZE - 2) == after_crash(disk, 1)


def test_a_copy_of_a_disk_is_independent() -> None:
    disk = written(synced=False)
    twin = disk.copy()
    twin.crash(Random(1), tearing="lose")
    twin.unlink("a")
    assert sectors(disk) == "n" * SIZE
    assert disk.unsynced == SIZE
