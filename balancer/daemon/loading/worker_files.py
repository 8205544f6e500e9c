"""Reads the files that workers need: TLS files, error pages, passwords, networks, and the keys and secrets of logins.

Workers get their contents from the supervisor, because they may lack the permission, and must never wait for a disk.
"""

from collections.abc import Iterator, Mapping

from balancer.config.model import Config, FilesAction
from balancer.config.model.access import password_files
from balancer.config.model.errors import UNREAD, page_files
from balancer.config.model.login_files import login_files
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.daemon.loading import system_authorities
from balancer.daemon.loading.network_files import UnfitNetworksError, read_all_networks
from balancer.daemon.loading.page_files import UnfitPageError, read_page
from balancer.daemon.loading.tls_checks import unreadable_because
from balancer.daemon.loading.tls_files import named_files
from balancer.daemon.loading.unusable_tls import unusable_tls_files
from balancer.daemon.secret_files import read_named
from balancer.disk.text_encoding import as_utf8
from balancer.errors import BalancerError


class FilesError(BalancerError):
    """Files in the configuration cannot be read. The message has one line for each of these files."""


def error_pages(config: Config) -> list[str]:
    return page_files((*config.listeners, *config.routes))


def served_paths(config: Config) -> Iterator[str]:
    """Yield the folders from which routes send files."""
    for route in config.routes:
        if isinstance(route.action, FilesAction):
            yield from filter(None, (route.action.root, route.action.fallback_root))
        yield from route.internal_files.values()


def passwords(config: Config) -> list[str]:
    return password_files((*config.listeners, *config.routes))


def session_secrets(config: Config) -> list[str]:
    sticky = (pool.sticky for pool in config.pools)
    return [each.secret_file for each in sticky if each is not None and each.secret_file is not None]


def as_used(key: str, content: bytes) -> bytes:
    """Return a file of a login without what editors add. `key` names the file in the configuration."""
    is_text = key in ("keys_file", "client_secret_file", "secret_file", "token_file")
    return as_utf8(content).strip() if is_text else content


def _dispensable_files(config: Config, known: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return UNREAD for each unusable file that costs only its own part, and opens no guard."""
    unread = list(unusable_tls_files(config, known))
    for path in error_pages(config):
        try:
            read_page(path)
        except UnfitPageError, OSError:
            unread.append(path)
    member = None if config.coordination is None else config.coordination.embedded
    if member is not None and member.tls is not None:  # it reads them itself, and stays down without them
        unread += filter(unreadable_because, (member.tls.cert, member.tls.ca))
    return dict.fromkeys(unread, UNREAD)


def read_files(config: Config, *, lenient: bool = False, known: Mapping[str, bytes] = frozendict()) -> dict[str, bytes]:
    """Return the contents of all files in `config` that workers need, by path. Those in `known` are not read again.

    Raises FilesError.
    """
    files = _dispensable_files(config, known) if lenient else {}
    failures: list[str] = []
    paths = (*named_files(config), *error_pages(config), *passwords(config), *session_secrets(config))
    of_logins = login_files(config)
    files |= {path: known[path] for path in (*paths, *of_logins) if path in known}
    for path in dict.fromkeys((*paths, *of_logins)):
        if path in files:
            continue
        try:
            files[path] = as_used(of_logins.get(path, ""), read_named(path))
        except OSError as error:
            failures.append(f"{path}: {error.strerror or error}")
    try:
        files |= read_all_networks(config, known)
    except UnfitNetworksError as error:
        failures.append(str(error))
    if failures:
        raise FilesError("\n".join(failures))
    if system_authorities.are_used(config):
        files[SYSTEM_AUTHORITIES] = system_authorities.digest()
    return files
