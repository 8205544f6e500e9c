"""The interface of all strategies. Retries, ejection, limits and drains rely on it."""

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, ClassVar, Protocol

from balancer.balancing.backend import BackendState, LoadTable
from balancer.errors import Outcome

if TYPE_CHECKING:
    from random import Random

type Finished = Callable[[BackendState, Outcome, float, float, float], None]
"""`finished(backend, outcome, latency, first_byte, now)`, in seconds. If no byte arrived, `first_byte` is negative."""


class Strategy(Protocol):
    """Chooses a backend among the eligible ones. Not thread-safe.

    A strategy does not decide which backends are eligible. `rebuild` receives the eligible backends. Drained backends
    and backends with weight 0 are not among them. `pick` receives a small set to skip: backends that were tried already
    or are full.

    `honours_weights` means that the strategy uses the weights. `rotates` means that each pick advances a fixed order;
    the pool then draws the backends for hedged copies itself.

    The LoadTable has the attempts in flight. A strategy that also needs their results adds a method `finished`.
    """

    honours_weights: ClassVar[bool]
    rotates: ClassVar[bool]

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of eligible backends. `weights` has their weights in the same order, each at least 1."""

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Return the backend for one attempt, or None if all eligible ones are in `exclude`."""


class NamedStrategy(Strategy, Protocol):
    """A strategy that a configuration can name. `balancer explain` shows `description` above the backends' shares.

    A compiled class has only those attributes that are a `ClassVar`; it keeps the others in its instances.
    """

    name: ClassVar[str]
    description: ClassVar[str]

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> Strategy:
        """Create one worker's instance. A strategy with an order draws its start, so that the workers differ."""


def finished_of(strategy: Strategy) -> Finished | None:
    return getattr(strategy, "finished", None)
