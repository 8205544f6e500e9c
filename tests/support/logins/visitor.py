"""A client that keeps cookies and follows redirects like a browser. Every host name means 127.0.0.1."""

import json
import socket
import ssl
from collections import defaultdict
from collections.abc import Callable
from urllib.parse import parse_qsl, urljoin, urlsplit

from tests.support.daemons.scripted import PATIENCE, Message, Talk
from tests.support.network.certificates import authority

NAVIGATION = "Sec-Fetch-Mode: navigate", "Accept: text/html"
COOKIE_MAX = 4096  # browsers drop larger ones
_REDIRECTS_MAX = 8


def send(url: str, *fields: str, method: str = "GET", body: bytes = b"") -> Talk:
    parts = urlsplit(url)
    sock = socket.create_connection(("127.0.0.1", parts.port), PATIENCE)
    if parts.scheme == "https":
        trust = ssl.create_default_context(cafile=authority().cert_path)
        sock = trust.wrap_socket(sock, server_hostname=parts.hostname)
    length = [f"Content-Length: {len(body)}"] if body else []
    lines = f"{method} {url.partition(parts.netloc)[2]} HTTP/1.1", f"Host: {parts.netloc}", *fields, *length, "", ""
    return Talk(sock).send("\r\n".join(lines).encode() + body)


def ask(url: str, *fields: str, method: str = "GET", body: bytes = b"") -> Message:
    with send(url, *fields, method=method, body=body) as talk:
        return talk.response(method)


def query_of(url: str) -> dict[str, str]:
    return dict(parse_qsl(urlsplit(url).query))


def forwarded(answer: Message) -> Message:
    """The request as an `Origin` without a script has received it."""
    assert answer.status == 200, answer
    told = json.loads(answer.body)
    return Message(told["line"], told["fields"], told["body"].encode("latin-1"), b"")


class Visitor:
    """Cookies belong to a host; their paths and domains are ignored. `url` is that of the last request."""

    def __init__(self, fetch: Callable[..., Message] = ask) -> None:
        self._fetch = fetch
        self._jars: dict[str | None, dict[str, str]] = defaultdict(dict)
        self.url = ""

    def cookies(self, url: str) -> str:
        return "; ".join(map("=".join, self._jars[urlsplit(url).hostname].items()))

    def ask(self, url: str, *fields: str, method: str = "GET", body: bytes = b"") -> Message:
        self.url, jar = url, self._jars[urlsplit(url).hostname]
        answer = self._fetch(url, *fields, *([f"Cookie: {self.cookies(url)}"] if jar else []), method=method, body=body)
        for cookie in answer.all("Set-Cookie"):
            pair, *attributes = cookie.split("; ")
            name, _, value = pair.partition("=")
            if not value or "Max-Age=0" in attributes:
                jar.pop(name, None)
            elif len(pair) <= COOKIE_MAX:
                jar[name] = value
        return answer

    def step(self, url: str) -> str:
        """Navigate, and return where the redirect leads."""
        answer = self.ask(url, *NAVIGATION)
        assert answer.status in (302, 303), answer
        return urljoin(url, answer.field("Location"))

    def open(self, url: str) -> Message:
        """Navigate, and follow all redirects."""
        for _ in range(_REDIRECTS_MAX):
            answer = self.ask(url, *NAVIGATION)
            if not answer.field("Location"):
                return answer
            url = urljoin(url, answer.field("Location"))
        raise AssertionError(f"the redirects loop at {url}")

    def submit(self, form: str) -> Message:
        """Post a form to the current page, and follow the redirects."""
        kind = "Content-Type: application/x-www-form-urlencoded"
        return self.open(
            urljoin(self.url, self.ask(self.url, kind, method="POST", body=form.encode()).field("Location"))
        )
