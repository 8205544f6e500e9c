"""The codes of sticky sessions. A code names the client's backend by an HMAC that only the balancers can compute.

There is no table of sessions. So the codes work in all workers, and in all balancers with the same secret, and sessions
survive reloads, upgrades and restarts. All clients of a backend have the same code. Forged codes, and codes of backends
that are gone, are ignored.
"""

import hmac
from base64 import urlsafe_b64encode
from collections.abc import Sequence
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config.model.sticky import secrets_in
from balancer.protocols.http1.message import RequestHead
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells, add
from balancer.telemetry.registry import Registry

CODE_BYTES: Final = 12  # a client cannot guess 96 bits
CODE_LENGTH: Final = 16  # in base64


class SessionCodes:
    """The codes of one pool. A subclass carries them in a cookie, or in a header field."""

    __slots__ = (
        "_codes",
        "_head",
        "_homes",
        "_members",
        "_pool",
        "_registry",
        "_results",
        "_secrets",
        "_sent",
        "_state",
    )

    def __init__(self, pool: str, state: PoolState, secret: bytes, registry: Registry) -> None:
        """Each line of `secret` is a secret. The first line signs new codes. The other lines only verify codes."""
        self._pool = pool.encode("utf-8")
        self._state = state
        self._secrets = secrets_in(secret) or [b""]
        self._members: Sequence[BackendState] = ()
        self._codes: dict[BackendState, bytes] = {}
        self._homes: dict[bytes, BackendState] = {}
        self._head: RequestHead | None = None
        self._sent: list[bytes] = []
        self._registry = registry
        self._results: dict[tuple[BackendState, str], Cells] = {}

    def _codes_in(self, head: RequestHead) -> list[bytes]:
        raise NotImplementedError

    def find(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        """Return each valid code in a request, and the backend that it names. There can be several codes: after the
        cookie's path or domain has changed, browsers send the old and the new cookie.
        """
        if self._members is not self._state.backends:
            self._learn()
        if head is not self._head:  # each request is asked about twice
            self._head = head
            self._sent = self._codes_in(head)
        return [(code, self._homes[code]) for code in self._sent if code in self._homes]

    def code_for(self, head: RequestHead, backend: BackendState) -> bytes:
        """Return the code in a request that names `backend`, or else its first valid code, or b""."""
        first = b""
        for code, home in self.find(head):
            if home is backend:
                return code
            first = first or code
        return first

    def _learn(self) -> None:
        """O(backends)."""
        members = self._members = self._state.backends
        codes = self._codes
        self._codes = {backend: codes.get(backend) or self._code(backend, self._secrets[0]) for backend in members}
        self._homes = {self._code(each, secret): each for secret in self._secrets for each in self._state.absent}
        for secret in reversed(self._secrets[1:]):
            self._homes.update({self._code(backend, secret): backend for backend in members})
        self._homes.update((code, backend) for backend, code in self._codes.items())
        self._results = {key: cells for key, cells in self._results.items() if key[0] in self._codes}

    def _code(self, backend: BackendState, secret: bytes) -> bytes:
        signed = hmac.digest(secret, self._pool + b"\0" + backend.identity, "sha256")
        return urlsafe_b64encode(signed[:CODE_BYTES])

    def _count(self, backend: BackendState, result: str) -> None:
        cells = self._results.get((backend, result))
        if cells is None:
            cells = self._registry.cells(metrics.SESSION_REQUESTS, backend.pool, backend.name, result)
            self._results[backend, result] = cells
        add(cells, 0)
