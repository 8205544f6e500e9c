"""Opens a file that a configuration names. `cluster:NAME` is a secret of the cluster, and all else is on the disk.

Invariant: no secret is written to a disk in plain text. The loader has the secrets of the configuration that it reads,
and the supervisor has those of the configuration in use.
"""

import errno
import io
import os
from collections.abc import Collection
from pathlib import Path
from typing import BinaryIO

from balancer.config.model.config import SCHEME, is_secret
from balancer.credentials.cluster_token import ClusterToken, read_token
from balancer.daemon.privileges.privileges import as_starter_at
from balancer.daemon.privileges.root_paths import open_file, rights_to_read
from balancer.fleet.shared_config.secret_text import secrets_in

_contents: dict[str, bytes] = {}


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


def read_named(path: str, most: int = -1) -> bytes:
    """Return the content, or its first `most` bytes. Raises OSError."""
    with open_named(path) as file:
        return file.read(most)


def read_credential(path: str | Path) -> bytes:
    """Read a password or key for an etcd. A file of root is read with root's rights. Raises OSError."""
    try:
        return Path(path).read_bytes()
    except PermissionError:
        with as_starter_at(str(path)):
            return Path(path).read_bytes()


def read_cluster_token(path: str) -> ClusterToken:
    """Raises TokenError."""
    with as_starter_at(path):
        return read_token(path)
