"""The fingerprint of the configuration in use, and its metric.

Invariant: it is computed only for a reader, and only once for each configuration.
"""

import asyncio

from balancer.config.fingerprint import Fingerprints
from balancer.config.model import Config
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate

_PARTS_PER_TURN = 50  # after this many routes or pools, other tasks can run


class FingerprintView:
    def __init__(self, counted: Aggregate) -> None:
        self._counted = counted
        self._fingerprints = Fingerprints()
        self._config: Config | None = None
        self._computing = asyncio.Lock()

    async def of(self, config: Config) -> str:
        """Return the fingerprint of `config`, which the metric has from now on."""
        async with self._computing:
            fingerprints = self._fingerprints
            if config is not self._config:
                before = fingerprints.latest
                for place, _ in enumerate(fingerprints.compute(config), start=1):
                    if place % _PARTS_PER_TURN == 0:
                        await asyncio.sleep(0)
                self._config = config
                self._counted.remove(metrics.CONFIG_INFO, (before,))
                self._counted.set(metrics.CONFIG_INFO, (fingerprints.latest,), 1)
            return fingerprints.latest
