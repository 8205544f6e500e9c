"""Reads the tokens of the local daemon at the other end of a connection, from the files that its record names.

Invariant: the listener's own words are never trusted. The record's author must be root, this account, or the owner of
the token, and the listener must belong to the account that has started the daemon.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from balancer.cli.daemon_processes import files_in_use
from balancer.cli.local_daemons import LocalDaemon, LocalDaemons, held_by_listener, read_regular_file
from balancer.cli.socket_owners import listening_accounts
from balancer.credentials.cluster_token import parse_token
from balancer.daemon.privileges.runtime_dir import GENERATED_TOKEN
from balancer.disk.text_encoding import EncodingError, decoded
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.connection_names import peer_uid, plain_ip

_NOT_FOUND = (
    "If it runs on this machine, run the command with sudo, or as the account that started it. Otherwise use the files "
    "of `balancer cluster credentials`, or save what `balancer token` prints there, and add --token-file FILE"
)
_NOT_READABLE = (
    "This account may not read {}. Run the command with sudo, or as the account that started the daemon. To let other "
    "accounts in, set `admin.token_file` to a file that they may read"
)
_NOT_USABLE = "It has refused the tokens in its files; `balancer check` shows what is wrong with them"
_NOT_SAVED = (
    "The daemon could not save the token that it has generated, and `balancer status` shows why. Until it can, use "
    "signals: SIGHUP reloads, SIGUSR2 upgrades, and SIGTERM stops it"
)


class Found(NamedTuple):
    """The token that allows the most comes first. `advice` is for the case that the daemon accepts none of them."""

    tokens: tuple[str, ...] = ()
    advice: str = _NOT_FOUND


class LocalTokens:
    def __init__(self, daemons: LocalDaemons) -> None:
        self._daemons = daemons
        self._last: LocalDaemon | None = None  # a search can be slow, and some commands ask ten times a second

    def forget_daemon(self) -> None:
        """An upgrade or a restart may have changed its record."""
        self._last = None

    def daemon_at(self, connection: Connection) -> LocalDaemon | None:
        """Another account may listen at the address while the daemon is down, or at [::1] for `localhost`."""
        listeners = _listening_accounts(connection)
        if not listeners:
            return None
        if self._last is None or not self._is_run_by(self._last, listeners):
            candidates = (each for each in self._candidates(connection) if each.record.config)  # else it has no record
            self._last = next((each for each in candidates if self._is_run_by(each, listeners)), None)
        return self._last

    def find(self, connection: Connection) -> Found:
        """The tokens may be sent only on this connection. The files are read each time, because tokens are rotated."""
        daemon = self.daemon_at(connection)
        if daemon is None:
            return Found()
        tokens: list[str] = []
        unreadable = ""
        for path in _token_files(daemon):
            try:
                tokens += self._tokens_in(path, daemon)
            except PermissionError:
                unreadable = unreadable or path
            except OSError, ValueError, EncodingError:  # the advice below covers these
                continue
        if unreadable:
            return Found(tuple(tokens), _NOT_READABLE.format(unreadable))
        return Found(tuple(tokens), _NOT_USABLE if tokens or daemon.record.token_files else _NOT_SAVED)

    def _candidates(self, connection: Connection) -> Iterator[LocalDaemon]:
        yield from held_by_listener(connection.peer_url)
        # Other accounts, and root in a container (without CAP_SYS_PTRACE), do not see what a process holds.
        yield from (each for each in self._daemons.running(files_in_use()) if _leads_to(each.record.url, connection))

    def _is_run_by(self, daemon: LocalDaemon, listeners: set[int]) -> bool:
        if not daemon.is_trusted:
            return listeners == {daemon.author}
        accounts = {0, self._daemons.uid, daemon.author}
        # Without a pid, the author is that of the configuration file. Release 0.10 listens at Unix sockets as `user`.
        if not daemon.record.runtime_dir and (not daemon.pid or daemon.record.url.startswith("unix:")):
            with suppress(OSError):  # this account may not enter its parent
                accounts.add(daemon.folder.stat().st_uid)
        return listeners <= accounts

    def _tokens_in(self, path: str, daemon: LocalDaemon) -> tuple[str, ...]:
        """The daemon's `user` may be able to put a link in the place of a generated token."""
        is_written = path in (daemon.record.cluster_token, *daemon.record.token_files)
        content, owner = read_regular_file(os.path.realpath(path) if is_written else path)
        if daemon.author not in (0, self._daemons.uid, owner):
            return ()
        if path == daemon.record.cluster_token:
            return parse_token(content, path).admin_tokens
        token = (decoded(content) if is_written else content.decode("ascii")).strip()
        return (token,) if token and token.isprintable() else ()


def _token_files(daemon: LocalDaemon) -> list[str]:
    record = daemon.record
    folders = dict.fromkeys(filter(None, (record.state_dir, str(daemon.folder))))
    generated = [str(Path(folder, GENERATED_TOKEN)) for folder in folders]
    return list(filter(None, (record.cluster_token, *(record.token_files or generated))))


def _listening_accounts(connection: Connection) -> set[int]:
    if connection.socket.family == socket.AF_UNIX:
        return {peer_uid(connection.socket)}
    return listening_accounts(*connection.peer[:2]) if connection.is_local else set()


def _leads_to(url: str, connection: Connection) -> bool:
    if url.startswith("unix:") or connection.socket.family == socket.AF_UNIX:
        return url == connection.peer_url
    try:
        parts = urlsplit(url)
        bound, port = plain_ip(parts.hostname or ""), parts.port
    except ValueError:
        return False
    peer = plain_ip(connection.peer[0])
    return port == connection.peer[1] and bound in (peer, type(peer)(0))
