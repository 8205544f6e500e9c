"""Hits, misses, validation and errors of the cache, with a real daemon and one client at a time."""

import gzip
import json
from collections.abc import Iterator
from contextlib import closing
from random import Random
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli import why
from balancer.proxy.cache.passing import PROBES
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.origins.cached_site import (
    FRESH,
    STALE,
    Held,
    Page,
    cache_status,
    chunk,
    chunked,
    last_response,
    not_modified,
)
from tests.support.real_parts.php_fpm import PhpFpm

TEXT = "Content-Type: text/plain"
PATIENT = {"wait": "10m"}  # a request that waits although it must not lets its test fail
TAG = 'ETag: "one"'
WORDS = b" ".join(b"word%d" % number for number in range(50_000))
SIZES = (0, 10_000, 100_000, len(WORDS))  # the last one is too large for the copy that a worker keeps


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("cache")
    (folder / "missing.txt").write_text("our own page")
    app = {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "200ms"}}
    twice = [
        {"name": name, "address": f"{host}:{origin.port}"} for name, host in (("a", "127.0.0.1"), ("b", "localhost"))
    ]
    routes: dict[str, dict[str, Any]] = {
        "edited": {"headers": {"response": {"set": {"X-Site": "one"}, "remove": ["X-Internal"]}}},
        "compressed": {"compress": {"algorithms": ["gzip"]}},
        "varying": {"compress": {"algorithms": ["gzip"]}, "headers": {"response": {"set": {"X-For": "{header.Name}"}}}},
        "pages": {"error_pages": {"404": str(folder / "missing.txt"), "backend_errors": [404]}},
        "retried": {"pool": "retried"},
        "hedged": {"pool": "hedged"},
        "limited": {"timeout": "500ms"},
        "stripped": {"rewrite": {"strip_prefix": "/stripped"}},
        "fields": {"access_log": {"fields": ["target", "cache"]}},
    }
    listed = [
        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": "app", "cache": PATIENT, **keys}
        for name, keys in routes.items()
    ]
    only_files = {"name": "files", "match": {"path": "/missing.txt"}, "files": {"root": str(folder)}, "cache": "on"}
    file = {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
        "routes": [*listed, only_files, {"name": "usual", "pool": "app", "cache": PATIENT}],
        "pools": {
            "app": app,
            "retried": app | {"retry": {"attempts": 2}},
            "hedged": app | {"backends": twice, "retry": {}, "hedge": "20ms"},
        },
        "cache": {"size": "64MiB", "max_response": "1MiB"},
    }
    made = Scene(file, folder)
    yield made
    try:
        made.assert_at_rest()
    finally:
        made.close()


def stored(scene: Scene, page: Page) -> Page:
    assert cache_status(scene.ask("web", page.path)) == "fwd=miss; stored"
    return page


def life_of(scene: Scene, request_id: str) -> str:
    arguments = [request_id, "--admin", scene.daemon.admin]
    assert eventually(lambda: CliRunner().invoke(why.command, arguments).exit_code == 0)
    return CliRunner().invoke(why.command, arguments).output


# ---- hits


@pytest.mark.parametrize("size", SIZES)
def test_each_protocol_gets_the_stored_response(scene: Scene, origin: Origin, size: int) -> None:
    body = WORDS[:size]
    page = Page(origin, ok(body, FRESH, "Age: 7", "X-Own: 1"))
    with scene.connect("web") as client:
        client.send(
            request(page.path) * 2 + request(page.path, method="HEAD") + request(page.path, "Connection: close")
        )
        miss, hit, head, last = (client.response(method) for method in ("GET", "GET", "HEAD", "GET"))
        assert client.rest()[0] == b""
    with scene.connect("web") as client:
        old = client.send(f"GET {page.path} HTTP/1.0\r\nHost: a\r\n\r\n").response()
    with Http2Client.connect(scene.daemon.address("web")) as modern:
        answer = modern.ask(page.path)
    assert (miss.body, hit.body, last.body, old.body, answer.body) == (body,) * 5
    assert [cache_status(each) for each in (miss, hit, head, old)] == ["fwd=miss; stored", "hit", "hit", "hit"]
    assert (head.field("content-length"), answer.field("x-own"), last.field("connection")) == (str(size), "1", "close")
    assert 7 <= int(hit.field("age")) < 100
    assert hit.field("date")
    assert len(page.requests) == 1


