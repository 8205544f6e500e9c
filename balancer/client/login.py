"""Log-ins to a cluster with users: the embedded cluster, or an etcd. Each call carries a token, which expires.

Invariant: if the token of a call is refused, the call is not applied. So it can be repeated with a new token. After a
password was refused, the client waits REFUSED_FOR seconds before it sends the same password again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec

from balancer.client.errors import RefusedError
from balancer.client.json import decoded, encoded
from balancer.client.loop_local import LoopLocal
from balancer.cluster.store.errors import Code
from balancer.cluster.store.refusals import INVALID_TOKEN, LOGIN_FAILED, USER_EMPTY, USERS_NOT_ENABLED

REFUSED_FOR = 30.0
"""Seconds for which a refused password is not sent again.

Background tasks retry all the time, and each check of a password costs the server much CPU time.
"""

PATH = "/v3/auth/authenticate"

WITHOUT_USER = f"{USER_EMPTY.message}: the cluster has users; give a user and its password"
_OLD_TOKENS = frozenset(
    {
        USER_EMPTY.message,
        INVALID_TOKEN.message,
        "etcdserver: revision of auth store is old",
        "auth: revision in header is old",  # etcd up to 3.4.21 and 3.5.5
    }
)

type Ask = Callable[[str, bytes], Awaitable[bytes]]
"""A function that sends a request without a token. Raises RefusedError and NotReachedError."""


class _Token(msgspec.Struct, frozen=True):
    token: str = ""


class _Refused(NamedTuple):
    password: str
    until: float
    code: Code
    message: str


class Login:
    """Logs in a user and keeps its token. `password` is called at each log-in. `clock` is monotonic."""

    def __init__(self, user: str, password: Callable[[], str], clock: Callable[[], float]) -> None:
        self.user = user
        self._password = password
        self._clock = clock
        self._busy = LoopLocal(asyncio.Lock)
        self._refused: _Refused | None = None
        # True after the first log-in; from then on, an empty `_token` means that the cluster has no users
        self._known = False
        self._token = ""

    async def token(self, ask: Ask, old: str | None = None) -> str:
        """Return a token other than `old`, or "" if the cluster has no users."""
        async with self._busy.get():  # calls that need a token at the same time share one log-in
            if not self._known or self._token == old:
                self._token = await self._log_in(ask)
                self._known = True
            return self._token

    async def _log_in(self, ask: Ask) -> str:
        password = self._password()
        refused = self._refused
        if refused is not None and refused.password == password and self._clock() < refused.until:
            raise RefusedError(refused.code, refused.message)
        try:
            answer = await ask(PATH, encoded({"name": self.user, "password": password}))
        except RefusedError as error:
            if error.message == USERS_NOT_ENABLED.message:
                return ""
            message = f"{error.message} (user {self.user})"
            if error.message == LOGIN_FAILED.message:
                self._refused = _Refused(password, self._clock() + REFUSED_FOR, error.code, message)
            raise RefusedError(error.code, message) from None
        self._refused = None
        return decoded(answer, _Token).token


def is_old(error: RefusedError) -> bool:
    """Whether the call was refused because its token was missing or too old. Such a call was not applied."""
    return error.message in _OLD_TOKENS


def without_user(error: RefusedError) -> RefusedError:
    """Return `error`, with a hint if the call was refused because it had no token."""
    if error.message != USER_EMPTY.message:
        return error
    return RefusedError(Code.UNAUTHENTICATED, WITHOUT_USER)
