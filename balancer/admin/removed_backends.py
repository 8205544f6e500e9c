"""The backends that the configuration no longer has, as long as requests or tunnels are in flight there.

Invariant: no slot here belongs to a backend of the configuration in use. So a renamed backend is not listed.
"""

from collections import Counter
from collections.abc import Callable, Sequence

from balancer.admin.status import DRAINING, REMOVED, BackendStatus, address_text, time_text
from balancer.config.model import ResolvedBackend


class RemovedBackends:
    """`in_flight(slot)` returns the number of requests and tunnels at an address."""

    def __init__(self, in_flight: Callable[[int], int]) -> None:
        self._in_flight = in_flight
        self._present: dict[int, ResolvedBackend] = {}  # by slot
        self._removed: list[tuple[ResolvedBackend, float]] = []  # each with the Unix time of its removal

    def configure(self, backends: Sequence[ResolvedBackend], now: float) -> None:
        """Use the addresses of a new generation. O(backends)."""
        self.update_pools(backends, list(self._present.values()), now)

    def update_pools(self, backends: Sequence[ResolvedBackend], before: Sequence[ResolvedBackend], now: float) -> None:
        """Use `backends` in place of `before`."""
        slots = {one.slot for one in backends}
        known = self._busy() + [(one, now) for one in before if one.slot not in slots]
        self._removed = [each for each in known if each[0].slot not in slots]
        for one in before:
            self._present.pop(one.slot, None)
        self._present.update((one.slot, one) for one in backends)

    def _busy(self) -> list[tuple[ResolvedBackend, float]]:
        return [each for each in self._removed if self._in_flight(each[0].slot)]

    def slots(self, pool: str, name: str) -> list[int]:
        """Return the slots of the former addresses of a backend at which work is in flight. `name` can be IP:PORT."""
        in_pool = [one for one, _ in self._busy() if one.pool == pool]
        return [one.slot for one in in_pool if name in (one.name, address_text(*one.address))]

    def work(self) -> Counter[tuple[str, str]]:
        """Return the requests and tunnels in flight, by pool and name."""
        work: Counter[tuple[str, str]] = Counter()
        for one, _ in self._removed:
            work[one.pool, one.name] += self._in_flight(one.slot)
        return work

    def statuses(self) -> dict[str, list[BackendStatus]]:
        """Return one entry for each address with work, by the name that its pool had."""
        found: dict[str, list[BackendStatus]] = {}
        for one, since in self._busy():
            found.setdefault(one.pool, []).append(_status(one, since, self._in_flight(one.slot)))
        return found


def _status(backend: ResolvedBackend, since: float, in_flight: int) -> BackendStatus:
    address = address_text(*backend.address)
    return BackendStatus(
        name=backend.name,
        address=address,
        addresses=(address,),
        state=DRAINING,
        health=DRAINING,
        since=time_text(since),
        evidence="it was removed, and stays until its work ends; `balancer drain --end-tunnels` ends its streams",
        source=REMOVED,
        weight=0,
        file_weight=None,
        in_flight=in_flight,
    )