def test_a_cache_has_no_effect_on_a_route_without_a_pool(scene: Scene) -> None:
    assert scene.ask("web", "/missing.txt").body == b"our own page"


@pytest.mark.parametrize("size", SIZES[1:])
def test_conditional_requests_and_range_requests_are_answered_from_the_cache(
    scene: Scene, origin: Origin, size: int
) -> None:
    page = Page(origin, ok(WORDS[:size], FRESH, TAG))
    for _ in range(2):  # first a miss, and then a hit
        assert scene.ask("web", page.path, 'If-None-Match: "one"').status == 304
    part = scene.ask("web", page.path, "Range: bytes=5-")
    assert (part.status, part.body, part.field("content-range")) == (206, WORDS[5:size], f"bytes 5-{size - 1}/{size}")
    assert scene.ask("web", page.path, "Range: bytes=5-9", 'If-Range: "other"').body == WORDS[:size]
    assert scene.ask("web", page.path, f"Range: bytes={size}-").status == 416
    assert [each.field("if-none-match") for each in page.requests] == [""]


def test_after_a_miss_a_range_request_is_forwarded_and_the_entry_is_filled_later(scene: Scene, origin: Origin) -> None:
    part = ok(b"bc", FRESH, "Content-Range: bytes 1-2/4", status="206 Partial Content")
    page = Page(origin, part, ok(b"abcd", FRESH))
    assert scene.ask("web", page.path, "Range: bytes=1-2").body == b"bc"
    assert eventually(lambda: len(page.requests) == 2)
    assert scene.ask("web", page.path, "Range: bytes=2-3").body == b"cd"
    assert [each.field("range") for each in page.requests] == ["bytes=1-2", ""]


def test_after_a_miss_a_head_request_is_forwarded_unchanged(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"page", FRESH))
    assert scene.ask("web", page.path, method="HEAD").field("content-length") == "4"
    assert scene.ask("web", page.path).body == b"page"
    assert [each.method for each in page.requests] == ["HEAD", "GET"]


def test_header_changes_and_error_pages_apply_to_hits(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"page", FRESH, "X-Internal: 1"), prefix="/edited"))
    for fields in ((), ("Range: bytes=0-1",)):
        hit = scene.ask("web", page.path, *fields)
        assert (cache_status(hit), hit.field("x-site"), hit.field("x-internal")) == ("hit", "one", "")
    missing = Page(origin, ok(b"theirs", FRESH, status="404 Not Found"), prefix="/pages")
    assert [scene.ask("web", missing.path).body for _ in range(2)] == [b"our own page"] * 2
    assert len(missing.requests) == 1


@pytest.mark.parametrize("size", SIZES[1:])
@pytest.mark.parametrize("prefix", ["/compressed", "/varying"])
def test_hits_are_compressed_for_the_clients_that_accept_it(
    scene: Scene, origin: Origin, prefix: str, size: int
) -> None:
    page = Page(origin, ok(WORDS[:size], FRESH, TEXT, TAG), prefix=prefix)

    def packed() -> Message:
        response = scene.ask("web", page.path, "Accept-Encoding: gzip", "Name: ann")
        assert gzip.decompress(response.body) == WORDS[:size]
        assert (response.field("etag"), response.field("vary")) == ('W/"one"', "Accept-Encoding")
        assert response.field("x-for") == ("ann" if prefix == "/varying" else "")
        return response

    packed()
    # A large body has a length only if its compressed form was kept.
    assert eventually(lambda: packed().field("content-length"))
    plain = scene.ask("web", page.path)
    assert (plain.body, plain.field("vary"), plain.field("x-for")) == (WORDS[:size], "Accept-Encoding", "")
    assert len(page.requests) == 1


# ---- validation and invalidation


@pytest.mark.parametrize("size", SIZES[1:])
def test_a_304_renews_the_entry(scene: Scene, origin: Origin, size: int) -> None:
    page = stored(scene, Page(origin, ok(WORDS[:size], *STALE, TAG, "X-Own: 1"), not_modified(FRESH, "X-Own: 2")))
    renewed, hit = scene.ask("web", page.path), scene.ask("web", page.path)
    assert (cache_status(renewed), cache_status(hit)) == ("fwd=stale; fwd-status=304", "hit")
    assert {(each.status, each.body, each.field("x-own")) for each in (renewed, hit)} == {(200, WORDS[:size], "2")}
    assert [each.field("if-none-match") for each in page.requests] == ["", '"one"']
    assert scene.logged(target=page.path, cache="revalidated")["attempts"] == 1


