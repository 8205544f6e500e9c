"""The balancers of a cluster in the form that PATH returns. `fleet.presence.roster` computes it."""

from typing import Final, Literal

import msgspec

from balancer.admin.floating import FloatingStatus

PATH: Final = "/api/v1/cluster/balancers"


class BalancerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One balancer. `reason` explains each state but `ready`. The state `unknown` is that of a running balancer
    without a report. The fields after `reason` are those of `fleet.presence.report`, and are empty without a report.
    """

    name: str
    state: Literal["ready", "not_ready", "unknown", "missing"]
    reason: str = ""
    version: str | None = None
    has_listeners: bool | None = None
    fingerprint: str | None = None
    shared: dict[str, int] = {}
    per_second: float | None = None
    errors_per_second: float | None = None
    problems: tuple[str, ...] = ()
    problems_total: int | None = None
    causes: tuple[str, ...] = ()  # its problems in words
    local_decisions: tuple[str, ...] = ()


class Balancers(msgspec.Struct, frozen=True, kw_only=True):
    """`name` is that of the balancer that answers. If it does not reach its cluster, `error` has the reason, and the
    other balancers are shown as they were last known. `differences` has lines for differing servers and certificates.
    """

    enabled: bool = True
    name: str = ""
    error: str = ""
    balancers: tuple[BalancerStatus, ...] = ()
    differences: tuple[str, ...] = ()
    floating_address: FloatingStatus | None = None
