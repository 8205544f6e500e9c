"""Rate limits, as plain structures."""

from balancer.config.model.base import Struct


class RateLimit(Struct, frozen=True, kw_only=True):
    """At most `count` requests or new connections in `period` seconds, and `burst` of them at once."""

    name: str
    count: int
    period: float
    burst: int
    of_connections: bool = False
    concurrent: bool = False  # whether `count` limits the requests in flight; `period` is then 0
    by: str = "{client}"
    wait: float = 0.0  # seconds
    observe: bool = False  # whether requests over the limit are only counted and logged
    shared: bool = False  # whether all balancers of the cluster count together, and not each one for itself
