"""The schema of UDP listeners."""

from typing import Annotated, ClassVar

from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Reference, choice, duration, integer

SESSION_IDLE, QUERY_IDLE = 60.0, 10.0
RADIUS_PORTS = ("1812", "1813", "1645", "1646")


class Udp(Base):
    """Forward UDP datagrams to a pool. A single value is the pool."""

    short: ClassVar[str] = "pool"

    pool: Reference = key(description="Pool that gets the datagrams.", example="dns")
    mode: Annotated[str, choice("session", "query", "datagram")] = key(
        "session",
        description="What gets a backend (see docs/how-to/udp.md). session: a client's address and port keep their "
        "backend until they are idle. query: each datagram is a question, as in DNS, and goes to another backend if "
        "no answer comes. datagram: each is balanced and needs no answer, as with syslog.",
    )
    idle: Annotated[float, duration("1s", "24h")] | None = key(
        None,
        description="Time without datagrams after which a session ends, or a query is given up. Unset: 60s, which "
        "outlasts the pings of VPNs; for queries 10s.",
    )
    answers: Annotated[int, integer(1, 1000)] = key(
        1, description="Datagrams with which a backend answers a query. 1: as in DNS and NTP."
    )
    retry_after: Annotated[float, duration("10ms", "1h")] = key(
        "1s",
        description="Time without an answer after which a query also goes to the next backend, as far as `retry` of "
        "the pool allows. The first answer wins. 1s: DNS clients wait for 5 s.",
    )
    max_sessions: Annotated[int, integer(1, 60_000)] = key(
        10_000,
        description="Sessions and waiting queries in all workers. At the limit, the oldest that never got an answer "
        "ends; if there is none, datagrams of new clients are dropped. 10000: each needs one of about 28,000 local "
        "ports.",
    )

    @property
    def effective_idle(self) -> float:
        return self.idle or (QUERY_IDLE if self.mode == "query" else SESSION_IDLE)
