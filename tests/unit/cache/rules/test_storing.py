"""Which responses are stored, for how long, and what clients get from them."""

import pytest

from balancer.cache.rules import cache_status
from balancer.cache.rules.selection import part_for
from balancer.cache.rules.stored import Stored, unpacked
from balancer.cache.rules.storing import CacheRules
from balancer.cache.rules.validation import fill_lines, renewed
from balancer.protocols.http1.client_view import ClientView
from tests.support.samples.cache_rules import DATE, request, response, rules_of

ON = rules_of()
TIMED = rules_of("{time: 7s, stale_while_revalidate: 10s, stale_if_error: 20s}")
CC, CDN = "Cache-Control: ", "CDN-Cache-Control: "
FRESH = f"{CC}max-age=60"
EARLIER, LATER = "Tue, 31 Dec 2019 00:00:00 GMT", "Wed, 01 Jan 2020 00:01:00 GMT"


def storable(*fields: str, rules: CacheRules = TIMED, status: int = 200, asked: str = "A: b") -> Stored | None:
    """The request with the field `asked` is sent at the time 100, and answered at once."""
    key = rules.keys.key(request(asked), ClientView("", b"http", b"a.example"), None)
    return rules.storable(key, request(asked), response(*fields, status=status), asked=100, now=100, date=DATE.encode())


def stored(*fields: str, status: int = 200) -> Stored:
    found = storable(*fields, status=status)
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("field", "lifetime"),
    [
        ("A: b", 7),
        (f"{CC}public", 7),
        (f'{CC}a="max-age=9, private", MAX-AGE=0060', 60),
        (f'{CC}max-age="60"', 60),
        (f"{CC}max-age=60, s-maxage=5\r\nExpires: 0", 5),
        (f"{CC}max-age=60\r\n{CC}max-age=5", 5),
        (f"{CC}max-age={'9' * 5000}", 2**31),
        (f"Expires: {LATER.upper()}", 60),
        ("Expires: Wednesday, 01-Jan-20 00:01:00 GMT", 60),
        (f"Expires: Wed Jan  1 00:01:00 2020\r\nDate: {EARLIER}", 86460),
        (f"{CDN}a;b=1, max-age=5\r\n{CC}no-store", 5),
        (f'{CDN}max-age="5"\r\n{FRESH}', 60),
        (f"{CDN}max-age=5, &\r\n{FRESH}", 60),
        (f"X-Accel-Expires: 90\r\n{CC}no-cache, max-age=5\r\nExpires: 0", 90),
        (f"X-Accel-Expires: 1\r\n{FRESH}\r\n{CDN}max-age=9", 1),
        ("X-Accel-Expires: 9\r\nX-Accel-Expires: 2", 2),
        ("X-Accel-Expires: 9\r\nAge: 100", 109),
        ("X-Accel-Expires: @1577836830", 30),
        (f"X-Accel-Expires: @1577836700\r\n{FRESH}", 0),
        *[(f"X-Accel-Expires: {text}", 7) for text in ("off", "-1", "@", "1.5", f"@{'9' * 5000}")],
        (f"{CC}no-store, must-understand, max-age=5", 5),
        *[(f"{CC}{text}", 0) for text in ("max-age=-1", "max-age='9'", "max-age=1.5", "no-cache=a, max-age=9")],
        *[(f"Expires: {text}", 0) for text in ("0", EARLIER, LATER.replace("GMT", "UTC"), LATER.replace("2020", "20"))],
        (f"Expires: {LATER}\r\nExpires: {LATER}", 0),
    ],
)
def test_the_lifetime_comes_from_the_first_header_field_that_defines_a_lifetime(field: str, lifetime: int) -> None:
    assert stored(field, 'ETag: "a"').lifetime == lifetime


