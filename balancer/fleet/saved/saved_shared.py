"""The last good version of each shared configuration, in the state directory. A start needs no cluster with it.

    shared-config.json  {"version": 1, "copies": {"site": {"history": [...], "text": "..."}}, "secrets": "..."}

`secrets` is the copy of SECRETS, encrypted with the cluster token.

Invariant: a daemon that root has started writes this file as root, and loads it only if root owns it. The daemon's
user must not be able to choose what the balancer serves.
"""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from balancer.config.reading.shared_parts import SECRETS
from balancer.credentials.cluster_token import ClusterToken, Purpose, SealError, TokenError, read_token
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.values import History

FILE: Final = "shared-config.json"
VERSION: Final = 1


class Copy(msgspec.Struct, frozen=True):
    """`text` is that of the last version in `history`."""

    history: History
    text: str

    @property
    def number(self) -> int:
        return self.history[-1].number


class _Saved(msgspec.Struct, frozen=True):
    copies: dict[str, Copy]
    secrets: bytes | msgspec.UnsetType = msgspec.UNSET
    version: int = VERSION


class Copies(msgspec.Struct, frozen=True):
    """What `load` has found. `problem` says why a file was not used. `sealed` are the encrypted secrets."""

    by_name: dict[str, Copy] = {}
    problem: str = ""
    sealed: bytes = b""

    @property
    def texts(self) -> dict[str, bytes]:
        return {name: copy.text.encode() for name, copy in self.by_name.items()}


def load(directories: Iterable[Path], token_file: str | None = None, *, of_any_user: bool = False) -> Copies:
    """Read the file in the first directory that has one. `of_any_user` is for commands that only show or check it."""
    for path in (directory / FILE for directory in directories):
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
                if not of_any_user and os.fstat(file.fileno()).st_uid != os.geteuid():
                    return Copies(problem=f"{path} is not used, because it belongs to another user")
                saved = decode(file.read() or b"", _Saved, VERSION)
            sealed = b"" if saved.secrets is msgspec.UNSET else saved.secrets
            return Copies(saved.copies | _unsealed(sealed, token_file), sealed=sealed)
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as error:
            return Copies(problem=f"{path} cannot be read: {error.strerror}")
        except UnreadableJsonError as error:
            return Copies(problem=f"{path} cannot be read: {error}")
    return Copies()


def _unsealed(sealed: bytes, token_file: str | None) -> dict[str, Copy]:
    """Without the right token, the secrets count as missing, and must come from the cluster."""
    if not sealed or token_file is None:
        return {}
    try:
        copy = read_token(token_file).unseal(Purpose.SECRETS, FILE, sealed).value
        return {SECRETS: msgspec.json.decode(copy, type=Copy)}
    except TokenError, SealError, msgspec.DecodeError:
        return {}


def seal(secrets: Copy, token: ClusterToken) -> bytes:
    return token.seal(Purpose.SECRETS, FILE, msgspec.json.encode(secrets))


def encoded(copies: Mapping[str, Copy], sealed: bytes = b"") -> bytes:
    """Return the content of the file. It has `sealed` in place of the secrets among `copies`."""
    plain = {name: copy for name, copy in copies.items() if name != SECRETS}
    return msgspec.json.encode(_Saved(plain, sealed or msgspec.UNSET))
