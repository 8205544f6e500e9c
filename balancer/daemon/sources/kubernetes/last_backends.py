"""The last known backends of each Service, and the file that keeps them for the next start."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from balancer.config.model import Backend, KubernetesService
from balancer.daemon.sources.source import SourceContext
from balancer.disk.saved_json import UnreadableJsonError, decode, replace_file
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

VERSION: Final = 1
SAVE_EVERY: Final = 1.0  # seconds; the file has all Services, so it is not written for each change


class _Saved(msgspec.Struct, frozen=True):
    version: int
    services: list[tuple[KubernetesService, tuple[Backend, ...]]]


class LastBackends:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._known: dict[KubernetesService, tuple[Backend, ...]] = {}
        self._unsaved = asyncio.Event()
        self._save_failed = False
        try:
            self._known = dict(decode(path.read_bytes(), _Saved, VERSION).services)
        except FileNotFoundError:
            pass
        except (OSError, UnreadableJsonError) as error:
            log.warning(events.KUBERNETES_UNREADABLE, path=str(path), error=str(error))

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
        try:
            replace_file(self._path, msgspec.json.encode(saved) if self._known else None)
            self._unsaved.clear()
        except OSError as error:
            if not self._save_failed:
                log.warning(events.KUBERNETES_NOT_SAVED, path=str(self._path), error=error.strerror or str(error))
        self._save_failed = self._unsaved.is_set()


def _key(source: KubernetesService) -> KubernetesService:
    return replace(source, max_connections=None)
