"""The gate that refuses clients that have not logged in with a password (basic authentication, RFC 7617)."""

import asyncio
import binascii
import functools
from typing import TYPE_CHECKING, NamedTuple

from balancer.config import model
from balancer.config.schema.password_lines import KINDS, kind_of, read_lines
from balancer.errors import LOGIN_REQUIRED, LOGINS_BUSY

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping

    from balancer.protocols.http1.message import RequestHead
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.gates.password_checks import Check

# The number of user lists that are kept in memory. Routes usually share one list. 10,000 users take 3 MB.
LISTS_REMEMBERED = 16
# Longer passwords are treated as wrong: libcrypt refuses them, and htpasswd accepts only 255 bytes. They would also
# take longer to check.
PASSWORD_BYTES = 512


class Users(NamedTuple):
    """The names and hashes of the users who may log in. `decoy` is a hash that matches no password. Checking it takes
    as long as checking the hash of the first user.
    """

    hashes: Mapping[bytes, bytes]
    decoy: bytes


def users_of(login: model.BasicAuth, files: Mapping[str, bytes]) -> Users:
    """Return all users with a password. If a name is in the configuration and in the file, the line in the file wins. A
    new list of 10,000 users takes about 50 ms, so call this in a thread first.
    """
    return _users("\n".join(login.users).encode("utf-8"), b"" if login.file is None else files[login.file])


@functools.lru_cache(maxsize=LISTS_REMEMBERED)
def _users(lines: bytes, content: bytes) -> Users:
    hashes = {**read_lines(lines).users, **read_lines(content).users}
    slow = next((stored for stored in hashes.values() if KINDS[kind_of(stored)].is_slow), b"")
    last = b"/" if slow.endswith(b".") else b"."
    return Users(hashes, slow[:-1] + last if slow else b"{SHA}" + b"A" * 27 + b"=")


class PasswordGate:
    """Asks the clients of one route for a password."""

    __slots__ = ("_ask", "_decoy", "_users", "checks_login")

    def __init__(self, users: Users, realm: str) -> None:
        self.checks_login = True
        self._users = users.hashes
        self._decoy = users.decoy
        self._ask = challenge(realm)

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None:
        """Return None if the client sent the name and the password of a user."""
        name, password = credentials_of(exchange.head)
        if not name:
            return self._refusal(exchange)
        # For an unknown name, we check a hash that matches no password. This takes as long as for a known name, so
        # clients cannot find out which names exist.
        stored = self._users.get(name, self._decoy)
        checks = exchange.server.passwords
        right = checks.known(name, password, stored)
        if right is not None:
            return self._decide(exchange, name, right=right)
        check = checks.begin(name, password, stored, exchange.client_address())
        return exchange.refusal(LOGINS_BUSY) if check is None else self._wait(exchange, name, check)

    def skip(self, exchange: Exchange) -> None:
        """Called when the client needs no login. In this case, `{user}` is empty."""

    async def _wait(self, exchange: Exchange, name: bytes, check: Check) -> LocalReply | None:
        return self._decide(exchange, name, right=await asyncio.shield(check))

    def _decide(self, exchange: Exchange, name: bytes, *, right: bool) -> LocalReply | None:
        if not right or name not in self._users:
            return self._refusal(exchange)
        exchange.log_in(name)
        return None

    def _refusal(self, exchange: Exchange) -> LocalReply:
        return exchange.refusal(LOGIN_REQUIRED, self._ask)


def challenge(realm: str) -> bytes:
    quoted = realm.replace("\\", "\\\\").replace('"', '\\"').encode("utf-8")
    return b'WWW-Authenticate: Basic realm="%b", charset="UTF-8"\r\n' % quoted


def credentials_of(head: RequestHead) -> tuple[bytes, bytes]:
    """Return the name and the password that a client sent. Both are b"" if there are none, or if the password is too
    long. If there are two Authorization fields, both are ignored, because we and the backend might read different ones.
    """
    fields = head.field(b"authorization")
    if len(fields) != 1:
        return b"", b""
    scheme, _, encoded = fields[0].partition(b" ")
    if scheme.lower() != b"basic":
        return b"", b""
    try:
        name, _, password = binascii.a2b_base64(encoded.strip(b" "), strict_mode=True).partition(b":")
    except binascii.Error:
        return b"", b""
    return (name, password) if len(password) <= PASSWORD_BYTES else (b"", b"")
