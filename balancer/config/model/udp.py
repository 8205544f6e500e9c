"""Listeners that carry UDP datagrams, as plain structures."""

from typing import Literal

from balancer.config.model.base import Struct

Mode = Literal["session", "query", "datagram"]


class Udp(Struct, frozen=True, kw_only=True):
    """`mode` is the unit that gets a backend. `answers` and `retry_after` apply only to queries."""

    pool: str
    mode: Mode = "session"
    idle: float = 60.0
    answers: int = 1
    retry_after: float = 1.0
    max_sessions: int = 10_000
