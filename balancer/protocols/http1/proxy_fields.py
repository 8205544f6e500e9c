"""The header fields in which proxies report the client's address, and the scheme, host and URL that it used.

Applications and frameworks believe these fields, so the balancer removes them unless a trusted proxy sent them. Every
field whose name begins with PREFIX is such a field. X-Forwarded-For, -Proto, -Host and -Port are well known. There are
many others, such as X-Forwarded-Ssl (Rack, Spring, gunicorn), -Scheme (Rack), -Protocol (gunicorn), -Prefix (Spring,
Symfony, Werkzeug, ASP.NET), -Server (Jetty) and -User.

The names here are in lower case and have "-" where a sender may write "_". Backends that follow CGI treat both
characters as the same.
"""

from typing import Final

PREFIX: Final = b"x-forwarded-"

SCHEME_FIELDS: Final = frozenset(
    b"x-forwarded-ssl x-forwarded-scheme x-forwarded-protocol x-forwarded-https "
    b"front-end-https x-scheme x-url-scheme x-proxied-https".split()
)
"""Other names for X-Forwarded-Proto: Yii reads Front-End-Https, Tornado X-Scheme, and Jetty X-Proxied-Https."""

ADDRESS_FIELDS: Final = frozenset(
    b"x-real-ip client-ip x-client-ip true-client-ip x-cluster-client-ip x-forwarded forwarded-for".split()
)
"""Other names for the client's address. Rails reads Client-IP, Tornado reads X-Real-IP, and PHP applications read all
of them. Go's chi reads True-Client-IP before all others.
"""

URL_FIELDS: Final = frozenset(b"x-original-host x-original-url x-rewrite-url".split())
"""IIS and its modules write the original host and URL into these fields before they change a URL. Some PHP frameworks
read the path from them.
"""

NAMES: Final = frozenset((b"forwarded", *ADDRESS_FIELDS, *URL_FIELDS, *SCHEME_FIELDS))
"""The names that `is_proxy_field` accepts in addition to those that begin with PREFIX."""


REPORTS: Final = {
    "scheme": frozenset((b"x-forwarded-proto", *SCHEME_FIELDS)),
    "host": URL_FIELDS | {PREFIX + name for name in b"host port server prefix path uri url".split()},
}
"""The fields that a proxy may send only with this word in `trusted_for`."""


def is_proxy_field(name: bytes) -> bool:
    """Whether proxies use a field to describe the client. `name` is in lower case, with "-" in place of "_"."""
    return name.startswith(PREFIX) or name in NAMES
