"""Reads the configuration file. It also reads the environment variables and the number of cores, because the file can
refer to both. No other module reads environment variables for the configuration.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial

from msgspec.structs import replace

from balancer.config.load import Inputs, Loaded, load_whole
from balancer.config.model import Config, Pool
from balancer.config.model.config import RootPaths
from balancer.config.reading.files import BYTES_MAX, Found, Texts
from balancer.config.reading.shared_parts import SECRETS, shared_in
from balancer.daemon.loading.included_files import IncludedFiles
from balancer.daemon.loading.loader_messages import Included
from balancer.daemon.loading.this_machine import ThisMachine
from balancer.daemon.notify.webhook_file import with_webhook
from balancer.daemon.secret_files import use_secrets
from balancer.daemon.sources.kubernetes.credentials import secret_files
from balancer.daemon.workers.usable_cores import usable_cores
from balancer.errors import BalancerError, ConfigError, Problem
from balancer.python_process import IS_LINUX

if IS_LINUX:  # on other systems, commands read configurations too
    from balancer.daemon.loading import path_origins
    from balancer.daemon.privileges import privileges


class UnusableFileError(BalancerError):
    """The configuration file could not be read, so it is unknown whether its content is valid."""


type SharedTexts = Callable[[str, str | None, str | None], Mapping[str, bytes]]
"""Gets a configuration file's path, `runtime_dir` and `token_file`. Returns the shared configurations by name."""
type Further = Callable[[Loaded], list[Problem]]
type Load = Callable[[Inputs], Loaded]


def read_config(path: str, further: Further, shared: SharedTexts, load: Load = load_whole) -> Loaded:
    """Load the configuration file at `path`. Relative paths in the file start from the folder of the file. `further`
    runs additional checks and returns their problems, as in `load`. `shared` is called only for `cluster:NAME`.

    Raises UnusableFileError if the file cannot be read, and ConfigError if its content is wrong.
    """
    text = read_main(path)
    settings = cache(lambda: _own_settings(text, path))
    shared_texts = cache(lambda: shared(path, settings().runtime_dir, settings().token_file))
    included = IncludedFiles(path, shared_texts, partial(_rights_to_include, settings))
    loaded = _load(load, _inputs(text, path)._replace(included=included, further=further), included.secrets)
    return _with_texts(loaded, Texts(text, included.texts))


def load_texts(texts: Texts, path: str, further: Further, load: Load = load_whole) -> Loaded:
    """Like `read_config`, with the texts of an earlier call in place of the files. Raises ConfigError."""
    unread = dict(texts.included)

    def included(pattern: str) -> list[Found]:
        return [(os.fsdecode(name), text) for name, text in unread.pop(os.fsencode(pattern), ())]

    inputs = _inputs(texts.main, path)._replace(included=included, further=further)
    return _with_texts(_load(load, inputs, lambda: shared_in(texts).get(SECRETS)), texts)


def _with_texts(loaded: Loaded, texts: Texts) -> Loaded:
    missing = tuple(dict.fromkeys(each.name for each in loaded.missing_secrets if each.stops_traffic))
    of_side_tasks = tuple(dict.fromkeys(each.name for each in loaded.missing_secrets if each.name not in missing))
    named = loaded.named_secrets
    texts = replace(texts, named_secrets=named, missing_secrets=missing, missing_side_secrets=of_side_tasks)
    return replace(loaded, texts=texts)


def _own_settings(text: bytes, path: str) -> Config:
    """Return the main file without traffic. It leads to the saved shared parts, and has `user`."""
    try:
        return load_whole(_inputs(text, path)._replace(has_traffic=False)).config
    except ConfigError:  # the caller's own attempt reports it
        return Config(listeners=(), routes=(), pools=())


@contextmanager
def _rights_to_include(settings: Callable[[], Config], path: str) -> Iterator[None]:
    """Root reads no included file that `user` could replace by a link, because messages quote parts of it."""
    with ExitStack() as rights:
        if _is_root():
            with suppress(privileges.PrivilegeError):  # `_load` refuses the configuration for this
                rights.enter_context(privileges.acting_as(path_origins.other_account(settings())))
            rights.enter_context(privileges.as_starter_at(path))
        yield


def _is_root() -> bool:
    return IS_LINUX and os.getuid() == 0


def read_without_traffic(path: str) -> Config:
    """Like `read_config`, without listeners, routes and pools, whose variables and shared parts a command may lack."""
    return load_whole(_inputs(read_main(path), path)._replace(has_traffic=False)).config


def read_main(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            text = file.read(BYTES_MAX + 1)
    except FileNotFoundError as error:
        raise UnusableFileError(f"{path}: no such file; give the path of a configuration file") from error
    except IsADirectoryError as error:
        raise UnusableFileError(f"{path}: is a directory; give the path of a file in it") from error
    except PermissionError as error:
        raise UnusableFileError(f"{path}: may not be read by this user; change its owner or mode") from error
    except (OSError, ValueError) as error:
        raise UnusableFileError(f"{path}: cannot be read: {error}") from error
    if len(text) > BYTES_MAX:
        raise UnusableFileError(f"{path}: is larger than {BYTES_MAX // 1024**2} MiB, which no configuration is")
    return text


def _inputs(text: bytes, path: str) -> Inputs:
    base = os.path.dirname(os.path.abspath(path))
    return Inputs(text, path, os.environ, cores=usable_cores(), base=base, machine=ThisMachine(os.environ))


def _load(load: Load, inputs: Inputs, secrets: Callable[[], bytes | None]) -> Loaded:
    inputs = inputs._replace(secrets=lambda: use_secrets(secrets()))
    if not _is_root():
        loaded = load(inputs)
        return replace(loaded, config=_completed(loaded.config))
    check = _RootCheck(inputs.further)
    loaded = load(inputs._replace(further=check))
    config = replace(loaded.config, root_paths=check.root_paths)
    try:
        with path_origins.as_user_of(config):
            return replace(loaded, config=_completed(config))
    except privileges.PrivilegeError:  # only commands that check no files come here, and they may lack the account
        return replace(loaded, config=config)


class _RootCheck:
    """Adds `root_paths` to the configuration that `further` checks, and keeps them."""

    def __init__(self, further: Further) -> None:
        self._further = further
        self.root_paths = RootPaths()

    def __call__(self, loaded: Loaded) -> list[Problem]:
        with suppress(privileges.PrivilegeError):  # `check_named_files` reports it, and opens nothing
            self.root_paths = path_origins.find_root_paths(loaded)
        return self._further(replace(loaded, config=replace(loaded.config, root_paths=self.root_paths)))


def _completed(config: Config) -> Config:
    return with_webhook(_with_secret_files(config))


def _with_secret_files(config: Config) -> Config:
    """Add the files that kubeconfigs name, so that workers never send them."""
    files_of = cache(secret_files)

    def completed(pool: Pool) -> Pool:
        source = pool.backends_from
        if source is None or source.kubernetes is None:
            return pool
        return replace(pool, backends_from=replace(source, secret_files=files_of(source.kubernetes.kubeconfig)))

    return replace(config, pools=tuple(map(completed, config.pools)))


def included_in(loaded: Loaded) -> Included:
    filled, blank = loaded.source.files[1:], loaded.source.blank
    return Included(frozenset(map(os.path.abspath, filled)), frozenset(map(os.path.abspath, blank)))