def test_after_a_304_with_another_etag_the_cache_asks_again_without_a_validator(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"old", *STALE, TAG), not_modified('ETag: "two"'), ok(b"new", FRESH)))
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"new"] * 2
    assert [each.field("if-none-match") for each in page.requests] == ["", '"one"', ""]


def test_a_head_request_gets_no_body_if_the_page_has_become_private(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"old", *STALE), ok(b"private", "Cache-Control: private")))
    with scene.connect("web") as client:
        client.send(request(page.path, method="HEAD") + request(page.path))
        assert client.response("HEAD").field("content-length") == "7"
        assert client.response().body == b"private"


def test_clients_do_not_see_x_accel_expires(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"page", "X-Accel-Expires: 1000", "Cache-Control: no-cache"))
    never = Page(origin, ok(b"page", "X-Accel-Expires: 0", FRESH))
    responses = [scene.ask("web", each.path) for each in (page, page, never, never)]
    responses += [scene.ask("web", page.path, "Range: bytes=0-1"), scene.ask("web", page.path, method="POST")]
    assert [cache_status(each) for each in responses[:4]] == ["fwd=miss; stored", "hit", "fwd=miss", "fwd=miss"]
    assert not any(each.field("x-accel-expires") for each in responses)


def test_only_a_successful_post_removes_the_entry(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"old", FRESH), ok(status="403 Forbidden"), ok(), ok(b"new", FRESH)))
    for expected in (b"old", b"new"):
        assert cache_status(scene.ask("web", page.path, method="POST", body=b"change")) == "fwd=method"
        assert scene.ask("web", page.path).body == expected
    assert page.requests[1].body == b"change"


def test_clients_get_the_stale_response_while_it_is_fetched_again(scene: Scene, origin: Origin) -> None:
    held = Held()
    page = stored(scene, Page(origin, ok(b"old", f"{FRESH}, stale-while-revalidate=1000", "Age: 1000"), held))
    assert [scene.ask("web", page.path).body for _ in range(5)] == [b"old"] * 5
    held.asked()
    held.end(last_response(b"new", FRESH))
    assert eventually(lambda: scene.ask("web", page.path).body == b"new")
    assert len(page.requests) == 2
    assert scene.logged(target=page.path, cache="stale")["attempts"] == 0


# ---- errors


def reset(talk: Talk, _: Message) -> None:
    talk.reset()


@pytest.mark.parametrize("failure", [reset, ok(status="503 Busy"), b"nonsense\r\n\r\n", chunked(FRESH) + b"zz\r\n"])
def test_a_stale_response_replaces_an_error(scene: Scene, origin: Origin, failure: Any) -> None:
    page = stored(scene, Page(origin, ok(b"old", *STALE), failure))
    for _ in range(2):
        response = scene.ask("web", page.path)
        assert (response.status, response.body) == (200, b"old")
        assert cache_status(response).endswith("detail=error")
    page.answers = [ok(b"new", FRESH)]
    assert scene.ask("web", page.path).body == b"new"


def test_errors_reach_the_client_if_the_cache_has_no_usable_entry(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"old", f"{FRESH}, must-revalidate", "Age: 1000", TAG), reset))
    assert scene.ask("web", page.path).status == 502
    assert scene.logged(target=page.path, status=502, cache="miss", pool="app")["ended_by"] == "upstream"
    held = Held()
    assert scene.ask("web", Page(origin, held, prefix="/limited").path).status == 504
    held.end()


@pytest.mark.parametrize("begun", [ok(b"whole page", FRESH)[:-3], chunked(FRESH) + chunk(b"whole")])
def test_a_truncated_response_is_cut_and_not_stored(scene: Scene, origin: Origin, begun: bytes) -> None:
    held = Held()
    page = Page(origin, held, ok(b"second", FRESH))
    held.send(begun)
    with scene.connect("web") as client:
        client.send(request(page.path)).until(b"whole")
        held.end()
        assert client.rest()[1] == "reset"
    assert scene.logged(target=page.path)["reason"] == "upstream_truncated"
    assert scene.ask("web", page.path).body == b"second"


def test_a_body_that_ends_with_the_connection_is_not_stored(scene: Scene, origin: Origin) -> None:
    page = Page(origin, lambda talk, _: not talk.send(f"HTTP/1.1 200 OK\r\n{FRESH}\r\n\r\nperhaps all"))
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"perhaps all"] * 2
    assert len(page.requests) == 2


