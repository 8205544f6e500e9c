"""Removes forged identity headers and our cookies, and writes the headers of `jwt` and `oidc`. It refuses nothing.

Open routes have this gate too, because a backend cannot tell by which route a request came. It is the last gate, so its
change is applied first, and `forward_auth` and `headers` can still set these headers. A request that
needs no change gets none.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from balancer.config.model.tokens import COOKIE_MARK
from balancer.protocols.http1.field_lines import Names, has_field, in_any_spelling, without_fields
from balancer.protocols.http1.forwarding import RequestEdit
from balancer.proxy.exchange.exchange import Exchange
from balancer.routing.edits import RouteEdits

if TYPE_CHECKING:
    from balancer.proxy.logins.identities import Identity

_COOKIE: Final = b"\r\ncookie:"


class IdentityGate:
    def __init__(self, headers: frozenset[str], cookies: Collection[bytes]) -> None:
        """The names of our cookies begin with one of `cookies`, after the prefix for browsers."""
        self.checks_login = True
        self._forged: Names = in_any_spelling(headers)
        self._cookies = tuple([prefix + name for name in cookies for prefix in (b"", b"__Host-", b"__Secure-")])

    def check(self, exchange: Exchange) -> None:
        if exchange.upload is not None:
            exchange.upload.drop_trailers(self._forged)
        identity, raw = exchange.admission.identity, exchange.head.raw
        if identity is not None or has_field(raw, self._forged) or (self._cookies and COOKIE_MARK in raw):
            exchange.change_fields(_Change(self, identity).extend)

    def edit(self, lines: bytes, ours: bytes, identity: Identity | None) -> tuple[bytes, bytes]:
        lines = without_fields(self._without_cookies(lines), self._forged)
        return lines if identity is None else lines + identity.lines, without_fields(ours, self._forged)

    def _without_cookies(self, lines: bytes) -> bytes:
        """Only the lines with the mark are split. Each line begins with CRLF."""
        if not self._cookies or COOKIE_MARK not in lines:
            return lines
        pieces, done = [], 0
        at = lines.find(COOKIE_MARK)
        while at >= 0:
            start, end = lines.rfind(b"\r", 0, at), lines.find(b"\r", at)
            value, end = start + len(_COOKIE), len(lines) if end < 0 else end
            if lines[start:value].lower() == _COOKIE:
                others = [pair for pair in lines[value:end].split(b";") if not self._is_ours(pair)]
                pieces.append(lines[done:value] + b";".join(others) if others else lines[done:start])
                done = end
            at = lines.find(COOKIE_MARK, end)
        return b"".join(pieces) + lines[done:] if done else lines

    def _is_ours(self, pair: bytes) -> bool:
        return COOKIE_MARK in pair and pair.lstrip().startswith(self._cookies)


class _Change:
    """The change for one request."""

    def __init__(self, gate: IdentityGate, identity: Identity | None) -> None:
        self._gate = gate
        self._identity = identity
        self._next: RequestEdit | None = None

    def extend(self, edits: RouteEdits) -> RouteEdits:
        self._next = edits.edit_request
        return RouteEdits(self._edit, edits.edit_response, edits.edit_error)

    def _edit(self, lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
        lines, ours = self._gate.edit(lines, ours, self._identity)
        return (lines, ours) if self._next is None else self._next(lines, ours)
