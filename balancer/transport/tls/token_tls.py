"""The TLS contexts of a member whose certificates come from the cluster token.

Each token gives the key of one CA, so each member issues its own certificates, in memory. A member with two tokens
trusts both CAs. A connecting member asks for one of them with SNI, and tries the other if that fails. So two members
connect if they have any token in common. Clients that ask for none get the oldest certificate, which all of them trust.

The certificates between members are valid at any date, so that a wrong clock cuts no member off.

Invariant: when a token is dropped, the connections that were verified with its CA end.
"""

import asyncio
import ssl
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, Literal, NamedTuple

from balancer.clock import wall
from balancer.config import model
from balancer.credentials.cluster_token import CaKey
from balancer.transport.tls.contexts import Contexts, client_context
from balancer.transport.tls.key_pairs import Files
from balancer.transport.tls.machine_names import addresses_of_machine
from balancer.transport.tls.member_tls import EVERY, HTTP, MemberTls, accepting, for_client, loaded_for_clients

RENEW_AFTER: Final = 3600.0
"""Seconds. Certificates are also renewed if the clock is set by this much, as on a machine that boots in 1970."""
LOCAL: Final = ("localhost", "127.0.0.1", "::1")
_CA: Final = "the CAs of the cluster token"


class Offer(NamedTuple):
    """One way to connect to a member. Without `server_name`, the certificate must have the host of its address."""

    context: ssl.SSLContext
    server_name: str | None = None


class _Contexts(NamedTuple):
    keys: tuple[CaKey, ...]
    of_files: Files | None
    issued_at: float
    issuers: frozenset[str]
    members: ssl.SSLContext
    clients: Contexts
    offers: dict[str, Offer]  # by fingerprint
    settings: model.ClusterTls  # of `clients`
    files: Files


class TokenTls:
    """Has the methods of `MemberTls`. Create it outside the event loop, and run `follow` as a task.

    - `keys`: those of the token file, in its order. `preferred` is the fingerprint that is offered first.
    - `hosts`: the names and addresses at which clients reach this member, beside the addresses of its machine.
    - `of_files`: the certificates of `tls`, which stay valid beside those of the token.
    - `client_auth`: whether clients need a certificate, unless `of_files` says so. Members always need one.
    """

    def __init__(
        self,
        keys: Sequence[CaKey],
        hosts: Sequence[str],
        of_files: MemberTls | None = None,
        *,
        required: bool = True,
        client_auth: Literal["required", "optional"] = "required",
    ) -> None:
        self._client_auth = client_auth
        self.required = required
        self.preferred = ""
        self._hosts = tuple(dict.fromkeys((*hosts, *LOCAL)))
        self._of_files = of_files
        self._keys = tuple(keys)
        self._due = asyncio.Event()
        self._contexts = self._issue(self._keys)
        self._issuers_ever = set(self._contexts.issuers)
        self._connections: dict[asyncio.Transport, str] = {}  # with the issuer of the other side

    @property
    def fingerprints(self) -> str:
        return " and ".join(key.fingerprint for key in self._contexts.keys)

    def for_members(self) -> ssl.SSLContext:
        return self._contexts.members

    def for_clients(self, alpn: tuple[str, ...] = HTTP) -> ssl.SSLContext:
        contexts = self._contexts
        return for_client(contexts.settings, contexts.files, alpn, contexts.clients)

    def offers(self) -> list[Offer]:
        """Return the ways to connect to another member, in the order in which to try them."""
        by_token = self._contexts.offers
        offers = [by_token[name] for name in sorted(by_token, key=lambda name: name != self.preferred)]
        if self._of_files is not None:
            offers.append(Offer(self._of_files.to_members()))
        return offers

    def admit(self, transport: asyncio.Transport) -> bool:
        """Register a new connection. Returns whether the other side has a certificate of the token."""
        issuer = _issuer_of(transport)
        if issuer not in self._issuers_ever:
            return False
        self._connections[transport] = issuer
        if issuer not in self._contexts.issuers:  # the token was dropped during the handshake
            transport.abort()
        return True

    def use(self, keys: Sequence[CaKey]) -> None:
        self._keys = tuple(keys)
        self._due.set()

    async def follow(self) -> None:
        while True:
            self._due.clear()
            await self.renew()
            try:
                await asyncio.wait_for(self._due.wait(), EVERY)
            except TimeoutError:
                continue

    async def renew(self) -> None:
        contexts = self._contexts
        is_old = abs(wall() - contexts.issued_at) > RENEW_AFTER
        if is_old or (contexts.keys, contexts.of_files) != (self._keys, self._current_files()):
            try:
                self._contexts = await asyncio.to_thread(self._issue, self._keys)
            except OSError:  # there is no free file descriptor; the next call tries again
                return
            self._issuers_ever |= self._contexts.issuers
        for transport, issuer in list(self._connections.items()):
            if transport.is_closing():
                del self._connections[transport]
            elif issuer not in self._contexts.issuers:
                transport.abort()

    def _current_files(self) -> Files | None:
        return None if self._of_files is None else self._of_files.files

    def _issue(self, keys: tuple[CaKey, ...]) -> _Contexts:
        from balancer.transport.tls.certificate_authority import Authority, Issued  # it needs 18 MB

        issued_at, of_files = wall(), self._current_files()
        now = datetime.fromtimestamp(issued_at, UTC)
        authorities = {key.fingerprint: Authority.of_token(key) for key in keys}
        files = {**(of_files or {}), _CA: b"".join(each.certificate for each in authorities.values())}

        def stored(name: str, issued: Issued) -> model.Certificate:
            files[f"{name}.pem"], files[f"{name}.key"] = issued.certificate, issued.key
            return model.Certificate(cert=f"{name}.pem", key=f"{name}.key")

        offers, for_members = {}, []
        for fingerprint, authority in authorities.items():
            server_name = f"{fingerprint}.token.invalid"
            pair = stored(server_name, authority.member("of the token", [server_name], None))
            files[fingerprint] = authority.certificate
            context = client_context(model.PoolTls(ca=fingerprint, cert=pair.cert, key=pair.key), files)
            offers[fingerprint] = Offer(context, server_name)
            for_members.append(pair)
        if self._of_files is None:
            hosts = list(dict.fromkeys((*self._hosts, *addresses_of_machine())))
            oldest = stored("clients", authorities[keys[-1].fingerprint].member("of the token", hosts, now))
            settings = model.ClusterTls(ca=_CA, cert=oldest.cert, key=oldest.key, client_auth=self._client_auth)
        else:
            written = self._of_files.settings
            files[_CA] += files[written.ca]
            settings = model.ClusterTls(ca=_CA, cert=written.cert, key=written.key, client_auth=written.client_auth)
        return _Contexts(
            keys=keys,
            of_files=of_files,
            issued_at=issued_at,
            issuers=frozenset(each.name for each in authorities.values()),
            members=accepting(settings, files, "required", further=for_members),
            clients=loaded_for_clients(settings, files),
            offers=offers,
            settings=settings,
            files=files,
        )


type PeerTls = MemberTls | TokenTls


def _issuer_of(transport: asyncio.Transport) -> str:
    encryption = transport.get_extra_info("ssl_object")
    certificate = None if encryption is None else encryption.getpeercert()
    names = (certificate or {}).get("issuer", ())
    return next((str(value) for part in names for kind, value in part if kind == "commonName"), "")
