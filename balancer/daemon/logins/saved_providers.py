"""Saves the metadata and keys of providers. The next daemon uses them until the provider answers."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from balancer.clock import wall
from balancer.config.model import Provider
from balancer.daemon.logins.documents import Metadata
from balancer.daemon.logins.known_provider import KnownProvider
from balancer.daemon.saved_state.cache_file import CacheFile
from balancer.disk.saved_json import decode
from balancer.telemetry import events

VERSION: Final = 1
AGE_MAX: Final = 7 * 86400.0  # seconds; longer than an outage, but old keys may have been withdrawn
_TIME_STEP: Final = 3600.0  # times are rounded, so that most fetches leave the file as it is


class _Entry(msgspec.Struct, frozen=True):
    provider: Provider
    metadata: Metadata
    keys: str
    time: float


class _File(msgspec.Struct, frozen=True):
    version: int
    providers: list[_Entry]


class SavedProviders:
    def __init__(self, path: Path) -> None:
        self._file = CacheFile(path, events.PROVIDERS_UNREADABLE, events.PROVIDERS_NOT_SAVED)
        self._entries = self._file.load(lambda data: decode(data, _File, VERSION).providers) or []

    def restore(self, known: KnownProvider) -> None:
        for each in self._entries:
            if each.provider == known.settings and wall() - each.time < AGE_MAX:
                known.restore(each.metadata, each.keys.encode(), each.time)

    def save(self, providers: Iterable[KnownProvider]) -> None:
        entries = [
            _Entry(each.settings, each.metadata, each.keys.decode(), each.keys_time // _TIME_STEP * _TIME_STEP)
            for each in providers
            if each.keys
        ]
        if entries == self._entries:
            return
        if self._file.save(msgspec.json.encode(_File(VERSION, entries)) if entries else None):
            self._entries = entries
