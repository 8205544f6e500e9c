"""The load over HTTP/2: h2load, with the same request as wrk, and its results in the form of wrk/request.lua."""

import re
from pathlib import Path

from loadtest.harness.http2_client import Fields

# The ten fields of wrk/request.lua.
FIELDS: Fields = (
    ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/120.0 Safari/537.36"),
    ("accept", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8"),
    ("accept-language", "en-US,en;q=0.5"),
    ("accept-encoding", "gzip, deflate, br"),
    ("cookie", "session=0123456789abcdef0123456789abcdef; theme=dark; _ga=GA1.2.123456789.1234567890"),
    ("referer", "https://www.example.com/some/path/page-0000000000.html"),
    ("cache-control", "no-cache"),
    ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
    ("sec-fetch-dest", "document"),
    ("sec-fetch-mode", "navigate"),
)
# The fields of a call of grpc-go.
CALL_FIELDS: Fields = (
    ("content-type", "application/grpc"),
    ("user-agent", "grpc-go/1.70.0"),
    ("te", "trailers"),
    ("grpc-accept-encoding", "gzip"),
)
DEADLINE: Fields = (("grpc-timeout", "29999876u"),)
# What each proxy must agree on in a full handshake, in the words of h2load.
KEY_EXCHANGE = "X25519"
_CIPHER = "TLS_AES_128_GCM_SHA256"
_TERMS = (
    "TLS Protocol: TLSv1.3",
    f"Cipher: {_CIPHER}",
    f"Server Temp Key: {KEY_EXCHANGE} ",
    "Application protocol: http/1.1",
)
_FINISHED = re.compile(r"^finished in ([\d.]+)(us|ms|s),", re.MULTILINE)
_REQUESTS = re.compile(r"(\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout$", re.MULTILINE)
_STATUS = re.compile(r"^status codes: \d+ 2xx, (\d+) 3xx, (\d+) 4xx, (\d+) 5xx", re.MULTILINE)
_CONTENT = re.compile(r"\((\d+)\) data$", re.MULTILINE)
_MICROSECONDS = {"us": 1.0, "ms": 1e3, "s": 1e6}


def h2load_argv(url: str, streams: int, connections: int, requests: int, *, call: Path | None) -> list[str]:
    """h2load's command line. Each connection has `streams` requests in flight.
    With `call`, the requests are calls of gRPC, and this file is their body.

    The number of requests is fixed: if the time is, h2load 1.52 sometimes does not end over TLS.
    """
    options = ["-t1", f"-c{connections}", f"-m{streams}", f"-n{requests}"]
    fields = FIELDS if call is None else (*CALL_FIELDS, *DEADLINE)
    body = [] if call is None else [f"-d{call}"]
    return ["h2load", *options, *body, *(f"-H{name}: {value}" for name, value in fields), url]


def handshakes_argv(url: str, requests: int, per_second: int) -> list[str]:
    """Each request of HTTP/1.1 has its own client, and so a full handshake. A client of wrk or h2load that connects
    again resumes its session.
    """
    rate = [f"--rate={min(requests, per_second // 100)}", "--rate-period=10ms"]
    terms = ["--h1", "-Hconnection: close", f"--tls13-ciphers={_CIPHER}", f"--groups={KEY_EXCHANGE}"]
    return [*h2load_argv(url, 1, requests, requests, call=None), *rate, *terms]


def why_other_terms(printed: str) -> str | None:
    """Why the handshakes of a run cannot be compared with those of other proxies. None if they can."""
    return next((f"the handshake lacks {term!r}" for term in _TERMS if term not in printed), None)


def h2load_result(printed: str) -> dict[str, int] | None:
    """What h2load printed, in the form of wrk/request.lua, or None if it printed no result."""
    finished, requests = _FINISHED.search(printed), _REQUESTS.search(printed)
    status, content = _STATUS.search(printed), _CONTENT.search(printed)
    if finished is None or requests is None or status is None or content is None:
        return None
    succeeded, failed, errored, timeout = (int(count) for count in requests.groups())
    return {
        "requests": succeeded,
        "microseconds": int(float(finished[1]) * _MICROSECONDS[finished[2]]),
        "bytes": int(content[1]),
        "connect": 0,
        "read": errored,
        "write": 0,
        "timeout": timeout,
        "status": failed + sum(int(count) for count in status.groups()),
    }
