"""Which requests use the cache, and which of them share a key, a variant or a URL."""

from pathlib import Path

import pytest

from balancer.cache.rules import logins
from balancer.cache.rules.keys import ANONYMOUS, LOGGED_IN, audience_of, variant
from balancer.cache.rules.storing import CacheRules
from balancer.cache.rules.urls import forms_of, invalidated, normal, url_of
from balancer.protocols.http1.client_view import ClientView, through_proxies
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.trusted_proxies import TrustedProxies
from balancer.routing.values import RequestValues
from tests.support.samples.cache_rules import request, rules_of

PLAIN = rules_of()
TLS = "tls: {certificates: [{cert: a.pem, key: a.key}], client_ca: ca.pem, client_auth: %s}"


class Client:
    def __init__(self, verify: bytes) -> None:
        self._verify = verify

    def certificate_value(self, name: str) -> bytes:
        return self._verify


def key(head: RequestHead, rules: CacheRules = PLAIN, *, peer: str = "192.0.2.1", verify: bytes = b"NONE") -> bytes:
    """10.0.0.1 is a trusted proxy."""
    view = ClientView(peer, b"http", head.host_field)
    if peer == "10.0.0.1":
        view = through_proxies(head, peer, b"http", TrustedProxies(("10.0.0.0/8",)))
    return rules.keys.key(head, view, RequestValues(head, view, b"id", Client(verify)))


@pytest.mark.parametrize(
    "head",
    [
        *[request(method=method) for method in ("POST", "OPTIONS")],
        *map(request, ("Content-Length: 3", "Transfer-Encoding: chunked", 'If-Match: "a"', "If-Unmodified-Since: 0")),
        *map(request, ("Cache-Control: a, No-Store", "Accept: text/event-stream", "X-HTTP-Method-Override: DELETE")),
        request("Connection: keep-alive, Accept-Language"),
        request("Connection: upgrade", "Upgrade: websocket"),
    ],
)
def test_requests_that_only_a_backend_can_answer_have_no_key(head: RequestHead) -> None:
    assert key(head) == b""


def test_usual_fields_do_not_change_the_key() -> None:
    fields = ("Connection: close", "Connection: Keep-Alive", "Cache-Control: no-cache", "X-Forwarded-For: 1.1.1.1")
    heads = [*map(request, fields), request(method="HEAD"), request('If-None-Match: "a"', "Range: bytes=0-1")]
    assert {key(head, peer="192.0.2.2") for head in heads} == {key(request())}


def test_each_part_of_the_url_changes_the_key() -> None:
    heads = [request(target=target) for target in ("/a", "/a?", "/a?b", "/A", "/%61", "/a;b")]
    heads += [request(host=host) for host in ("b.example", "a.example:8080", "a.example:80")]
    reported = ("X-Forwarded-Proto: https", "X-Forwarded-Host: c.example", "X-Forwarded-Port: 1", "X-Forwarded-User: a")
    keys = [*map(key, heads)]
    keys += [key(request("X-Forwarded-For: 1.1.1.1", field), peer="10.0.0.1") for field in reported]
    keys += [key(request("X-Forwarded-For: 1.1.1.1", field)) for field in reported]
    assert len(set(keys)) == len(keys)


@pytest.mark.parametrize(
    ("field", "audience"),
    [
        ("Cookie: _ga_1=a; theme=b", ANONYMOUS),
        ("Cookie: _ga=a; id=b", LOGGED_IN),
        ("Cookie: _ga=a\r\ncookie: nameless", LOGGED_IN),
        ("Cookie: id=a\r\nAUTHORIZATION: b", LOGGED_IN),
        *[(f"{name}: a", LOGGED_IN) for name in ("X-Api-Key", "apikey", "Job_Token", "Remote-User", "X-Sid", "X-Auth")],
        *[(f"Cookie: a=b; {name}=c", LOGGED_IN) for name in ("PHPSESSID", "connect.sid", "access_token")],
        ("Accept-Token: a", LOGGED_IN),
        ("Cookie: sidebar=token; _ga_session=a", LOGGED_IN),
        ("User-Agent: token\r\nSec-Fetch-User: ?1\r\nX-Original-User-Agent: a\r\nKeep-Alive: 5", ANONYMOUS),
        ("Cookie: id=a; user_7 =b\r\nAuthorization: b", b""),
    ],
)
def test_cookies_and_logins_decide_which_clients_may_share_a_response(field: str, audience: bytes) -> None:
    rules = rules_of("{ignore_cookies: [_ga*, theme], bypass_cookies: user_*}")
    assert audience_of(key(request(field), rules)) == audience