@pytest.mark.parametrize("in_chunks", [False, True])
def test_a_response_that_is_too_large_to_store_reaches_the_client(
    scene: Scene, origin: Origin, in_chunks: bool
) -> None:
    body = Random(1).randbytes(12 * 2**20)
    answer = chunked(FRESH) + chunk(body) + chunk(b"") if in_chunks else last_response(body, FRESH)
    page = Page(origin, lambda talk, _: not talk.send(answer))
    assert all(scene.ask("web", page.path).body == body for _ in range(2))
    assert len(page.requests) == 2


def test_a_page_is_stored_again_after_it_was_private(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"private", "Cache-Control: private"), ok(b"public", FRESH))
    statuses = [cache_status(scene.ask("web", page.path)) for _ in range(4)]
    assert statuses == ["fwd=miss", "fwd=miss; stored", "hit", "hit"]


def test_refusals_of_a_crawler_do_not_cost_the_page_for_an_outage(scene: Scene, origin: Origin) -> None:
    refusals = [ok(status="403 Forbidden")] * (PROBES + 1)
    page = stored(scene, Page(origin, ok(b"old", *STALE), *refusals, ok(b"new", *STALE), ok(status="503 Busy")))
    assert {scene.ask("web", page.path).status for _ in refusals} == {403}
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"new"] * 2


def test_a_page_that_was_private_for_long_is_stored_with_its_second_response(scene: Scene, origin: Origin) -> None:
    page = Page(origin, *[ok(b"private", "Cache-Control: private")] * PROBES, ok(b"public", FRESH))
    statuses = [cache_status(scene.ask("web", page.path)) for _ in range(PROBES + 3)]
    assert statuses[PROBES:] == ["fwd=miss", "fwd=miss; stored", "hit"]


def test_the_backend_can_answer_conditional_requests_for_a_private_page(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"private", "Cache-Control: private", TAG), not_modified())
    assert [scene.ask("web", page.path, *fields).status for fields in ((), ('If-None-Match: "one"',))] == [200, 304]
    assert page.requests[1].field("if-none-match") == '"one"'


@pytest.mark.parametrize(("name", "order"), [("Origin", "-aab-a"), ("X-Theme", "a-ab-a")])
def test_a_response_without_vary_does_not_replace_the_variants(
    scene: Scene, origin: Origin, name: str, order: str
) -> None:
    def answer(talk: Talk, asked: Message) -> object:
        value = asked.field(name)
        return talk.send(ok(value.encode(), FRESH, f"Vary: {name}") if value else ok(b"-", FRESH))

    page = Page(origin, answer)
    bodies = [scene.ask("web", page.path, *([] if value == "-" else [f"{name}: {value}"])).body for value in order]
    assert b"".join(bodies) == order.encode()
    assert len(page.requests) == 3


def test_a_form_removes_the_page_under_the_url_that_the_client_gets(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"old", FRESH), ok(b"new", FRESH))
    form = Page(origin, ok(b"", f"Location: http://127.0.0.1:{origin.port}{page.path}", status="303 See Other"))
    assert scene.ask("web", f"/stripped{page.path}").body == b"old"
    assert scene.ask("web", f"/stripped{form.path}", method="POST").field("location") == f"/stripped{page.path}"
    assert scene.ask("web", f"/stripped{page.path}").body == b"new"


@pytest.mark.parametrize("begun", [ok(b"whole page", FRESH)[:-3], chunked(FRESH) + chunk(b"whole")])
def test_a_stale_response_replaces_a_body_that_breaks_off(scene: Scene, origin: Origin, begun: bytes) -> None:
    page = stored(scene, Page(origin, ok(b"old", *STALE), lambda talk, _: not talk.send(begun)))
    assert scene.ask("web", page.path).body == b"old"


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_range_does_not_wait_for_the_whole_body(scene: Scene, origin: Origin, is_stale: bool) -> None:
    held, whole = Held(), last_response(WORDS, FRESH)
    part = ok(b"end", FRESH, f"Content-Range: bytes 0-2/{len(WORDS)}", status="206 Partial Content")
    page = Page(origin, ok(b"old", *STALE))
    if is_stale:
        stored(scene, page)
    page.answers = [lambda talk, asked: talk.send(part) if asked.field("range") else held(talk, asked)]
    held.send(whole[:100_000])
    assert scene.ask("web", page.path, "Range: bytes=-3").body == b"end"
    held.asked()
    assert scene.ask("web", page.path, "Range: bytes=-3").body == b"end"
    held.end(whole[100_000:])
    assert eventually(lambda: scene.ask("web", page.path, "Range: bytes=-3").body == WORDS[-3:])


