"""The cache of the daemon. This module keeps the store open while a route needs it, and passes the store to the
successor in an upgrade.

Invariant: if no route has `cache`, the cache uses no memory, channel or timer. Only one supervisor at a time changes a
store.
"""

import os
from collections.abc import Callable, Iterator

from balancer.admin.cache import Purge
from balancer.cache.rules.fingerprint import fingerprint_of, fingerprints
from balancer.cache.rules.urls import forms_of, normal
from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import FORMAT
from balancer.cache.store.open_store import OpenStore
from balancer.config import model
from balancer.daemon.messages.takeover import CacheIndex, CacheMemory
from balancer.daemon.messages.worker import UseCache
from balancer.daemon.processes.worker_process import WorkerProcess
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.ipc.message_channel import ChannelError

log = get_logger()


class SharedCache:
    """The cache of all workers. `workers()` returns the running worker processes. `store` is None while no route has
    `cache`.

    `last_purge` is the id of the last cluster-wide purge that this store has seen, or None if it is unknown.
    """

    def __init__(self, workers: Callable[[], list[WorkerProcess]]) -> None:
        self.store: OpenStore | None = None
        self.last_purge: str | None = None
        self.has_successor = False
        self.successor_shares_store = False  # if not, a purge at this supervisor does not reach the successor's workers
        self._workers = workers
        self._settings = model.CacheStore()
        self._fingerprints: frozenset[bytes] = frozenset()
        self._offered: OpenStore | None = None
        self._connected: set[WorkerProcess] = set()

    def configure(self, config: model.Config) -> None:
        """Apply the cache settings of `config`. Call this before the workers use `config`."""
        self._settings = config.cache
        before, self._fingerprints = self._fingerprints, fingerprints(config)
        if all(route.cache is None for route in config.routes):
            if self.store is not None:
                self.store.end()
            self.store = None
        elif self.store is None:
            self._open_empty()
        else:
            self.store.configure(config.cache)
            if before != self._fingerprints:
                # A fingerprint that returns can have entries, from requests that ran during the reload that ended it.
                _keep_only(self.store, before & self._fingerprints)

    def connect(self, worker: WorkerProcess) -> None:
        """Connect a worker to this store and to all later stores.

        The worker must have built its first configuration.
        """
        self._connected.intersection_update(self._workers())
        self._connected.add(worker)
        if self.store is None:
            return
        try:
            with self.store.connect() as theirs:
                worker.channel.send(UseCache(FORMAT), [self.store.memory.fd, theirs.fileno()])
        except OSError as error:
            log.warning(events.CACHE_UNAVAILABLE, error=f"worker {worker.slot}: {error.strerror}")
        except ChannelError:
            return  # the worker has ended; its replacement will get a new connection

    async def purge(self, purge: Purge, by: str = "", *, may_be_old: bool = False) -> int:
        """Carry out a purge, and return the number of removed entries.

        For a purge in the whole cluster, `by` names the balancer that started it.
        """
        store = self.store
        if store is None:
            return 0
        entries = await store.purge(purge.test())
        if self.successor_shares_store:  # only the successor knows which URLs begin with a prefix
            store.invalidate(None if purge.prefix else forms_of(normal(purge.url.encode())))
        if entries or not may_be_old:
            log.info(events.CACHE_PURGED, url=purge.url, prefix=purge.prefix, entries=entries, by=by)
        return entries

    def note_purges_up_to(self, newest: str) -> None:
        self.last_purge = newest

    def _open_empty(self) -> None:
        try:
            store = OpenStore(Memory.create(), self._settings)
        except OSError as error:
            log.warning(events.CACHE_UNAVAILABLE, error=error.strerror)
            self._use(None)
        else:
            self._use(store)

    def _use(self, store: OpenStore | None) -> None:
        if self.store is not None:
            self.store.close()
        self.store = store
        for worker in self._connected.intersection(self._workers()):
            self.connect(worker)

    # ---- the old supervisor's side of an upgrade

    def offer(self) -> int | None:
        """Return the descriptor of the memory for a successor, or None. This supervisor still owns the store."""
        self._offered = self.store
        return None if self.store is None else self.store.memory.fd

    def hand_over(self, *, is_shared: bool) -> Iterator[CacheIndex]:
        """Yield the index for the successor, which then owns the store. `is_shared` means that the successor has
        accepted the offered memory.
        """
        self.has_successor, self.successor_shares_store = True, is_shared and self.store is self._offered
        if self.store is not None and self.store is self._offered:
            last_purge = self.last_purge  # the successor repeats later purges of the cluster
            yield from (CacheIndex(piece, last_purge) for piece in self.store.hand_over())

    # ---- the successor's side

    def inherit(self, message: CacheMemory | CacheIndex, descriptors: list[int]) -> None:
        if self.store is None:
            return
        if isinstance(message, CacheIndex):
            if not self.store.has_index:
                self.store.inherit(message.piece)
                self.last_purge = message.last_purge
                if self.store.has_index:
                    _keep_only(self.store, self._fingerprints)
        elif message.format == FORMAT:
            self._use(OpenStore(Memory(os.dup(descriptors[0])), self._settings, inherited=True))

    @property
    def is_inheriting(self) -> bool:
        return self.store is not None and not self.store.has_index

    def end_inheriting(self) -> None:
        """Begin with an empty store if the old supervisor has ended before it sent the whole index."""
        if self.is_inheriting:
            self._open_empty()


def _keep_only(store: OpenStore, wanted: frozenset[bytes]) -> None:
    """Remove the entries with other fingerprints, or clients would get them again if the old settings returned."""
    store.purge_in_background(lambda key: fingerprint_of(key) not in wanted)
