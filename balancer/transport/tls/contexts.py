"""TLS contexts, made from the configuration and the content of its files. Only the system's CAs are read here.

Creating a context takes about a millisecond, mostly for reading the key. So contexts of unchanged certificates are
reused.
"""

import hashlib
import re
import ssl
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from balancer.config import model
from balancer.config.model.errors import UNREAD
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.transport.tls.key_pairs import Files, KeyPair, UnusableFileError, content, load_pair, prove
from balancer.transport.tls.listener_context import ListenerContext, ShownCertificates
from balancer.transport.tls.session_tickets import TicketSecret, with_ticket_keys
from balancer.transport.tls.system_cas import load_system_cas
from balancer.transport.tls.x509 import Certificate, certificate_blocks

if TYPE_CHECKING:  # the process that checks the configuration uses this module without asyncio
    import asyncio

# Only ciphers with forward secrecy and authenticated encryption, which all browsers have supported since 2014. All
# ciphers of TLS 1.3 have these properties.
_CIPHERS_TLS12: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
_DISAGREEMENTS: Final = (
    *("ALERT_HANDSHAKE_FAILURE", "ALERT_INSUFFICIENT_SECURITY", "ALERT_PROTOCOL_VERSION"),
    *("UNSUPPORTED_PROTOCOL", "DH_KEY_TOO_SMALL", "WRONG_SIGNATURE_TYPE"),
)
_PROTOCOLS: Final = ["http/1.1"]
# A name of the DNS: at most 253 characters, and at most 63 in each label. Python refuses longer names.
_dns_name: Final = re.compile(r"(?=.{1,253}\Z)(?:[a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}").fullmatch

type Contexts = Mapping[Hashable, ssl.SSLContext]  # by the settings and files from which each context was made
# What determines a client context: the settings without the server name, and the digests of the files.
type ClientKey = tuple[model.PoolTls, tuple[bytes, ...]]


class Digests:
    """The digests of the files in a configuration. Each is computed only once."""

    __slots__ = ("_by_path", "_files")

    def __init__(self, files: Files) -> None:
        self._files = files
        self._by_path: dict[str, bytes] = {}

    def has(self, path: str) -> bool:
        return path in self._files

    def of(self, path: str) -> bytes:
        if path not in self._by_path:
            self._by_path[path] = _digest(path, self._files)
        return self._by_path[path]


class CertificateContext(ssl.SSLContext):
    """A context with one certificate, or with several certificates of one site that have different key types."""

    pairs: tuple[KeyPair, ...]


class ClientConnection(ssl.SSLObject):
    """Records that the event loop has not read can be written to `incoming`, and are then decrypted by `read`."""

    incoming: ssl.MemoryBIO


class _ClientContext(ssl.SSLContext):
    sslobject_class = ClientConnection
    requires_close_notify = True
    for_http1: ssl.SSLContext | None = None

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *args: Any, **options: Any) -> ssl.SSLObject:
        connection = super().wrap_bio(incoming, outgoing, *args, **options)
        assert isinstance(connection, ClientConnection)
        connection.incoming = incoming
        return connection


def server_context(
    tls: model.ListenerTls,
    files: Files,
    known: Contexts | None = None,
    *,
    tickets: TicketSecret | None = None,
    purpose: bytes = b"",
) -> ListenerContext:
    """Create the context of a listener. `files` has the content of the PEM files in `tls`. For `known`, see
    `shown_certificates`.

    With `tickets`, clients can also resume sessions of other processes with the same secret and the same `purpose` (see
    `TicketKeys`). Raises ValueError with the name of the file that cannot be used.
    """
    if tickets is None:
        context = ListenerContext(ssl.PROTOCOL_TLS_SERVER)
    else:
        context, keys = with_ticket_keys(lambda: ListenerContext(ssl.PROTOCOL_TLS_SERVER), tickets, purpose)
        context.tickets = keys
    _set_up(context, tls.min_version, tls.alpn)
    _trust_clients(context, tls, files)
    context.show(shown_certificates(tls, files, known or {}))
    return context


