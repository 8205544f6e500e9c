"""JSON files with a version number, in which the daemon saves state for its next start.

`decode` reads such a file, and `replace_file` writes it. `decode` checks the version before the content. So if a newer
program wrote the file, the error contains the version of the file.

Invariant: a reader finds either the complete old file or the complete new file.
"""

from pathlib import Path

import msgspec

from balancer.disk.atomic_file import replacing
from balancer.errors import BalancerError


class UnreadableJsonError(BalancerError):
    """The data is damaged, or its version is not the expected one. The message names the problem."""


class _Version(msgspec.Struct, frozen=True):
    version: int


def version_of(data: bytes) -> int:
    """Raises UnreadableJsonError."""
    return decode_json(data, _Version).version


def decode[T](data: bytes, kind: type[T], version: int | None) -> T:
    """Return the object in `data`. Raises UnreadableJsonError if the data is damaged or has another version."""
    if version is not None and (found := version_of(data)) != version:
        raise UnreadableJsonError(f"it has version {found}, and this program reads version {version}")
    return decode_json(data, kind)


def decode_json[T](data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UnreadableJsonError(str(error)) from None


def replace_file(path: Path, data: bytes | None, mode: int = 0o666, *, durable: bool = False) -> None:
    """Replace the content of the file at `path` with `data`. If `data` is None, delete the file. Raises OSError."""
    if data is None:
        path.unlink(missing_ok=True)
        return
    # A wait for the disk would delay changes of backends. The daemon can start without most of these files.
    with replacing(path, durable=durable, mode=mode, temporary=path.with_suffix(".new")) as file:
        file.write(data)
