"""Random requests, each with the response of its backend. A character of a text stands for one byte."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random

from tests.fuzz.random_sites.applications import AUTHORIZATION, HOSTS, application_target
from tests.fuzz.random_sites.sites import LISTENERS, ROUTES, some
from tests.support.daemons.scripted import ok

STICKY = "(sticky)"  # the client replaces it with its sticky cookies
_TEXTS = (
    "one",
    "one",
    "Two",
    "x.example",
    "",
    "a, b",
    'q"\\{1}%s',
    "caf\xc3\xa9",
    "\xff\xfe",
    "a\tb",
    "x-a: 1",
    "z" * 300,
)
_SEGMENTS = ("a", "a", "A", "7", "42", "x.css", "Y.JS", "i.html", ".git", "")
_ODD_SEGMENTS = (
    "%61",
    "%C3%A9",
    "\xc3\xa9",
    "%ff",
    "a%2Fb",
    "a%20b",
    "..",
    ".",
    "%2e",
    "a;v=1",
    "a&b=+",
    "%0A",
    "%",
    '"',
)
_QUERIES = (
    "a=1",
    "a=2",
    "A=1",
    "a",
    "a=",
    "b=x",
    "a=x%26y+z",
    "a=%C3%A9",
    "a=%0d%0aX:1",
    "%61=3",
    "access_token=t",
    "",
)
_REQUEST_FIELDS: Mapping[str, Sequence[str]] = {
    **dict.fromkeys(("X-A", "X-B", "X-Ab", "X_A", "User-Agent", "Referer"), _TEXTS),
    "Cookie": (
        "a=one",
        "b=one; a=2",
        'xa=1;a="q"; a=3',
        "A=1; b",
        "a=\xc3\xa9",
        "stay=forged",
        STICKY,
        f"a=1; {STICKY}",
    ),
    "Origin": ("https://app.example", "https://x.app.example", "https://APP.example", "https://other.example", "null"),
    "Access-Control-Request-Method": ("PUT", "DELETE"),
    "Access-Control-Request-Headers": ("x-a", "X-A, x-b"),
    "Accept-Encoding": ("gzip", "GZIP;q=0.5, identity;q=0.1", "gzip, br, zstd", "br", "gzip;q=0", "*"),
    "X-Forwarded-For": (
        *("10.1.2.3", "10.2.0.1, 127.0.0.9", "2001:DB8:1:0::1", "[2001:db8::2]:80", "::ffff:10.1.0.1", "10.2.0.1:80"),
        *("unknown", "010.1.2.3", "10.1.2.256", "192.0.2.1,10.3.0.1,", ""),
    ),
    "X-Forwarded-Proto": ("https", "HTTP", "odd"),
    "X-Forwarded-Host": ("outer.example", "Outer.example:8443"),
    "X-Forwarded-Port": ("443", "x"),
    "X-Real-IP": ("10.9.9.9",),
    "Forwarded": ("for=10.1.0.7;proto=https",),
    "X-Request-Id": ("given-1", "not valid"),
    "Via": ("1.1 front",),
    "Connection": ("keep-alive", "x-a", "X-Real-IP, x-new", "close"),
}
_RESPONSE_FIELDS: Mapping[str, Sequence[str]] = {
    **dict.fromkeys(("X-A", "X-B", "X-Ab", "Server"), _TEXTS),
    "Set-Cookie": ("a=1", "a=; Max-Age=0", "b=2; Path=/", "a=3; path=/inner/x; Domain=inner.example", "c=\xe9;PATH=/a"),
    "Cache-Control": ("public, max-age=60", "private", "no-transform", "no-store", "max-age=0"),
    "Vary": ("Origin", "accept-encoding", "Cookie, X-A", "*"),
    "ETag": ('"x"', 'W/"y"'),
    "Date": ("Sat, 21 Nov 2020 12:00:00 GMT",),
    "Access-Control-Allow-Origin": ("*", "https://own.example"),
    "Connection": ("keep-alive", "x-b"),
}


@dataclass(frozen=True, slots=True)
class Case:
    """`source` is the address of the client."""

    listener: str
    source: str
    http2: bool
    method: str
    host: str
    target: str
    fields: list[tuple[str, str]]
    reply: bytes

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]


def _fields(draw: Random, choices: Mapping[str, Sequence[str]]) -> list[tuple[str, str]]:
    """Some messages have few fields, because odd ones can lead around the usual code."""
    share = draw.choice((0.1, 0.3, 0.6))
    names = [name for name in choices if draw.random() < share]
    names += [name for name in names if draw.random() < 0.15]
    draw.shuffle(names)
    return [(draw.choice((name, name, name.lower(), name.swapcase())), draw.choice(choices[name])) for name in names]


def _reply(draw: Random, method: str, host: str, backend: int) -> bytes:
    starts = ("", "", f"http://{host}", "http://inner.example", f"http://127.0.0.1:{backend}", "//other.example")
    urls = [start + draw.choice(("/", "/a?b=%2F", "/inner/x", "/inner", "/r1/\xc3\xa9#x")) for start in starts]
    links = {"Location": urls, "Content-Location": urls, "Refresh": [f"0; url={url}" for url in urls]}
    fields = _fields(draw, {**_RESPONSE_FIELDS, **links})
    fields.append(("Content-Type", draw.choice(("text/html; charset=utf-8", "Application/JSON", "image/png"))))
    lines = [name + draw.choice((": ", ": ", ": ", ":", ":\t ")) + value for name, value in fields]
    status, body = draw.choice((200, 200, 200, 201, 302, 304, 404)), b"text " * draw.choice((0, 3, 400, 400))
    whole = ok(body, *lines, status=f"{status} Reason")
    return whole.removesuffix(body) if method == "HEAD" or status == 304 else whole


def make_case(draw: Random, backend: int) -> Case:
    """`backend` is a port that redirects can name."""
    route, http2 = draw.randrange(ROUTES), draw.random() < 0.4
    host = draw.choices(("h{}.example", "H{}.Example:8080", "x.h{}.example.", "[::1]"), (12, 2, 1, 1))[0].format(route)
    segments = draw.choices(_SEGMENTS * 4 + _ODD_SEGMENTS, k=draw.choice((0, 1, 1, 1, 2, 3)))
    target = "/" + "/".join([f"r{route}", *segments] if draw.random() < 0.85 else segments)
    if draw.random() < 0.5:
        target += "?" + "&".join(some(draw, _QUERIES, 3))
    if draw.random() < 0.4:
        host = draw.choice(HOSTS)
        target = application_target(draw)
    method = draw.choices(("GET", "HEAD", "POST", "OPTIONS"), (7, 1, 1, 1))[0]
    fields = _fields(draw, _REQUEST_FIELDS)
    if draw.random() < 0.4:
        fields.append(("Accept-Encoding", "gzip"))
    if draw.random() < 0.7:
        fields.append(("Authorization", AUTHORIZATION))
    if http2:
        fields = [(name.lower(), value) for name, value in fields if name.lower() != "connection"]
    source = draw.choice(("127.0.0.1", "127.0.1.1", "127.0.1.2", "127.1.0.1"))
    reply = _reply(draw, method, host, backend)
    return Case(draw.choice(LISTENERS), source, http2, method, host, target, fields, reply)
