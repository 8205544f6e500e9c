"""Reads and checks files with passwords. This module runs in the process that has permission to read these files."""

from collections.abc import Iterator

from balancer.config.load import Loaded
from balancer.config.model import BasicAuth
from balancer.config.reading.source import Path
from balancer.config.schema.password_lines import PasswordLines, kind_of, read_lines, summary
from balancer.daemon.loading.page_checks import parts_with_places
from balancer.daemon.loading.tls_checks import Finding, unreadable_because
from balancer.daemon.secret_files import read_named
from balancer.errors import BalancerError

FILE_BYTES = 4 * 1024 * 1024
"""The maximum size of a file with passwords in bytes. This is enough for about 50,000 users. There is a limit because
each worker keeps the users in memory, and a new file is sent to all workers.
"""
PREFIX = "passwords:"
"""In a list of files to read, this prefix marks the path of a password file.

A path without the prefix is an error page.
"""


class UnfitPasswordsError(BalancerError):
    """A file with passwords cannot be used."""


def read_passwords(path: str) -> bytes:
    """Return the content of the file.

    An invalid line is no error here: only the user on that line cannot log in. Raises UnfitPasswordsError.
    """
    unreadable = unreadable_because(path)
    if unreadable:
        raise UnfitPasswordsError(unreadable)
    content = read_named(path, FILE_BYTES + 1)
    if len(content) > FILE_BYTES:
        raise UnfitPasswordsError(f"{path} is larger than {FILE_BYTES // 1024**2} MiB; split it into several files")
    missing = _missing(read_lines(content))
    if missing:
        raise UnfitPasswordsError(f"{path} {missing}")
    return content


def check_passwords(loaded: Loaded) -> Iterator[Finding]:
    """Yield findings for unusable password files and doubtful lines.

    Each points to the first key that names the file.
    """
    checked: set[str] = set()
    for place, part in parts_with_places(loaded):
        login = part.basic_auth
        if login is None:
            continue
        spot = (*place, "basic_auth")
        yield from _lines(login, (*spot, "users"))
        if login.file is not None and login.file not in checked:
            checked.add(login.file)
            yield from _file(login.file, (*spot, "file") if loaded.source.given((*spot, "file")) else spot)


def _lines(login: BasicAuth, spot: Path) -> Iterator[Finding]:
    """Check the users in the configuration. The schema has already refused lines with a wrong format."""
    found = read_lines("\n".join(login.users).encode("utf-8"), thorough=True)
    missing = _missing(found)
    if missing:
        yield spot, missing, False
    yield from ((spot, problem, True) for problem in summary(found.doubts))


def _file(path: str, spot: Path) -> Iterator[Finding]:
    try:
        found = read_lines(read_passwords(path), thorough=True)
    except (UnfitPasswordsError, OSError) as error:
        yield spot, str(error), False
        return
    for problem in summary(found.wrong):
        yield spot, f"{path}: {problem}; until then, these users cannot log in", True
    for problem in summary(found.doubts):
        yield spot, f"{path}: {problem}", True
    if not found.users and not found.wrong:
        yield spot, f"{path} has no users, so every login fails; add one with `htpasswd -B {path} NAME`", True


def _missing(lines: PasswordLines) -> str:
    """Return a problem if `lines` have a hash of yescrypt, and the system's libcrypt cannot check it. Otherwise ""."""
    own = next((stored for stored in lines.users.values() if kind_of(stored) == "yescrypt"), b"")
    if own:
        # Import this only if necessary, because few files have such hashes.
        from balancer.proxy.gates.password_hashes import system_crypt

        if system_crypt()(b"", own) is None:
            return "has hashes that this system does not know; make new ones with `htpasswd -B FILE NAME`"
    return ""
