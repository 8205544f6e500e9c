"""The values of a request that texts of the configuration can contain, such as `{client}` in `X-Real-IP: "{client}"`.

This module has the names of these values, and the form in which texts contain them. `balancer/routing/values.py`
computes the values.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from balancer.config.model.tables import LookupTable

VALUES: Final = {
    "client": "address of the client",
    "host": "requested host, in lower case and without the port",
    "port": "port of the URL that the client used",
    "scheme": "`http` or `https`",
    "method": "method, such as `GET`",
    "path": "normalised path, without the query",
    "query": "query with its question mark, or nothing if there is none",
    "raw_query": "query without its question mark",
    "target": "path and query as the client sent them",
    "request_id": "X-Request-Id of the request",
    "user": "name of the user who logged in ([access](logins.md#the-users-name))",
    "tls.subject": "subject of the client's certificate, such as `CN=alice,O=Example`",
    "tls.common_name": "common name in this subject, such as `alice`",
    "tls.san": "alternative names of the certificate, such as `DNS:a.example,email:alice@example.com`",
    "tls.issuer": "authority that issued the certificate, such as `CN=Clients,O=Example`",
    "tls.serial": "serial number of the certificate, in hexadecimal digits",
    "tls.fingerprint": "SHA-256 fingerprint of the certificate, in hexadecimal digits",
    "tls.certificate": "certificate in the PEM format, escaped as in a URL",
    "tls.verify": "`SUCCESS` if the client has a certificate, and otherwise `NONE`",
}
"""The description of each value, for docs/how-to/routing.md."""
FAMILIES: Final = {
    "header": "header field `NAME` of the request",
    "cookie": "cookie `NAME` of the request",
    "query": "first query parameter `NAME`, decoded",
    "raw_query": "first query parameter `NAME` as the client sent it, with its escapes",
    "claim": "claim `NAME` of the verified token or session, with `jwt` or `oidc`",
    "python": "value `NAME` that the [function](python-rules.md) of the route has returned",
    "map": "value that the lookup table `NAME` has for the request",
}
"""Values whose names have a second part, as in `{header.User-Agent}`."""

PLACEHOLDER: Final = re.compile(
    r"\{(?P<literal>\{)?(?P<name>[A-Za-z0-9_]+(?:\.[\w!#$%&'*+^`|~-]+)*)\}(?(literal)\})", re.ASCII
)
"""Finds `{name}`, which is replaced by a value, and `{{name}}`, which becomes the text `{name}`. Other braces are
normal text.
"""


def named(text: str) -> Iterator[str]:
    """Return the names of the placeholders in `text`, in order."""
    return (found["name"] for found in PLACEHOLDER.finditer(text) if not found["literal"])


def function_values(text: str | None) -> list[str]:
    """Return each NAME of `{python.NAME}` in `text`."""
    return [name.removeprefix("python.") for name in named(text or "") if name.startswith("python.")]


def needs_login(text: str, maps: Mapping[str, LookupTable]) -> bool:
    """Whether `text` contains the user or a claim, also through lookup tables."""
    return any(name == "user" or name.startswith("claim.") for name in needed_values(text, maps))


def needed_values(text: str, maps: Mapping[str, LookupTable]) -> list[str]:
    """Return the names in `text`, and in the lookup tables that it uses."""
    names = list(dict.fromkeys(named(text)))
    for name in names:  # the list grows
        if name.startswith("map.") and (table := maps.get(name.removeprefix("map."))) is not None:
            results = *table.values.values(), *table.below.values(), *(result for _, result in table.patterns)
            names += set(named(" ".join((table.of, table.default, *results)))).difference(names)
    return names


def is_known(name: str, captures: Collection[str] = ()) -> bool:
    """Whether a placeholder has a value. `captures` are the groups of the route's `path_regex`."""
    family, dot, member = name.partition(".")
    return name in VALUES or name in captures or (bool(dot and member) and family in FAMILIES)
