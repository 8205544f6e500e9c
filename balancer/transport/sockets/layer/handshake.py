"""The TLS handshake of one connection of the socket layer, with a client or a backend. Hot path.

OpenSSL reads and writes memory here. The transport encrypts only after the handshake.
"""

import ssl

from balancer.transport.sockets.layer import _layer
from balancer.transport.tls.listener_context import HandshakeError


class Handshake:
    """One side of a TLS handshake. A server has no `name`."""

    __slots__ = ("address", "incoming", "outgoing", "tls")

    def __init__(self, context: ssl.SSLContext, *, server_side: bool, name: str | None = None) -> None:
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_side=server_side, server_hostname=name)
        self.address = _layer.take_newest()

    def answer_hello(self, transport: _layer.Transport, data: bytes) -> None:
        """Like `advance`, for a client's first data, which cannot complete the handshake. `ssl` would say that with a
        costly exception. This does not recognise the validations of ACME. Raises HandshakeError.
        """
        self.incoming.write(data)
        error = _layer.begin_handshake(self.address)
        answer = self.outgoing.read()
        transport.write(answer)
        if error is not None:
            raise HandshakeError(error, answer)

    def advance(self, transport: _layer.Transport, data: bytes) -> bool:
        """Answer the peer's `data`. Return True if the handshake is complete, and `transport` encrypts from now on.
        Raises ssl.SSLError after it has sent the alert.
        """
        self.incoming.write(data)
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            transport.write(self.outgoing.read())
            return False
        except ssl.SSLError as error:
            transport.write(error.alert if isinstance(error, HandshakeError) else self.outgoing.read())
            raise
        transport.write(self.outgoing.read())
        transport.start_tls(self.tls, self.address, self.incoming.read())
        return True
