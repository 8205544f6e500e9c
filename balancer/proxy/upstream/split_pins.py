"""Finds the pool of a `split` that has a visitor's sticky session.

A visitor can hold valid cookies of several pools: from before a pool lost its share, or from another route. So a
further cookie, the *pin*, names the pool that has last served the session. It only chooses among valid sessions, and
therefore needs no signature.
"""

from collections.abc import Sequence

from balancer.config import model
from balancer.config.model.sticky import cookie_name
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.session_cookies import cookie_values


class SplitPins:
    """The pin of one split. Splits between the same pools share it."""

    __slots__ = ("_name", "_values")

    def __init__(self, action: model.SharesAction) -> None:
        # The cache ignores cookies with such a name.
        self._name = cookie_name("\n".join(["split", *sorted(action.weights)])).encode() + b"="
        self._values = {pool: cookie_name(pool).rpartition("-")[2].encode() for pool in action.weights}

    def narrow(self, head: RequestHead, with_session: Sequence[str]) -> Sequence[str]:
        """Return the pinned pool if it is one of `with_session`, or else all of these."""
        if len(with_session) < 2:
            return with_session
        pins = cookie_values(head, self._name)
        return [pool for pool in with_session if self._values[pool] in pins] or with_session

    def missing(self, head: RequestHead, pool: str) -> bytes:
        """Return the pin for `pool` as `NAME=VALUE`, or b"" if the request has it or the split has no choice."""
        value = self._values.get(pool)
        if value is None or len(self._values) < 2 or value in cookie_values(head, self._name):
            return b""
        return self._name + value
