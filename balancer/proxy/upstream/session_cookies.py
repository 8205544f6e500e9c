"""The cookies of sticky sessions. A cookie has the code of the client's backend (`session_codes`).

A client gets a cookie only if it has none, or if its session moves (`sessions.takes_session`). Shared caches must not
store a response with such a cookie (RFC 9111 section 7.3). So we add no cookie to responses that are meant for shared
caches. If we add the cookie to a response, we mark the response as private.
"""

import re
from functools import partial
from hashlib import sha256
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.sessions import takes_session
from balancer.config import model
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.session_codes import SessionCodes
from balancer.routing.edits import as_private, is_private
from balancer.telemetry.registry import Registry

_SAME_SITE: Final = {"lax": "; SameSite=Lax", "strict": "; SameSite=Strict", "none": "; SameSite=None", "off": ""}
_PUBLIC: Final = re.compile(rb"\r\ncache-control:[^\r]*\b(?:public|s-maxage|max-age=0*[1-9])", re.IGNORECASE)
_SETS_COOKIE: Final = re.compile(rb"\r\nset-cookie:", re.IGNORECASE)
_COOKIE_SET: Final = re.compile(rb"\r\nset-cookie:[ \t]*([^=;\r]+=)([^;\r]*)", re.IGNORECASE)


def cookie_name(pool: str) -> str:
    """Return the default name of a pool's cookie.

    It differs per pool, because pools of one site need separate cookies.
    """
    return f"balancer-{sha256(pool.encode('utf-8')).hexdigest()[:6]}"


def _attributes_of(settings: model.Sticky, *, secure: bool) -> bytes:
    same_site: str = settings.same_site
    if same_site == "auto":
        # The cookie grants nothing, and a request without it moves the session. Browsers accept None only with Secure.
        same_site = "none" if secure else "lax"
    age = "" if settings.max_age is None else f"; Max-Age={round(settings.max_age)}"
    domain = "" if settings.domain is None else f"; Domain={settings.domain}"
    only_https = "; Secure" if secure or same_site == "none" else ""
    return f"; Path={settings.path}{domain}{age}; HttpOnly{_SAME_SITE[same_site]}{only_https}".encode("ascii")


class SessionCookies(SessionCodes):
    __slots__ = ("_application", "_attributes", "_name", "_secure_attributes")

    def __init__(self, pool: str, settings: model.Sticky, state: PoolState, secret: bytes, registry: Registry) -> None:
        super().__init__(pool, state, secret, registry)
        name = (settings.cookie or cookie_name(pool)).encode("ascii")
        self._name = name + b"="
        self._attributes = _attributes_of(settings, secure=False)
        self._secure_attributes = _attributes_of(settings, secure=True)
        self._application = None
        if settings.application_cookie is not None:
            self._application = _ApplicationCookie(settings.application_cookie.encode("ascii"))

    def _codes_in(self, head: RequestHead) -> list[bytes]:
        return cookie_values(head, self._name)

    def needs_change(self, sent: bytes, backend: BackendState) -> bool:
        """Whether the response of `backend` may have to set a cookie. `sent` is the client's valid code, or b""."""
        if self._members is not self._state.backends:
            self._learn()
        code = self._codes.get(backend)
        if code is None:  # a reload has removed the backend since the request began
            return False
        if not takes_session(self._state, backend, self._homes.get(sent)):
            return bool(sent)  # the response may replace the session
        if sent:
            self._count(backend, "kept" if self._homes.get(sent) is backend else "moved")
        return self._application is not None or sent != code

    def edit(self, request: RequestHead, sent: bytes, backend: BackendState, *, secure: bool, status: int) -> Edit:
        """Return the function that sets the cookie in the field lines of a response with this `status`. Call this only
        after `needs_change` returned True. `secure` means that the client uses https.
        """
        code = self._codes[backend]
        usual = self._secure_attributes if secure else self._attributes
        set_cookie = partial(self._set_cookie, request, sent, code=code, usual=usual, status=status)
        if takes_session(self._state, backend, self._homes.get(sent)):
            return set_cookie
        return partial(self._follow_new_session, request, backend, set_cookie)

    def _follow_new_session(self, request: RequestHead, backend: BackendState, set_cookie: Edit, lines: bytes) -> bytes:
        """The file has asked for a retry or copy at `backend`. If that overwrites the session ID, the login is lost,
        and only this backend knows the new session.
        """
        replaced = _replaced_cookies(request, lines)
        if self._application is not None:
            replaced &= {self._application.name}
        if not replaced:
            return lines
        self._count(backend, "moved")
        return set_cookie(lines)

    def _set_cookie(
        self, request: RequestHead, sent: bytes, lines: bytes, *, code: bytes, usual: bytes, status: int
    ) -> bytes:
        cookies = [usual]
        if self._application is not None:
            own = self._application.attributes(lines)
            if not own and (sent == code or not self._application.is_in(request)):
                return lines
            cookies = own or cookies
        # A 304 sets no cookie, because a cache adds the fields of a 304 to the response that it has stored (RFC
        # 9111 section 4.3.4). An error sets no cookie, because another backend may give this client a good
        # response.
        unfit = status == 304 or status >= 500 or is_for_shared_caches(lines)
        if unfit and not _SETS_COOKIE.search(lines):
            return lines
        lines = as_private(lines)
        for attributes in cookies:
            lines += b"\r\nSet-Cookie: " + self._name + code + attributes
        return lines


class _ApplicationCookie:
    """The cookie with which an application recognises its sessions."""

    __slots__ = ("_set", "name")

    def __init__(self, name: bytes) -> None:
        self.name = name + b"="
        self._set = re.compile(rb"\r\nset-cookie:[ \t]*" + re.escape(name) + rb"=([^;\r]*)([^\r]*)", re.IGNORECASE)

    def attributes(self, lines: bytes) -> list[bytes]:
        """Return the attributes, such as `; Path=/`, of each line that sets or deletes the cookie.

        Our cookie gets the same attributes. So browsers send and delete both cookies together. All lines count,
        because browsers keep one cookie for each path and domain.
        """
        found = [attributes.rstrip(b" \t;") for _, attributes in self._set.findall(lines)]
        return [each if b"httponly" in each.lower() else each + b"; HttpOnly" for each in found]

    def is_in(self, head: RequestHead) -> bool:
        return bool(cookie_values(head, self.name))


def _replaced_cookies(request: RequestHead, lines: bytes) -> set[bytes]:
    """Return the names, with their `=`, of the request's cookies to which a response gives another value."""
    replaced = set()
    for name, value in dict(_COOKIE_SET.findall(lines)).items():
        sent = cookie_values(request, name)
        if sent and value.strip() not in sent:
            replaced.add(name)
    return replaced


def is_for_shared_caches(lines: bytes) -> bool:
    return _PUBLIC.search(lines) is not None and not is_private(lines)


def cookie_values(head: RequestHead, name: bytes) -> list[bytes]:
    """Return the values of a cookie. `name` is its name with the `=`."""
    values = []
    for field in head.field(b"cookie"):
        start = field.find(name)
        while start >= 0:
            end = start + len(name)
            if start == 0 or field[start - 1] in b" \t;:":
                start = end
                while end < len(field) and not _ends_value(field[end]):
                    end += 1
                values.append(field[start:end])
            start = field.find(name, end) if end < len(field) else -1
    return values


def _ends_value(byte: int) -> bool:
    return byte == ord(";") or byte == ord(" ") or byte == ord("\t")
