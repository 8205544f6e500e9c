"""After a power failure or a disk error at any operation, all synced data exist."""

import errno
from collections import Counter
from random import Random

import pytest

from balancer.cluster.storage.errors import CorruptError, StorageFailedError
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.suspect import is_suspect
from tests.support.cluster.simulated_disk import PowerLoss, SimulatedDisk
from tests.support.cluster.storage_workload import (
    FIRST,
    SEGMENT,
    WHO,
    Expected,
    SlotWorkload,
    Workload,
    check_crashed,
    reopen,
)
from tests.support.running.tiers import others_in_ci, scaled, seeds_in_ci


def begin(seed: int, kind: type[Workload] = Workload) -> tuple[SimulatedDisk, Workload, Random]:
    """Return a member with an empty log, its workload, and another source of random numbers for the faults."""
    disk = SimulatedDisk()
    disk.seed(seed)
    storage = Storage.create(disk, WHO, FIRST, segment_bytes=SEGMENT)
    return disk, kind(Random(seed), storage, Expected()), Random(-seed - 1)


def restart(disk: SimulatedDisk, workload: Workload) -> None:
    """Open the data on the disk, and continue with them."""
    workload.storage, recovered = reopen(disk)
    workload.expected.restart(workload.expected.check(recovered), recovered)


def crash_before_operations(seed: int, share: float, kind: type[Workload] = Workload) -> int:
    """Run a workload with two crashes. Before some operations of the disk, crash a copy of it and read the copy."""
    disk, workload, rng = begin(seed, kind)
    checked = 0

    def watch() -> None:
        nonlocal checked
        if rng.random() < share:
            checked += 1
            check_crashed(disk, workload.expected, rng)

    disk.watch = watch
    for _ in range(3):
        for _ in range(rng.randint(5, 40)):
            workload.step()
        disk.crash(rng)
        restart(disk, workload)
    return checked


@seeds_in_ci(8, default=2)
def test_a_crash_before_any_operation_loses_no_synced_data(seeds: range) -> None:
    assert sum(crash_before_operations(seed, 1.0) for seed in seeds) > len(seeds) * 50


@pytest.mark.ci
def test_a_crash_in_hundreds_of_histories_loses_no_synced_data() -> None:
    assert sum(crash_before_operations(seed, 0.04) for seed in range(100, 300)) > 200 * 4


@pytest.mark.full(small="test_a_crash_in_hundreds_of_histories_loses_no_synced_data")
@pytest.mark.timeout(0)
def test_a_crash_anywhere_in_many_histories_loses_no_synced_data() -> None:
    count = scaled(100)
    assert sum(crash_before_operations(seed, 1.0) for seed in range(1000, 1000 + count)) > count * 50


def test_a_crash_before_any_operation_loses_no_synced_slots() -> None:
    assert sum(crash_before_operations(seed, 1.0, SlotWorkload) for seed in range(4)) > 4 * 50


@pytest.mark.ci
def test_a_crash_in_hundreds_of_histories_loses_no_synced_slots() -> None:
    assert sum(crash_before_operations(seed, 0.04, SlotWorkload) for seed in range(100, 300)) > 200 * 4


@pytest.mark.full(small="test_a_crash_in_hundreds_of_histories_loses_no_synced_slots")
@pytest.mark.timeout(0)
def test_a_crash_anywhere_in_many_histories_loses_no_synced_slots() -> None:
    count = scaled(100)
    assert sum(crash_before_operations(seed, 1.0, SlotWorkload) for seed in range(1000, 1000 + count)) > count * 50


def fail_at(seed: int, number: int, code: int, kind: type[Workload] = Workload) -> bool:
    """Let the operation with this number fail, and start the member again. Return whether the operation exists."""
    disk, workload, rng = begin(seed, kind)
    disk.fail("any", after=number, code=code)
    failed = False
    for _ in range(30):
        try:
            workload.step()
        except StorageFailedError:
            failed = True
            with pytest.raises(StorageFailedError):
                workload.storage.sync()
            break
    if not failed:
        return False
    disk.heal()
    if rng.random() < 0.5:
        disk.kill()  # the page cache stays, and has more data than the device
    else:
        disk.crash(rng)
    restart(disk, workload)
    assert not is_suspect(disk)
    durable = disk.copy()
    durable.crash(rng, tearing="lose")
    workload.expected.check(reopen(durable)[1])
    for _ in range(10):
        workload.step()
    disk.crash(rng)
    restart(disk, workload)
    return True


@pytest.mark.parametrize("code", others_in_ci([errno.EIO, errno.ENOSPC]))
@pytest.mark.parametrize("seed", others_in_ci(range(3)))
def test_a_member_restarts_with_all_synced_data_after_any_failed_operation(code: int, seed: int) -> None:
    number = 0
    while fail_at(seed, number, code):
        number += 1
    assert number > 20


def test_a_member_restarts_with_all_synced_slots_after_any_failed_operation() -> None:
    number = 0
    while fail_at(0, number, errno.EIO, SlotWorkload):
        number += 1
    assert number > 20


