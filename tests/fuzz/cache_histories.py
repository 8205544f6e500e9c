"""Random histories of requests, responses and clocks. Each answer of the real cache is compared with `cache_model`.

A history has a few steps. In each step some time passes, and then one to three clients send a request at once. The
backend answers late, in any order, or fails. Each of its responses has a number in Content-Location, which shows where
the answer to a client came from.

The comparison checks two things. A client gets only responses that the model allows. And if the model says that a
response must be in the cache, the client gets it without a request to the backend.
"""

import itertools
from collections import Counter
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from random import Random

from balancer.proxy.upstream.connections.upstream import Upstream
from tests.fuzz.cache_model import Copy, Directives, Request, Response, Route
from tests.fuzz.cache_world import EPOCH, World, taken
from tests.fuzz.in_memory import end_wire

CONFIG = b"""
listeners: {web: {bind: "127.0.0.1:8080", timeouts: {keepalive_idle: 1h}}}
routes:
  - {name: "on", match: {path_prefix: /on}, pool: web, cache: on}
  - {name: timed, pool: web, cache: {time: 5s, stale_while_revalidate: 3s, stale_if_error: 6s}}
pools: {web: {backends: ["127.0.0.1:9001"], retry: off, outlier_detection: off, keepalive: {idle: 1h}}}
cache: {size: 32MiB}
"""
ROUTES = {"on": Route(None, 0, 3600), "timed": Route(5, 3, 6)}
_CHANCES = {"max-age": 0.8, "s-maxage": 0.12, "stale-while-revalidate": 0.15, "stale-if-error": 0.15, "public": 0.25}
_CHANCES |= {"must-revalidate": 0.1, "proxy-revalidate": 0.04, "no-cache": 0.06, "no-store": 0.04, "private": 0.04}
_TIMES = ("max-age", "s-maxage", "stale-while-revalidate", "stale-if-error")


@dataclass
class _Step:
    """`failure` is "", "503" or "reset". `asked` has the client of each request that reached the backend."""

    requests: dict[int, Request]
    order: int
    time: float
    failure: str
    sure: dict[int, Copy]
    asked: list[int] = field(default_factory=list)