@pytest.mark.parametrize(
    "field",
    [
        *[f"{FRESH}, {text}" for text in ("private", 'private="A"', "No-Store", "a; private", 'a="b')],
        *[f"{FRESH}\r\n{CDN}{text}" for text in ("private", "no-store", "Private", "private, max-age=9")],
        *[f"{FRESH}\r\nVary: {text}" for text in ("*", "A, *", "A B", "X-Forwarded-For", "X-Request-Id", "a" * 2000)],
        *[f"{FRESH}\r\n{text}" for text in ("Set-Cookie: a=b", "X-Accel-Redirect: /a", "X-Accel-Expires: 0")],
        f"{FRESH}\r\nContent-Type: text/event-stream",
        *[f"X-Accel-Expires: 60\r\n{text}" for text in (f"{CC}private", f"{CC}no-store", "Set-Cookie: a=b")],
        *[f"{FRESH}\r\n{name}: new" for name in ("Cart-Token", "X-Auth-Token", "Authorization", "X_Session_Id")],
        *[f"{FRESH}\r\n{name}: new" for name in ("X-ApiKey", "X-SessionId", "X-Auth-Key", "X-WP-Nonce")],
        f"{CDN}max-age=600\r\n{CC}private, no-store",
        f"{CDN}unknown\r\n{CC}private",
        f"{CC}no-cache",  # without a validator
        "Pragma: no-cache",
    ],
)
def test_private_and_unclear_responses_are_not_stored(field: str) -> None:
    assert storable(field) is None


def test_a_response_that_varies_by_a_field_of_the_balancer_is_not_stored() -> None:
    rules = rules_of(route="headers: {request: {set: {X-Peer: '{client}'}}}")
    assert storable(FRESH, "Vary: x-peer", rules=rules) is None
    rules = rules_of(route="forward_auth: {pool: web, copy_headers: [X-Name>X-User]}")
    assert storable(f"{FRESH}, public", rules=rules) is not None
    assert storable(f"{FRESH}, public", "Vary: X-User", rules=rules) is None


def test_a_response_does_not_vary_by_a_field_that_the_route_replaces() -> None:
    rules = rules_of(route="headers: {request: {set: {Accept-Language: de}, add: {A: b}, remove: [Cookie]}}")
    found = storable(FRESH, "Vary: Cookie, Accept-Language, A", rules=rules)
    assert found is not None
    assert found.vary == b"a"


@pytest.mark.parametrize(
    ("target", "asked", "field", "is_stored"),
    [
        ("/a?page=2", "Referer: http://a.example/", "Location: http://a.example/a/?page=2", True),
        *[("/a?from=mail", "A: b", f"{name}: /a/", False) for name in ("Location", "Content-Location", "Refresh")],
        ("/a?from=mail", "A: b", "Link: </a.css>; rel=preload", True),
        ("/a?from=mail", "A: b", "Link: </a?from=mail&page=2>; rel=next", False),
        ("/a", "Referer: http://b.example/?id=ann", "Location: /b?back=http%3A%2F%2Fb.example%2F%3Fid%3Dann", False),
        ("/a", "Cookie: _ga=1; cart=4711", "Refresh: 0; url=/carts/4711", False),
        ("/a", "Referer: http://a.example/reset/4711", "Location: /login?next=%2Freset%2F4711", False),
        ("/a", "Referer: http://a.example/news", "Location: /a/", True),
        ("/a", "Referer: http://a.example/reset/4711", "HX-Redirect: /reset/4711", False),
        *[("/a?from=mail", "A: b", f"{name}: /b?from=mail", False) for name in ("X-Inertia-Location", "X-PJAX-URL")],
        ("/a?from=mail", "A: b", "X-Edge-Location: fra\r\nSurrogate-Key: a", True),
        ("/a", "X-Tenant: Acme", "Location: /acme/", False),
        ("/a", "X-Tenant: Acme", "Location: /acme/\r\nVary: X-Tenant", True),
    ],
)
def test_a_url_that_depends_on_data_outside_the_key_is_not_stored(
    target: str, asked: str, field: str, is_stored: bool
) -> None:
    rules, head = rules_of("{key: '{path}{query.page}'}"), request(asked, target=target)
    answer = response(f"{FRESH}, public", field)
    found = rules.storable(b"http://a.example/a?# a", head, answer, asked=0, now=0, date=DATE.encode())
    assert (found is not None) == is_stored


