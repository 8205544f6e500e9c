"""Translates the URLs in the responses of backends into URLs that clients can use.

A backend does not know the client's URL if the route rewrites the path, or if the pool sends another Host. Its
redirects and cookies then name a path or host that does not exist for clients. nginx (proxy_redirect,
proxy_cookie_path, proxy_cookie_domain) and Apache (ProxyPassReverse) change the same fields.

Invariant: a URL that already works for clients stays as it is.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, Literal, NamedTuple

from balancer.config.model import Rewrite
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.field_lines import field_names, has_field
from balancer.routing.rewrite import normal_prefixes, rest_after
from balancer.routing.values import RequestValues

_FIELDS: Final = re.compile(
    rb"\r\n(?:(location|content-location)|(refresh)|(set-cookie)):[^\n]*(?=\r\n|\Z)", re.IGNORECASE
)
_WITH_URLS: Final = field_names(("location", "content-location", "refresh", "set-cookie"))
AUTHORITY: Final = re.compile(rb"(?:(https?):)?//([^/?#\\]*)", re.IGNORECASE).match
_REFRESH_URL: Final = re.compile(rb"(url[ \t]*=[ \t]*['\"]?)([^'\"]*)", re.IGNORECASE)
_COOKIE_PATH: Final = re.compile(rb"(;[ \t]*path[ \t]*=[ \t]*)(/[^; \t]*)", re.IGNORECASE)
_COOKIE_DOMAIN: Final = re.compile(rb";[ \t]*domain[ \t]*=([^;]*)", re.IGNORECASE)
# Browsers accept a cookie with such a name only with `Path=/`.
_HOST_COOKIE: Final = re.compile(rb"[^:]*:[ \t]*__host-", re.IGNORECASE).match
# Browsers read a URL that begins with two slashes as another host. They treat a backslash as a slash, and ignore tabs.
_leading_slashes = re.compile(rb"[/\\\t]*")


class Name(NamedTuple):
    """A host that backends may write in URLs, perhaps with a port.

    `of_site` means that clients may be able to reach this host, too. Otherwise it is only the address of a backend.
    """

    by_https: bool  # whether the balancer reaches the backend by https
    of_site: bool


class BackendUrls:
    """The translation for one route.

    - `rewrite` is the change of the path, or None.
    - `names` returns the addresses of the backends, and the hosts that the backends get in the field Host.
    - `serves` returns whether a route serves a path for the client of a request.
    - The mode "https" works like "auto", but redirects to the client's host also use https.
    - `rewrite` can remove a prefix from paths. With "on", the prefix is put back on each path in a response. With
      "auto", this is skipped if some route serves the path as it is, because the path may lead to another application
      on purpose.
    """

    __slots__ = ("_always", "_https", "_names", "_prefix", "_replacement", "_rewrites", "_serves")

    def __init__(
        self,
        rewrite: Rewrite | None,
        mode: Literal["auto", "on", "https"],
        *,
        names: Callable[[], Mapping[bytes, Name]],
        serves: Callable[[RequestValues, bytes], bool],
    ) -> None:
        if rewrite is not None and not rewrite.strip_prefix:
            rewrite = None  # only the change of a prefix can be undone
        self._rewrites = rewrite is not None
        self._prefix, self._replacement = (
            (b"", b"") if rewrite is None else normal_prefixes(rewrite.strip_prefix, rewrite.replace_prefix)
        )
        self._always = mode == "on"
        self._https = mode == "https"
        self._names = names
        self._serves = serves

    @staticmethod
    def concerns(head: bytes) -> bool:
        """Whether the head of a response may have a field with a URL or a cookie."""
        return has_field(head, _WITH_URLS)

    def apply(self, lines: bytes, values: RequestValues) -> bytes:
        if not self.concerns(lines):
            return lines
        return _FIELDS.sub(partial(self._translate_line, values), lines)

    def _translate_line(self, values: RequestValues, match: re.Match[bytes]) -> bytes:
        line = match[0]
        if match[3] is not None:
            return self.cookie(line, values)
        if match[2] is not None:
            return _REFRESH_URL.sub(partial(self._translate_refresh, values), line, count=1)
        name, _, url = line.partition(b":")
        return name + b": " + self.url(url.strip(b" \t"), values)

    def _translate_refresh(self, values: RequestValues, match: re.Match[bytes]) -> bytes:
        return match[1] + self.url(match[2], values)

    def url(self, url: bytes, values: RequestValues) -> bytes:
        found = AUTHORITY(url)
        if found is None:
            return self._path(url, values) if url.startswith(b"/") else url
        scheme, authority, rest = found[1], found[2].lower(), url[found.end() :]
        view = values.view
        scheme = view.scheme if scheme is None else scheme.lower()
        if same_host(authority, view.authority, scheme):
            if self._https and found[1] is not None and scheme == b"http":
                return b"https://" + found[2].removesuffix(b":80") + self._path(rest, values)
            return url[: found.end()] + self._path(rest, values)
        names = self._names()
        name = names.get(authority) or names.get(authority.removesuffix(b":443" if scheme == b"https" else b":80"))
        if name is None:
            return url
        if scheme == b"https" and view.scheme == b"http" and not name.by_https:
            return url  # the backend asks the client to use https
        path = b"/" + _leading_slashes.sub(b"", self._path(rest, values, own=True), count=1)
        if name.of_site and path == values.head.target and values.head.method in (b"GET", b"HEAD"):
            return url  # the backend wants the client to use that host; our URL would cause a redirect loop
        return path

    def _path(self, url: bytes, values: RequestValues, *, own: bool = False) -> bytes:
        """Put back the prefix that was removed from the path. `own` means that the URL contained the address of the
        backend itself, so the path cannot belong to another application.
        """
        if not self._rewrites:
            return url
        path = url.partition(b"#")[0].partition(b"?")[0]
        prefix, replacement = self._prefix, self._replacement
        rest = rest_after(replacement, path)
        if rest is not None and replacement.startswith(prefix + b"/"):
            return (prefix + rest or b"/") + url[len(path) :]  # the rewrite was like /api -> /api/v2; undo it
        if rest is None or rest_after(prefix, path) is not None:
            return url
        if not own and not self._always and self._serves(values, path):
            return url
        return prefix + rest + url[len(path) :]

    def cookie(self, line: bytes, values: RequestValues) -> bytes:
        """Return a Set-Cookie line for clients.

        A Domain attribute is removed if it names the backend and not the client's host, because browsers would ignore
        the cookie.
        """
        if self._rewrites and not _HOST_COOKIE(line):
            line = _COOKIE_PATH.sub(partial(self._cookie_path, values), line)
        return _COOKIE_DOMAIN.sub(partial(self._cookie_domain, values.view), line)

    def _cookie_path(self, values: RequestValues, attribute: re.Match[bytes]) -> bytes:
        path = attribute[2]
        if path == b"/" and not self._always:
            return attribute[0]  # this cookie already works below the prefix, and other applications may need it
        return attribute[1] + self._path(path, values)

    def _cookie_domain(self, view: ClientView, attribute: re.Match[bytes]) -> bytes:
        return b"" if self._is_foreign(attribute[1], view) else attribute[0]

    def _is_foreign(self, domain: bytes, view: ClientView) -> bool:
        domain = domain.strip(b' \t"').lower().removeprefix(b".")
        if not domain or _covers(domain, view.host):
            return False
        return any(_covers(domain, host.rpartition(b":")[0] or host) for host in self._names())


def _covers(domain: bytes, host: bytes) -> bool:
    """Whether a browser sends a cookie for `domain` to `host` (RFC 6265 section 5.1.3)."""
    return host == domain or host.endswith(b"." + domain)


def same_host(one: bytes, other: bytes, scheme: bytes) -> bool:
    """Whether two authorities are equal. The default port of the scheme may be missing in one of them."""
    port = b":443" if scheme == b"https" else b":80"
    return one.removesuffix(port) == other.lower().removesuffix(port)
