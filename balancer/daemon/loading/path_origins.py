"""Finds the paths that root may use for a configuration, by the files in which they are written.

The machine's own files are the main file, and each included file that `user` cannot change. Shared configurations and
all other files are foreign. Root reads only certificates and keys for them, and only below `certificate_dirs`.

Invariant: a path that this module does not list is used with the rights of `user` alone.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

from msgspec.structs import replace

from balancer.config.load import Loaded
from balancer.config.model import Config
from balancer.config.model.acme import STORAGE, Acme
from balancer.config.model.config import SCHEME, RootPaths
from balancer.config.model.effective_access_log import log_places
from balancer.config.model.login_files import files_of, login_cas
from balancer.config.model.network_lists import FILE, network_files
from balancer.config.model.tokens import all_logins
from balancer.config.reading.source import Path, Source
from balancer.config.schema.fields import located
from balancer.daemon.loading.tls_files import named_files
from balancer.daemon.loading.worker_files import error_pages, passwords, served_paths, session_secrets
from balancer.daemon.privileges import privileges
from balancer.daemon.privileges.permissions import check_installation
from balancer.daemon.privileges.privileges import Account
from balancer.daemon.privileges.root_paths import use_root_paths


def other_account(config: Config) -> Account | None:
    """Return the account to which this process would change. Raises PrivilegeError."""
    account = privileges.find_account(config.user, config.group) if os.getuid() == 0 else None
    return None if account is None or account.uid == 0 else account


@contextmanager
def as_user_of(config: Config) -> Iterator[None]:
    """Open the files of `config` with the rights of its `user` and its `root_paths`. Raises PrivilegeError."""
    account = other_account(config)
    use_root_paths(config.root_paths)
    with privileges.acting_as(account):
        if account is not None:
            check_installation(account)  # otherwise an import would fail in the block
        yield


def find_root_paths(loaded: Loaded) -> RootPaths:
    """Raises PrivilegeError."""
    config, source = loaded.config, loaded.source
    account = other_account(config)
    if account is None:
        return RootPaths()
    with privileges.acting_as(account):
        own_files = {source.files[0], *filter(_is_out_of_reach, source.files[1:])}

    def is_own(place: Path) -> bool:
        return len(own_files) == len(source.files) or (source.given(place) and source.file(place) in own_files)

    own, foreign = _split(loaded, is_own)
    of_conditions = set(_files_of_conditions(source, is_own))
    certificates = set(_certificates(foreign))
    listed = set(filter(_below(config.certificate_dirs), certificates))
    # Whoever names a file can make the balancer send it. So one foreign use counts, also if an own part has another.
    closed = (certificates - listed) | set(_other_files(foreign)) | of_conditions
    to_read = {*_certificates(own), *_other_files(own), *_of_main_file(config), *listed} - closed
    to_create = frozenset((*_created(own), STORAGE))
    return RootPaths(account.name, frozenset(to_read), to_create)


def _is_out_of_reach(file: str) -> bool:
    if file.startswith(SCHEME):
        return False
    with privileges.as_starter_at(file):
        return os.geteuid() == 0 and not privileges.may_change_file(file)


def _split(loaded: Loaded, is_own: Callable[[Path], bool]) -> tuple[Config, Config]:
    """Return the own parts of the configuration, and the foreign ones."""
    config = loaded.config
    uses = Counter(route.name for route in config.routes)  # the files of an invalid configuration are checked too
    routes = {name for name, count in uses.items() if count == 1 and is_own(loaded.routes[name])}
    listeners = {each.name for each in config.listeners if is_own(("listeners", each.name))}
    pools = {each.name for each in config.pools if is_own(("pools", each.name))}

    def part(whole: Config, *, own: bool) -> Config:
        return replace(
            whole,
            listeners=tuple(each for each in config.listeners if (each.name in listeners) == own),
            routes=tuple(each for each in config.routes if (each.name in routes) == own),
            pools=tuple(each for each in config.pools if (each.name in pools) == own),
            notify=config.notify if is_own(("notify",)) == own else None,
        )

    return part(config, own=True), part(Config(listeners=(), routes=(), pools=()), own=False)


def _files_of_conditions(source: Source, is_own: Callable[[Path], bool]) -> Iterator[str]:
    """Yield the files of networks in foreign conditions. An own route can use such a condition."""
    base = os.path.dirname(os.path.abspath(source.files[0]))
    data = source.data()
    conditions = data.get("conditions", {}) if isinstance(data, dict) else {}
    left = [value for name, value in conditions.items() if not is_own(("conditions", name))]
    while left:
        value = left.pop()
        if isinstance(value, list):
            left += value
        elif isinstance(value, dict):
            left += value.values()
            if isinstance(value.get("file"), str):
                yield located(value["file"], base)


def _below(directories: tuple[str, ...]) -> Callable[[str], bool]:
    """A file may be a link to another place, as with certbot. The directory that has the link counts."""
    real_path = cache(os.path.realpath)
    prefixes = tuple(os.path.join(real_path(each), "") for each in directories)
    return lambda path: os.path.isabs(path) and os.path.join(real_path(os.path.dirname(path)), "").startswith(prefixes)


def _acmes(config: Config) -> Iterator[Acme]:
    return (each.tls.acme for each in config.listeners if each.tls is not None and each.tls.acme is not None)


def _certificates(config: Config) -> Iterator[str]:
    yield from named_files(config)
    yield from login_cas(config)
    yield from filter(None, (acme.authority_ca for acme in _acmes(config)))
    yield from filter(None, (part.ca for part in (config.notify, config.tracing) if part is not None))


def _other_files(config: Config) -> Iterator[str]:
    yield from (*error_pages(config), *passwords(config), *session_secrets(config), *served_paths(config))
    yield from (entry.removeprefix(FILE) for entry in network_files(config))
    logins = all_logins((*config.listeners, *config.routes))
    yield from (path for login in logins for key, path in files_of(login).items() if key != "ca")
    paths = [None if config.notify is None else config.notify.url_file]
    for acme in _acmes(config):
        paths += [acme.shared_secret_file, acme.dns_program, acme.storage]
        paths += [] if acme.external_account is None else [acme.external_account.key_file]
        paths += [] if acme.dns_provider is None else [each.file for each in acme.dns_provider.settings.values()]
    for function in filter(None, (route.python for route in config.routes)):
        paths += [function.file, function.interpreter]
    sources = filter(None, (pool.backends_from for pool in config.pools))
    paths += [source.kubernetes.kubeconfig for source in sources if source.kubernetes is not None]
    yield from filter(None, paths)


def _of_main_file(config: Config) -> Iterator[str]:
    paths = [config.admin.token_file, config.admin.read_token_file, config.token_file]
    if config.coordination is not None:
        if embedded := config.coordination.embedded:
            paths += [embedded.peer_secret_file, None if embedded.tls is None else embedded.tls.key]
        if etcd := config.coordination.etcd:
            paths += [etcd.password_file, *(() if etcd.tls is None else (etcd.tls.ca, etcd.tls.cert, etcd.tls.key))]
    yield from filter(None, paths)


def _created(config: Config) -> Iterator[str]:
    yield from log_places(config)
    yield from (acme.storage for acme in _acmes(config))
    binds = [*config.admin.binds, *(() if config.metrics is None else config.metrics.bind)]
    binds += (bind for listener in config.listeners for bind in listener.bind)
    yield from (bind.path for bind in binds if bind.path)
