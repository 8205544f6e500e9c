"""Reads `notify.url_file`. Invariant: no message contains a part of the file."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from balancer.config.model import Config, Notify
from balancer.config.schema.notify import webhook
from balancer.daemon.secret_files import is_special, open_named
from balancer.disk.text_encoding import as_utf8

_FILE_BYTES: Final = 8 * 1024


def with_webhook(config: Config) -> Config:
    """Fill in `notify.url`. It stays empty if the file is unusable, because commands may lack the permission."""
    if config.notify is None:
        return config
    try:
        return replace(config, notify=with_url(config.notify))
    except ValueError:
        return config


def check_webhook(config: Config) -> Iterator[str]:
    if config.notify is None:
        return
    try:
        with_url(config.notify)
    except ValueError as error:
        yield str(error)


def with_url(notify: Notify) -> Notify:
    """Raises ValueError if `url_file` is unusable."""
    path = notify.url_file
    if path is None:
        return notify
    try:
        return replace(notify, url=_read(path))
    except OSError as error:
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _read(path: str) -> str:
    if is_special(path):
        raise ValueError("this is no regular file")
    with open_named(path) as file:
        return webhook(as_utf8(file.read(_FILE_BYTES)).decode(errors="replace"))
