"""Tokens, with which a user proves its name after it has logged in.

A token contains the user, the number that identifies the password, and the time of the log-in. The token is signed with
a key from the replicated state. So each member can check the token without an entry in the log, even after a restart.

As in etcd, a token lives for five minutes after its last use at a member. The token becomes invalid earlier if the
password changes, the user is deleted, or users are disabled.

- If a member has not seen a token before, it accepts the token only within five minutes after the log-in. A client that
  moves to another member later has to log in again. etcd has the same rule.
- Monotonic clocks measure this age. The date stands in only if the process that issued the token is unknown here.
- A member that lags behind may not know the user or the key yet. It has to catch up before it checks the token: see
  `is_ahead`.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from hashlib import sha256
from hmac import compare_digest
from hmac import digest as sign
from typing import Final

import msgspec

from balancer.clock import monotonic, wall
from balancer.cluster.peers.clocks import Moment, PeerClocks
from balancer.cluster.store.command import Caller
from balancer.cluster.store.users import User, Users

LIFETIME: Final = 300.0
"""Seconds for which a token is valid after its last use, as in etcd."""

SEEN_MAX: Final = 20_000
"""A member remembers the last use of at most this many tokens. If there are more, it forgets the least recently used
token.

This is enough: each token needs a log-in, and a member can check only about 10,000 passwords in five minutes.
"""

TOKEN_MAX: Final = 4096
"""The maximum length of a token. A token for the longest user name has about 1,400 characters."""


class _Proof(msgspec.Struct, frozen=True, array_like=True):
    """The content of a token. `index` is the applied index of the issuing member at the time of the log-in."""

    user: str
    login: int
    index: int
    issued: float
    moment: Moment = Moment()


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Proof).decode


class Tokens:
    """Issues and checks the tokens at one member. `now` is a monotonic clock, and `wall` is the wall clock."""

    def __init__(self, now: Callable[[], float] = monotonic, wall: Callable[[], float] = wall) -> None:
        self.clocks = PeerClocks()
        self._now = now
        self._wall = wall
        self._key = b""
        # The known tokens with the time of their last use, least recently used first.
        self._seen: dict[str, tuple[Caller, float]] = {}

    def issue(self, users: Users, user: User, index: int) -> str:
        """Return a new token for a user that has given the right password. `users` must have a key for tokens."""
        moment = Moment(self.clocks.own, self._now())
        text = _text(_encode(_Proof(user.name, user.login, index, self._wall(), moment)))
        token = f"{text}.{_signature(text, users.token_key)}"
        self._forget_others(users)
        self._use(token, Caller(user.name, None, user.login))
        return token

    def caller(self, token: str, users: Users) -> Caller | None:
        """Return the user to which a token belongs, or None if the token is not valid."""
        self._forget_others(users)
        seen = self._seen.get(token)
        if seen is not None:
            caller, used = seen
            valid = self._now() - used <= LIFETIME
        else:
            proof = _proof(token, self._key)
            if proof is None:
                return None
            caller = Caller(proof.user, None, proof.login)
            age = self.clocks.age_of(proof.moment, self._now())
            valid = abs(self._wall() - proof.issued if age is None else age) <= LIFETIME
        if not valid or not users.is_logged_in(caller.user, caller.login):
            self._seen.pop(token, None)
            return None
        self._use(token, caller)
        return caller

    def _use(self, token: str, caller: Caller) -> None:
        self._seen.pop(token, None)
        if len(self._seen) >= SEEN_MAX:
            del self._seen[next(iter(self._seen))]
        self._seen[token] = (caller, self._now())

    def _forget_others(self, users: Users) -> None:
        """Forget all tokens that were not signed with the present key."""
        if self._key != users.token_key:
            self._key = users.token_key
            self._seen.clear()


def is_ahead(token: str, index: int) -> bool:
    """Whether the token was issued at a later log index than `index`.

    The signature is not checked, because the signing key may be in an entry that this member lacks.
    """
    proof = _read(token)
    return proof is not None and proof.index > index


def _proof(token: str, key: bytes) -> _Proof | None:
    """Return the content of a token that was signed with this key."""
    text, _, signature = token.partition(".")
    if not key or not token.isascii() or not compare_digest(_signature(text, key), signature):
        return None
    return _read(token)


def _signature(text: str, key: bytes) -> str:
    return _text(sign(key, text.encode(), sha256))


def _read(token: str) -> _Proof | None:
    if len(token) > TOKEN_MAX:
        return None
    try:
        text = token.partition(".")[0]
        return _decode(urlsafe_b64decode(text + "=" * (-len(text) % 4)))
    except ValueError, msgspec.MsgspecError:
        return None


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
