"""The request that a user asks about. This module checks the question, and writes the head that a client would send.

Invariant: a QuestionError means that no client could send the request. A request that the balancer would refuse is
still a valid question, and the explanation then describes the refusal.
"""

import base64
import ipaddress
import re
from typing import Final
from urllib.parse import quote

import msgspec

from balancer.config.schema.scalars import shown
from balancer.errors import BalancerError
from balancer.protocols.http1.mapped_addresses import plain_address

UNIX: Final = "unix"
"""If the question has this word as its client, the client connects over a Unix socket."""

_PORTS: Final = {"http": 80, "https": 443, "tcp": None, "tls": None, "udp": None}
_TOKEN: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_URL: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)([^#]*)(?:#.*)?", re.DOTALL)
_AUTHORITY: Final = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[^\s:\[\]]+)(?::([0-9]{1,5}))?")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")  # Python reads bytes that are not UTF-8 as these characters
_VISIBLE: Final = "".join(map(chr, range(0x21, 0x7F)))


class QuestionError(BalancerError):
    """The question cannot be answered. The message describes what would be right."""


class Question(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The arguments of `balancer explain`, and the body of POST /api/v1/explain.

    `headers` are lines such as `Accept: text/html`. `client` is the address that connects to the listener.
    """

    method: str = "GET"
    url: str
    headers: tuple[str, ...] = ()
    client: str | None = None
    user: str | None = None
    listener: str | None = None


class Asked(msgspec.Struct, frozen=True, kw_only=True):
    """A checked question.

    - `host` is the host of the URL in lower case. An IPv6 address has no brackets.
    - `port` is the port of the URL or of its scheme. `names_port` means that the URL contains it.
    - `client` is an address, "" for a Unix socket, or None if the question names no client.
    - `head` is the head of the request, as HTTP/1.1.
    """

    scheme: str
    host: str
    port: int | None
    names_port: bool
    client: str | None
    user: str | None
    listener: str | None
    head: bytes

    @property
    def address(self) -> str | None:
        """The host if it is an IP address, and otherwise None."""
        try:
            return str(ipaddress.ip_address(self.host))
        except ValueError:
            return None


def checked(question: Question) -> Asked:
    """Return the parts of a question. Raises QuestionError."""
    texts = (question.method, question.url, *question.headers, question.client, question.user, question.listener)
    if any(text and _SURROGATE.search(text) for text in texts):
        raise QuestionError(
            "an argument contains bytes that are not UTF-8; in a URL, write them as escapes such as %E9"
        )
    method = _method(question.method)
    scheme, authority, rest = _url_parts(question.url)
    host, port = _host_and_port(authority)
    fields = [_field(line) for line in question.headers]
    names = {name.lower() for name, _ in fields}
    if "host" not in names:
        fields.insert(0, ("Host", host if port is None else f"{host}:{port}"))
    if question.user is not None and "authorization" not in names:
        fields.append(("Authorization", _login(question.user)))
    target = quote(rest if rest.startswith("/") else "/" + rest, safe=_VISIBLE)
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields), "", ""]
    return Asked(
        scheme=scheme,
        host=host.strip("[]").lower().removesuffix("."),
        port=port or _PORTS[scheme],
        names_port=port is not None,
        client=None if question.client is None else _client(question.client),
        user=question.user,
        listener=question.listener,
        head="\r\n".join(lines).encode("utf-8"),
    )


def _method(text: str) -> str:
    if not _TOKEN.fullmatch(text):
        raise QuestionError(f"{shown(text)} is not a method; write the method first, as in GET http://shop.example/")
    if text != text.upper():
        raise QuestionError(f"methods have capital letters; write {shown(text.upper())}")
    return text


def _url_parts(url: str) -> tuple[str, str, str]:
    """Return the scheme, the authority, and the path with its query. Clients do not send a fragment."""
    found = _URL.fullmatch(url)
    if found is None:
        right = f"http://localhost{url}" if url.startswith("/") else f"http://{url or 'shop.example/cart'}"
        raise QuestionError(f"{shown(url)} is not a complete URL; write, for example, {shown(right)}")
    scheme = found[1].lower()
    if scheme not in _PORTS:
        raise QuestionError(
            f"the scheme {shown(scheme)} is not known; write http, https, udp, or for TCP listeners tcp or tls"
        )
    if "@" in found[2]:
        raise QuestionError("the URL contains a login; leave it out, and name the user with --user NAME")
    return scheme, found[2], found[3]


def _host_and_port(authority: str) -> tuple[str, int | None]:
    found = _AUTHORITY.fullmatch(authority)
    if found is None or _CONTROL.search(authority) or not 0 < int(found[2] or 1) <= 65535:
        raise QuestionError(
            f"{shown(authority)} is not a host with an optional port from 1 to 65535; write, for example, "
            "shop.example, shop.example:8080 or [::1]:8080"
        )
    try:
        host = found[1] if found[1].isascii() else found[1].encode("idna").decode("ascii")
    except UnicodeError:
        raise QuestionError(f"{shown(found[1])} is not a host name; write it in its form with xn--") from None
    return host, None if found[2] is None else int(found[2])


def _field(line: str) -> tuple[str, str]:
    name, colon, value = line.partition(":")
    if not colon or not _TOKEN.fullmatch(name):
        raise QuestionError(f"{shown(line)} is not a header field; write a name, a colon and a value: 'Accept: */*'")
    if _CONTROL.search(value):
        raise QuestionError(f"the value of {shown(name)} contains a control character; write one field on one line")
    return name, value.strip(" \t")


def _login(user: str) -> str:
    """Return the Authorization value that a browser would send, but without a password."""
    if not user or ":" in user or _CONTROL.search(user):
        raise QuestionError("write only the name of the user, without a colon or a password")
    return "Basic " + base64.b64encode(f"{user}:".encode()).decode("ascii")


def _client(text: str) -> str:
    if text == UNIX:
        return ""
    try:
        return str(plain_address(ipaddress.ip_address(text.partition("%")[0])))
    except ValueError:
        raise QuestionError(
            f"{shown(text)} is not the address of a client; write, for example, 192.0.2.7, 2001:db8::7 or {UNIX}"
        ) from None
