"""Opens a file that a configuration names. `cluster:NAME` is a secret of the cluster, and all else is on the disk.

All secrets together are the text of the shared configuration SECRETS, so they are rolled out and saved like one.

Invariant: no secret is written to a disk in plain text. The loader has the secrets of the configuration that it reads,
and the supervisor has those of the configuration in use.
"""

import errno
import io
import os
from collections.abc import Collection, Mapping
from typing import BinaryIO

import msgspec

from balancer.config.model.config import SCHEME, is_secret
from balancer.daemon.privileges.root_paths import open_file, rights_to_read


class Secret(msgspec.Struct, frozen=True, kw_only=True):
    """`number` is the version of all secrets that has brought this content.

    Whoever reads the cluster's keys sees a digest of the text. With `salt`, it confirms no guess of a password.
    """

    content: bytes
    salt: str
    number: int
    time: str
    author: str

    def __repr__(self) -> str:
        return f"<Secret of version {self.number}>"


_contents: dict[str, bytes] = {}


def secrets_in(text: str | bytes | None) -> dict[str, Secret]:
    return msgspec.json.decode(text, type=dict[str, Secret]) if text else {}


def text_of(secrets: Mapping[str, Secret]) -> str:
    return msgspec.json.encode(dict(sorted(secrets.items()))).decode()


def use_secrets(text: bytes | None) -> Collection[str]:
    """Let this process open the secrets in `text`, and no others. Returns their names."""
    secrets = secrets_in(text)
    contents = {SCHEME + name: secret.content for name, secret in secrets.items()}
    _contents.update(contents)  # first, because a thread may be reading one
    for path in _contents.keys() - contents.keys():
        del _contents[path]
    return secrets.keys()


def is_special(path: str) -> bool:
    """Whether `path` exists, and is no regular file."""
    with rights_to_read(path):
        return not is_secret(path) and os.path.exists(path) and not os.path.isfile(path)


def open_named(path: str) -> BinaryIO:
    """Raises OSError."""
    if not is_secret(path):
        return open_file(path)
    if path not in _contents:
        raise FileNotFoundError(errno.ENOENT, "the cluster has no such secret", path)
    return io.BytesIO(_contents[path])


def read_named(path: str) -> bytes:
    """Raises OSError."""
    with open_named(path) as file:
        return file.read()