# ---- fills are requests like others


def test_a_failed_request_that_fills_the_cache_is_retried(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(status="503 Busy"), ok(b"page", FRESH), prefix="/retried")
    assert scene.ask("web", page.path, "X-Request-Id: retried-fill").body == b"page"
    assert cache_status(scene.ask("web", page.path)) == "hit"
    assert scene.logged(id="retried-fill")["attempts"] == 2
    life = life_of(scene, "retried-fill")
    assert all(text in life for text in ("pool retried, cache miss", "for the cache", "status 503", "status 200")), life


@pytest.mark.parametrize("field", [FRESH, "Cache-Control: private"])
def test_hedging_also_applies_to_a_slow_request_that_fills_the_cache(scene: Scene, origin: Origin, field: str) -> None:
    held = Held()
    page = Page(origin, held, ok(b"copy", field), prefix="/hedged")
    assert scene.ask("web", page.path).body == b"copy"
    held.end()
    assert scene.logged(target=page.path)["attempts"] == 2
    assert (cache_status(scene.ask("web", page.path)) == "hit") == (field == FRESH)


def test_the_first_client_gets_interim_responses(scene: Scene, origin: Origin) -> None:
    page = Page(origin, lambda talk, _: talk.send(b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + ok(b"", FRESH)))
    with scene.connect("web") as client:
        client.send(request(page.path) * 2)
        assert [client.response(interim=True).status for _ in range(3)] == [103, 200, 200]


def test_logs_metrics_and_why_show_what_the_cache_did(scene: Scene, origin: Origin) -> None:
    page = stored(scene, Page(origin, ok(b"gone", FRESH, status="410 Gone")))
    scene.ask("web", page.path, "X-Request-Id: gone-hit")
    miss, hit = (scene.logged(target=page.path, cache=word) for word in ("miss", "hit"))
    assert (miss["pool"], miss["attempts"], miss["backend"]) == ("app", 1, f"127.0.0.1:{origin.port}")
    assert (hit["pool"], hit["attempts"], hit["backend"], hit["status"]) == ("-", 0, "-", 410)
    assert "an answer from the cache" in life_of(scene, "gone-hit")
    chosen = stored(scene, Page(origin, ok(b"page", FRESH), prefix="/fields"))
    scene.ask("web", chosen.path)
    assert scene.logged(target=chosen.path, cache="hit") == {"target": chosen.path, "cache": "hit"}
    family = "balancer_cache_requests_total"
    assert eventually(lambda: [scene.metric(family, route="fields", result=word) for word in ("miss", "hit")] == [1, 1])


@pytest.mark.ci
@pytest.mark.real_part("php-fpm8.2")
def test_the_pages_of_php_scripts_are_stored(tmp_path_factory: pytest.TempPathFactory) -> None:
    with PhpFpm(tmp_path_factory.mktemp("php")) as php:
        php.script("index.php", "echo json_encode([$_SERVER['REQUEST_METHOD'], $_SERVER['REMOTE_ADDR'], hrtime()]);")
        php.script("login.php", "setcookie('session', strval(hrtime(true)));")
        (php.root / "a.txt").write_text("file")
        route = {"name": "php", "files": {"root": str(php.root), "php": "php", "index": "index.php"}, "cache": "1h"}
        pools = {"php": {"backends": [php.address], "fastcgi": {}}}
        file = {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": [route], "pools": pools}
        with closing(Scene(file, tmp_path_factory.mktemp("cached_php"))) as scene:
            miss, hit = scene.ask("web"), scene.ask("web")
            assert (cache_status(hit), hit.body, json.loads(hit.body)[:2]) == ("hit", miss.body, ["GET", "127.0.0.1"])
            assert len({scene.ask("web", "/login.php").field("set-cookie") for _ in range(3)}) == 3
            assert cache_status(scene.ask("web", "/a.txt")) == ""
            assert json.loads(scene.ask("web", method="POST", body=b"change").body)[0] == "POST"
            assert scene.ask("web").body != miss.body
