"""The files of automatic certificates: certificates with their keys, schedules and accounts.

Invariant: a file is complete or missing, and only the daemon's user can read it.

The functions block the event loop for a moment, but they must not run in threads. The reason is that this process
sometimes changes its user ID for a moment (`privileges.as_starter`). The change affects all threads, so a thread could
act as the wrong user.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from balancer.config.model import Config
from balancer.daemon import secret_files
from balancer.daemon.acme.messages import Account
from balancer.daemon.acme.schedule import VERSION, Schedule
from balancer.daemon.acme.wanted import Wanted
from balancer.daemon.privileges.privileges import as_starter_at, make_folder, take_folder
from balancer.disk.atomic_file import replacing
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.disk.text_encoding import decoded


def read(path: str) -> bytes:
    with suppress(FileNotFoundError):
        return Path(path).read_bytes()
    return b""


def read_named(path: str) -> str:
    """Return the text of a file, as `open_named` allows it. Raises OSError and EncodingError."""
    return decoded(secret_files.read_named(path))


def write(path: str, content: bytes) -> None:
    """Replace a file, and create its folder. The content is on the disk when this returns. Raises OSError."""
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    with replacing(path, durable=True, temporary=f"{path}.new") as file:
        file.write(content)


def read_schedule(wanted: Wanted) -> Schedule | None:
    """Return the saved schedule of a certificate. Returns None if there is none, or if this version cannot read it."""
    with suppress(OSError, UnreadableJsonError):
        return decode(Path(_schedule_path(wanted)).read_bytes(), Schedule, VERSION)
    return None


def write_schedule(wanted: Wanted, schedule: Schedule) -> None:
    write(_schedule_path(wanted), msgspec.json.encode(schedule) + b"\n")


def _schedule_path(wanted: Wanted) -> str:
    return f"{wanted.path.removesuffix('.pem')}.json"


def read_account(wanted: Wanted) -> Account | None:
    with suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(Path(_account_path(wanted)).read_bytes(), type=Account)
    return None


def write_account(wanted: Wanted, account: Account) -> None:
    write(_account_path(wanted), msgspec.json.encode(account) + b"\n")


def _account_path(wanted: Wanted) -> str:
    """Return the path of the account file. Its name contains "@", so it cannot clash with the file of a host name."""
    external = wanted.settings.external_account
    name = (wanted.settings.email or "nobody@").replace("/", "-")
    if external is not None:
        name += "@" + "".join(char if char.isalnum() else "-" for char in external.key_id[:100])
    return f"{wanted.folder}/{name}.account"


def make_ready(config: Config) -> None:
    """Create the folders for automatic certificates, or take them over from an earlier `user`. Raises OSError."""
    settings = (listener.tls.acme for listener in config.listeners if listener.tls is not None)
    for folder in dict.fromkeys(acme.storage for acme in settings if acme is not None):
        by_root = folder in config.root_paths.to_create
        for each in _written_by_a_daemon(folder) if by_root else ():
            take_folder(each)
        make_folder(folder, by_root=by_root)


def _written_by_a_daemon(storage: str) -> list[str]:
    """Return the whole storage if it has only folders with accounts, and otherwise only those."""
    with suppress(OSError), as_starter_at(storage):  # if it is missing or closed, there is nothing to take over
        entries = [entry for entry in Path(storage).iterdir() if entry.name != "lost+found"]
        of_authorities = [str(entry) for entry in entries if any(entry.glob("*@*.account"))]
        return [storage] if len(of_authorities) == len(entries) else of_authorities
    return []