@seeds_in_ci(15, default=3)
def test_a_start_that_fails_at_any_operation_can_be_repeated(seeds: range) -> None:
    for seed in seeds:
        disk, workload, rng = begin(seed)
        for _ in range(30):
            workload.step()
        disk.crash(rng)
        for failed in range(40):
            twin = disk.copy()
            twin.seed(seed)
            twin.fail("any", after=failed)
            try:
                _, recovered = reopen(twin)
            except StorageFailedError:
                twin.heal()
                twin.kill()
                _, recovered = reopen(twin)
                assert not is_suspect(twin)
                workload.expected.check(recovered)
            else:
                break
        assert failed > 4


@seeds_in_ci(12, default=3)
def test_the_removal_of_a_torn_write_can_be_interrupted_at_any_operation(seeds: range) -> None:
    """A start must not regard the rest of the torn write as damage. It removes the rest durably before it writes."""
    interrupted = 0
    for seed in seeds:
        disk, workload, rng = begin(seed)
        workload.step()
        for _ in range(6):
            workload.append_entries(sizes=(1500, 1200))
        workload.storage.wal.flush()
        disk.crash(rng, tearing="some")
        for number in range(12):
            for _ in range(4):
                twin = disk.copy()
                twin.crash_at(number)
                try:
                    reopen(twin)
                except PowerLoss:
                    interrupted += 1
                twin.crash(rng, tearing="some")
                workload.expected.check(reopen(twin)[1])
    assert interrupted > len(seeds) * 12


@pytest.mark.parametrize("kind", others_in_ci([Workload, SlotWorkload]))
@seeds_in_ci(300, default=50)
def test_a_power_failure_during_an_operation_loses_no_synced_data(kind: type[Workload], seeds: range) -> None:
    """Here, the operation itself is incomplete. `crash_before_operations` checks only complete operations."""
    for seed in seeds:
        disk, workload, rng = begin(seed, kind)
        disk.crash_at(disk.operations + rng.randrange(60))
        with pytest.raises(PowerLoss):
            for _ in range(500):
                workload.step()
        disk.crash(rng)
        restart(disk, workload)


def test_a_restarted_process_makes_the_file_names_of_the_last_process_durable() -> None:
    """The new process sees data in the page cache and in the directory that the device may not have yet."""
    died = 0
    for seed in range(4):
        for number in range(7, 70):
            disk, workload, rng = begin(seed)
            disk.crash_at(number)
            try:
                for _ in range(30):
                    workload.step()
            except PowerLoss:
                died += 1
            disk.heal()
            disk.kill()
            restart(disk, workload)
            for _ in range(3):
                workload.append_entries()
            workload.storage.sync()
            workload.expected.synced()
            disk.crash(rng, tearing="lose")
            restart(disk, workload)
    assert died > 150


def test_noise_in_unfinished_sectors_never_gives_wrong_data() -> None:
    outcomes: Counter[str] = Counter()
    for seed in range(300):
        disk, workload, rng = begin(seed)
        for _ in range(rng.randint(5, 30)):
            workload.step()
        workload.storage.wal.flush()
        disk.crash(rng, garble=0.5)
        try:
            _, recovered = reopen(disk)
        except CorruptError:
            outcomes["refused"] += 1
        else:
            outcomes["read"] += 1
            workload.expected.check(recovered)
    assert outcomes["refused"] > 20
    assert outcomes["read"] > 150


def test_across_restarts_terms_never_decrease_and_each_term_has_at_most_one_vote() -> None:
    for seed in range(20):
        disk, workload, rng = begin(seed)
        votes: dict[int, int] = {}
        latest = 0
        for _ in range(12):
            for _ in range(rng.randrange(12)):
                workload.step()
                state = workload.expected.states[workload.expected.durable]  # others may know it
                assert state.term >= latest
                latest = state.term
                if state.vote:
                    assert votes.setdefault(state.term, state.vote) == state.vote
            disk.crash(rng)
            restart(disk, workload)
            assert workload.expected.state.term >= latest


@pytest.mark.parametrize("end", ["crash", "kill"])
def test_the_creation_of_a_directory_can_be_interrupted_and_repeated(end: str) -> None:
    for number in range(30):
        for seed in range(5):
            disk = SimulatedDisk()
            disk.crash_at(number)
            try:
                Storage.create(disk, WHO, FIRST, segment_bytes=SEGMENT)
            except PowerLoss:
                made = False
            else:
                made = True
            disk.heal()
            disk.crash(Random(seed)) if end == "crash" else disk.kill()
            opened = Storage.open(disk, segment_bytes=SEGMENT)
            if opened is None:
                assert not made
                Storage.create(disk, WHO, FIRST, segment_bytes=SEGMENT)
                disk.kill()
                opened = Storage.open(disk, segment_bytes=SEGMENT)
            assert opened is not None
            assert opened[1].mark == FIRST
    assert made
