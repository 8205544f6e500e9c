"""Finds the admin token for a member on this machine, so that root and the daemon's account need no option.

The member names the admin address of its balancer, and the balancer gives the token to those who may control it.

Invariant: the member is not trusted, because any account can listen at its port while the daemon is down. It gets the
token only if the balancer says that it holds this port itself.
"""

import asyncio
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from balancer.admin import member_credential
from balancer.admin.member_credential import MemberCredential
from balancer.cli.local_daemons import LocalDaemons, NoDaemonError, by_loopback, is_local, local_addresses
from balancer.cli.running_daemon import RefusedError, RunningDaemon
from balancer.cli.socket_owners import listening_accounts
from balancer.client.http import Server
from balancer.clock import monotonic
from balancer.transport.api.connection_names import plain_ip
from balancer.transport.api.http_client import ExchangeError

_VALID_FOR: Final = 1.0  # seconds

type _Address = IPv4Address | IPv6Address


class _Version(msgspec.Struct):
    admin: str | None = None  # an etcd has none, and "" means that the member's balancer is still starting


class _Found(NamedTuple):
    token: str | None
    listeners: set[int]  # the accounts
    until: float


class LocalCredentials:
    """`cluster register` runs for months. Meanwhile the token can change, and another account can take the port."""

    def __init__(self) -> None:
        self._found: dict[str, _Found] = {}

    async def token_for(self, server: Server, timeout: float) -> str | None:
        """Return None if this account has no token for the server. Raises ExchangeError if it is too early to tell."""
        last = self._found.get(server.url)
        if last is not None and monotonic() < last.until:
            return last.token
        listeners = await asyncio.to_thread(_listeners_at, server.url)
        if last is not None and last.token is not None and last.listeners == listeners:
            token: str | None = last.token
            with suppress(TimeoutError):  # the member works on while its balancer is busy
                token = await asyncio.wait_for(_find(server, timeout), timeout / 2) or token
        else:
            token = await _find(server, timeout)
        self._found[server.url] = _Found(token, listeners, monotonic() + _VALID_FOR)
        return token


def _listeners_at(url: str) -> set[int]:
    member = urlsplit(url)
    addresses = local_addresses(member.hostname)
    return {account for address in addresses for account in listening_accounts(str(address), member.port or 0)}


async def _find(server: Server, timeout: float) -> str | None:
    member = urlsplit(server.url)
    addresses = await asyncio.to_thread(local_addresses, member.hostname)
    if not addresses or not (admin_url := await _admin_url_of(server, timeout)):
        return None
    held = await asyncio.to_thread(_ask_balancer, admin_url)
    if held is None or not held.port or held.port != member.port or not held.token.isprintable():
        return None
    return held.token if all(_is_ours_or_unused(address, held) for address in addresses) else None


async def _admin_url_of(server: Server, timeout: float) -> str | None:
    try:
        answer = await server.exchange("/version", b"", timeout=timeout, method="GET")
    except ExchangeError as error:
        error.sent = False  # the command itself was not
        raise
    try:
        url = msgspec.json.decode(answer.body, type=_Version).admin
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    if url == "":
        raise ExchangeError(f"the balancer of {server.url} is still starting", sent=False)
    return url


def _ask_balancer(admin_url: str) -> MemberCredential | None:
    try:
        if not is_local(admin_url):
            return None
        daemon = RunningDaemon(by_loopback(admin_url), local=LocalDaemons.of_this_account())
        return daemon.decoded(daemon.ask(member_credential.PATH), MemberCredential)
    except NoDaemonError, RefusedError, ValueError:  # the member's refusal then says what is needed
        return None


def _is_ours_or_unused(address: _Address, held: MemberCredential) -> bool:
    bound = plain_ip(held.host)
    is_ours = address == bound or (bound.is_unspecified and address.version == bound.version)
    return is_ours or not listening_accounts(str(address), held.port)
