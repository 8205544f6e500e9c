"""Sends the same requests over HTTP/1.1 and HTTP/2, through the same listener to the same backends. A second
listener compares HTTP/2 with HTTP/3.

The backends must receive the same, and the clients must get the same. Only what the protocols themselves require may
differ.
"""

import gzip
import re
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from random import Random
from urllib.parse import parse_qsl

import pytest

from balancer.proxy.exchange.encoded_body import PIECE_BYTES
from tests.support.clients.curl_http3 import CurlHttp3
from tests.support.clients.http2_talk import Answer, Http2Client
from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.http3_site import listener, tls_for
from tests.support.daemons.scripted import CutError, Message, Origin, Scene, Talk, eventually, with_open_twins
from tests.support.network.certificates import authority
from tests.support.network.quic_site import needs_http3
from tests.support.running.tiers import scaled

FRAMING = {"connection", "keep-alive", "transfer-encoding", "date"}
REQUEST_ID = re.compile(rb'(?:Request ID: |"request_id": ?")\w+')
USER = "alice:$apr1$abcdefgh$J4iz5XxMpbI5FbNAVWEv.."
HASHED = {"strategy": "consistent_hash", "hash_by": "{path}"}


@dataclass(frozen=True)
class Ask:
    """A request. The query of `target` tells the backend how to answer. `pieces` are the parts of the body, or None if
    there is no body. Without `length`, an HTTP/1.1 client sends the body in chunks.
    """

    target: str
    method: str = "GET"
    fields: tuple[tuple[str, str], ...] = ()
    pieces: tuple[bytes, ...] | None = None
    length: bool = True
    trailers: tuple[tuple[str, str], ...] = ()

    @property
    def sent_fields(self) -> tuple[tuple[str, str], ...]:
        if self.pieces is None or not self.length:
            return self.fields
        return (*self.fields, ("content-length", str(sum(map(len, self.pieces)))))


