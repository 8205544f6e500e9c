"""Turns a URL of `balancer deploy --check` into a probe. It goes to a new backend, never to the URL's host."""

import re

from balancer.admin.changes import RefusedChangeError
from balancer.config.model import HealthCheck, Pool

_TIMEOUT = 10.0  # seconds; the first request for a page is often slow
_URL = re.compile(r"(?:(https?)://([\w.:\[\]-]+))?(/[!-~]*)?", re.ASCII)


def page_check(url: str, pool: Pool, *, is_http: bool) -> HealthCheck:
    if not is_http or pool.fastcgi is not None:
        raise RefusedChangeError(f"--check needs backends that speak HTTP, and those of pool {pool.name} do not")
    parts = _URL.fullmatch(url.partition("#")[0])
    if parts is None or not parts[0]:
        raise RefusedChangeError(f"--check {url!r}: write a URL as browsers send it, such as https://example.com/cart")
    scheme, host, path = parts.groups()
    # Without the scheme, many applications would only redirect to https.
    headers = {"X-Forwarded-Proto": scheme, "X-Forwarded-Host": host} if host else {}
    host = {"keep": host, "backend": None}.get(pool.host, pool.host)
    return HealthCheck(path=path or "/", host=host, headers=headers, timeout=_TIMEOUT)
