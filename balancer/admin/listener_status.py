"""The state of UDP and HTTP/3 listeners in the form that the admin API returns."""

import msgspec


class UdpStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One UDP listener. `sessions` includes waiting queries. `dropped` has the last minute's datagrams by reason."""

    listener: str
    pool: str
    mode: str
    sessions: int
    max_sessions: int
    dropped: dict[str, int] = {}

    @property
    def summary(self) -> str:
        return f"{self.sessions:,} of {self.max_sessions:,} {'queries' if self.mode == 'query' else 'sessions'} open"


class Http3Status(msgspec.Struct, frozen=True):
    """The counts of the last minute. `connections` are new ones."""

    listener: str
    requests: int
    connections: int
    failed_handshakes: int

    @property
    def summary(self) -> str:
        if not (self.requests or self.connections or self.failed_handshakes):
            return "no client in the last minute; if that stays so, check that the firewall lets its UDP port through"
        return (
            f"requests {self.requests:,}, new connections {self.connections:,}, "
            f"failed handshakes {self.failed_handshakes:,} in the last minute"
        )
