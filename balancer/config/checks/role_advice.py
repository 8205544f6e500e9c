"""The advice to set `health_check.role`, for `balancer check` and `balancer status`.

Some TCP services have a health check by HTTP. Usually, a separate program answers this check and reports the role of
the service. For example, Patroni answers `GET /primary` for PostgreSQL. Without `role`, all backends may be used when
too few of them pass the check. Clients then also reach backends with another role.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from balancer.config import model

if TYPE_CHECKING:  # importing the schema would double the start time of commands such as `status`
    from balancer.config.schema.listeners import Listener
    from balancer.config.schema.pools import Pool

ADVICE = (
    "asks HTTP about a TCP service, so it may select a role, such as the primary of a database; write `role: primary` "
    "in health_check, so that only backends with the role get connections, or panic_threshold: off if all backends do "
    "the same"
)


def may_need_role(pool: Pool | model.Pool) -> bool:
    """Whether the health check of this pool probably tests for a role, although `role` is not set. Call this only for
    pools of TCP listeners.

    Returns False with `panic_threshold: off`: then a backend that fails the check gets no clients, so `role` is not
    needed.
    """
    check = pool.health_check
    if check is None or check.type != "http" or check.role is not None or not pool.panic_threshold:
        return False
    return not checks_own_port(pool)


def checks_own_port(pool: Pool | model.Pool) -> bool:
    check = pool.health_check
    return check is not None and check.port is None and any(each.check_port is None for each in pool.backends)


def pools_without_role(config: model.Config) -> list[str]:
    """Return the names of the pools that need `ADVICE`, in the order of the file."""
    streams = pools_of_tcp(config.listeners)
    return [pool.name for pool in config.pools if pool.name in streams and may_need_role(pool)]


def pools_of_tcp(listeners: Iterable[Listener | model.Listener]) -> set[str | None]:
    sections = [each.tcp for each in listeners if each.tcp is not None]
    return {name for tcp in sections for name in (tcp.pool, *tcp.server_names.values())}