def test_only_our_own_cookies_are_no_credentials() -> None:
    ours = "balancer-0a1b2c=x; balancer-version=y"
    others = ("theme=dark", f"{ours}; a=b", f"{ours}\r\nCookie: a=b", "balancer-login-1=x", "balancer-0a1b2cd=x")
    assert audience_of(key(request(f"Cookie: {ours}"))) == ANONYMOUS
    assert {audience_of(key(request(f"Cookie: {text}"))) for text in others} == {LOGGED_IN}


def test_cookies_that_backends_do_not_get_are_ignored() -> None:
    rules = rules_of(route="headers: {request: {remove: [Cookie]}}")
    assert key(request("Cookie: id=a"), rules) == key(request(), rules)


def test_a_token_is_no_login_if_it_is_in_the_key_or_does_not_reach_the_backend() -> None:
    keyed, removed = (
        rules_of("{key: '{target}{header.X-Token}'}"),
        rules_of(route="headers: {request: {remove: [X-Token]}}"),
    )
    for rules in (keyed, removed):
        assert audience_of(key(request("X-Token: a"), rules)) == ANONYMOUS
        assert audience_of(key(request("X-Token: a", "X-Secret: a"), rules)) == LOGGED_IN
    assert audience_of(key(request("X_Token: a"), keyed)) == LOGGED_IN
    assert key(request("X-Token: a"), keyed) != key(request("X-Token: b"), keyed)
    assert audience_of(key(request(), rules_of(route="headers: {request: {set: {X-User: '{client}'}}}"))) == LOGGED_IN


def test_a_token_in_a_parameter_that_the_key_lacks_is_a_login() -> None:
    head = request(target="/a?page=1&access%5Ftoken=a")
    keys = ("{path}", "{path}{query.access_token}", "{target}")
    audiences = [audience_of(key(head, rules_of(f"{{key: '{text}'}}"))) for text in keys]
    assert audiences == [LOGGED_IN, ANONYMOUS, ANONYMOUS]


def test_the_manual_prints_the_rules_for_logins() -> None:
    manual = (Path(__file__).parents[4] / "docs/how-to/cache.md").read_text()
    for parts in (logins.PARTS, logins.WORD_ENDINGS, logins.RESPONSE_ENDINGS):
        assert ", ".join(f"`{part}`" for part in parts) in manual


def test_each_origin_has_its_own_key_unless_the_route_writes_the_cors_fields() -> None:
    heads = [request(), request("Origin: https://b.example"), request("Origin: https://c.example")]
    assert len({key(head) for head in heads}) == 3
    assert len({key(head, rules_of(route="cors: https://b.example")) for head in heads}) == 1


def test_only_cookies_that_are_ignored_by_name_do_not_select_a_variant() -> None:
    keys = rules_of("{ignore_cookies: ['*', _ga*]}").keys
    fields = ("A: b", "Cookie: _ga=1; _ga_2=2", "Cookie: id=1", "Cookie: _ga=3; id=1", "Cookie: id=2")
    variants = [keys.variant(request(field), b"cookie") for field in fields]
    assert [variants.index(each) for each in variants] == [0, 0, 2, 2, 4]


def test_passing_a_login_gate_or_sending_a_client_certificate_counts_as_a_login() -> None:
    for rules in (rules_of(route="forward_auth: web"), rules_of(listener="basic_auth: users")):
        assert audience_of(key(request(), rules)) == LOGGED_IN
    assert audience_of(key(request(), rules_of(listener="basic_auth: users", route="basic_auth: off"))) == ANONYMOUS
    assert audience_of(key(request(), rules_of(listener=TLS % "required"))) == LOGGED_IN
    optional = rules_of(listener=TLS % "optional")
    audiences = [audience_of(key(request(), optional, verify=verify)) for verify in (b"NONE", b"SUCCESS")]
    assert audiences == [ANONYMOUS, LOGGED_IN]


def test_a_custom_key_contains_the_path_and_all_values_of_a_parameter() -> None:
    rules = rules_of("{key: '{query.a}{query.b}', bypass: '{query.new}'}")
    targets = ("/a?a=1", "/b?a=1", "/a?b=1", "/a?a=1&a=2", "/a?a=", "/a", "/a?A=1")
    assert len({key(request(target=target), rules) for target in targets}) == len(targets)
    assert key(request(target="/a?from=mail&a=1&new=0"), rules) == key(request(target="/a?a=1"), rules)
    assert key(request(target="/a?new=1"), rules) == b""
    assert url_of(key(request(target="/a?a=1"), rules)) in forms_of(b"http://a.example/a?a=2")


