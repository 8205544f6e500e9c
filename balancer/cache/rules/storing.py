"""Decides whether a response may be stored, and for how long (RFC 9111 sections 3 and 4.2, RFC 9213, RFC 5861).

The rules are stricter than the RFC where applications often forget to write `private`:

- A response with Set-Cookie is never stored.
- For a request with a login or a cookie, a response is stored only if it is marked as shared. `must-revalidate` is not
  enough.
- `private` in Cache-Control counts even beside CDN-Cache-Control or X-Accel-Expires.
- A lifetime from the configuration applies only to requests without cookies and without a login.
- A response is not stored if a URL in it, such as a redirect, repeats a part of the request that the key lacks.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

from balancer.cache.rules.directives import SECONDS_MAX, Directives, general, seconds, targeted
from balancer.cache.rules.fingerprint import pool_key
from balancer.cache.rules.keys import ANONYMOUS, LOGGED_IN, Keys, audience_of
from balancer.cache.rules.logins import issues_login
from balancer.cache.rules.stored import BY_ROUTE, Stored
from balancer.cache.rules.urls import url_of
from balancer.config import model
from balancer.protocols.http1.answers import REASONS
from balancer.protocols.http1.dates import seconds_of
from balancer.protocols.http1.field_lines import field_names, without_fields
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import TOKEN, RequestHead, ResponseHead
from balancer.protocols.http1.proxy_fields import is_proxy_field

type Fields = dict[bytes, list[bytes]]

ERRORS: Final = (500, 502, 503, 504)
"""The statuses that a stale response can replace (RFC 5861 section 4)."""

# These statuses depend on one request: on its range, conditions, size or rate, or on a missing login.
_FOR_ONE_REQUEST: Final = (206, 304, 401, 407, 408, 412, 413, 416, 417, 421, 428, 429, 431, 511)
_FOR_ONE_CLIENT: Final = (b"set-cookie", b"authentication-info")
_ENDLESS: Final = (b"text/event-stream", b"multipart/x-mixed-replace")
_NOT_STORED: Final = field_names(
    (
        *("age", "content-length", "trailer", "x-request-id"),
        *("proxy-authenticate", "proxy-authentication-info", "proxy-authorization"),
    )
)
_IN_EACH_KEY: Final = (b"x-forwarded-proto", b"x-forwarded-host", b"x-forwarded-port")
# The balancer may write these request fields itself.
_NOT_OF_CLIENT: Final = (b"x-request-id", b"traceparent")
_NAME: Final = re.compile(TOKEN)
_UNIX_TIME_MAX: Final = 21  # characters; nginx ignores numbers that do not fit into 64 bits
_VARY_MAX: Final = 1024  # bytes; real lists have a few names, and each hit searches the request for all of them

_REDIRECTS: Final = (b"location", b"content-location", b"refresh")
# Scripts of pages follow fields such as HX-Redirect, X-Inertia-Location and X-PJAX-URL.
_WITH_URL: Final = (b"location", b"redirect", b"url")
_ORIGIN: Final = re.compile(rb"https?://[^/\s]*", re.IGNORECASE)
_LINE: Final = re.compile(rb"\n([^:\r]+):([^\r]*)")
_WORD: Final = re.compile(rb'[^\s"&,;=?]{3,}')  # shorter words occur in URLs by chance
_WORDS_MAX: Final = 500  # each word costs one search; browsers send fewer than 100


class CacheRules:
    """The rules of one route with `cache` on one listener. `pool` is the pool that gets the route's GET requests.

    `shares` are the pools of a split by weights. `pool_keys` then has the end of the keys for each of them.
    """

    def __init__(
        self,
        listener: model.Listener,
        route: model.Route,
        pool: model.Pool,
        shares: Sequence[model.Pool] = (),
        sticky: Collection[str] = (),
    ) -> None:
        cache = route.cache
        assert cache is not None
        self.keys = Keys(listener, route, pool, sticky)
        self.pool_keys = {each.name: pool_key(each) for each in shares} or None
        self.wait = cache.wait
        self._times = cache.times
        self._while_revalidate = cache.stale_while_revalidate or 0.0
        self._if_error = cache.stale_if_error or 0.0

    def usable_while_revalidating(self, stored: Stored, now: float) -> bool:
        """Whether clients may get this response at once, while a backend is asked for a new one."""
        own = stored.while_revalidate
        return stored.is_usable(now, self._while_revalidate if own == BY_ROUTE else own)

    def usable_on_error(self, stored: Stored, now: float) -> bool:
        """Whether clients may get this response if no backend answers, or if the answer has one of ERRORS."""
        own = stored.if_error
        return stored.is_usable(now, self._if_error if own == BY_ROUTE else own)

    def suits(self, stored: Stored, request: RequestHead) -> bool:
        """Whether a response may answer a request with its key. A redirect would drop the parameters that the key
        lacks, or would lead to the URL of the request itself.
        """
        return self.keys.whole_query or not (request.query and stored.redirects and self.keys.omitted(request))

    def storable(
        self,
        key: bytes,
        request: RequestHead,
        response: ResponseHead,
        *,
        asked: float,
        now: float,
        date: bytes,
        others: bytes = b"",
    ) -> Stored | None:
        """Return the head to store for the response to a GET request, or None if only one client may get it.

        The request was sent at the time `asked`. `date` is the current date, for a response without Date.
        `others` is the `vary` of the responses that are stored under `key`. O(head).
        """
        lines = remaining_lines(response.raw, response.line_end, response.cuts)
        fields = fields_of(lines)
        if b"date" not in fields:
            lines += b"\r\nDate: " + date
        audience = audience_of(key)
        directives, expires = _directives(fields, audience)
        vary = self._vary(fields, others)
        if vary is None or response.names_file or _is_forbidden(response.status, fields, directives):
            return None
        if _repeats_request(key, request, self.keys.omitted(request), fields, vary):
            return None
        age = seconds(_first(fields, b"age").partition(b",")[0].strip())
        lifetime = _accel_lifetime(fields, date)
        if lifetime is None:
            lifetime = _lifetime(directives, expires, _first(fields, b"date"), date)
        elif lifetime:
            lifetime += age + (now - asked)  # as in nginx, this lifetime counts from now
        if lifetime is None:
            time = self._times.get(response.status)
            if time is None or audience != ANONYMOUS or b"no-cache" in _first(fields, b"pragma").lower():
                return None
            lifetime = time + age + (now - asked)  # the route's lifetime counts from now
        is_shared = b"public" in directives or b"s-maxage" in directives
        if not is_shared and (audience == LOGGED_IN or any(issues_login(name) for name in fields)):
            return None
        stored = Stored(response.status_line, without_fields(lines, _NOT_STORED), vary, asked - age, lifetime)
        stored.while_revalidate = _stale_time(b"stale-while-revalidate", directives, stored)
        stored.if_error = _stale_time(b"stale-if-error", directives, stored)
        useful = self.usable_while_revalidating(stored, asked) or self.usable_on_error(stored, asked)
        return stored if useful or stored.has_validator else None

    def _vary(self, fields: Fields, others: bytes) -> bytes | None:
        """Return the value for `Stored.vary`, or None if it is unknown for which requests this response is valid."""
        names = {name.strip(b" \t") for name in b",".join(fields.get(b"vary", [])).lower().split(b",")} - {b""}
        # Backends often forget to list the next two fields in Vary.
        if b"content-encoding" in fields:
            names.add(b"accept-encoding")
        if fields.get(b"access-control-allow-origin", [b"*"]) != [b"*"]:
            names.add(b"origin")
        names.difference_update(_IN_EACH_KEY)
        for name in names:
            usual = name.replace(b"_", b"-")
            if name == b"*" or not _NAME.fullmatch(name):
                return None
            if is_proxy_field(usual) or usual in _NOT_OF_CLIENT or usual in self.keys.written:
                return None
        names -= self.keys.replaced  # their new values are constant, or in the key
        # Some backends name a field in Vary only if the request has it. A response without this name must not replace
        # the other variants (RFC 9111 section 4.1).
        vary = b",".join(sorted(names.union(others.split(b",")) - {b""}))
        return vary if len(vary) <= _VARY_MAX else None


def fields_of(lines: bytes) -> Fields:
    """Return the values of field lines, by name in lower case. Each line has a CRLF before it."""
    fields: Fields = {}
    for line in lines.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        fields.setdefault(name.lower(), []).append(value.strip(b" \t"))
    return fields


def _first(fields: Fields, name: bytes) -> bytes:
    return fields[name][0] if name in fields else b""


def _directives(fields: Fields, audience: bytes) -> tuple[Directives, Sequence[bytes]]:
    """Return the directives that apply to this cache, and the values of Expires that apply."""
    for_all = general(fields.get(b"cache-control", []))
    for_us = targeted(fields.get(b"cdn-cache-control", []))
    if not for_us:
        return for_all, fields.get(b"expires", [])
    # RFC 9213 lets CDN-Cache-Control override any Cache-Control. But it is often added to all responses of a site.
    if b"private" in for_all or (b"no-store" in for_all and audience != ANONYMOUS):
        return {b"no-store": b""}, []
    has_time = any(name in for_us for name in (b"max-age", b"s-maxage", b"no-cache"))
    # If CDN-Cache-Control has no lifetime, the route's lifetime would apply. In that case, still obey a Cache-Control
    # that forbids it.
    if not has_time and (b"no-store" in for_all or b"no-cache" in for_all):
        return {b"no-store": b""}, []
    return for_us, []


def _is_forbidden(status: int, fields: Fields, directives: Directives) -> bool:
    """Whether a response must not be stored, whichever request fetched it."""
    if not 200 <= status < 600 or status in _FOR_ONE_REQUEST or b"private" in directives:
        return True
    if any(name in fields for name in _FOR_ONE_CLIENT) or _first(fields, b"content-type").lower().startswith(_ENDLESS):
        return True
    if any(value.isdigit() and not seconds(value) for value in fields.get(b"x-accel-expires", ())):
        return True
    return status not in REASONS if b"must-understand" in directives else b"no-store" in directives


def _accel_lifetime(fields: Fields, received: bytes) -> float | None:
    """Return the lifetime in nginx's X-Accel-Expires, which has seconds, or `@` and a Unix time. Like nginx, ignore
    other values. `received` is a date.
    """
    times = []
    for value in fields.get(b"x-accel-expires", ()):
        if value.isdigit():
            times.append(seconds(value))
        elif value.startswith(b"@") and value[1:].isdigit() and len(value) < _UNIX_TIME_MAX:
            times.append(max(int(value[1:]) - (seconds_of(received) or 0), 0))
    return float(min(*times, SECONDS_MAX)) if times else None


def _lifetime(directives: Directives, expires: Sequence[bytes], sent: bytes, received: bytes) -> float | None:
    """Return the time for which a response is fresh, or None if the response gives no lifetime. `sent` and `received`
    are dates.
    """
    if b"no-cache" in directives:
        return 0.0
    for name in (b"s-maxage", b"max-age"):
        if name in directives:
            return float(seconds(directives[name]))
    if not expires:
        return None
    # An invalid Expires means "expired". A date read from it could keep a response against the backend's wish.
    end, start = seconds_of(expires[0], strict=True), seconds_of(sent) or seconds_of(received)
    return 0.0 if end is None or start is None or len(expires) > 1 else float(max(end - start, 0))


def _stale_time(name: bytes, directives: Directives, stored: Stored) -> float:
    """Return how long the response may be used when stale, by the directive `name` or by the route (RFC 9111 section
    4.2.4).
    """
    if b"no-cache" in directives or b"must-revalidate" in directives or b"proxy-revalidate" in directives:
        return 0.0
    if name in directives:
        return float(seconds(directives[name]))
    # There are three reasons not to serve a stale response. s-maxage forbids it, unless the backend explicitly allows
    # it. `max-age=0` is common on personal pages. And a stale error is no better than a new error.
    return 0.0 if b"s-maxage" in directives or not stored.lifetime or stored.status >= 500 else BY_ROUTE


def _repeats_request(
    key: bytes, request: RequestHead, omitted: Sequence[bytes], fields: Mapping[bytes, list[bytes]], vary: bytes
) -> bool:
    """Whether a URL in the response `fields` may depend on a part of `request` that is neither in `key` nor in `vary`.
    `omitted` are the query parameters that the key lacks, each as `name=value`.
    """
    urls = b" ".join([value for name in _REDIRECTS for value in fields.get(name, ())])
    if urls and omitted:  # a redirect that only removes the parameters depends on them too
        return True
    urls += b"".join([b" " + value for name, values in fields.items() if name.endswith(_WITH_URL) for value in values])
    if omitted and (named := b" ".join(fields.get(b"link", ())) + urls) and _has_one_of(omitted, named):
        return True
    if not urls:
        return False
    known = (b"host", b"x-forwarded-host", b"x-forwarded-proto", b"x-forwarded-port", *vary.split(b","))
    sent = b" ".join([value for name, value in _LINE.findall(request.raw) if name.lower() not in known])
    own = _decoded(url_of(key))
    words = _WORD.findall(sent + b" " + _ORIGIN.sub(b"", sent))  # a redirect may repeat only the path of a Referer
    return _has_one_of({word for word in words if _decoded(word) not in own}, urls)


def _has_one_of(words: Collection[bytes], urls: bytes) -> bool:
    text = _decoded(urls)
    return len(words) > _WORDS_MAX or any(_decoded(word) in text for word in words)


def _decoded(text: bytes) -> bytes:
    """Decode twice, because a URL in a parameter such as `next` is encoded again."""
    return unquote_to_bytes(unquote_to_bytes(text)).lower()