class History:
    """One history with its own URLs. `seen` counts the kinds of answers, and `log` has all messages."""

    def __init__(self, world: World, seed: int, seen: Counter[str]) -> None:
        self._world, self._loop, self._seen = world, world.loop, seen
        rng = self._rng = Random(seed)
        name = rng.choice(list(ROUTES))
        self._route = ROUTES[name]
        self._urls = [f"a.example/{name}/{seed}", f"b.example/{name}/{seed}", f"a.example/{name}/{seed}?b"]
        self._vary = rng.choice(("", "", "Accept-Language"))
        self._skew = rng.choice((0, 0, -100, 100))  # of the backend's clock
        self._usual = rng.choices(("", "cookie", "login"), (4, 1, 1))[0]
        self._numbers = itertools.count(1)
        self._copies: dict[int, tuple[int, Copy]] = {}  # with the client whose request caused it
        self._invalidations: list[tuple[str, int]] = []
        self._kept: list[Copy] = []
        self._unsure: set[tuple[str, str]] = set()  # the groups for which the cache may have dropped a response
        self.log: list[object] = []

    async def run(self) -> None:
        for _ in range(self._rng.choice((2, 2, 3, 3, 6))):
            await self._step()

    async def _step(self) -> None:
        rng, loop = self._rng, self._loop
        loop.now += rng.choice((0, 0, 1, 1, 2, 3, 5, 3600 if rng.random() < 0.1 else 1))
        await loop.settle()
        requests = {next(self._numbers): self._request() for _ in range(rng.choices((1, 2, 3), (8, 1, 1))[0])}
        sure = {client: copy for client, request in requests.items() if (copy := self._sure_copy(request))}
        failure = rng.choices(("", "503", "reset"), (8, 1, 1))[0] if self._copies else ""
        step = _Step(requests, next(self._numbers), loop.now, failure, sure)
        self.log.append(step)
        connections = {
            client: self._world.send(rng.randrange(2), _text(client, each)) for client, each in requests.items()
        }
        await loop.settle()
        while arrived := self._world.arrived():
            order, request_time = next(self._numbers), loop.now
            loop.now += rng.choice((0, 0, 0, 1, 2)) if loop.now == step.time else 0
            for upstream, sent in rng.sample(arrived, len(arrived)):
                self._serve(step, upstream, sent, order, request_time)
            await loop.settle()
        if len(step.asked) > 1:
            self._unsure |= {requests[client].group for client in step.asked}
        for client, connection in connections.items():
            self._judge(step, client, taken(connection))

    # Random messages.

    def _request(self) -> Request:
        rng = self._rng
        tags = [copy.response.body for _, copy in self._copies.values() if copy.response.status == 200]
        return Request(
            method=rng.choices(("GET", "HEAD", "POST"), (16, 1, 2))[0],
            url=rng.choices(self._urls, (18, 1, 1))[0],
            language=rng.choices((None, "de", "en"), (1, 6, 1))[0],
            cookie=rng.random() < (0.85 if self._usual == "cookie" else 0.05),
            login=rng.random() < (0.85 if self._usual == "login" else 0.05),
            no_store=rng.random() < 0.02,
            known=rng.choice(tags) if tags and rng.random() < 0.15 else None,
            part=rng.random() < 0.08,
        )

    def _directives(self, chance: float) -> Directives | None:
        rng = self._rng
        names = [name for name, own in _CHANCES.items() if rng.random() < own] if rng.random() < chance else []
        return {name: rng.choice((0, 2, 3, 5, 9, 60)) if name in _TIMES else None for name in names} or None

    def _response(self, status: int, body: int) -> Response:
        rng, date = self._rng, int(EPOCH + self._loop.now) + self._skew
        return Response(
            status,
            body,
            date,
            tagged=status == 304 or rng.random() < 0.6,
            general=self._directives(0.2 if status == 503 else 0.8),
            targeted=self._directives(0.1),
            expires=date + rng.choice((-5, 0, 3, 9)) if rng.random() < 0.2 else None,
            age=rng.choice((0, 0, 0, 0, 1, 4)),
            vary=rng.choices((self._vary, "", "Accept-Language", "*"), (47, 1, 1, 1))[0],
            sets_cookie=rng.random() < 0.04,
        )

    # The backend.

    def _serve(self, step: _Step, upstream: Upstream, sent: bytes, order: int, request_time: float) -> None:
        rng, (line, fields, _) = self._rng, _parts(sent)
        client, method = int(fields["x-client"]), line.split()[0]
        request = step.requests[client]
        step.asked.append(client)
        self.log.append(sent)
        if step.failure == "reset":
            end_wire(upstream)
            return
        number, known = next(self._numbers), int(fields.get("if-none-match", '"0"').strip('"'))
        status = 503 if step.failure else rng.choices((200, 404), (9, 1))[0]
        if status == 200 and method != "POST" and known and rng.random() < 0.7:
            status = 304
        elif status == 200 and method == "GET" and "range" in fields:
            status = 206
        response = self._response(status, known if status == 304 else number)
        versions = [copy for _, copy in self._copies.values() if copy.response.body == response.body]
        if len(versions) > 1:
            # The cache may update any earlier version. So the backend repeats the fields that it has changed before.
            response = replace(versions[-1].response.updated_by(response), status=304)
        data = _response_text(response, number, method, chunked=rng.random() < 0.3)
        self.log.append(data)
        if status == 304:
            is_stored = any(copy.is_storable and copy.fits(request) for copy in versions)
            assert is_stored or known == request.known, "the cache validates a response that it must not have"
            # The cache never sends Range. So a 304 for such a request only passes through it.
            is_of_cache = is_stored and "range" not in fields
            response = replace(versions[-1].response.updated_by(response), status=200 if is_of_cache else 304)
        as_sent = replace(request, method=method)
        copy = Copy(self._route, as_sent, response, order, request_time, self._loop.now)
        self._copies[number] = client, copy
        self._note(copy)
        upstream.data_received(data)

    def _note(self, copy: Copy) -> None:
        """Update the record of which responses must be in the cache."""
        request, response = copy.request, copy.response
        if request.method == "POST":
            if response.status < 400:  # section 4.4
                self._invalidations.append((request.url, next(self._numbers)))
                self._kept = [each for each in self._kept if each.request.url != request.url]
        elif copy.is_kept and response.vary == self._vary and response.status != 503:
            self._kept.append(copy)
        elif response.status != 503 or copy.is_storable:
            self._unsure.add(request.group)

    def _sure_copy(self, request: Request) -> Copy | None:
        if request.no_store or request.group in self._unsure:
            return None
        return next((copy for copy in reversed(self._kept) if copy.fits(request)), None)

    # The answers.

    def _judge(self, step: _Step, client: int, answer: bytes) -> None:
        self.log.append((client, answer))
        assert answer, "the client got no answer"
        request, (line, fields, body) = step.requests[client], _parts(answer)
        status, number = int(line.split()[1]), int(fields.get("content-location", "/0")[1:])
        owner, copy = self._copies.get(number, (client, None))
        if client in step.sure and all(each.method != "POST" for each in step.requests.values()):
            self._judge_promise(step, client, copy)
        if copy is None:
            assert (step.failure, status) == ("reset", 502), "the balancer made an error of its own"
        elif owner == client:
            self._seen["own" if copy.response.body == number else "validated"] += 1
            _judge_content(request, copy, status, body, exact=False)
        else:
            self._judge_reuse(step, request, copy)
            assert int(copy.age(step.time)) <= int(fields["age"]) <= copy.age(self._loop.now), "the age is wrong"
            assert "set-cookie" not in fields
            _judge_content(request, copy, status, body, exact=True)
            self._seen[f"status {status}"] += 1

    def _judge_reuse(self, step: _Step, request: Request, copy: Copy) -> None:
        assert copy.fits(request), "the response is for another request"
        assert copy.allows(step.time, failed=bool(step.failure)), "the response is private or too old"
        outdated = any(url == request.url and copy.order < order < step.order for url, order in self._invalidations)
        assert not outdated, "the response was invalidated"
        stale = "fresh" if copy.staleness(step.time) < 0 else "stale" if copy.allows(step.time) else "stale on error"
        self._seen["collapsed" if copy.order > step.order else stale] += 1

    def _judge_promise(self, step: _Step, client: int, got: Copy | None) -> None:
        sure = step.sure[client]
        if sure.allows(step.time) or (step.failure and sure.allows(self._loop.now, failed=True)):
            self._seen["promised"] += 1
            assert got is sure or len(step.requests) > 1, "the stored response was not used"
            assert sure.staleness(step.time) >= 0 or client not in step.asked, "the backend was asked in vain"
        if sure.staleness(step.time) >= 0:
            assert step.asked, "the stale response was not renewed"


