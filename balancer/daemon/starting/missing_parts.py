"""What a start does without: folders, error pages, TLS files, access logs, buffers, and missing addresses.

Each part heals by itself: workers look for folders and logs at each use, `ReplacedFiles` reads a file when it is
usable, and the socket of an address is bound ahead. This module shows the parts as problems until then.
"""

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from functools import partial
from typing import Final, NamedTuple

from balancer.admin.problems.kinds import PART_MISSING, Problem
from balancer.client.tls import Tls
from balancer.config.model import Config, FilesAction, Listener
from balancer.config.model.effective_access_log import NO_FILES, log_places
from balancer.config.model.errors import UNREAD
from balancer.config.model.login_files import login_cas
from balancer.daemon.admin.servers import as_listeners
from balancer.daemon.loading.tls_checks import report_cas, unreadable_because
from balancer.daemon.loading.tls_files import Purpose, site_files
from balancer.daemon.loading.unusable_tls import can_offer_tls
from balancer.daemon.loading.worker_files import error_pages, served_paths
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.secret_files import read_named
from balancer.daemon.workers import access_log_file
from balancer.proxy.upstream import buffer_directory
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.threads import LookUpThreads
from balancer.transport.sockets.listening import lacks_address

log = get_logger()

EVERY: Final = 1.0


class _Kind(Enum):
    FOLDER = "the folder {} is missing, so clients get none of its files"
    PAGE = "the error page {} cannot be used, so clients get the built-in page"
    SERVER = "the certificate with the file {} cannot be used, so TLS fails for its hosts"
    CLIENT_CA = "the CA {} cannot be used, so no client certificate is accepted"
    POOL_TLS = "the TLS file {} cannot be used, so its pools cannot connect"
    LOGIN_CA = "the CA {} cannot be used, so its identity provider cannot be reached"
    REPORT_CA = "the CA {} cannot be used, so the traces or notifications that need it are not sent"
    LOG = "the access log {} cannot be written, so its lines are lost"
    ADDRESS = "this machine does not have the address {}, so no client can connect there"
    BUFFERS = "bodies cannot be buffered in {}, so large uploads without a length can fail; set TMPDIR"


_OF_LISTENERS: Final = {Purpose.SERVER: _Kind.SERVER, Purpose.CLIENT_CA: _Kind.CLIENT_CA}


class _Part(NamedTuple):
    kind: _Kind
    name: str

    @property
    def text(self) -> str:
        return self.kind.value.format(self.name)

    def is_missing(self, files: Mapping[str, bytes]) -> bool:
        """This can wait for a disk."""
        match self.kind:
            case _Kind.FOLDER:
                return _lacks_folder(self.name)
            case _Kind.PAGE | _Kind.SERVER | _Kind.CLIENT_CA | _Kind.POOL_TLS | _Kind.LOGIN_CA:
                return files.get(self.name) == UNREAD
            case _Kind.REPORT_CA:
                return _lacks_ca(self.name)
            case _Kind.LOG:
                return access_log_file.is_unwritable(self.name)
            case _Kind.ADDRESS:
                return lacks_address(self.name)
            case _Kind.BUFFERS:
                return bool(buffer_directory.folder_problem())


class MissingParts(Part):
    def __init__(
        self,
        config: Config,
        files: Mapping[str, bytes],
        generation: Callable[[], Prepare],
        reopen_log: Callable[[str], None],
    ) -> None:
        self._generation = generation
        self._reopen_log = reopen_log
        self._missing = [part for part in dict.fromkeys(_parts_of(config)) if part.is_missing(files)]
        self._thread = LookUpThreads(1)
        for part in self._missing:
            log.warning(events.PART_MISSING, part=part.name, problem=part.text)

    def problems(self) -> list[Problem]:
        return [PART_MISSING.problem(part.text, reason=part.name) for part in self._missing]

    def has_log(self, path: str) -> bool:
        return _Part(_Kind.LOG, path) in self._missing

    @task(Stage.SERVING, "missing parts")
    async def run(self) -> None:
        """Return when each part is there, or has left the configuration."""
        while self._missing:
            await asyncio.sleep(EVERY)
            in_use = self._generation()
            wanted = set(_parts_of(in_use.config))
            self._missing = [part for part in self._missing if part in wanted]
            for part in list(self._missing):
                if part.kind is _Kind.LOG:
                    access_log_file.try_to_make_ready(part.name, in_use.config)
                if await self._thread.run(partial(part.is_missing, in_use.files)):
                    continue
                self._missing.remove(part)
                log.info(events.PART_FOUND, part=part.name)
                if part.kind is _Kind.LOG:
                    self._reopen_log(part.name)


def can_serve(config: Config) -> bool:
    """Whether any client could be served, whatever else is missing."""
    reachable = list(filter(_is_reachable, config.listeners))
    if not reachable:
        return False
    if config.containers is not None or not config.routes or not all(each.is_http for each in reachable):
        return True
    return not all(_has_no_files(route.action) for route in config.routes)


def _is_reachable(listener: Listener) -> bool:
    if listener.tls is not None and not can_offer_tls(listener.tls):
        return False
    return any(bind.path or bind.floats or not lacks_address(bind.host) for bind in listener.bind)


def _has_no_files(action: object) -> bool:
    return isinstance(action, FilesAction) and not action.otherwise and all(map(_lacks_folder, _folders_of(action)))


def _parts_of(config: Config) -> Iterator[_Part]:
    yield from (_Part(_Kind.FOLDER, folder) for folder in served_paths(config))
    yield from (_Part(_Kind.PAGE, path) for path in error_pages(config))
    for one in site_files(config):
        yield from (_Part(_OF_LISTENERS.get(one.purpose, _Kind.POOL_TLS), path) for path in one.paths)
    yield from (_Part(_Kind.LOGIN_CA, path) for path in login_cas(config))
    yield from (_Part(_Kind.REPORT_CA, path) for path in report_cas(config).values())
    yield from (_Part(_Kind.LOG, path) for path in log_places(config) if path not in NO_FILES)
    for listener in (*config.listeners, *as_listeners(config).listeners):
        yield from (_Part(_Kind.ADDRESS, bind.host) for bind in listener.bind if not bind.path and not bind.floats)
    if config.may_buffer:
        yield _Part(_Kind.BUFFERS, buffer_directory.folder())


def _folders_of(files: FilesAction) -> list[str]:
    return [folder for folder in (files.root, files.fallback_root) if folder is not None]


def _lacks_ca(path: str) -> bool:
    if unreadable_because(path):  # a named pipe would block
        return True
    try:
        Tls(ca=path, read=read_named).context()
    except ValueError:
        return True
    return False


def _lacks_folder(path: str) -> bool:
    try:
        os.stat(os.path.join(path, ""))
    except (OSError, ValueError) as error:  # the workers report a folder that is closed to them
        return not isinstance(error, PermissionError)
    return False
