"""The cookies of sticky sessions: what they reveal, which requests have one, and which responses set one."""

import re

import pytest

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.config.model.sticky import Sticky, cookie_name
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.session_cookies import SessionCookies
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry
from tests.support.samples.backends import make_backends, make_loads

NAME = cookie_name("p").encode()


def request(*fields: bytes) -> RequestHead:
    raw = b"GET /?balancer-1=x HTTP/1.1\r\n" + b"".join(field + b"\r\n" for field in fields) + b"\r\n"
    return RequestHead(raw, raw.index(b"\r\n"), b"GET", b"/", 1)


class Cookies:
    """The cookies of a pool with the backends a, b and c."""

    def __init__(self, secret: bytes = b"one", **settings: object) -> None:
        self.backends = make_backends([1, 1, 1])
        self.state = PoolState("p", RoundRobin(), self.backends, make_loads(3))
        self.registry = Registry()
        self.cookies = SessionCookies(self.state.name, Sticky(**settings), self.state, secret, self.registry)  # type: ignore[arg-type]

    def lines(
        self,
        place: int,
        lines: bytes = b"",
        *,
        head: RequestHead | None = None,
        status: int = 200,
        secure: bool = False,
    ) -> bytes:
        """The fields of a response from a backend to the client that sent `head`."""
        head = head or request()
        sent, _ = next(iter(self.cookies.find(head)), (b"", None))
        backend = self.backends[place]
        if not self.cookies.needs_change(sent, backend):
            return lines
        return self.cookies.edit(head, sent, backend, secure=secure, status=status)(lines)

    def code(self, place: int) -> bytes:
        found = re.search(rb"\r\nSet-Cookie: [^=]+=([^;]+)", self.lines(place))
        assert found is not None
        return found[1]

    def home(self, *fields: bytes) -> BackendState | None:
        return next(iter(self.cookies.find(request(*fields))), (b"", None))[1]


def test_a_session_cookie_selects_its_backend_and_does_not_reveal_it() -> None:
    one, other = Cookies(), Cookies(secret=b"two")
    codes = [one.code(place) for place in range(3)]
    assert len(set(codes)) == 3
    assert all(re.fullmatch(rb"[\w-]{16}", code) for code in codes)
    assert [one.home(b"Cookie: %b=%b" % (NAME, code)) for code in codes] == one.backends
    assert [other.home(b"Cookie: %b=%b" % (NAME, code)) for code in codes] == [None] * 3
    later = Cookies(secret=b"two\none\n")
    assert [later.home(b"Cookie: %b=%b" % (NAME, code)) for code in codes] == later.backends
    assert later.code(0) == other.code(0) != codes[0]


def test_a_session_does_not_move_to_a_backup_that_serves_only_one_request() -> None:
    it = Cookies()
    it.backends[2].reserve = True
    assert it.lines(2) == b""
    it.backends[2].reserve = False  # the other backends are out of use, so it serves for longer
    assert it.code(2)


@pytest.mark.parametrize(
    ("field", "found"),
    [
        (b"Cookie: a=1; %b; b=2", True),
        (b"cookie:%b", True),
        (b"Cookie: a=1;%b", True),
        (b"Cookie: balancer-no=1; %b ", True),
        (b"Cookie: x%b", False),
        (b"Referer: /?%b", False),
        (b"Cookie: %bx", False),
    ],
)
def test_a_cookie_counts_only_if_it_is_complete(field: bytes, found: bool) -> None:
    pool = Cookies()
    pair = NAME + b"=" + pool.code(1)
    assert (pool.home(field % pair) is pool.backends[1]) is found


def test_all_valid_cookies_are_found() -> None:
    pool = Cookies()
    first, second = (NAME + b"=" + pool.code(place) for place in (2, 1))
    found = pool.cookies.find(request(b"Cookie: %b=old; %b; %b" % (NAME, first, second)))
    assert [backend for _, backend in found] == [pool.backends[2], pool.backends[1]]


def test_added_and_removed_backends_do_not_affect_other_cookies() -> None:
    pool = Cookies()
    code = pool.code(0)
    pool.state.replace(pool.backends[1:], pool.state.strategy)
    assert pool.home(b"Cookie: %b=%b" % (NAME, code)) is None
    assert pool.lines(0) == b"", "a request that began before the reload gets no cookie"
    pool.state.replace(pool.backends, pool.state.strategy)
    assert pool.home(b"Cookie: %b=%b" % (NAME, code)) is pool.backends[0]


def test_over_https_a_post_from_another_site_carries_the_cookie_unless_the_file_forbids_it() -> None:
    assert Cookies().lines(0, secure=True).endswith(b"; SameSite=None; Secure")
    assert Cookies().lines(0, secure=False).endswith(b"; SameSite=Lax")
    assert Cookies(same_site="lax").lines(0, secure=True).endswith(b"; SameSite=Lax; Secure")


def test_same_site_none_is_secure_even_if_tls_ends_in_front() -> None:
    assert Cookies(same_site="none").lines(0, secure=False).endswith(b"; SameSite=None; Secure")