def shown_certificates(
    tls: model.ListenerTls, files: Files, known: Contexts, before: ShownCertificates | None = None
) -> ShownCertificates:
    """Create the contexts of a listener by server name. For unknown names, clients get the first certificate in the
    settings, or another certificate for the same site with a different key type.

    Expired certificates are used as well, because an expired certificate is better than no service. Contexts in
    `known`, and `before` itself, are used again if they were made from the same settings and files. Raises ValueError
    with the name of a file that cannot be used.
    """
    if not tls.certificates:
        raise ValueError("tls has no certificate; give at least one cert and key")
    trust = (tls.client_auth, None if tls.client_ca is None else _digest(tls.client_ca, files), tls.alpn)
    certificates = [each for each in tls.certificates if not _lacks_any(files, each.cert, each.key)]
    made_of = tuple((trust, _digest(each.cert, files), _digest(each.key, files)) for each in certificates)
    if before is not None and before.made_of == made_of:
        return before
    if not certificates:
        empty = CertificateContext(ssl.PROTOCOL_TLS_SERVER)  # each handshake fails
        empty.pairs = ()
        return ShownCertificates(made_of, {}, {}, empty)
    contexts: dict[Hashable, CertificateContext] = {}

    def context_of(places: tuple[int, ...], pairs: Sequence[KeyPair] = ()) -> CertificateContext:
        """Return the context for the certificates at `places` in the settings. `pairs` are their loaded key pairs."""
        key = tuple(made_of[place] for place in places)
        found = contexts.get(key) or known.get(key)
        if not isinstance(found, CertificateContext):
            found = CertificateContext(ssl.PROTOCOL_TLS_SERVER)
            _set_up(found, tls.min_version, tls.alpn)
            found.pairs = tuple(pairs) or (proven_pair(found, certificates[places[0]], files),)
            for pair in pairs:
                pair.load_into(found)
            # After SNI, OpenSSL verifies client certificates with the context of the server name. So this context needs
            # the authorities, too.
            _trust_clients(found, tls, files)
        contexts[key] = found
        return found

    each = [context_of((place,)).pairs[0] for place in range(len(made_of))]
    own = [pair.chain[0] for pair in each]
    names = {name: context_of(places, [each[place] for place in places]) for name, places in _by_name(own).items()}
    default = _for_unknown_names(own)
    fallback = context_of(default, [each[place] for place in default])
    differ = any(len(context.pairs) > 1 for context in contexts.values())
    return ShownCertificates(made_of, contexts, names, fallback, key_types_differ=differ)


def client_key(tls: model.PoolTls, digests: Digests) -> ClientKey:
    """Return a key for the client context of a pool. Pools with equal keys can share a context. The server name is not
    part of the key, because each connection sets it.
    """
    trusts_system = tls.ca is None and tls.verify and digests.has(SYSTEM_AUTHORITIES)
    paths = (SYSTEM_AUTHORITIES if trusts_system else tls.ca, tls.cert, tls.key)
    return msgspec.structs.replace(tls, server_name=None), tuple(digests.of(path) for path in paths if path is not None)


def requested_name(host: bytes, default: str) -> str:
    """Return the server name for requests with this field Host, or `default` if the Host is not a DNS name."""
    name = host.decode("latin-1").lower().partition(":")[0].removesuffix(".")
    return name if _dns_name(name) else default


def client_context(tls: model.PoolTls, files: Files) -> ssl.SSLContext:
    """Create the context for connections to a pool's backends. It trusts the authorities in `ca`, or else those of the
    system. A certificate in `ca` need not be a root. Raises ValueError with the name of a file that cannot be used.

    Transports call `eof_received` only after a close_notify. If the connection is cut, they call only
    `connection_lost`. A response that ends with its connection is then incomplete (RFC 9112 section 9.8), unless
    the pool does not `require_close_notify`.
    """
    context = _ClientContext(ssl.PROTOCOL_TLS_CLIENT)
    _set_up(context, "1.2", ("h2",) if tls.http2 else _PROTOCOLS if tls.http else ())
    context.requires_close_notify = tls.require_close_notify
    if tls.ciphers is not None:
        context.set_ciphers(f"{tls.ciphers}:{model.NEVER_OFFERED}")
    if tls.renegotiation:
        context.options &= ~ssl.OP_NO_RENEGOTIATION
    if _lacks_any(files, tls.ca, tls.cert, tls.key):
        context.check_hostname = False
        return context  # it trusts no CA, so each handshake fails
    if tls.ca is not None:
        load_authorities(context, tls.ca, files)
        context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    elif tls.verify:
        load_system_cas(context)
    if not tls.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if tls.cert is not None:
        load_pair(context, tls.cert, tls.key or tls.cert, files)
    if tls.http2:
        context.for_http1 = client_context(msgspec.structs.replace(tls, http2=False), files)
    return context


def for_http1(context: ssl.SSLContext) -> ssl.SSLContext:
    """Return a context with the same settings that announces HTTP/1.1 instead of HTTP/2."""
    return (context.for_http1 if isinstance(context, _ClientContext) else None) or context


