"""Decides which backend of a pool belongs to a request. Only pools with `sticky` or the strategy `consistent_hash` have
an `Affinity`, so other pools have no extra cost.

- With `sticky: cookie`, the cookie names the backend (`session_cookies`).
- With `sticky.header`, a header field does (`session_header`).
- With `sticky: address`, the strategy finds the backend by the client's address.
- The strategy `consistent_hash` gets the text of `hash_by` as its key.
"""

from collections.abc import Callable
from typing import Final

from balancer.balancing.pool import PoolState
from balancer.balancing.strategies.consistent_hash import TunnelKey
from balancer.config import model
from balancer.config.model.value_names import is_known
from balancer.errors import ProtocolError
from balancer.proxy.upstream.session_codes import SessionCodes
from balancer.proxy.upstream.session_cookies import SessionCookies
from balancer.proxy.upstream.session_header import SessionHeader
from balancer.routing.values import Getter, RequestValues, Text, bare_path, getter, identity_of_client, unescaped
from balancer.telemetry.registry import Registry

_CLIENT: Final = "{client}"


class Affinity:
    """The rule by which one pool finds the backend that belongs to a request. `secret` signs the codes."""

    __slots__ = ("_text", "codes", "secret")

    def __init__(self, pool: model.Pool, state: PoolState, secret: bytes, registry: Registry) -> None:
        self.secret = secret
        self.codes = codes_of(pool, state, secret, registry)
        by_address = pool.sticky is not None and pool.sticky.by == "address"
        text = _CLIENT if by_address else pool.hash_by if pool.strategy == "consistent_hash" else ""
        self._text = Text(text, unescaped, known=is_known, getter_of=key_getter) if text else None

    @property
    def has_keys(self) -> bool:
        return self._text is not None

    def key(self, values: Callable[[], RequestValues], *, is_tunnel: bool) -> bytes | None:
        """Return the key for the strategy. None means that the strategy needs no key, or that the request has none."""
        if self._text is None:
            return None
        try:
            key = self._text.fill(values())
        # The path is invalid. Routing did not notice this, because no route checks the path. Let the backend decide how
        # to answer.
        except ProtocolError:
            return None
        if not key:
            return None
        return TunnelKey(key) if is_tunnel else key


def affinity_of(pool: model.Pool, state: PoolState, secret: bytes, registry: Registry) -> Affinity | None:
    """Return the rule of a pool, or None if any backend may serve any request."""
    if pool.sticky is None and pool.strategy != "consistent_hash":
        return None
    return Affinity(pool, state, secret, registry)


def codes_of(pool: model.Pool, state: PoolState, secret: bytes, registry: Registry) -> SessionCodes | None:
    sticky = pool.sticky
    if sticky is None or not sticky.has_codes:
        return None
    if sticky.header is not None:
        return SessionHeader(pool.name, sticky, state, secret, registry)
    return SessionCookies(pool.name, sticky, state, secret, registry, rollout=pool.rollout)


def client_key(values: Callable[[], RequestValues]) -> bytes:
    return identity_of_client(values())


def key_getter(name: str) -> Getter:
    """Return the function that computes the value `name` of a request.

    The value must be the same for all requests of one client, or for all requests for one page. A client may change the
    second half of its IPv6 address, so only the first half counts. Parameters such as `;jsessionid=1` are removed from
    a path.
    """
    if name == "client":
        return identity_of_client
    if name == "path":
        return bare_path
    return getter(name)
