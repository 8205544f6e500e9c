"""The codes of sticky sessions. A code names the client's backend by an HMAC that only the balancers can compute.

There is no table of sessions. So the codes work in all workers, and in all balancers with the same secret, and sessions
survive reloads, upgrades and restarts. All clients of a backend have the same code. Forged codes, and codes of backends
that are gone, are ignored.

A code signs a label (`config.session_labels`). The pools of a group accept each other's codes for shared servers.
"""

import hmac
from base64 import urlsafe_b64encode
from collections.abc import Sequence
from typing import Final

from balancer.balancing.backend import Address, BackendState
from balancer.balancing.pool import PoolState
from balancer.clock import wall
from balancer.config.model.sticky import secrets_in
from balancer.config.session_labels import Labelled, Labels, labels_of
from balancer.protocols.http1.message import RequestHead
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells, add
from balancer.telemetry.registry import Registry

CODE_BYTES: Final = 12  # a client cannot guess 96 bits
CODES_MAX: Final = 32  # of one request; an unknown code costs a lookup in each pool of the group


class SessionCodes:
    """The codes of one pool. A subclass carries them in a cookie, or in a header field."""

    __slots__ = (
        "_by_address",
        "_codes",
        "_found",
        "_head",
        "_homes",
        "_members",
        "_outdated",
        "_partners",
        "_pool",
        "_registry",
        "_results",
        "_secrets",
        "_signatures",
        "_state",
        "_valid_until",
        "group",
    )

    def __init__(self, pool: str, group: str, state: PoolState, secret: bytes, registry: Registry) -> None:
        """Each line of `secret` is a secret. The first line signs new codes. The other lines only verify codes."""
        self.group = group
        self._pool = pool
        self._state = state
        self._secrets = secrets_in(secret) or [b""]
        self._partners: list[SessionCodes] = []  # the pools of the group
        self._members: Sequence[BackendState] = ()
        self._valid_until = 0.0
        self._signatures: dict[str, list[bytes]] = {}  # of each label, for each secret
        self._codes: dict[BackendState, bytes] = {}
        self._homes: dict[bytes, BackendState] = {}
        self._by_address: dict[Address, BackendState] = {}
        self._outdated: set[bytes] = set()
        self._head: RequestHead | None = None
        self._found: list[tuple[bytes, BackendState]] = []
        self._registry = registry
        self._results: dict[BackendState, dict[str, Cells]] = {}

    def join(self, partners: list[SessionCodes], cookies: set[bytes]) -> None:
        """All pools of a group get the same two objects. Each adds the names of its cookies."""
        self._partners = partners
        self._head = None

    def _find_in(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        raise NotImplementedError

    def find(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        """Return each valid code in a request, and the backend that it names. There can be several codes: after the
        cookie's path or domain has changed, browsers send the old and the new cookie.
        """
        self._refresh()
        if head is not self._head:  # each request is asked about twice
            self._found = self._find_in(head)
            self._head = head
        return self._found

    def _with_homes(self, codes: list[bytes]) -> list[tuple[bytes, BackendState]]:
        found = []
        for code in codes if len(codes) <= CODES_MAX else codes[:CODES_MAX]:
            home = self._home_of(code)
            if home is not None:
                found.append((code, home))
        return found

    def _home_of(self, code: bytes) -> BackendState | None:
        home = self._homes.get(code)
        if home is not None or not code:
            return home
        issuer = self._issuer_of(code)
        return None if issuer is None else self._by_address.get(issuer._homes[code].address)

    def _issuer_of(self, code: bytes) -> SessionCodes | None:
        """O(pools of the group)."""
        if code in self._homes:
            return self
        for partner in self._partners:
            partner._refresh()
            if code in partner._homes:
                return partner
        return None

    def _is_current(self, code: bytes, backend: BackendState) -> bool:
        """Whether the code names `backend`, and needs no renewal."""
        issuer = self._issuer_of(code)
        return issuer is not None and code not in issuer._outdated and self._home_of(code) is backend

    def code_for(self, head: RequestHead, backend: BackendState) -> bytes:
        """Return the code in a request that names `backend`, or else its first valid code, or b""."""
        first = b""
        for code, home in self.find(head):
            if home is backend:
                return code
            first = first or code
        return first

    def _code_of(self, backend: BackendState) -> bytes:
        """A reload may have renamed the backend since its request began. The code of its former name stays valid."""
        return self._codes.get(backend) or self._sign(self._labelled(backend).label)[0]

    def _refresh(self) -> None:
        if self._members is not self._state.backends or (self._valid_until > 0 and wall() >= self._valid_until):
            self._learn()

    def _learn(self) -> None:
        """O(backends)."""
        self._members = self._state.backends
        self._head = None
        self._homes = {}
        self._outdated = set()
        known = self._signatures
        self._signatures = {}
        self._accept(self._state.absent, known)
        labels = self._accept(self._members, known)
        self._valid_until = labels.valid_until
        self._codes = {each: self._signatures[labels.signed[index]][0] for index, each in enumerate(self._members)}
        self._outdated.difference_update(self._codes.values())
        self._by_address = {each.address: each for each in [*self._state.absent, *self._members]}
        self._results = {backend: cells for backend, cells in self._results.items() if backend in self._codes}

    def _accept(self, backends: Sequence[BackendState], known: dict[str, list[bytes]]) -> Labels:
        labels = labels_of([self._labelled(each) for each in backends], wall())
        for label, index in labels.owners.items():
            codes = known.get(label) or self._sign(label)
            self._signatures[label] = codes
            for code in codes:
                self._homes[code] = backends[index]
            self._outdated.update(codes if label in labels.outdated else codes[1:])
        return labels

    def _labelled(self, backend: BackendState) -> Labelled:
        host, port, path = backend.address
        return Labelled(self._pool, backend.name, backend.host, (host, port, path), backend.session_past)

    def _sign(self, label: str) -> list[bytes]:
        digests = [hmac.digest(secret, label.encode("utf-8"), "sha256") for secret in self._secrets]
        return [urlsafe_b64encode(digest[:CODE_BYTES]) for digest in digests]

    def _count(self, backend: BackendState, result: str) -> None:
        results = self._results.get(backend)
        if results is None:
            results = self._results[backend] = {}
        cells = results.get(result)
        if cells is None:
            cells = self._registry.cells(metrics.SESSION_REQUESTS, backend.pool, backend.name, result)
            results[result] = cells
        add(cells, 0)


def share_sessions(pools: Sequence[SessionCodes | None]) -> None:
    """Form the groups of a configuration."""
    groups: dict[str, list[SessionCodes]] = {}
    for codes in pools:
        if codes is not None:
            groups.setdefault(codes.group, []).append(codes)
    for partners in groups.values():
        cookies: set[bytes] = set()
        for partner in partners:
            partner.join(partners, cookies)