@pytest.mark.parametrize("text", ["{raw_query}", "{raw_query.a}"])
def test_a_raw_query_in_the_key_separates_its_spellings(text: str) -> None:
    rules = rules_of(f"{{key: '{text}'}}")
    targets = ("/a?a=1", "/a?a=%31", "/a?a=1&a=2", "/a?%61=1", "/a")
    assert len({key(request(target=target), rules) for target in targets}) == len(targets)


def test_a_cookie_in_the_key_separates_clients() -> None:
    rules = rules_of("{key: '{target}{cookie.id}'}")
    keys = [key(request(f"Cookie: {text}"), rules) for text in ("id=a", "id=b", "id=a; id=b", f"id={'a' * 999}")]
    assert len(set(keys)) == 4
    assert {audience_of(each) for each in keys} == {ANONYMOUS}
    assert max(map(len, keys)) < 120


def test_values_that_backends_get_are_part_of_the_key() -> None:
    edits = "headers: {request: {set: {X-Team: '{header.Group}', X-Real-IP: '{client}'}}}"
    script = "fastcgi: {root: /a, params: {TEAM: '{header.Group}'}}"
    for rules in (rules_of(route=edits), rules_of(listener=edits), rules_of(pool=script)):
        assert key(request("Group: a"), rules) != key(request("Group: b"), rules)
        assert key(request("Group: a"), rules) == key(request("Group: a"), rules, peer="192.0.2.2")


def test_a_reload_changes_the_cache_keys_only_if_it_changes_relevant_route_settings() -> None:
    same = [rules_of("{stale_if_error: 9h, wait: 1s}"), rules_of(route="timeout: 9s", pool="strategy: random")]
    assert {key(request(), rules) for rules in same} == {key(request())}
    others = [rules_of(route="rewrite: {strip_prefix: /a}"), rules_of(pool="host: b.example"), rules_of("1m"), PLAIN]
    others += [rules_of(route="headers: {request: {set: {A: b}}}"), rules_of("{ignore_cookies: a}")]
    assert len({key(request(), rules) for rules in others}) == len(others)


def test_variants_are_equal_only_for_equal_fields() -> None:
    vary = b"accept-language,x-a"
    texts = ("B: 1", "X-A:", "X-A: 1", "X-A: 1, 2", "X_A: 1", "Accept-Language: 1", "X-A: a", "X-A: A")
    assert len({variant(request(text), vary) for text in texts}) == len(texts)
    assert variant(request("X-A: 1", "x-a:  2 "), vary) == variant(request("X-A: 1, 2", "B: 1"), vary)
    assert variant(request("Accept-Language: DE, en"), vary) == variant(request("Accept-Language: de,en"), vary)


@pytest.mark.parametrize(
    ("method", "status", "location", "targets"),
    [
        ("POST", 303, "b?c", [b"/x/a?q", b"/x/a?#", b"/x/b?c", b"/x/b?#"]),
        ("PUT", 200, "HTTP://A.example:80/b#c", [b"/x/a?q", b"/x/a?#", b"/b", b"/b?#"]),
        ("POST", 303, "https://a.example/%c3%a9", [b"/x/a?q", b"/x/a?#", b"/%C3%A9", b"/%C3%A9?#"]),
        ("POST", 200, "\r\nRefresh: 0; url='/b'", [b"/x/a?q", b"/x/a?#", b"/b", b"/b?#"]),
        ("DELETE", 204, "//a.example.org/b", [b"/x/a?q", b"/x/a?#"]),
        ("DELETE", 204, "http://[", [b"/x/a?q", b"/x/a?#"]),
        ("POST", 403, "/b", []),
        ("OPTIONS", 200, "/b", []),
    ],
)
def test_unsafe_requests_invalidate_urls_of_their_site(
    method: str, status: int, location: str, targets: list[bytes]
) -> None:
    head, view = request(method=method, target="/x/a?q"), ClientView("", b"http", b"A.example")
    urls = invalidated(head, view, status, f"\r\nLocation: {location}".encode())
    assert urls == [b"http://a.example" + target for target in targets]


def test_the_url_of_a_purge_is_normalised_like_the_url_in_a_key() -> None:
    assert normal(b"HTTPS://A.example:443") == b"https://a.example/"
    assert normal(b"http://a.example:80/a") == url_of(key(request(host="A.EXAMPLE:80")))
    spellings = [key(request(target=target)) for target in ("/caf%C3%A9~", "/caf%c3%a9~", "/c%61f%C3%a9%7e")]
    assert len(set(spellings)) == 3
    assert {url_of(each) for each in spellings} == {normal(b"http://a.example/caf%c3%A9%7E")}
    with pytest.raises(ValueError, match="begins with http"):
        normal(b"a.example/news")
