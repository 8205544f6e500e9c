"""The TLS contexts of a cluster member, made from files that may be replaced while the member runs.

Members and clients of the API have certificates of the same authority. The certificate of a member is valid for servers
and for clients, because each member accepts connections and opens them.

Invariant: the contexts in use always come from files that fit together.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Sequence
from typing import Final, Literal

import msgspec

from balancer.clock import wall
from balancer.config import model
from balancer.disk.file_watch import FileWatch
from balancer.transport.tls.contexts import Contexts, client_context, server_context
from balancer.transport.tls.key_pairs import Files, UnusableFileError, load_pair
from balancer.transport.tls.listener_context import ListenerContext
from balancer.transport.tls.x509 import Certificate

EVERY: Final = 3.0
"""Seconds between two reads of the files. New files are used after two reads with the same content, so a change takes
at most 6 s.
"""
_FILE_MAX: Final = 1024 * 1024
"""The maximum size of a file in bytes. The list of all public authorities has 220 KB."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME. The ssl module accepts it but has no name for it."""
_STEPS: Final = 4
"""The steps of the test handshake in memory. TLS 1.3 needs two, and TLS 1.2 three."""

HTTP: Final = ("http/1.1", "h2")
"""HTTP/2 serves only gRPC, whose clients offer nothing else. All other clients get HTTP/1.1, which comes first."""
ZOOKEEPER: Final = ()


class _Contexts(msgspec.Struct, frozen=True):
    files: Files
    own: Certificate
    members: ssl.SSLContext
    clients: Contexts  # has the loaded key
    outgoing: ssl.SSLContext


class MemberTls:
    """The TLS contexts of one member. Creating this object reads the files, so create it outside the event loop.

    Raises ValueError with the name of the file that cannot be used. To use replaced files, run `follow` as a task, and
    ask for a new context for each connection.
    """

    def __init__(self, tls: model.ClusterTls) -> None:
        self._tls = tls
        self._contexts = _contexts(tls, _read(tls))
        self._watch = FileWatch(self._contexts.files)
        self._refused: tuple[Files, str] = ({}, "")

    @property
    def required(self) -> bool:
        return self._tls.required

    @property
    def settings(self) -> model.ClusterTls:
        return self._tls

    @property
    def files(self) -> Files:
        return self._contexts.files

    def for_members(self) -> ssl.SSLContext:
        """Return the context for connections from other members. It requires a certificate.

        OpenSSL also accepts certificates that are only for clients. The caller must refuse such certificates, which
        have `Certificate.serves` set to False.
        """
        return self._contexts.members

    def for_clients(self, alpn: tuple[str, ...] = HTTP) -> ssl.SSLContext:
        """Return the context for one connection of a client. `client_auth` decides whether it needs a certificate."""
        return for_client(self._tls, self._contexts.files, alpn, self._contexts.clients)

    def to_members(self) -> ssl.SSLContext:
        """Return the context for connections to other members. It verifies the other member's certificate and host."""
        return self._contexts.outgoing

    async def follow(self, report: Callable[[str], None]) -> None:
        """Reload the files whenever they change, until the task is cancelled. If the new files are unusable, call
        `report` with the reason, once for each new reason.
        """
        reported = ""
        while True:
            await asyncio.sleep(EVERY)
            problem = await asyncio.to_thread(self.renew)
            if problem and problem != reported:
                report(problem)
            reported = problem

    def renew(self) -> str:
        """Read the files. If they have changed, use the new files. Returns the reason if they cannot be used, else "".

        Programs need a moment to replace all files. So new files are used only if two calls in a row have read the same
        content. Call this method outside the event loop, because it waits for the disk.
        """
        try:
            files = _read(self._tls)
        except UnusableFileError as error:
            return str(error)
        self._watch.observe(files)
        if files == self._contexts.files:
            return ""
        refused, problem = self._refused
        if files == refused:
            return problem
        if not self._watch.rests:
            return ""
        try:
            self._contexts = _renewed(self._tls, files)
        except UnusableFileError as error:
            self._refused = files, str(error)
            return str(error)
        # This happens, for example, if there are no free file descriptors; the next call tries again.
        except OSError as error:
            return f"{self._tls.cert} cannot be used now: {error}"
        return ""


