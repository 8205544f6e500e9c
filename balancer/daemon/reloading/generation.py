"""The generation in use, kept by pool. The complete message for workers is assembled only when it is needed."""

from collections.abc import Sequence
from itertools import chain

import msgspec

from balancer.config.model.pool_table import PoolTable, by_pool
from balancer.daemon.messages.worker import Prepare


class Generation:
    def __init__(self, whole: Prepare) -> None:
        self.number = whole.generation
        self.table = PoolTable(whole.config)
        self._backends = by_pool(whole.config.pools, whole.backends)
        self._whole = whole

    @property
    def whole(self) -> Prepare:
        """O(backends) after a change, otherwise O(1)."""
        if self._whole.generation != self.number:
            backends = tuple(chain.from_iterable(self._backends.values()))
            self._whole = msgspec.structs.replace(
                self._whole, generation=self.number, config=self.table.config, backends=backends
            )
        return self._whole

    @property
    def files(self) -> dict[str, bytes]:
        return self._whole.files

    def replace_files(self, files: dict[str, bytes]) -> None:
        self._whole = msgspec.structs.replace(self._whole, files=self.files | files)

    def part(self, pools: Sequence[str]) -> Prepare:
        config = self.table.part(self.table.pools[name] for name in pools)
        backends = tuple(backend for name in pools for backend in self._backends[name])
        return Prepare(self.number, config, backends, self._whole.files)

    def update(self, part: Prepare) -> None:
        self.number = part.generation
        self.table.update(part.config.pools)
        self._backends |= by_pool(part.config.pools, part.backends)