def test_the_session_cookie_has_the_configured_attributes() -> None:
    pool = Cookies(cookie="lb", path="/shop", domain="example.com", max_age=3600.0, same_site="none")
    line = pool.lines(0, secure=True).rpartition(b"\r\n")[2]
    wanted = b"; Path=/shop; Domain=example.com; Max-Age=3600; HttpOnly; SameSite=None; Secure"
    assert line == b"Set-Cookie: lb=" + pool.code(0) + wanted


@pytest.mark.parametrize(
    ("lines", "status", "sets", "marks"),
    [
        (b"", 200, True, True),
        (b"\r\nCache-Control: no-cache", 200, True, True),
        (b"\r\nCache-Control: no-store", 200, True, False),
        (b"\r\ncache-control: max-age=60, private", 200, True, False),
        (b"\r\nCache-Control: max-age=0", 200, True, True),
        (b"\r\nCache-Control: public, max-age=0", 200, False, False),
        (b"\r\nCache-Control: max-age=60", 200, False, False),
        (b"\r\nCache-Control: s-maxage=1", 200, False, False),
        (b"\r\nCache-Control: public\r\nSet-Cookie: a=1", 200, True, True),
        (b"", 304, False, False),
        (b"", 503, False, False),
        (b"", 404, True, True),
    ],
)
def test_responses_with_a_session_cookie_are_private(lines: bytes, status: int, sets: bool, marks: bool) -> None:
    made = Cookies().lines(0, lines, status=status)
    assert (NAME in made, made.endswith(b"\r\nCache-Control: private") or b": private\r\n" in made) == (sets, marks)


def test_the_session_cookie_has_the_attributes_of_the_application_cookie() -> None:
    pool = Cookies(application_cookie="SID")
    assert pool.lines(0) == b"", "this client has no session"
    begun = pool.lines(0, b"\r\nSet-Cookie: other=1; Path=/x\r\nset-cookie: SID=new; Path=/app; Secure")
    code = NAME + b"=" + re.search(rb"=([\w-]{16});", begun)[1]  # type: ignore[index]
    assert begun.endswith(b"\r\nSet-Cookie: " + code + b"; Path=/app; Secure; HttpOnly")
    client = request(b"Cookie: SID=new; " + code)
    assert pool.lines(0, head=client) == b""
    pool.backends[0].eligible = False
    assert b"; Path=/; HttpOnly" in pool.lines(1, head=client), "another backend has taken over"
    ended = pool.lines(0, b"\r\nSet-Cookie: SID=; Max-Age=0; HttpOnly", head=client)
    assert ended.endswith(code + b"; Max-Age=0; HttpOnly")
    renewed = pool.lines(0, b"\r\nSet-Cookie: SID=; Max-Age=0\r\nSet-Cookie: SID=2; Path=/", head=client)
    assert renewed.endswith(code + b"; Path=/; HttpOnly"), "the last one counts"


def test_a_session_leaves_only_a_backend_that_is_out_of_use_or_full() -> None:
    pool = Cookies()
    home, client = pool.backends[0], request(b"Cookie: " + NAME + b"=" + pool.code(0))
    assert pool.lines(1, head=client) == b""
    home.max_connections = pool.state.loads.own[home.slot] = 1
    assert pool.code(1) in pool.lines(1, head=client)
    home.set_backoff(1.0)
    assert pool.lines(1, head=client) == b"", "Retry-After announces a short fault"
    home.eligible = False
    assert pool.code(1) in pool.lines(1, head=client)


@pytest.mark.parametrize(
    ("lines", "moves"),
    [
        (b"", False),
        (b"\r\nSet-Cookie: SID=old; Max-Age=60", False),
        (b"\r\nSet-Cookie: other=new", False),
        (b"\r\nSet-Cookie: SID=new", True),
    ],
)
@pytest.mark.parametrize("name", ["SID", None])
def test_a_session_follows_a_retry_that_replaces_the_session_id(lines: bytes, name: str | None, moves: bool) -> None:
    pool = Cookies(application_cookie=name)
    client = request(b"Cookie: SID=old; " + NAME + b"=" + Cookies().code(0))
    assert (Cookies().code(1) in pool.lines(1, lines, head=client)) == moves


def test_kept_and_moved_sessions_are_counted() -> None:
    pool = Cookies()
    client = request(b"Cookie: " + NAME + b"=" + pool.code(0))
    pool.lines(0, head=client)
    pool.lines(1, head=client)  # a retry
    pool.backends[0].eligible = False
    pool.lines(1, head=client)
    pool.lines(1)
    counted = {result: pool.registry.cells(metrics.SESSION_REQUESTS, "p", name, result)[0] for name, result in RESULTS}
    assert counted == {"kept": 1, "moved": 1}


RESULTS = [("a", "kept"), ("b", "moved")]


@pytest.mark.parametrize("scope", [b"Path=/old", b"Path=/; Domain=example.com"])
def test_a_login_that_also_deletes_the_cookie_of_another_scope_begins_a_session(scope: bytes) -> None:
    pool = Cookies(application_cookie="SID")
    lines = pool.lines(0, b"\r\nSet-Cookie: SID=new; Path=/\r\nSet-Cookie: SID=; Max-Age=0; " + scope)
    attributes = re.findall(NAME + rb"=[\w-]+; ([^\r]*); HttpOnly", lines)
    assert attributes == [b"Path=/", b"Max-Age=0; " + scope]
