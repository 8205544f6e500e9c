"""Reads files that were replaced: error pages, files with passwords, and certificates with their keys. This module runs
in the process that has permission to read these files.
"""

import ssl
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from balancer.config.model.network_lists import is_file
from balancer.daemon.loading.login_files import LOGIN_PREFIX, read_login_files
from balancer.daemon.loading.network_files import read_networks
from balancer.daemon.loading.page_files import read_page
from balancer.daemon.loading.password_files import PREFIX, read_passwords
from balancer.daemon.loading.tls_files import TlsFiles
from balancer.daemon.secret_files import read_named
from balancer.errors import BalancerError
from balancer.transport.tls.contexts import load_authorities
from balancer.transport.tls.key_pairs import UnusableFileError, load_pair


# The tag is part of the wire format, which the supervisor of the previous version reads too.
class FileContents(msgspec.Struct, frozen=True, tag="TlsContents"):
    """The contents of files by path. If a file could not be used, it is missing, and `problems` has the reason."""

    files: dict[str, bytes]
    problems: tuple[str, ...] = ()
    unterminated: tuple[str, ...] = ()  # files of networks that do not end with a newline


def read_replaced(wanted: Sequence[TlsFiles | str]) -> FileContents:
    """Return the contents of all files that can be used. `wanted` has TLS files, and the paths of error pages and
    password files. The text PREFIX comes before the path of each password file; see also LOGIN_PREFIX and `is_file`.
    """
    paths = [one for one in wanted if isinstance(one, str) and not is_file(one)]
    lists, invalid = _read_each(read_networks, (one for one in wanted if isinstance(one, str) and is_file(one)))
    files, problems = _read_tls_files([one for one in wanted if isinstance(one, TlsFiles)])
    pages, unfit = _read_each(read_page, (path for path in paths if not path.startswith((PREFIX, LOGIN_PREFIX))))
    logins = (path.removeprefix(PREFIX) for path in paths if path.startswith(PREFIX))
    passwords, useless = _read_each(read_passwords, logins)
    marked = (path.split(":", 2) for path in paths if path.startswith(LOGIN_PREFIX))
    of_logins, wrong = read_login_files({path: key for _, key, path in marked})
    return FileContents(
        files | pages | passwords | of_logins | {entry: each.packed for entry, each in lists.items()},
        (*problems, *unfit, *useless, *wrong.values(), *invalid),
        tuple(entry for entry, each in lists.items() if not each.ends_with_newline),
    )


def _read_each[Content](read: Callable[[str], Content], paths: Iterable[str]) -> tuple[dict[str, Content], list[str]]:
    """Return the contents of usable files by path, and the reasons why the others cannot be used."""
    contents: dict[str, Content] = {}
    problems: list[str] = []
    for path in paths:
        try:
            contents[path] = read(path)
        except (BalancerError, OSError) as error:
            problems.append(str(error))
    return contents, problems


def _read_tls_files(wanted: Sequence[TlsFiles]) -> tuple[dict[str, bytes], list[str]]:
    """Return the contents of the usable files, and the problems of the other files. A certificate is usable only if it
    fits its key.

    A file can belong to several pairs of certificate and key. If one pair is unusable, all pairs that share one of its
    files are left out, too. They are all replaced together later.
    """
    files = dict(secret for one in wanted for secret in one.secrets)
    problems: list[str] = []
    for path in dict.fromkeys(path for one in wanted for path in one.paths if path not in files):
        try:
            files[path] = read_named(path)
        except OSError as error:
            problems.append(f"{path} cannot be read: {error.strerror or error}")
    usable = []
    left_out: set[str] = set()
    for one in wanted:
        try:
            if all(path in files for path in one.paths):
                _check(one, files)
                usable.append(one)
                continue
        except UnusableFileError as error:
            problems.append(str(error))
        left_out.update(one.paths)
    while torn := [one for one in usable if not left_out.isdisjoint(one.paths)]:
        left_out.update(path for one in torn for path in one.paths)
        usable = [one for one in usable if one not in torn]
    return {path: files[path] for one in usable for path in one.paths}, list(dict.fromkeys(problems))


def _check(one: TlsFiles, files: Mapping[str, bytes]) -> None:
    if one.key is None:
        load_authorities(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), one.certificates, files)
    else:
        load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), one.certificates, one.key, files)