def test_a_stored_redirect_does_not_answer_a_query_that_the_key_lacks() -> None:
    rules, redirect = rules_of("{key: '{path}{query.page}'}"), stored("Location: /a?language=en", status=301)
    targets = ("/a", "/a?page=1", "/a?language=en")
    assert [rules.suits(redirect, request(target=target)) for target in targets] == [True, True, False]
    assert rules.suits(stored("A: b"), request(target="/a?language=en"))


def test_field_names_that_the_backend_omitted_from_vary_are_added() -> None:
    fields = ("Vary: B, a", "Content-Encoding: gzip", "Access-Control-Allow-Origin: https://b.example")
    assert stored(FRESH, *fields).vary == b"a,accept-encoding,b,origin"
    assert stored(FRESH, "Vary: X-Forwarded-Proto", "Access-Control-Allow-Origin: *").vary == b""


def test_a_response_is_stored_only_if_it_has_a_lifetime_and_a_shareable_status() -> None:
    assert [status for status in (200, 301, 302, 404, 500) if storable(status=status)] == [200, 301]
    for_one_request = [206, 304, 401, 407, 408, 412, 413, 416, 417, 421, 428, 429, 431, 511]
    assert [status for status in range(200, 600) if not storable(FRESH, status=status)] == for_one_request
    assert storable(f"{FRESH}, must-understand", status=599) is None
    assert storable('ETag: "a"', rules=ON) is None


@pytest.mark.parametrize(
    ("field", "audiences"),
    [
        ("A: b", 1),
        (f"{CC}public", 1),
        (f"{CC}no-cache", 1),
        (f"{CDN}max-age=60\r\n{CC}no-store", 1),
        (FRESH, 1),
        (f"{FRESH}, must-revalidate", 1),
        ("X-Accel-Expires: 60", 1),
        (f"{FRESH}, public", 3),
        (f"{CC}s-maxage=1", 3),
    ],
)
def test_stricter_storage_rules_apply_to_requests_with_cookies_or_a_login(field: str, audiences: int) -> None:
    found = [storable(field, 'ETag: "a"', asked=asked) for asked in ("A: b", "Cookie: a=b", "Authorization: a")]
    assert [each is not None for each in found] == [at < audiences for at in range(3)]


@pytest.mark.parametrize(("age", "seconds"), [("30", 35), ("30, 0", 35), ("-30", 5), ("30.0", 5)])
def test_the_age_includes_the_time_spent_in_earlier_caches(age: str, seconds: int) -> None:
    assert stored(FRESH, f"Age: {age}").age(105.5) == seconds


def test_a_slow_response_shortens_max_age_but_not_the_cache_time_of_the_route() -> None:
    key = TIMED.keys.key(request(), ClientView("", b"http", b"a.example"), None)
    heads = [response(field) for field in (f"{CC}max-age=7", "A: b")]
    found = [TIMED.storable(key, request(), head, asked=100, now=110, date=b"") for head in heads]
    assert [each is not None and each.is_fresh(116) for each in found] == [False, True]


@pytest.mark.parametrize(
    ("directives", "while_revalidating", "on_error"),
    [
        ("max-age=60", 70, 80),
        ("max-age=60, stale-while-revalidate=1, stale-if-error=99", 61, 159),
        ("max-age=60, stale-if-error=0", 70, 60),
        ("max-age=60, must-revalidate, stale-if-error=99", 60, 60),
        ("max-age=60, proxy-revalidate", 60, 60),
        ("s-maxage=60", 60, 60),
        ("s-maxage=60, stale-while-revalidate=5", 65, 60),
        ("max-age=0", 0, 0),
        ("no-cache, stale-if-error=99", 0, 0),
    ],
)
def test_stale_responses_are_used_for_a_limited_time(directives: str, while_revalidating: int, on_error: int) -> None:
    found = unpacked(stored(CC + directives, 'ETag: "a"').packed())
    assert sum(TIMED.usable_while_revalidating(found, now) for now in range(100, 400)) == while_revalidating
    assert sum(TIMED.usable_on_error(found, now) for now in range(100, 400)) == on_error


