"""The cookies of sticky sessions. A cookie identifies the client's backend by a code (an HMAC) that only the balancers
can compute.

There is no table of sessions. So the cookies work in all workers, and in all balancers with the same secret, and
sessions survive reloads, upgrades and restarts. All clients of a backend have the same code. Forged codes, and codes of
backends that are gone, are ignored.

A client gets a cookie only if it has none, or if its session moves (`PoolState.takes_session`). Shared caches must not
store a response with such a cookie (RFC 9111 section 7.3). So we add no cookie to responses that are meant for shared
caches. If we add the cookie to a response, we mark the response as private.
"""

import hmac
import re
from base64 import urlsafe_b64encode
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config import model
from balancer.config.model.sticky import secrets_in
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead
from balancer.routing.edits import as_private, is_private
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells, add
from balancer.telemetry.registry import Registry

CODE_BYTES: Final = 12  # a client cannot guess 96 bits
_SAME_SITE: Final = {"lax": "; SameSite=Lax", "strict": "; SameSite=Strict", "none": "; SameSite=None", "off": ""}
_PUBLIC: Final = re.compile(rb"\r\ncache-control:[^\r]*\b(?:public|s-maxage|max-age=0*[1-9])", re.IGNORECASE)
_value: Final = re.compile(rb"[^;\r \t]*").match
_SETS_COOKIE: Final = re.compile(rb"\r\nset-cookie:", re.IGNORECASE)


def cookie_name(pool: str) -> str:
    """Return the default name of a pool's cookie.

    It differs per pool, because pools of one site need separate cookies.
    """
    return f"balancer-{sha256(pool.encode('utf-8')).hexdigest()[:6]}"


