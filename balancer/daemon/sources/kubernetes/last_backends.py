"""The last known backends of each Service, and the file that keeps them for the next start."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from balancer.config.model import Backend, KubernetesService
from balancer.daemon.saved_state.cache_file import CacheFile
from balancer.daemon.sources.source import SourceContext
from balancer.disk.saved_json import decode
from balancer.telemetry import events

VERSION: Final = 1
SAVE_EVERY: Final = 1.0  # seconds; the file has all Services, so it is not written for each change


class _Saved(msgspec.Struct, frozen=True):
    version: int
    services: list[tuple[KubernetesService, tuple[Backend, ...]]]


class LastBackends:
    def __init__(self, path: Path) -> None:
        self._file = CacheFile(path, events.KUBERNETES_UNREADABLE, events.KUBERNETES_NOT_SAVED)
        self._known = dict(self._file.load(lambda data: decode(data, _Saved, VERSION).services) or ())
        self._unsaved = asyncio.Event()

    def get(self, source: KubernetesService) -> tuple[Backend, ...] | None:
        known = self._known.get(_key(source))
        if known is None:  # files of older versions have no protocols
            known = self._known.get(_key(replace(source, protocols=("TCP",))))
        return None if known is None else tuple(replace(one, max_connections=source.max_connections) for one in known)

    def put(self, source: KubernetesService, backends: tuple[Backend, ...]) -> None:
        if self._known.get(_key(source)) != backends:
            self._known[_key(source)] = backends
            self._unsaved.set()

    def keep_only(self, sources: Iterable[KubernetesService]) -> None:
        for unused in self._known.keys() - map(_key, sources):
            del self._known[unused]
            self._unsaved.set()

    async def keep_saved(self, context: SourceContext) -> None:
        await context.took_charge.wait()
        try:
            async with asyncio.TaskGroup() as tasks:
                saving = tasks.create_task(self._save_changes())
                await context.retired.wait()
                saving.cancel()
        finally:
            self.save()

    async def _save_changes(self) -> None:
        while True:
            await self._unsaved.wait()
            self.save()
            await asyncio.sleep(SAVE_EVERY)

    def save(self) -> None:
        if not self._unsaved.is_set():
            return
        saved = _Saved(VERSION, list(self._known.items()))
        if self._file.save(msgspec.json.encode(saved) if self._known else None):
            self._unsaved.clear()


def _key(source: KubernetesService) -> KubernetesService:
    return replace(source, max_connections=None)
