"""The cookies of sticky sessions. A cookie has the code of the client's backend (`session_codes`).

A client gets a cookie only if it has none, or if its session moves (`sessions.takes_session`). Shared caches must not
store a response with such a cookie (RFC 9111 section 7.3). So we add no cookie to responses that are meant for shared
caches. If we add the cookie to a response, we mark the response as private.

A client without a valid cookie of the pool may have a *related* one: with a former name, or of another pool of the
group. Its code is passed around with the name in front, as `NAME=CODE`.
"""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.sessions import takes_session
from balancer.config import model
from balancer.config.model.pools import Rollout
from balancer.config.model.sticky import CODE_LENGTH, cookie_name
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.session_codes import CODES_MAX, SessionCodes
from balancer.routing.edits import as_private, is_private
from balancer.telemetry.registry import Registry

if TYPE_CHECKING:
    from mypy_extensions import i64  # compiled, a machine integer without checks for overflow

_SEMICOLON: Final = 0x3B
_SPACE: Final = 0x20
_TAB: Final = 0x09
_SAME_SITE: Final = {"lax": "; SameSite=Lax", "strict": "; SameSite=Strict", "none": "; SameSite=None", "off": ""}
_PUBLIC: Final = re.compile(rb"\r\ncache-control:[^\r]*\b(?:public|s-maxage|max-age=0*[1-9])", re.IGNORECASE)
_SETS_COOKIE: Final = re.compile(rb"\r\nset-cookie:", re.IGNORECASE)
_WITH_CODE: Final = re.compile(rb"(?<![^ \t;])[^ \t;=]++=[\w-]{%d}(?![^ \t;])" % CODE_LENGTH)
_COOKIE_SET: Final = re.compile(rb"\r\nset-cookie:[ \t]*([^=;\r]+=)([^;\r]*)", re.IGNORECASE)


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
    __slots__ = (
        "_application",
        "_attributes",
        "_default_name",
        "_deployed",
        "_name",
        "_related",
        "_scope",
        "_secure_attributes",
    )

    def __init__(
        self,
        pool: str,
        settings: model.Sticky,
        state: PoolState,
        secret: bytes,
        registry: Registry,
        *,
        rollout: Rollout | None = None,
    ) -> None:
        super().__init__(pool, settings.group_of(pool), state, secret, registry)
        self._name = f"{settings.cookie_of(pool)}=".encode("ascii")
        self._default_name = f"{cookie_name(pool)}=".encode("ascii")
        self._related: set[bytes] = set()  # the names of the group's cookies, with this pool's
        self._deployed: frozenset[str] = frozenset() if rollout is None else frozenset(rollout.new)
        self._scope = f"{settings.domain} {settings.path}"
        self._attributes = _attributes_of(settings, secure=False)
        self._secure_attributes = _attributes_of(settings, secure=True)
        self._application = None
        if settings.application_cookie is not None:
            self._application = _ApplicationCookie(settings.application_cookie.encode("ascii"))

    def join(self, partners: list[SessionCodes], cookies: set[bytes]) -> None:
        super().join(partners, cookies)
        cookies.update([self._name, self._default_name])
        for backend in self._state.backends:
            cookies.update([f"{name}=".encode() for name in backend.session_past.cookies])
        self._related = cookies

    def _find_in(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        return self._with_homes(cookie_values(head, self._name)) or self._related_in(head)

    def _related_in(self, head: RequestHead) -> list[tuple[bytes, BackendState]]:
        """The newest comes first. Browsers send it last."""
        found: list[tuple[bytes, BackendState]] = []
        if len(self._related) < 2:
            return found
        candidates: list[bytes] = _WITH_CODE.findall(b";".join(head.field(b"cookie")))
        related = [cookie for cookie in candidates if cookie[:-CODE_LENGTH] in self._related]
        for cookie in related[:CODES_MAX]:
            home = self._home_of(_code_in(cookie))
            if home is not None:
                found.insert(0, (cookie, home))
        return found

    def _name_for(self, request: RequestHead) -> bytes:
        """Leave the cookie to a pool that has set it for another application, or for a release that this one lacks."""
        if len(self._partners) > 1:
            for code in cookie_values(request, self._name)[:CODES_MAX]:
                issuer = self._issuer_of(code)
                if not isinstance(issuer, SessionCookies) or issuer is self or issuer._scope != self._scope:
                    continue
                is_other_release = issuer._homes[code].name in issuer._deployed and self._home_of(code) is None
                if is_other_release or not self._shares_server_with(issuer):
                    return self._default_name
        return self._name

    def _shares_server_with(self, other: SessionCodes) -> bool:
        """Backups do not count, because different applications often have one page for outages."""
        return any(not each.backup and each.address in other._by_address for each in self._state.backends)

    def needs_change(self, sent: bytes, backend: BackendState) -> bool:
        """Whether the response of `backend` may have to set a cookie. `sent` is the client's valid code, or b""."""
        self._refresh()
        code = self._codes.get(backend)
        if code is None:  # a reload has renamed or removed the backend since the request began
            return self._begins_at_renamed(sent, backend)
        if sent == code:
            self._count(backend, "kept")
            return self._application is not None
        home = self._home_of(_code_in(sent))
        if not takes_session(self._state, backend, home):
            return bool(sent)  # the response may replace the session
        if sent:
            self._count(backend, "kept" if home is backend else "moved")
        return self._application is not None or home is not backend or not self._is_current(sent, backend)

    def _begins_at_renamed(self, sent: bytes, backend: BackendState) -> bool:
        renamed = self._by_address.get(backend.address)
        home = self._home_of(_code_in(sent))
        return renamed is not None and renamed is not home and takes_session(self._state, renamed, home)

    def edit(self, request: RequestHead, sent: bytes, backend: BackendState, *, secure: bool, status: int) -> Edit:
        """Return the function that sets the cookie in the field lines of a response with this `status`. Call this only
        after `needs_change` returned True. `secure` means that the client uses https.
        """
        home = self._home_of(_code_in(sent))
        name = self._name_for(request)
        # Under a new name, the cookie gets the new code too.
        own = sent if name == self._name else sent.removeprefix(name)
        is_current = home is backend and self._is_current(own, backend)
        code = own if is_current else self._code_of(backend)
        names = [name]
        if home is not None and home is not backend:  # a cookie that stays behind could lead back to the old home
            moving = self._related_in(request)
            names += [
                cookie[:-CODE_LENGTH] for cookie, other in moving if other is home and not cookie.startswith(name)
            ]
        cookies = [each + code for each in names]
        usual = self._secure_attributes if secure else self._attributes
        set_cookie = partial(self._set_cookies, request, cookies, is_current=is_current, usual=usual, status=status)
        if takes_session(self._state, backend, home):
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

    def _set_cookies(
        self, request: RequestHead, cookies: list[bytes], lines: bytes, *, is_current: bool, usual: bytes, status: int
    ) -> bytes:
        application = self._application
        own = [] if application is None else application.attributes(lines)
        if not own and (is_current or (application is not None and not application.is_in(request))):
            return lines
        if not _may_set_cookie(status, lines):
            return lines
        lines = as_private(lines)
        for attributes in own or [usual]:
            for cookie in cookies:
                lines += b"\r\nSet-Cookie: " + cookie + attributes
        return lines

    def pin(self, cookie: bytes, sent: bytes, backend: BackendState, *, secure: bool, status: int) -> Edit:
        """Return the function that sets the pin of a `split`, if the client has a session or the response begins one.
        It must run after that of `edit`.
        """
        line = b"\r\nSet-Cookie: " + cookie + (self._secure_attributes if secure else self._attributes)
        return partial(_add_pin, line, b"" if sent else self._code_of(backend), status)


def _add_pin(line: bytes, needed_code: bytes, status: int, lines: bytes) -> bytes:
    return as_private(lines) + line if needed_code in lines and _may_set_cookie(status, lines) else lines


def _may_set_cookie(status: int, lines: bytes) -> bool:
    """A 304 sets no cookie, because a cache adds the fields of a 304 to the response that it has stored (RFC 9111
    section 4.3.4). An error sets no cookie, because another backend may give this client a good response.
    """
    unfit = status == 304 or status >= 500 or is_for_shared_caches(lines)
    return not unfit or _SETS_COOKIE.search(lines) is not None


def _code_in(sent: bytes) -> bytes:
    return sent[-CODE_LENGTH:]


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
        length: i64 = len(field)
        start: i64 = field.find(name)
        while start >= 0:
            end: i64 = start + len(name)
            if start == 0 or _ends_value(field[start - 1]) or field[start - 1] == ord(":"):
                start = end
                while end < length and not _ends_value(field[end]):
                    end += 1
                values.append(field[start:end])
            start = field.find(name, end) if end < length else -1
    return values


def _ends_value(byte: i64) -> bool:
    return byte in (_SEMICOLON, _SPACE, _TAB)
