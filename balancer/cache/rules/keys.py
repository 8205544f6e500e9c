"""Decides whether a request may use the cache of its route, and under which key.

A key is the URL, a space, the audience of the request, and everything else that can change the response of a backend:

- the `fingerprint` of the route on its listener, so that old responses are not used after a reload changes them;
- the fields in which a proxy reports the host, the scheme, a prefix or a user;
- the Origin of a request, because backends often send CORS fields and `Vary: Origin` only to some origins;
- the decision of the route's function, which `CachedRoute` appends;
- the values in `key`, and the values that header changes or FastCGI parameters pass to the backend.

The address of the client and the request id are left out, although backends get them. Otherwise no two clients could
share a response. If a response depends on these two values, the backend must send `private` or Vary.

Among the responses under one key, `variant` selects by the fields that Vary names (RFC 9111 section 4.1).

Hot path: each hit calls `Keys.key` once.
"""

import re
from collections.abc import Collection, Sequence
from fnmatch import translate
from functools import lru_cache, partial
from hashlib import blake2b
from typing import Final
from urllib.parse import unquote_to_bytes

import msgspec

from balancer.cache.rules.fingerprint import fingerprint
from balancer.cache.rules.logins import is_login
from balancer.cache.rules.urls import ANY_QUERY, normal_escapes, origin, url_of
from balancer.config import model
from balancer.config.model.listeners import forward_auth_of, logins_of
from balancer.config.model.pools import VERSION_COOKIE
from balancer.config.model.sticky import CODE_LENGTH, DEFAULT_COOKIES
from balancer.config.model.tokens import token_logins
from balancer.config.model.value_names import named
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import NO_BODY, OWN_OPTIONS, PLAIN, RequestHead
from balancer.protocols.http1.proxy_fields import ADDRESS_FIELDS
from balancer.routing.named_parts import query_values
from balancer.routing.values import Getter, RequestValues, Text, getter, unescaped

# An audience is a group of requests. Different audiences never share a response. `storing` has stricter rules for
# requests with a credential. Each cookie counts as one, because applications give their sessions any name.
ANONYMOUS: Final = b"a"
LOGGED_IN: Final = b"l"
_BYPASS: Final = b""

# Most requests have these fields. Skipping them saves the search for a login in their names.
_USUAL: Final = (
    rb"(?:host|user-agent|accept(?:-encoding|-language)?|referer|priority|connection|upgrade-insecure-requests"
    rb"|sec-ch-ua(?:-mobile|-platform)?|sec-fetch-(?:dest|mode|site|user)|if-none-match|if-modified-since):"
)
# Only a backend can evaluate If-Match and If-Unmodified-Since. The other fields can make a backend treat GET as another
# method.
_FOR_BACKENDS: Final = rb"if-match|if-unmodified-since|x[-_](?:http[-_])?method(?:[-_]override)?"
_NOTED: Final = re.compile(
    rb"\n(?:(cookie|connection(?!: keep-alive\r))|%b|cache-control(?=:[^\r]*no-store)"
    rb"|accept(?=: text/event-stream)|(?!%b)([^:\r]++)):([^\r]*)" % (_FOR_BACKENDS, _USUAL)
)
_COOKIE_LINE: Final = re.compile(rb"\ncookie:([^\r]*)", re.IGNORECASE)
_OF_URL: Final = frozenset(("scheme", "host", "port", "method", "path", "query", "raw_query", "target"))
_OF_ONE_CLIENT: Final = frozenset(("client", "request_id"))
_REPORTED_URL: Final = re.compile(rb"(?:host|proto)=[^;,]*", re.IGNORECASE)

_PLAIN_MAX: Final = 64  # longer texts are replaced by their hash, because keys and variants stay in memory
# In these fields, spaces and the case of letters have no meaning.
_LISTS: Final = (b"accept-encoding", b"accept-language")