def requires_close_notify(context: ssl.SSLContext) -> bool:
    return not isinstance(context, _ClientContext) or context.requires_close_notify


def lacks_agreement(error: ssl.SSLError) -> bool:
    """Whether a backend and our context share no cipher or version (RFC 5246 section 7.2.2)."""
    return (error.reason or "").endswith(_DISAGREEMENTS)


def load_authorities(context: ssl.SSLContext, path: str, files: Files) -> None:
    """Make `context` trust the authorities in the file at `path`. Raises UnusableFileError."""
    blocks = certificate_blocks(content(path, files, "CERTIFICATE"))
    try:
        context.load_verify_locations(cadata=b"".join(block for block, _ in blocks).decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        reason = getattr(error, "reason", None) or error
        raise UnusableFileError(path, f"is no usable PEM file of authorities: {reason}") from error


def hold_unread(transport: asyncio.BaseTransport) -> None:
    """Prevent the loss of data while reading is paused. Call this in `connection_made`. Without TLS, it does nothing.

    A peer may send its last bytes and close the connection while reading is paused. uvloop 0.23 then drops up to 256
    KiB that it has not delivered, without an error. To prevent this, set the smallest possible read buffer, so that
    uvloop stops reading from the socket instead. This also limits the memory for received data to the size of one read.
    """
    set_limits = getattr(transport, "set_read_buffer_limits", None)
    if set_limits is not None:
        set_limits(high=1, low=0)


def _by_name(certificates: Sequence[Certificate]) -> dict[str, tuple[int, ...]]:
    """For each server name, return the positions of its certificates in `certificates`. O(names).

    A name gets at most one certificate of each key type, so that each client finds a type that it supports. The first
    certificate for the exact name has priority, and wildcard certificates only add missing key types.
    """
    exact: dict[str, list[int]] = {}
    for place, certificate in enumerate(certificates):
        for name in certificate.names:
            exact.setdefault(name, []).append(place)
    return {
        name: _one_per_type(certificates, [*places, *exact.get(f"*.{name.partition('.')[2]}", ())])
        for name, places in exact.items()
    }


def _for_unknown_names(certificates: Sequence[Certificate]) -> tuple[int, ...]:
    """Return the positions of the certificates for clients that send no server name, or an unknown one.

    These clients get the first certificate. Certificates with other key types are offered too, if they are valid for
    the first name in that certificate.
    """
    site = set(certificates[0].names[:1])
    return _one_per_type(certificates, [0, *(place for place, one in enumerate(certificates) if site & {*one.names})])


def _one_per_type(certificates: Sequence[Certificate], places: Iterable[int]) -> tuple[int, ...]:
    chosen: dict[str, int] = {}
    for place in places:
        chosen.setdefault(certificates[place].key_type, place)
    return tuple(sorted(chosen.values()))


def _trust_clients(context: ssl.SSLContext, tls: model.ListenerTls, files: Files) -> None:
    """Trust only chains that end at a root in `client_ca`. No name of a client is verified, so a stray intermediate of
    a public authority in the file would otherwise admit all its customers.
    """
    if tls.client_ca is not None:
        if not _lacks_any(files, tls.client_ca):  # otherwise no certificate is valid
            load_authorities(context, tls.client_ca, files)
        context.verify_mode = ssl.CERT_REQUIRED if tls.client_auth == "required" else ssl.CERT_OPTIONAL


def _set_up(context: ssl.SSLContext, min_version: str, protocols: Sequence[str]) -> None:
    context.minimum_version = ssl.TLSVersion.TLSv1_3 if min_version == "1.3" else ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS_TLS12)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if protocols:
        context.set_alpn_protocols(protocols)


def proven_pair(context: ssl.SSLContext, certificate: model.Certificate, files: Files) -> KeyPair:
    """Load a certificate and its key. Make a test handshake only for unusual kinds, which clients may not accept.

    For usual kinds, OpenSSL finds all mistakes while it loads them. Testing all certificates would be slow: a test
    takes 2 to 10 ms, and there may be a thousand certificates.
    """
    pair = load_pair(context, certificate.cert, certificate.key, files)
    if pair.chain[0].usual and pair.chain[0].serves:
        return pair
    try:
        prove(pair, context)
    except ssl.SSLError as error:
        raise UnusableFileError(certificate.cert, f"cannot serve TLS: {error}") from error
    return pair


def _lacks_any(files: Files, *paths: str | None) -> bool:
    """Whether the daemon has started without one of these files."""
    return any(path is not None and files.get(path) == UNREAD for path in paths)


def _digest(path: str, files: Files) -> bytes:
    return hashlib.sha256(files.get(path, b"")).digest()
