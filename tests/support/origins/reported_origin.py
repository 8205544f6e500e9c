"""A backend that expects a header of the PROXY protocol before everything else, also before TLS."""

import json
import socket
import ssl

from balancer.transport.sockets.proxy_protocol import OWN_CONNECTION, ConnectionEnds, header_end, parse_header
from tests.support.daemons.scripted import Message, Origin, Talk, ok


class ReportedOrigin(Origin):
    """Answers with the addresses in the header of the connection. `own` counts the connections that belong to no
    client, such as health checks.
    """

    def __init__(self, *, tls: ssl.SSLContext | None = None) -> None:
        self.reported: dict[int, ConnectionEnds | None] = {}
        self.own = 0
        super().__init__(tls=tls)
        self.fallback = self.answer

    def _serve(self, sock: socket.socket) -> None:
        header = b""
        while not header or header_end(header) < 0:
            data = sock.recv(1)
            if not data:
                return
            header += data
        self.own += header == OWN_CONNECTION
        self.reported[sock.getpeername()[1]] = parse_header(header)
        super()._serve(sock)

    def answer(self, talk: Talk, message: Message) -> bool:
        """Say what the connection and the request report."""
        ends = self.reported[talk.sock.getpeername()[1]]
        told = {"ends": ends, "for": message.field("x-forwarded-for"), "connection": talk.number}
        talk.send(ok(json.dumps(told).encode(), f"X-Reported: {ends and ends.client}"))
        return True
