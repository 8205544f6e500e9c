"""The address that moves between the balancers of a cluster, as a plain structure."""

from balancer.config.model.base import Struct


class FloatingAddress(Struct, frozen=True, kw_only=True):
    """With a `command`, a provider routes the addresses, and no interface changes. `takeover` is in seconds."""

    addresses: tuple[str, ...]
    interface: str | None = None
    command: tuple[str, ...] = ()
    takeover: float = 1.0
