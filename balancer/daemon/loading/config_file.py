"""Reads the configuration file. It also reads the environment variables and the number of cores, because the file can
refer to both. No other module reads environment variables for the configuration.
"""

import os
from collections.abc import Callable, Mapping
from functools import cache

from msgspec.structs import replace

from balancer.config.load import Loaded, load, nothing_further
from balancer.config.model import Config, Pool
from balancer.config.reading.files import BYTES_MAX, Found, Reader, Texts, nothing_found
from balancer.daemon.loading.included_files import IncludedFiles
from balancer.daemon.loading.loader_messages import Included
from balancer.daemon.loading.this_machine import ThisMachine
from balancer.daemon.sources.kubernetes.credentials import secret_files
from balancer.daemon.workers.usable_cores import usable_cores
from balancer.errors import BalancerError, ConfigError, Problem


class UnusableFileError(BalancerError):
    """The configuration file could not be read, so it is unknown whether its content is valid."""


type SharedTexts = Callable[[str, str | None], Mapping[str, bytes]]
"""Gets the path of a configuration file and its `runtime_dir`. Returns the shared configurations by name."""


def read_config(path: str, further: Callable[[Loaded], list[Problem]], shared: SharedTexts) -> Loaded:
    """Load the configuration file at `path`. Relative paths in the file start from the folder of the file. `further`
    runs additional checks and returns their problems, as in `load`. `shared` is called only for `cluster:NAME`.

    Raises UnusableFileError if the file cannot be read, and ConfigError if its content is wrong.
    """
    text = read_main(path)
    included = IncludedFiles(path, cache(lambda: shared(path, _runtime_dir(text, path))))
    loaded = _load(text, path, included, further)
    return replace(loaded, texts=Texts(text, included.texts))


def load_texts(texts: Texts, path: str, further: Callable[[Loaded], list[Problem]]) -> Loaded:
    """Like `read_config`, with the texts of an earlier call in place of the files. Raises ConfigError."""
    unread = dict(texts.included)

    def included(pattern: str) -> list[Found]:
        return [(os.fsdecode(name), text) for name, text in unread.pop(os.fsencode(pattern), ())]

    return replace(_load(texts.main, path, included, further), texts=texts)


def _runtime_dir(text: bytes, path: str) -> str | None:
    """The saved shared configurations are needed before the file is loaded, and this key says where they are."""
    try:
        return _load(text, path, nothing_found, nothing_further).config.runtime_dir
    except ConfigError:  # the caller's own attempt reports it
        return None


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


def _load(text: bytes, path: str, included: Reader, further: Callable[[Loaded], list[Problem]]) -> Loaded:
    base = os.path.dirname(os.path.abspath(path))
    machine = ThisMachine(os.environ)
    loaded = load(
        text, path, os.environ, cores=usable_cores(), base=base, included=included, further=further, machine=machine
    )
    return replace(loaded, config=_with_secret_files(loaded.config))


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