class Keys:
    """The keys of one route with `cache` on one listener. `pool` is the pool that gets the route's GET requests.

    `sticky` is the result of `sticky_cookies`.

    - `value_names` has the values that keys contain in addition to the URL.
    - `whole_query` means that the URL in a key has the query.
    - `needs_values` means that `key` must get the values of the request.
    - `has_login` means that all requests count as logged in.
    - `replaced` has the lower-case names of request fields whose values from the client never reach a backend.
    - `written` has the lower-case names of request fields that the balancer sets for each client. Their values are not
      in the key, so a response that varies by such a field cannot be stored.
    """

    def __init__(
        self, listener: model.Listener, route: model.Route, pool: model.Pool, sticky: Collection[str] = ()
    ) -> None:
        cache = route.cache
        assert cache is not None
        edits = [each.request for each in (listener.headers, *listener.hosts.values(), route.headers)]
        fields = [field for edit in edits for field in (*edit.set.items(), *edit.add.items())]
        passed = [text for _, text in fields] + ([] if pool.fastcgi is None else list(pool.fastcgi.params.values()))
        chosen = set(named(cache.key))
        names = chosen | ({name for text in passed for name in named(text)} - _OF_ONE_CLIENT)
        self.value_names = sorted(names - _OF_URL)
        self.whole_query = not chosen.isdisjoint(("target", "query", "raw_query"))
        self._getters = [_getter(name) for name in self.value_names]
        self._bypass = [Text(text, unescaped) for text in cache.bypass]
        self._bypass_cookie = _cookie_names(cache.bypass_cookies)
        harmless = [name.removeprefix("cookie.") for name in chosen if name.startswith("cookie.")]
        harmless += ["*" for name in chosen if name.lower() == "header.cookie"]
        always = (listener.headers.request, route.headers.request)  # the changes of `hosts` apply to some requests only
        self.replaced = frozenset([name.lower().encode() for edit in always for name in (*edit.remove, *edit.set)])
        harmless += ["*"] if b"cookie" in self.replaced else []
        self._ignored_cookie = _cookie_names([*cache.ignore_cookies, *harmless])
        self._own_cookie = _own_cookies(sticky)
        # With `*`, only `Vary: Cookie` keeps the sessions apart that `bypass_cookies` does not list.
        self._unvaried_cookie = _cookie_names(
            [name for name in (*cache.ignore_cookies, VERSION_COOKIE) if name.strip("*")]
        )
        self._harmless_fields = self.replaced | _members("header", chosen)
        self._parameters = _members("query", names) | _members("raw_query", names)
        cors = listener.cors if route.cors is None else route.cors
        self._by_origin = (cors is None or not cors.origins) and b"origin" not in self.replaced

        forward_auth = forward_auth_of(listener, route)
        tokens = token_logins(listener, route)
        tls = listener.tls
        has_certificates = tls is not None and tls.client_ca is not None
        self._may_have_certificate = has_certificates and tls is not None and tls.client_auth == "optional"
        written = [name for name, text in fields if not _OF_ONE_CLIENT.isdisjoint(named(text))]
        self.has_login = (
            bool(logins_of(listener, route))
            or (has_certificates and not self._may_have_certificate)
            or any(is_login(name.lower().encode()) for name in written)
        )
        self.needs_values = bool(self._getters or self._bypass) or self._may_have_certificate
        written += [] if forward_auth is None else forward_auth.copied
        written += [] if tokens is None else [name for login in tokens.each for name in login.headers]
        self.written = frozenset([name.strip().lower().replace("_", "-").encode() for name in written])
        self._fingerprint = fingerprint(listener, route, pool)

    def key(self, head: RequestHead, view: ClientView, values: RequestValues | None) -> bytes:
        """Return the key of a request, or b"" if the request must neither use nor fill the cache. O(head)."""
        if (head.method != b"GET" and head.method != b"HEAD") or head.length != NO_BODY:
            return b""
        lowered = head.raw.lower()
        audience = self._audience(head, lowered)
        if not audience:
            return b""
        rest = head.host_field
        if head.rare is not PLAIN:
            if head.rare.upgrade:
                return b""
            rest += _reported(head, view)
        if self._by_origin and b"\norigin:" in lowered:
            rest += b"\norigin:" + b",".join(head.field(b"origin"))
        if self.needs_values:
            assert values is not None
            for text in self._bypass:
                if text.fill(values) not in (b"", b"0"):
                    return b""
            if self._may_have_certificate and values.client.certificate_value("verify") == b"SUCCESS":
                audience = LOGGED_IN
            for get in self._getters:
                value = get(values)
                rest += b"\n%d:%b" % (len(value), value)
        target = head.target
        if not self.whole_query:
            target = target.partition(b"?")[0] + ANY_QUERY
            for pair in self.omitted(head):
                if is_login(_parameter_name(pair)):
                    audience = LOGGED_IN
        if b"%" in target:  # backends may treat the spellings of a URL differently, but a purge removes all of them
            target, rest = normal_escapes(target), b"%b\n%b" % (rest, target)
        return b"".join(
            (origin(view.scheme, view.authority), target, b" ", audience, self._fingerprint, shortened(rest))
        )

    def omitted(self, head: RequestHead) -> list[bytes]:
        """Return the parameters of the query that the key lacks, each as `name=value`."""
        if self.whole_query or not head.query:
            return []
        return [pair for pair in head.query.split(b"&") if _parameter_name(pair) not in self._parameters]

    def variant(self, head: RequestHead, vary: bytes) -> bytes:
        return variant(head, vary, self._unvaried_cookie)

    def _audience(self, head: RequestHead, lowered: bytes) -> bytes:
        audience = LOGGED_IN if self.has_login else ANONYMOUS
        has_cookies = False
        for name, other, value in _NOTED.findall(lowered):
            if other:
                if is_login(other) and other not in self._harmless_fields:
                    audience = LOGGED_IN
            elif name == b"cookie":
                has_cookies = True
            elif not name or not OWN_OPTIONS.issuperset(value.replace(b" ", b"").split(b",")):
                # The backend never sees a field that is listed in Connection. But the cache would use that field to
                # select the variant.
                return _BYPASS
        return self._audience_by_cookies(head, audience) if has_cookies else audience

    def _audience_by_cookies(self, head: RequestHead, audience: bytes) -> bytes:
        bypass, ignored = self._bypass_cookie, self._ignored_cookie
        for name, pair in _cookies(head):
            if bypass is None and audience == LOGGED_IN:
                break
            text = name.decode("latin-1")
            if bypass is not None and bypass.match(text) and text != VERSION_COOKIE:
                return _BYPASS
            if (ignored is None or not ignored.match(text)) and not self._own_cookie.fullmatch(pair):
                audience = LOGGED_IN
        return audience


