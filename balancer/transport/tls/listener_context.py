"""The TLS context with which a listener begins each handshake.

This context has no certificate itself. When the client has sent the server name, the connection switches to the context
that `ShownCertificates` has for this name. So a single assignment replaces all certificates. The listener's context and
its keys for session tickets do not change.

If a handshake fails, the listener's context also keeps the alert for the client.
"""

import ssl
from collections.abc import Hashable, Mapping
from typing import Any

from balancer.transport.tls.session_tickets import TicketKeys


class ShownCertificates:
    """The TLS contexts of a listener by server name. If two objects have the same `made_of`, they have the same
    certificates.

    The keys of `by_name` are in lower case. They include wildcards such as `*.example.com`, where `*` matches one
    label.
    """

    __slots__ = ("_by_name", "_default", "contexts", "key_types_differ", "made_of")

    def __init__(
        self,
        made_of: Hashable,
        contexts: Mapping[Hashable, ssl.SSLContext],
        by_name: Mapping[str, ssl.SSLContext],
        default: ssl.SSLContext,
        *,
        key_types_differ: bool = False,
    ) -> None:
        """`key_types_differ` is True if there are certificates with different key types for the same name."""
        self.made_of = made_of
        # Each context is stored under its settings and files, so that a reload can reuse unchanged contexts.
        self.contexts = contexts
        self.key_types_differ = key_types_differ
        self._by_name = by_name
        self._default = default

    def context_for(self, name: str) -> ssl.SSLContext:
        return self._by_name.get(name) or self._by_name.get("*." + name.partition(".")[2]) or self._default

    def choose(self, connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        """Choose the context for a client. OpenSSL also calls this if the client sends no name. Never raises."""
        found = None
        if name is not None:
            name = name.lower().removesuffix(".")
            found = self.context_for(name)
            if isinstance(connection, _Connection):
                connection.server_name = name
                found = connection.validations.get(name, found)
        connection.context = found or self._default


class HandshakeError(ssl.SSLError):
    """A handshake with a client failed. `cause` is the reason, and `alert` is the message to send to the client."""

    def __init__(self, cause: ssl.SSLError, alert: bytes) -> None:
        super().__init__(*cause.args)
        self.cause = cause
        self.alert = alert


# The ALPN protocol that a certificate authority offers when it validates a host name (RFC 8737). These are the bytes as
# they appear in the ClientHello.
_VALIDATION = b"\x0aacme-tls/1"
_NOTHING = ssl.MemoryBIO()


class _Connection(ssl.SSLObject):
    """Keeps the alert of a failed handshake, because asyncio and uvloop close the connection without sending it.

    `server_name` is the name that the client sent, in lower case, or "". `expected` has a context for each name that a
    certificate authority is validating now. If this client is the authority, `validations` equals `expected`. For other
    clients, `validations` is empty.
    """

    incoming: ssl.MemoryBIO
    outgoing: ssl.MemoryBIO
    server_name = ""
    expected: Mapping[str, ssl.SSLContext] = {}
    validations: Mapping[str, ssl.SSLContext] = {}
    _hello = b""

    def _look_for_validation(self) -> None:
        """Find out whether this client is a certificate authority that validates a host name.

        Python's `ssl` does not report the protocols that a client offers. So this method reads the first message before
        OpenSSL does.
        """
        data = self.incoming.read()
        self.incoming.write(data)
        self._hello += data
        if _VALIDATION in self._hello:
            self.validations = self.expected

    def do_handshake(self) -> None:
        if self.expected and not self.validations:
            self._look_for_validation()
        try:
            super().do_handshake()
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise
        except ssl.SSLError as error:
            raise HandshakeError(error, self.outgoing.read()) from error
        self.outgoing = _NOTHING  # the memory of a BIO stays as large as the certificates were


class ListenerContext(ssl.SSLContext):
    """The context of a listener. Call `show` before the first connection.

    `validations` has a context for each host name that an authority is checking for an automatic certificate. Such a
    check takes a few seconds. At all other times, `validations` is empty.
    """

    sslobject_class = _Connection
    validations: Mapping[str, ssl.SSLContext] = {}
    certificates: ShownCertificates
    tickets: TicketKeys | None = None  # None if the workers do not share their keys for session tickets

    def show(self, certificates: ShownCertificates) -> None:
        """Use these certificates from the next handshake on.

        We let clients choose the cipher, because all offered ciphers are safe. Browsers choose AES with 128 bits, which
        takes a third less time than the cipher that OpenSSL would choose. Devices without AES in hardware choose
        ChaCha20. But if a name has certificates with different key types, the server chooses. Otherwise some clients
        would choose RSA, whose handshakes are slow.
        """
        self.certificates = certificates
        order = ssl.OP_CIPHER_SERVER_PREFERENCE  # Python sets this option in each new context
        self.options = self.options | order if certificates.key_types_differ else self.options & ~order
        self.sni_callback = certificates.choose

    def expect(self, validations: Mapping[str, ssl.SSLContext]) -> None:
        """Use these contexts for ACME challenges. The caller may change the mapping later."""
        self.validations = validations

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *args: Any, **options: Any) -> ssl.SSLObject:
        """Keep `outgoing`, too, because OpenSSL writes the alert of a failed handshake there."""
        if self.tickets is not None:
            self.tickets.refresh()
        connection = super().wrap_bio(incoming, outgoing, *args, **options)
        assert isinstance(connection, _Connection)
        connection.outgoing = outgoing
        if self.validations:
            connection.incoming, connection.expected = incoming, self.validations
        return connection
