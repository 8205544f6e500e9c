"""Identity file of a data directory. It names the member that owns the directory.

It is written once, as the last step when the directory is created. So if the file exists, the log exists too. If the
file does not exist, the member has never voted. If only the file or only the log exists, something was removed. The
member then refuses the directory, instead of treating it as new.
"""

import re

import google_crc32c
import msgspec

from balancer.cluster.storage.disk import Disk
from balancer.cluster.storage.errors import REJOIN, IdentityError
from balancer.cluster.storage.wal_record import Identity, decode_header, segment_name, sequence_of
from balancer.cluster.storage.wal_tail import written_end

FORMAT = 1
FILE = "identity"
_TEMPORARY = "identity.tmp"


class _Content(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    format: int
    cluster_id: int
    node_id: int
    node_uuid: str


_LINES = re.compile(rb"(\{[^\n]*\})\ncrc32c ([0-9a-f]{8})\n")


def encode_identity(identity: Identity) -> bytes:
    """Encode the identity as a line of JSON, which people can read, and a line with the checksum of the JSON.

    Without the checksum, a flipped bit could turn the identity into the identity of another member.
    """
    text = msgspec.json.encode(_Content(FORMAT, identity.cluster_id, identity.node_id, identity.node_uuid.hex()))
    return text + b"\ncrc32c %08x\n" % google_crc32c.value(text)


def decode_identity(data: bytes) -> Identity:
    """Return the identity in the file. Raise IdentityError if the content is not in the form of `encode_identity`."""
    lines = _LINES.fullmatch(data)
    if lines is None or int(lines[2], 16) != google_crc32c.value(lines[1]):
        raise IdentityError(f"{FILE}: damaged. {REJOIN}")
    try:
        content = msgspec.json.decode(lines[1], type=_Content)
        uuid = bytes.fromhex(content.node_uuid)
    except (ValueError, msgspec.DecodeError) as error:
        raise IdentityError(f"{FILE}: {error}. {REJOIN}") from error
    if content.format != FORMAT:
        raise IdentityError(f"{FILE}: the directory has format {content.format}, this program reads format {FORMAT}")
    return Identity(content.cluster_id, content.node_id, uuid)


def read_identity(disk: Disk) -> Identity | None:
    """Return the identity of the directory's owner, or None if the directory is new."""
    names = disk.names()
    if FILE in names:
        if not any(sequence_of(name) is not None for name in names):
            raise IdentityError(f"the log is missing. {REJOIN}")
        return decode_identity(disk.read(FILE))
    if any(name.startswith("snap-") for name in names) or not _only_begun(disk, names):
        raise IdentityError(f"{FILE}: this file is missing, although there is a log. {REJOIN}")
    return None


def write_identity(disk: Disk, identity: Identity) -> None:
    """Write the identity file, durably. The log must exist already."""
    if _TEMPORARY in disk.names():
        disk.unlink(_TEMPORARY)
    file = disk.create(_TEMPORARY)
    file.write(encode_identity(identity), 0)
    file.sync()
    file.close()
    disk.rename(_TEMPORARY, FILE)
    disk.sync_directory()


def is_complete(disk: Disk) -> bool:
    """Whether the creation of the directory was completed."""
    return FILE in disk.names()


def clear_begun(disk: Disk, *, snapshots: bool = False) -> None:
    """Durably remove the files of a directory whose creation was interrupted.

    With `snapshots`, remove snapshots as well. Use this only if the member has certainly never voted.
    """
    for name in disk.names():
        if sequence_of(name) is not None or name == _TEMPORARY or (snapshots and name.startswith("snap-")):
            disk.unlink(name)
    disk.sync_directory()


def discard_log(disk: Disk) -> None:
    """Durably remove the log and the snapshots. Use this only for an identity that the cluster no longer counts."""
    if is_complete(disk):
        disk.unlink(FILE)
        disk.sync_directory()
    clear_begun(disk, snapshots=True)


def _only_begun(disk: Disk, names: list[str]) -> bool:
    """Whether the log is missing, or has only its first segment without any appended record."""
    found = [name for name in names if sequence_of(name) is not None]
    if not found:
        return True
    if found != [segment_name(0)]:
        return False
    data = disk.read(found[0])
    return written_end(data) <= decode_header(found[0], data, len(data)).body
