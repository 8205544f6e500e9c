"""Reads `notify.url_file`. Invariant: no message contains a part of the file."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from balancer.config.model import Config
from balancer.config.schema.notify import webhook
from balancer.daemon.secret_files import is_special, open_named
from balancer.text_encoding import as_utf8

_FILE_BYTES: Final = 8 * 1024


def with_webhook(config: Config) -> Config:
    """Fill in `notify.url`. Commands may lack the permission, so only `check_webhook` reports an unusable file."""
    notify = config.notify
    if notify is None or notify.url_file is None:
        return config
    try:
        return replace(config, notify=replace(notify, url=_read(notify.url_file)))
    except OSError, ValueError:
        return replace(config, notify=None)


def check_webhook(config: Config) -> Iterator[str]:
    if config.notify is None or (path := config.notify.url_file) is None:
        return
    try:
        _read(path)
    except OSError as error:
        yield f"{path} cannot be read: {error.strerror}"
    except ValueError as error:
        yield f"{path}: {error}"


def _read(path: str) -> str:
    if is_special(path):
        raise ValueError("this is no regular file")
    with open_named(path) as file:
        return webhook(as_utf8(file.read(_FILE_BYTES)).decode(errors="replace"))