def _answered(talk: Talk, message: Message) -> bool:
    """Answer as the query says: size, status, as (length, chunked, close), interim, trailer, text, wait and die."""
    plan = dict(parse_qsl(message.target.partition("?")[2]))
    time.sleep(float(plan.get("wait", "0")))
    if plan.get("die") == "head":
        talk.reset()
        return False
    for status in plan.get("interim", "").split():
        talk.send(f"HTTP/1.1 {status} Early\r\nLink: </style.css>; rel=preload\r\n\r\n")
    status, size = plan.get("status", "200"), int(plan.get("size", "10"))
    body = Random(size).randbytes(size) if status not in ("204", "304") and message.method != "HEAD" else b""
    head = f'HTTP/1.1 {status} Whatever\r\nETag: "x"\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nX-Empty:\r\n'
    head += "Content-Type: text/plain\r\nDate: Sat, 21 Nov 2026 10:00:00 GMT\r\n" if "text" in plan else ""
    kind = plan.get("as", "length")
    if status == "204":
        talk.send(head + "\r\n")
    elif kind == "length":
        talk.send((head + f"Content-Length: {size}\r\n\r\n").encode() + body[: size // 2 if "die" in plan else size])
    elif kind == "close":
        talk.send((head + "Connection: close\r\n\r\n").encode() + body)
        return False
    else:
        talk.send(head + "Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n")
        if message.method != "HEAD" and status != "304":
            for start in range(0, size, 40_000):
                part = body[start : start + 40_000]
                talk.send(b"%x\r\n%b\r\n" % (len(part), part))
            if "die" not in plan:
                talk.send(b"0\r\n" + (b"X-Sum: 123\r\n" if "trailer" in plan else b"") + b"\r\n")
    if "die" in plan:
        talk.reset()
    return "die" not in plan


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        origin.fallback = _answered
        yield origin


@pytest.fixture(scope="module")
def scene(origin: Origin, refusing: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    here = f"127.0.0.1:{origin.port}"
    folder = tmp_path_factory.mktemp("files")
    (folder / "page.txt").write_bytes(Random(1).randbytes(700_000))
    routes = {
        "again": {"pool": "again", "match": {"path_prefix": "/again"}},
        "hasty": {"pool": "hasty", "match": {"path_prefix": "/hasty"}},
        "whole": {"pool": "whole", "match": {"path_prefix": "/whole"}},
        "small": {"pool": "web", "match": {"path_prefix": "/small"}, "max_body": "1000B"},
        "gzip": {"pool": "web", "match": {"path_prefix": "/gzip"}, "compress": True},
        "files": {"match": {"path_prefix": "/files"}, "files": str(folder), "rewrite": {"strip_prefix": "/files"}},
        "away": {"match": {"path": "/away"}, "redirect": {"to": "https://{host}/there"}},
        "dead": {"pool": "dead", "match": {"path_prefix": "/dead"}},
        "fresh": {"pool": "fresh", "match": {"path_prefix": "/fresh"}},
        "streamed": {"pool": "streamed", "match": {"path_prefix": "/streamed"}},
        "private": {"pool": "web", "match": {"path_prefix": "/private"}, "basic_auth": {"users": USER}},
        "checked": {
            "pool": "web",
            "match": {"path_prefix": "/checked"},
            "forward_auth": {"pool": "web", "path": "/auth?size=3", "copy_headers": ["X-Empty", "ETag"]},
        },
        "refused": {
            "pool": "web",
            "match": {"path_prefix": "/refused"},
            "forward_auth": {"pool": "web", "path": "/auth?status=403&size=30"},
        },
        "denied": {"pool": "web", "match": {"path_prefix": "/denied"}, "deny": "127.0.0.0/8"},
        "sticky": {"pool": "sticky", "match": {"path_prefix": "/sticky"}},
        "hashed": {"pool": "hashed", "match": {"path_prefix": "/hashed"}},
        "cors": {"pool": "web", "match": {"path_prefix": "/cors"}, "cors": "https://app.test"},
        "pages": {"pool": "dead", "match": {"path_prefix": "/pages"}, "error_pages": True},
        "edited": {
            "pool": "web",
            "match": {"path_prefix": "/edited", "methods": ["GET"]},
            "rewrite": {"strip_prefix": "/edited"},
            "headers": {
                "request": {"set": {"X-Client": "{client} {scheme} {host}"}, "remove": ["X-Secret"]},
                "response": {"set": {"X-Path": "{path}"}, "remove": ["ETag"]},
            },
        },
        "spared": {"pool": "dead", "match": {"path_prefix": "/spared"}, "fallback": "web"},
        "limited": {"pool": "web", "match": {"path_prefix": "/limited"}, "timeout": "150ms"},
        "web": {"pool": "web"},
    }
    scene = Scene(
        with_open_twins(
            {
                "workers": 1,
                "listeners": {"both": {"bind": "127.0.0.1:0", "http2": True}, "secure": listener(tls=tls_for("a"))},
                "routes": [{"name": name, **route} for name, route in routes.items()],
                "pools": {
                    "web": {"backends": [here]},
                    "again": {"backends": [here], "retry": {"attempts": 3, "when": ["503"]}},
                    "streamed": {"backends": [here], "buffer_requests": "off"},
                    "dead": {"backends": [f"127.0.0.1:{refusing}"]},
                    "sticky": {"backends": [here], "sticky": "cookie"},
                    "hashed": {"backends": [here, here.replace("127.0.0.1", "localhost")], **HASHED},
                    "fresh": {"backends": [here], "keepalive": {"max_idle": "off"}},
                    "hasty": {"backends": [here], "timeouts": {"first_byte": "100ms"}},
                    "whole": {"backends": [here], "buffer_requests": "1MiB"},
                },
            }
        ),
        tmp_path_factory.mktemp("both"),
    )
    yield scene
    scene.close()


def over_http1(address: tuple[str, int], ask: Ask) -> Answer:
    """One exchange on a connection of its own."""
    answer = Answer()
    with Talk(socket.create_connection(address)) as talk:
        chunked = ask.pieces is not None and not ask.length
        lines = [("Host", "a"), *ask.sent_fields, *([("Transfer-Encoding", "chunked")] if chunked else [])]
        lines += [("Connection", "TE")] if any(name == "te" for name, _ in ask.fields) else []
        head = "".join(f"{name}: {value}\r\n" for name, value in lines)
        talk.send(f"{ask.method} {ask.target} HTTP/1.1\r\n{head}\r\n")
        with suppress(ConnectionError):  # the answer came before the end of the request
            for piece in ask.pieces or ():
                talk.send(b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece)
            if chunked:
                talk.send("0\r\n" + "".join(f"{name}: {value}\r\n" for name, value in ask.trailers) + "\r\n")
        try:
            _read_http1(talk, ask.method, answer)
        except CutError:
            answer.reset = 0
    return answer


def _read_http1(talk: Talk, method: str, answer: Answer) -> None:
    message = talk.head()
    while message.status < 200:
        answer.interim.append((message.status, _lower(message.fields)))
        message = talk.head()
    answer.status, answer.fields = message.status, _lower(message.fields)
    if method == "HEAD" or message.status in (204, 304):
        pass
    elif message.field("transfer-encoding"):
        while size := int(talk.until(b"\r\n"), 16):
            answer.body += talk.exactly(size + 2)[:-2]
        while line := talk.until(b"\r\n")[:-2].decode():
            name, _, value = line.partition(":")
            answer.trailers.append((name.lower(), value.strip()))
    else:
        answer.body = talk.exactly(int(message.field("content-length")))
    answer.complete = True


def over_http2(client: Http2Client, ask: Ask) -> Answer:
    """One exchange on a stream."""
    stream = client.begin(ask.target, *ask.sent_fields, method=ask.method, end=ask.pieces is None)
    if ask.pieces is not None:
        sent = all(client.send(stream, piece) for piece in ask.pieces)
        if sent and ask.trailers:
            client.send_trailers(stream, *ask.trailers)
        elif sent:
            client.send(stream, end=True)
    return client.answer(stream)


def over_aioquic(port: int, ask: Ask) -> Answer:
    def encoded(fields: tuple[tuple[str, str], ...]) -> list[tuple[bytes, bytes]]:
        return [(name.encode(), value.encode()) for name, value in fields]

    def decoded(fields: list[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
        return [(name.decode(), value.decode()) for name, value in fields]

    with Http3Client(port, "a") as client:
        stream = client.begin(ask.target, ask.method, encoded(ask.sent_fields), last=ask.pieces is None)
        if ask.pieces is not None:
            for piece in ask.pieces:
                client.send(stream, piece, last=False)
            client.send(stream, b"", trailers=encoded(ask.trailers))
        got = client.response(stream)
        assert client.closed is None
    interim = [(status, decoded(fields)) for status, fields in got.interim]
    reset = -1 if got.reset is None else got.reset
    return Answer(got.status, decoded(got.fields), bytes(got.body), decoded(got.trailers), interim, got.complete, reset)


def over_curl(port: int, ask: Ask) -> Answer:
    """libcurl cannot send trailers over HTTP/3."""
    with CurlHttp3(port, "a") as client:
        body = None if ask.pieces is None else b"".join(ask.pieces)
        answer = client.request(ask.target, ask.method, ask.fields, body, length=ask.length)
    if ("expect", "100-continue") in ask.fields:  # only this client waits for it
        answer.interim.remove((100, []))
    return answer


def _lower(fields: list[tuple[str, str]]) -> list[tuple[str, str]]:
    return [(name.lower(), value) for name, value in fields]


def _comparable(answer: Answer) -> dict[str, object]:
    """Return the parts of an answer that must be equal in both protocols. An incomplete body is left out."""
    fields = sorted(pair for pair in answer.fields if pair[0] not in FRAMING)
    cut = answer.reset >= 0 and not answer.complete
    body = b"" if cut else answer.body
    if body and answer.field("content-encoding") == "gzip":
        assert answer.field("content-length") in ("", str(len(body)))
        body = gzip.decompress(body)
        if len(body) > PIECE_BYTES:
            # A long body is compressed in the pieces in which it arrives. So its bytes vary, and it has a length only
            # if it arrives at once.
            fields = [pair for pair in fields if pair[0] != "content-length"]
    return {
        "status": answer.status,
        "fields": fields,
        "body": REQUEST_ID.sub(b"", body),
        "trailers": answer.trailers,
        "interim": answer.interim,
        "cut": cut,
    }


def _received(message: Message) -> tuple[str, list[tuple[str, str]], bytes]:
    fields = sorted(pair for pair in _lower(message.fields) if pair[0] != "x-request-id")
    if not message.body:  # test_http2_empty_bodies.py has the framing of empty bodies
        fields = [pair for pair in fields if pair not in (("transfer-encoding", "chunked"), ("content-length", "0"))]
    return message.line, fields, message.body


def compare(scene: Scene, origin: Origin, client: Http2Client, ask: Ask) -> Answer:
    """Make the same exchange over both protocols, and return the answer over HTTP/2."""
    before = len(origin.requests)
    first = over_http1(scene.daemon.address("both"), ask)
    between = len(origin.requests)
    second = over_http2(client, ask)
    assert _comparable(second) == _comparable(first), ask
    one, other = origin.requests[before:between], origin.requests[between:]
    assert list(map(_received, other)) == list(map(_received, one)), ask
    return second


@pytest.fixture
def client(scene: Scene) -> Iterator[Http2Client]:
    with Http2Client.connect(scene.daemon.address("both")) as client:
        yield client
    assert eventually(lambda: not scene.metric("balancer_backend_in_flight"))


TE = (("te", "trailers"),)
GZIP = (("accept-encoding", "gzip"),)
MIB = b"m" * 1024 * 1024
CASES = {
    "get": Ask("/a?b=c"),
    "query-only-characters": Ask("/a%20b;c?x=%41&y=[z]"),
    "head": Ask("/?size=99", "HEAD"),
    "head-chunked": Ask("/?as=chunked", "HEAD"),
    "options": Ask("/", "OPTIONS"),
    "delete": Ask("/", "DELETE"),
    "204": Ask("/?status=204"),
    "304": Ask("/?status=304&size=50"),
    "empty": Ask("/?size=0"),
    "chunked": Ask("/?as=chunked&size=100000"),
    "until-close": Ask("/?as=close&size=100000"),
    "large": Ask("/?size=3000000"),
    "trailers": Ask("/?as=chunked&trailer=1", fields=TE),
    "trailers-not-wanted": Ask("/?as=chunked&trailer=1"),
    "hints": Ask("/?interim=103"),
    "several-hints": Ask("/?interim=103+103"),
    "upload": Ask("/", "POST", pieces=(b"hello",)),
    "upload-empty": Ask("/", "POST", pieces=()),
    "upload-empty-without-length": Ask("/", "POST", pieces=(), length=False),
    "upload-without-length": Ask("/", "POST", pieces=(b"hello", b"world"), length=False),
    "upload-trailers": Ask("/streamed", "POST", pieces=(b"hello",), length=False, trailers=(("x-sum", "5"),)),
    "upload-large": Ask("/", "PUT", pieces=(MIB, MIB, MIB)),
    "upload-large-without-length": Ask("/", "PUT", pieces=(MIB, MIB, MIB), length=False),
    "get-with-a-body": Ask("/", pieces=(b"hello",)),
    "cookies": Ask("/", fields=(("cookie", "a=1; b=2"),)),
    "same-field-twice": Ask("/", fields=(("x-a", "1"), ("x-a", "2"), ("accept", "*/*"))),
    "forged-forwarding": Ask("/", fields=(("x-forwarded-for", "1.2.3.4"), ("x_real_ip", "1.2.3.4"))),
    "own-fields": Ask("/", fields=(("x-request-id", "abc"), ("via", "1.1 other"), ("x-balancer-attempt", "9"))),
    "expect": Ask("/", "POST", fields=(("expect", "100-continue"),), pieces=(b"hello",)),
    "expect-refused": Ask("/", "POST", fields=(("expect", "200-ok"),), pieces=(b"hello",)),
    "max-forwards": Ask("/", "OPTIONS", fields=(("max-forwards", "0"),)),
    "bad-gateway": Ask("/fresh?die=head"),
    "no-backend": Ask("/dead", "POST", pieces=(b"hello",)),
    "cut-length": Ask("/?die=body&size=200000"),
    "cut-chunks": Ask("/?die=body&size=200000&as=chunked"),
    "gateway-timeout": Ask("/hasty?wait=0.3"),
    "status-retried": Ask("/again?status=503"),
    "post-not-repeated": Ask("/fresh?die=head", "POST", pieces=(b"hello",)),
    "buffered": Ask("/whole", "POST", pieces=(MIB[:300_000], b"end"), length=False),
    "buffered-too-large": Ask("/whole", "POST", pieces=(MIB, MIB, MIB, MIB, b"end"), length=False),
    "too-large": Ask("/small", "POST", pieces=(MIB,)),
    "too-large-without-length": Ask("/small", "POST", pieces=(MIB[:2000],), length=False),
    "compression-other-type": Ask("/gzip?size=100000", fields=GZIP),
    "compression-other-type-chunks": Ask("/gzip?size=300000&as=chunked", fields=GZIP),
    "compressed-short-text": Ask(f"/gzip?size={PIECE_BYTES}&text=1", fields=GZIP),
    "compressed-text": Ask("/gzip?size=100000&text=1", fields=GZIP),
    "compressed-chunks": Ask("/gzip?size=300000&text=1&as=chunked", fields=GZIP),
    "compression-not-accepted": Ask("/gzip?size=100000&text=1"),
    "compression-not-accepted-chunks": Ask("/gzip?size=100000&text=1&as=chunked"),
    "file": Ask("/files/page.txt"),
    "file-head": Ask("/files/page.txt", "HEAD"),
    "file-range": Ask("/files/page.txt", fields=(("range", "bytes=5-300000"),)),
    "file-suffix": Ask("/files/page.txt", fields=(("range", "bytes=-7"),)),
    "file-wrong-range": Ask("/files/page.txt", fields=(("range", "bytes=800000-"),)),
    "file-missing": Ask("/files/none.txt"),
    "file-post": Ask("/files/page.txt", "POST", pieces=(b"hello",)),
    "redirect": Ask("/away"),
    "no-password": Ask("/private"),
    "wrong-password": Ask("/private", fields=(("authorization", "Basic YWxpY2U6d3Jvbmc="),)),
    "password": Ask("/private", "POST", fields=(("authorization", "Basic YWxpY2U6YWxpY2U="),), pieces=(MIB, b"end")),
    "allowed-by-a-service": Ask("/checked", "POST", pieces=(MIB, b"end"), length=False),
    "refused-by-a-service": Ask("/refused", "POST", pieces=(b"hello",)),
    "denied": Ask("/denied"),
    "session": Ask("/sticky"),
    "hashed": Ask("/hashed/7"),
    "other-hash": Ask("/hashed/8"),
    "cors": Ask("/cors", fields=(("origin", "https://app.test"),)),
    "preflight": Ask(
        "/cors", "OPTIONS", fields=(("origin", "https://app.test"), ("access-control-request-method", "PUT"))
    ),
    "error-page": Ask("/pages", fields=(("accept", "text/html"), ("x-request-id", "abc"))),
    "edited": Ask("/edited/a?b", fields=(("x-secret", "1"),)),
    "method-without-a-route": Ask("/edited/a", "PUT", pieces=(b"hello",)),
    "fallback": Ask("/spared", "POST", pieces=(b"hello",)),
    "timeout-of-the-route": Ask("/limited?wait=0.4"),
    "trace": Ask("/", "TRACE"),
    "unknown-method": Ask("/", "BREW"),
    "bad-path": Ask("/a/../../b"),
}


@pytest.mark.parametrize("name", CASES)
def test_http1_and_http2_clients_get_the_same_responses(
    scene: Scene, origin: Origin, client: Http2Client, name: str
) -> None:
    answer = compare(scene, origin, client, CASES[name])
    assert (answer.field("content-encoding") == "gzip") == name.startswith("compressed")


@needs_http3
@pytest.mark.parametrize("name", CASES)
def test_http2_and_http3_clients_get_the_same_responses(scene: Scene, origin: Origin, name: str) -> None:
    ask, address, before = CASES[name], scene.daemon.address("secure"), len(origin.requests)
    with Http2Client.connect(address, ssl.create_default_context(cafile=authority().cert_path)) as client:
        expected = _comparable(over_http2(client, ask))
    assert _comparable(over_aioquic(address[1], ask)) == expected
    assert _comparable(over_curl(address[1], ask)) == expected
    assert eventually(lambda: (len(origin.requests) - before) % 3 == 0)  # a 504 does not wait for the backend
    received = list(map(_received, origin.requests[before:]))
    assert received == 3 * received[: len(received) // 3]


@pytest.mark.parametrize("name", ["get", "204", "upload", "bad-gateway", "cut-length", "file", "no-password"])
def test_http1_and_http2_requests_have_the_same_log_lines(
    scene: Scene, origin: Origin, client: Http2Client, name: str
) -> None:
    """This includes the sizes, because heads count in the form of HTTP/1.1."""
    ask = CASES[name]
    ask = replace(ask, target=ask.target + ("&" if "?" in ask.target else "?") + "logged=1")
    compare(scene, origin, client, ask)
    scene.logged(target=ask.target, protocol="HTTP/2.0")
    first, second = (line for line in scene.log() if line["target"] == ask.target)
    assert second.pop("protocol") == "HTTP/2.0"
    changing = {"time", "id", "connect_ms", "first_byte_ms", "total_ms", *(["bytes_out"] if "cut" in name else [])}
    assert {key: second[key] for key in second if key not in changing} == {
        key: first[key] for key in first if key not in changing
    }


def _drawn(rng: Random, number: int) -> Ask:
    """Return a random request that the backends always answer in the same way."""
    method = rng.choice(("GET", "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"))
    path = rng.choice(("", "", "/whole", "/gzip", "/private", "/checked", "/hashed", "/sticky"))
    kind, status = rng.choice(("length", "chunked", "close")), rng.choice((200, 200, 200, 204, 304, 404, 500))
    size = rng.choice((0, 1, 1000, 20_000, 70_000, 200_000))
    extra = rng.choice(("", "", "&interim=103", "&trailer=1", "&wait=0.01"))
    fields = [("x-number", str(number)), ("authorization", "Basic YWxpY2U6YWxpY2U=")]
    fields += rng.sample([*TE, ("accept-encoding", "gzip"), ("cookie", "a=1; b=2"), ("accept", "*/*")], 2)
    pieces = None
    if method in ("POST", "PUT") or rng.random() < 0.1:
        pieces = tuple(rng.randbytes(rng.choice((1, 100, 30_000))) for _ in range(rng.randrange(5)))
    target = f"{path}/{number}?status={status}&size={size}&as={kind}{extra}"
    return Ask(target, method, tuple(fields), pieces, length=rng.random() < 0.5)


@pytest.mark.parametrize("seed", [1, 2, pytest.param(range(3, scaled(20)), marks=pytest.mark.full)], ids=str)
def test_requests_at_the_same_time_are_not_mixed_up(
    scene: Scene, origin: Origin, client: Http2Client, seed: int | range
) -> None:
    """The requests are sent one after the other over HTTP/1.1, and all at once on one HTTP/2 connection."""
    for each in [seed] if isinstance(seed, int) else seed:
        rng = Random(each)
        asks = [_drawn(rng, number) for number in range(40)]
        start = len(origin.requests)
        expected = [_comparable(over_http1(scene.daemon.address("both"), ask)) for ask in asks]
        middle = len(origin.requests)
        streams = [
            client.begin(ask.target, *ask.sent_fields, method=ask.method, end=ask.pieces is None) for ask in asks
        ]
        for turn in range(5):
            for ask, stream in zip(asks, streams, strict=True):
                if ask.pieces is not None and turn <= len(ask.pieces):
                    client.send(stream, *ask.pieces[turn : turn + 1], end=turn == len(ask.pieces))
        for ask, stream, one in zip(asks, streams, expected, strict=True):
            assert _comparable(client.answer(stream)) == one, ask
        received = [sorted(map(_received, some)) for some in (origin.requests[start:middle], origin.requests[middle:])]
        assert received[0] == received[1]
