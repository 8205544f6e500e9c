"""To which member a data directory belongs, and when it counts as empty."""

import pytest

from balancer.cluster.engine.log_entry import HardState
from balancer.cluster.storage.errors import EXIT_SUSPECT, IdentityError
from balancer.cluster.storage.identity import FILE, decode_identity, encode_identity, read_identity, write_identity
from balancer.cluster.storage.wal import Wal
from balancer.cluster.storage.wal_record import Identity, segment_name
from tests.support.cluster.simulated_disk import SimulatedDisk

WHO = Identity(cluster_id=2**63 - 1, node_id=3, node_uuid=bytes(range(16)))


def test_a_written_identity_can_be_read_again() -> None:
    assert decode_identity(encode_identity(WHO)) == WHO


def test_an_identity_with_a_flipped_bit_is_refused() -> None:
    """With another node id, the member would count as a different member, which has its own vote."""
    data = encode_identity(WHO)
    for offset in range(len(data)):
        for bit in range(8):
            flipped = bytearray(data)
            flipped[offset] ^= 1 << bit
            with pytest.raises(IdentityError):
                decode_identity(bytes(flipped))
    for size in range(len(data)):
        with pytest.raises(IdentityError):
            decode_identity(data[:size])


def test_the_error_for_an_unknown_format_names_the_format() -> None:
    import google_crc32c

    text = encode_identity(WHO).split(b"\n")[0].replace(b'"format":1', b'"format":2')
    with pytest.raises(IdentityError, match="format 2, this program reads format 1"):
        decode_identity(text + b"\ncrc32c %08x\n" % google_crc32c.value(text))


def test_an_empty_directory_has_no_identity() -> None:
    disk = SimulatedDisk()
    assert read_identity(disk) is None
    Wal.create(disk, WHO, segment_bytes=4096)
    assert read_identity(disk) is None, "the making of it was interrupted: nothing was written to the log"
    write_identity(disk, WHO)
    assert read_identity(disk) == WHO


def test_a_log_that_was_used_without_its_identity_is_refused() -> None:
    disk = SimulatedDisk()
    log = Wal.create(disk, WHO, segment_bytes=4096)
    log.append(HardState(1, 1))
    log.sync()
    with pytest.raises(IdentityError, match="this file is missing") as raised:
        read_identity(disk)
    assert raised.value.exit_code == EXIT_SUSPECT
    write_identity(disk, WHO)
    disk.remove(segment_name(0))
    with pytest.raises(IdentityError, match="the log is missing"):
        read_identity(disk)


@pytest.mark.parametrize("left", [[segment_name(1)], [segment_name(0), segment_name(1)], ["snap-1-1"]])
def test_a_directory_with_missing_files_does_not_count_as_empty(left: list[str]) -> None:
    disk = SimulatedDisk()
    for name in left:
        disk.replace(name, bytes(4096))
    with pytest.raises(IdentityError):
        read_identity(disk)


def test_the_identity_file_is_readable_text() -> None:
    disk = SimulatedDisk()
    write_identity(disk, WHO)
    assert b'"node_id":3' in disk.read(FILE)
    assert WHO.node_uuid.hex().encode() in disk.read(FILE)