def sticky_cookies(config: model.Config) -> frozenset[str]:
    """Return the names that the configuration gives to sticky cookies. Browsers also send those of other pools."""
    return frozenset([pool.sticky.cookie for pool in config.pools if pool.sticky is not None and pool.sticky.cookie])


def _own_cookies(sticky: Collection[str]) -> re.Pattern[bytes]:
    """Return the pattern for our cookies that say nothing about the user. Keys have the version of a deployment.

    Another site may give its session one of the names in `sticky`, so these count only with a value like ours.
    """
    patterns = [f"(?:{DEFAULT_COOKIES}|{VERSION_COOKIE})=.*"]
    patterns += [rf"{re.escape(name)}=[\w-]{{{CODE_LENGTH}}}" for name in sorted(sticky)]
    return re.compile("|".join(patterns).encode())


def audience_of(key: bytes) -> bytes:
    start = len(url_of(key)) + 1
    return key[start : start + 1]


def variant(head: RequestHead, vary: bytes, ignored_cookie: re.Pattern[str] | None = None) -> bytes:
    """Return a short text for the request's values of the fields in `vary`. Requests with the same text can share a
    response. O(head).
    """
    if not vary:
        return b""
    values: dict[bytes, bytes] = {}
    for name, value in _lines_of(vary).findall(head.raw):
        name = name.lower()
        if name == b"cookie" and ignored_cookie is not None:
            value = _without_cookies(value, ignored_cookie)
            if not value:
                continue
        value = value.lower().replace(b" ", b"") if name in _LISTS else value.strip(b" \t")
        separator = b"; " if name == b"cookie" else b", "
        values[name] = values[name] + separator + value if name in values else value
    return shortened(b"\n".join([name + b":" + values[name] for name in sorted(values)]))