def test_header_fields_that_belong_to_a_single_exchange_are_not_stored() -> None:
    fields = (
        "Age: 1",
        "Connection: a",
        "A: 1",
        "B: 2",
        "Content-Length: 0",
        "X-Request-Id: 1",
        "Proxy-Authenticate: a",
    )
    assert stored(*fields).lines == f"\r\nB: 2\r\nDate: {DATE}".encode()


def test_a_fill_asks_for_the_whole_response_with_the_validator_of_the_cache() -> None:
    def lines(*fields: str) -> bytes:
        head = request(*fields)
        return head.raw[head.line_end : -4]

    asked = lines('If-None-Match: "b"', "A: 1", "Range: bytes=0-1", f"If-Range: {DATE}")
    assert fill_lines(asked, None) == lines("A: 1")
    dated = f"Last-Modified: {EARLIER}"
    assert fill_lines(asked, stored(dated, 'ETag: "a"')) == lines("A: 1", 'If-None-Match: "a"')
    assert fill_lines(asked, stored(dated)) == lines("A: 1", f"If-Modified-Since: {EARLIER}")


def test_a_304_updates_stored_header_fields_except_those_that_describe_the_body() -> None:
    old = stored('ETag: "a"', "A: 1", "A: 2", "B: 1", "Content-Encoding: br")
    head = renewed(old, response('ETag: W/"a"', "a: 3", "Content-Length: 9", "Content-Encoding: gzip", status=304))
    assert head is not None
    assert head.raw == response('ETag: "a"', "B: 1", "Content-Encoding: br", "a: 3").raw
    assert renewed(old, response('ETag: "b"', status=304)) is None
    assert renewed(stored("A: 1"), response(status=304)) is None


@pytest.mark.parametrize(
    ("field", "part"),
    [
        ('If-None-Match: "b", W/"a"\r\nRange: bytes=0-1', (304, 0, 0)),
        (f'If-None-Match: "b"\r\nIf-Modified-Since: {DATE}', None),
        (f"If-Modified-Since: {DATE}", (304, 0, 0)),
        ("If-Modified-Since: Mon, 30 Dec 2019 00:00:00 GMT", None),
        ("Range: bytes=-3", (206, 7, 10)),
        ('Range: bytes=2-3\r\nIf-Range: "a"', (206, 2, 4)),
        (f"Range: bytes=2-3\r\nIf-Range: {EARLIER}", (206, 2, 4)),
        ('Range: bytes=2-3\r\nIf-Range: W/"a"', None),
        ("Range: bytes=0-1,4-5", None),
        ("Range: bytes=10-", (416, 0, 0)),
    ],
)
def test_conditional_and_range_requests_get_the_right_status_and_byte_range(
    field: str, part: tuple[int, int, int] | None
) -> None:
    fields = (FRESH, 'ETag: "a"', f"Last-Modified: {EARLIER}")
    found = part_for(request(field), stored(*fields), 10)
    assert (found and (found.status, found.start, found.end)) == part
    assert part_for(request(field), stored(*fields, status=404), 10) is None


def test_an_if_range_field_with_a_weak_etag_gets_no_partial_response() -> None:
    assert part_for(request("Range: bytes=2-3", 'If-Range: W/"a"'), stored('ETag: W/"a"'), 10) is None


def test_the_cache_status_header_shows_how_the_request_was_served() -> None:
    found = stored(FRESH)
    assert cache_status.hit(found, 110) == b"\r\nCache-Status: balancer; hit; ttl=50"
    assert cache_status.forwarded(cache_status.MISS, stored=True).endswith(b"balancer; fwd=miss; stored")
    assert cache_status.after_error(found, 161, 503).endswith(b"; fwd=stale; fwd-status=503; ttl=-1; detail=error")