def _judge_content(request: Request, copy: Copy, status: int, body: bytes, *, exact: bool) -> None:
    """Without `exact`, conditions and ranges may have been ignored."""
    response, whole = copy.response, _body(copy.response.body)
    right = [(response.status, whole[1:3] if response.status == 206 else whole)]
    if response.status == 200 and response.tagged and request.known == response.body:
        right.append((304, b""))
    elif response.status == 200 and request.part and request.method == "GET":
        right.append((206, whole[1:3]))
    right = [(code, b"" if request.method == "HEAD" or code == 304 else content) for code, content in right]
    assert (status, body) in (right[-1:] if exact else right), "the status or the body is wrong"


def _body(number: int) -> bytes:
    return b"<%02d>" % number


def _text(client: int, request: Request) -> bytes:
    host, _, path = request.url.partition("/")
    lines = [
        *(f"{request.method} /{path} HTTP/1.1", f"Host: {host}", f"X-Client: {client}"),
        request.language and f"Accept-Language: {request.language}",
        request.cookie and f"Cookie: id={client}",
        request.login and f"Authorization: Bearer {client}",
        request.no_store and "Cache-Control: no-store",
        request.known and f'If-None-Match: "{request.known}"',
        request.part and "Range: bytes=1-2",
    ]
    return "".join(f"{line}\r\n" for line in lines if line).encode() + b"\r\n"


def _response_text(response: Response, number: int, method: str, *, chunked: bool) -> bytes:
    whole = _body(response.body)
    body = whole[1:3] if response.status == 206 else whole
    lines = [
        *(f"HTTP/1.1 {response.status} Text", f"Content-Location: /{number}"),
        f"Date: {formatdate(response.date, usegmt=True)}",
        response.tagged and f'ETag: "{response.body}"',
        response.general and f"Cache-Control: {_listed(response.general)}",
        response.targeted and f"CDN-Cache-Control: {_listed(response.targeted)}",
        response.expires and f"Expires: {formatdate(response.expires, usegmt=True)}",
        response.age and f"Age: {response.age}",
        response.vary and f"Vary: {response.vary}",
        response.sets_cookie and f"Set-Cookie: id={number}",
        response.status == 206 and f"Content-Range: bytes 1-2/{len(whole)}",
        response.status != 304 and ("Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"),
    ]
    head = "".join(f"{line}\r\n" for line in lines if line).encode() + b"\r\n"
    if method == "HEAD" or response.status == 304:
        return head
    return head + (b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body) if chunked else body)


def _listed(directives: Directives) -> str:
    return ", ".join(name if value is None else f"{name}={value}" for name, value in directives.items())


def _parts(message: bytes) -> tuple[str, dict[str, str], bytes]:
    """Return the first line, the fields and the content of a message."""
    head, _, body = message.partition(b"\r\n\r\n")
    line, *lines = head.decode().split("\r\n")
    fields = {name.lower(): value for name, _, value in (each.partition(": ") for each in lines)}
    return line, fields, b"".join(body.split(b"\r\n")[1::2]) if "transfer-encoding" in fields else body
