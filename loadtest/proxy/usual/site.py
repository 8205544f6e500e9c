"""The usual site: the balancer's settings for it, and the requests of its visitors.

Invariant: a visitor keeps its address and its host, as a browser does. Paths and cookies change with each request.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from loadtest.harness.http2_client import Fields
from loadtest.harness.http2_load import FIELDS

type Settings = dict[str, Any]

HOSTS = tuple(f"s{number}.example" for number in range(20))
API, ARTICLE, STYLE, USER = "/api/items/{}?page=2", "/shop/article-{}", "/assets/site-{}.css", "/u/{}"
FILE = "/logo.png?v={}"
FORWARDED_TARGETS = (API, ARTICLE, API, STYLE, ARTICLE, API, USER, ARTICLE, API)

DENIED = ("192.0.2.0/24", "198.51.100.0/24", "127.9.0.0/16")
RATE = 100_000  # per second and client; no load reaches it
SECURITY_FIELDS = {
    "Strict-Transport-Security": "max-age=31536000",
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
}
REQUEST_EDITS = {"set": {"X-Real-IP": "{client}"}, "remove": ["X-Internal"]}
RESPONSE_EDITS = {"set": SECURITY_FIELDS, "remove": ["X-Powered-By"]}
HIDDEN_ROUTE: Settings = {"match": {"path_regex": r".*/\..*"}, "respond": {"status": 404}}
ASSETS = {"path_regex": r"(?i).*\.(?:css|js|png)"}
API_ROUTE: Settings = {"match": {"path_prefix": "/api/"}, "rewrite": {"strip_prefix": "/api"}}
USER_ROUTE: Settings = {"match": {"path_regex": r"/u/(\d+)"}, "rewrite": {"to": "/profile?id={1}"}}


def listener(certificate: tuple[Path, Path], log: str) -> Settings:
    """The listener without its address. It needs a rate limit named `each`."""
    return {
        "tls": {"certificates": [{"cert": str(certificate[0]), "key": str(certificate[1])}], "min_version": "1.3"},
        "deny": list(DENIED),
        "rate_limits": "each",
        "headers": {"request": REQUEST_EDITS, "response": RESPONSE_EDITS},
        "access_log": {"path": log, "format": "combined"},
    }


def routes(files: Path) -> list[Settings]:
    """The routes of all hosts, without their pool."""
    of_host: list[Settings] = [
        {"match": {"path": "/health"}, "respond": {"body": "ok"}},
        {"match": {"path": "/logo.png"}, "files": str(files)},
        HIDDEN_ROUTE,
        {"match": ASSETS, "headers": {"response": {"set": {"Cache-Control": "max-age=604800"}}}},
        USER_ROUTE,
        {"match": {"path_prefix": "/old/"}, "redirect": {"to": "/new/", "status": 301}},
        API_ROUTE,
        {"match": {}},
    ]
    return [route | {"match": route["match"] | {"hosts": [host]}} for host in HOSTS for route in of_host]


def with_pool(found: Sequence[Settings], pool: str) -> list[Settings]:
    """Name the routes after `pool`, and send those without another action there."""
    named = [route | {"name": f"{pool}-{number}"} for number, route in enumerate(found)]
    return [route if route.keys() & {"respond", "redirect", "files"} else route | {"pool": pool} for route in named]


@dataclass(frozen=True, slots=True)
class Visit:
    """A GET request. `fields` are in lower case, and lack the host."""

    host: str
    target: str
    fields: Fields

    def http1(self) -> bytes:
        lines = "".join(f"{name.title()}: {value}\r\n" for name, value in self.fields)
        return f"GET {self.target} HTTP/1.1\r\nHost: {self.host}\r\n{lines}\r\n".encode("ascii")

    def http2(self) -> Fields:
        return (":method", "GET"), (":scheme", "https"), (":authority", self.host), (":path", self.target), *self.fields


class Browser:
    """One visitor, which requests `targets` in turn. Its number determines all its requests.

    `cookies` are sent beside the changing one. Each `{}` in `fields` gets a number for a part of an address.
    """

    def __init__(self, number: int, targets: Sequence[str], fields: Fields = ()) -> None:
        self.address = f"127.1.{number}.1"
        self.host = HOSTS[7 * number % len(HOSTS)]  # a few visitors already reach early and late hosts
        self.cookies = ["theme=dark"]
        self._targets = targets
        self._fields = fields
        self._turn = number
        self._random = Random(number)

    def visit(self) -> Visit:
        draw = self._random
        self._turn += 1
        target = self._targets[self._turn % len(self._targets)].format(draw.randrange(10**6))
        fields = dict(FIELDS)
        del fields["traceparent"]
        fields["cookie"] = "; ".join((f"session={draw.randbytes(16).hex()}", *self.cookies))
        fields["referer"] = f"https://{self.host}/shop"
        fields |= {name: value.format(*draw.randbytes(3)) for name, value in self._fields}
        return Visit(self.host, target, tuple(fields.items()))