class SessionCookies:
    __slots__ = (
        "_application",
        "_attributes",
        "_codes",
        "_head",
        "_homes",
        "_members",
        "_name",
        "_pool",
        "_registry",
        "_results",
        "_secrets",
        "_sent",
        "_state",
    )

    def __init__(self, pool: str, settings: model.Sticky, state: PoolState, secret: bytes, registry: Registry) -> None:
        """Each line of `secret` is a secret. The first line signs new codes. The other lines only verify codes."""
        self._pool = pool.encode("utf-8")
        self._state = state
        self._secrets = secrets_in(secret) or [b""]
        name = (settings.cookie or cookie_name(pool)).encode("ascii")
        self._name = name + b"="
        age = "" if settings.max_age is None else f"; Max-Age={round(settings.max_age)}"
        domain = "" if settings.domain is None else f"; Domain={settings.domain}"
        same_site = _SAME_SITE[settings.same_site]
        self._attributes = f"; Path={settings.path}{domain}{age}; HttpOnly{same_site}".encode("ascii")
        self._application = None
        if settings.application_cookie is not None:
            self._application = _ApplicationCookie(settings.application_cookie.encode("ascii"))
        self._members: Sequence[BackendState] = ()
        self._codes: dict[BackendState, bytes] = {}
        self._homes: dict[bytes, BackendState] = {}
        self._head: RequestHead | None = None
        self._sent: list[bytes] = []
        self._registry = registry
        self._results: dict[tuple[BackendState, str], Cells] = {}

    # The request.

    def find(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        """Return each valid code in a request, and the backend that it names. There can be several codes: after the
        cookie's path or domain has changed, browsers send the old and the new cookie.
        """
        if self._members is not self._state.backends:
            self._learn()
        if head is not self._head:  # each request is asked about twice
            self._head = head
            self._sent = _values(head, self._name)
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

    # The response.

    def needs_change(self, sent: bytes, backend: BackendState) -> bool:
        """Whether the response of `backend` may have to set a cookie. `sent` is the client's valid code, or b""."""
        if self._members is not self._state.backends:
            self._learn()
        code = self._codes.get(backend)
        if code is None:  # a reload has removed the backend since the request began
            return False
        if not self._state.takes_session(backend, self._homes.get(sent)):
            return self._application is not None and not backend.backup  # it may begin a new session
        if sent:
            self._count(backend, "kept" if self._homes.get(sent) is backend else "moved")
        return self._application is not None or sent != code

    def _count(self, backend: BackendState, result: str) -> None:
        cells = self._results.get((backend, result))
        if cells is None:
            cells = self._registry.cells(metrics.SESSION_REQUESTS, backend.pool, backend.name, result)
            self._results[backend, result] = cells
        add(cells, 0)

    def edit(self, request: RequestHead, sent: bytes, backend: BackendState, *, secure: bool, status: int) -> Edit:
        """Return the function that sets the cookie in the field lines of a response with this `status`. Call this only
        after `needs_change` returned True. `secure` means that the client uses https.
        """
        code = self._codes[backend]
        usual = self._attributes + (b"; Secure" if secure else b"")
        is_substitute = not self._state.takes_session(backend, self._homes.get(sent))
        return partial(
            self._set_cookie, request, sent, backend, code=code, usual=usual, is_substitute=is_substitute, status=status
        )

    def _set_cookie(
        self,
        request: RequestHead,
        sent: bytes,
        backend: BackendState,
        lines: bytes,
        *,
        code: bytes,
        usual: bytes,
        is_substitute: bool,
        status: int,
    ) -> bytes:
        attributes = usual
        if self._application is not None:
            if is_substitute:
                # The client is about to lose its old session ID, and only this backend knows the new one.
                if not self._application.is_replaced(request, lines):
                    return lines
                self._count(backend, "moved")
            own = self._application.attributes(lines)
            if own is None and (sent == code or not self._application.is_in(request)):
                return lines
            attributes = own or usual
        # A 304 sets no cookie, because a cache adds the fields of a 304 to the response that it has stored (RFC
        # 9111 section 4.3.4). An error sets no cookie, because another backend may give this client a good
        # response.
        unfit = status == 304 or status >= 500 or (_PUBLIC.search(lines) and not is_private(lines))
        if unfit and not _SETS_COOKIE.search(lines):
            return lines
        return as_private(lines) + b"\r\nSet-Cookie: " + self._name + code + attributes


class _ApplicationCookie:
    """The cookie with which an application recognises its sessions."""

    __slots__ = ("_name", "_set")

    def __init__(self, name: bytes) -> None:
        self._name = name + b"="
        self._set = re.compile(rb"\r\nset-cookie:[ \t]*" + re.escape(name) + rb"=([^;\r]*)([^\r]*)", re.IGNORECASE)

    def attributes(self, lines: bytes) -> bytes | None:
        """If a response sets or deletes the cookie, return its attributes, such as `; Path=/`. Otherwise return None.

        Our cookie gets the same attributes. So browsers send and delete both cookies together.
        """
        found = self._set.findall(lines)
        if not found:
            return None
        # If there are several, browsers use the last one.
        attributes: bytes = found[-1][1].rstrip(b" \t;")
        return attributes if b"httponly" in attributes.lower() else attributes + b"; HttpOnly"

    def is_replaced(self, head: RequestHead, lines: bytes) -> bool:
        """Whether a response gives the cookie a value that the request did not have."""
        found = self._set.findall(lines)
        return bool(found) and found[-1][0].strip() not in _values(head, self._name)

    def is_in(self, head: RequestHead) -> bool:
        return bool(_values(head, self._name))


def _values(head: RequestHead, name: bytes) -> list[bytes]:
    """Return the values of a cookie. `name` is its name with the `=`."""
    values = []
    for field in head.field(b"cookie"):
        at = field.find(name)
        while at >= 0:
            if at == 0 or field[at - 1] in b" \t;:":
                values.append(_value(field, at + len(name))[0])  # type: ignore[index]  # the pattern always matches
            at = field.find(name, at + 1)
    return values