def _read(tls: model.ClusterTls) -> Files:
    files: dict[str, bytes] = {}
    for path in (tls.ca, tls.cert, tls.key):
        try:
            with open(path, "rb") as file:
                files[path] = file.read(_FILE_MAX + 1)
        except OSError as error:
            what = f"cannot be read: {error.strerror or error}; the user that the balancer runs as must be able to"
            raise UnusableFileError(path, what) from None
        if len(files[path]) > _FILE_MAX:
            raise UnusableFileError(path, "is larger than 1 MiB; it must be a PEM file")
    return files


def _contexts(tls: model.ClusterTls, files: Files) -> _Contexts:
    """Create all contexts. Takes about 50 ms. Raises UnusableFileError."""
    own = load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), tls.cert, tls.key, files).chain[0]
    if not (own.serves and own.connects):
        only = "servers" if not own.connects else "clients"
        raise UnusableFileError(tls.cert, f"is only for {only}; the certificate of a member must be for both")
    found = _Contexts(
        files=files,
        own=own,
        members=accepting(tls, files, "required"),
        clients=loaded_for_clients(tls, files),
        outgoing=client_context(model.PoolTls(ca=tls.ca, cert=tls.cert, key=tls.key), files),
    )
    # Members accept only chains that end at a root, whichever of them opens the connection.
    found.outgoing.verify_flags &= ~ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    try:
        _prove(found.members, found.outgoing)
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", "") or error.reason or error
        what = f"is refused by members that trust {tls.ca} ({reason}); the authority in {tls.ca} must have signed it"
        raise UnusableFileError(tls.cert, what) from error
    return found


def _renewed(tls: model.ClusterTls, files: Files) -> _Contexts:
    """Create all contexts as `_contexts` does, but refuse a certificate that has expired."""
    found = _contexts(tls, files)
    if found.own.ends <= wall():
        raise UnusableFileError(tls.cert, "has expired; give a certificate that is valid now")
    return found


def for_client(tls: model.ClusterTls, files: Files, alpn: tuple[str, ...], known: Contexts) -> ListenerContext:
    """Also with TLS 1.2, the only version that `etcdctl` 3.5.1, and by default ZooKeeper 3.8's client, offer.

    TLS 1.2 resumes sessions from the cache of a context, which Python cannot turn off. So each connection gets a new
    context, in about a millisecond.
    """
    return accepting(tls, files, tls.client_auth, alpn, oldest="1.2", known=known)


def loaded_for_clients(tls: model.ClusterTls, files: Files) -> Contexts:
    """Return the argument `known` for `for_client`, which then loads no key."""
    both = (for_client(tls, files, alpn, {}).certificates.contexts for alpn in (HTTP, ZOOKEEPER))
    return {key: context for contexts in both for key, context in contexts.items()}


def accepting(
    tls: model.ClusterTls,
    files: Files,
    client_auth: Literal["required", "optional"],
    alpn: tuple[str, ...] = ("http/1.1",),
    *,
    oldest: Literal["1.2", "1.3"] = "1.3",
    known: Contexts | None = None,
    further: Sequence[model.Certificate] = (),
) -> ListenerContext:
    """Clients get one of the `further` certificates only if they ask for its name."""
    certificate = model.Certificate(cert=tls.cert, key=tls.key)
    listener = model.ListenerTls(
        certificates=(certificate, *further), client_ca=tls.ca, client_auth=client_auth, min_version=oldest, alpn=alpn
    )
    context = server_context(listener, files, known)
    # Disable session resumption, because OpenSSL does not check a certificate's dates again in a resumed session. So
    # clients get no tickets.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    return context


def _prove(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Test both contexts with a handshake between them. Raises ssl.SSLError. Dates and the host are not checked."""
    flags = server.verify_flags, client.verify_flags
    client.check_hostname = False
    for context in (server, client):
        context.verify_flags = ssl.VerifyFlags(context.verify_flags | _NO_CHECK_TIME)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = (client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True))
    server.verify_flags, client.verify_flags = flags
    client.check_hostname = True
    for _ in range(_STEPS):
        for side in sides:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