def _without_cookies(line: bytes, ignored: re.Pattern[str]) -> bytes:
    pairs = [pair.strip(b" \t") for pair in line.split(b";")]
    return b"; ".join([pair for pair in pairs if not ignored.match(pair.partition(b"=")[0].decode("latin-1"))])


def shortened(text: bytes) -> bytes:
    """Return `text`, or its hash if it is long. Different texts have different results."""
    return text if len(text) < _PLAIN_MAX else blake2b(text, digest_size=_PLAIN_MAX // 2).hexdigest().encode("ascii")


@lru_cache(maxsize=256)  # the backends of a site send only a few different lists
def _lines_of(vary: bytes) -> re.Pattern[bytes]:
    """Return the pattern for the fields in `vary`. It also finds `_` in place of `-`, as PHP and WSGI do."""
    names = [b"[-_]".join([re.escape(word) for word in re.split(rb"[-_]", name)]) for name in vary.split(b",")]
    return re.compile(rb"\n(%b):([^\r]*)" % b"|".join(names), re.IGNORECASE)


def _members(family: str, names: set[str]) -> frozenset[bytes]:
    """Return the second parts of the value names of one family, in lower case."""
    return frozenset([name.partition(".")[2].lower().encode() for name in names if name.startswith(family + ".")])


def _parameter_name(pair: bytes) -> bytes:
    return unquote_to_bytes(pair.partition(b"=")[0].replace(b"+", b" ")).lower()


def _reported(head: RequestHead, view: ClientView) -> bytes:
    """Return what proxies report about a request, except the addresses."""
    text = b""
    for name, value, _ in head.rare.forwarding:
        if name == b"forwarded":
            text += b"\nforwarded:" + b";".join(_REPORTED_URL.findall(value))
        elif name != b"x-forwarded-for" and name not in ADDRESS_FIELDS:
            text += b"\n%b:%b" % (name, value)
    # Backends get these fields only from trusted proxies.
    return text + b"\ntrusted" if text and view.path else text


def _getter(name: str) -> Getter:
    """Return the function that computes a value of the key. If a parameter or a cookie is repeated, all its values
    count, because one backend uses the first value and another the last. Some backends also ignore the case of the
    name.
    """
    family, _, member = name.partition(".")
    wanted = member.encode().lower()
    if family == "query":
        return partial(_all_parameters, wanted)
    if family == "raw_query":
        return partial(_all_raw_parameters, wanted)
    return partial(_all_cookies, wanted) if family == "cookie" else getter(name)


def _all_parameters(name: bytes, values: RequestValues) -> bytes:
    return msgspec.msgpack.encode([pair for pair in query_values(values.head.query).items() if pair[0].lower() == name])


def _all_raw_parameters(name: bytes, values: RequestValues) -> bytes:
    return b"&".join([pair for pair in values.head.query.split(b"&") if _parameter_name(pair) == name])


def _all_cookies(name: bytes, values: RequestValues) -> bytes:
    return b";".join([pair for own, pair in _cookies(values.head) if own.lower() == name])


def _cookies(head: RequestHead) -> list[tuple[bytes, bytes]]:
    """Return the name and the whole text of each cookie."""
    pairs = [pair.strip(b" \t") for line in _COOKIE_LINE.findall(head.raw) for pair in line.split(b";")]
    return [(pair.partition(b"=")[0].rstrip(b" \t"), pair) for pair in pairs if pair]


def _cookie_names(names: Sequence[str]) -> re.Pattern[str] | None:
    """Return the pattern for these names, in which `*` matches any text. The case of letters does not count."""
    return re.compile("|".join([translate(name) for name in names]), re.IGNORECASE) if names else None
