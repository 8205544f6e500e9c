"""A guard decides on the path, the host and the file that are really served."""

from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from tests.support.logins.virtual_sites import SHOP, Sites
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import CLIENT, VirtualDaemon
from tests.support.virtual.guarded_sites import APP, LOGIN, OFFICE, REFUSAL, arrival, at, text_of

PROXY: dict[str, Any] = {"trusted_proxies": CLIENT, "trusted_for": ["address", "scheme", "host"]}


def statuses(virtual: VirtualDaemon, *targets: str) -> list[int]:
    return [virtual.ask(target).status for target in targets]


@pytest.fixture
def files(tmp_path: Path) -> dict[str, Any]:
    root = tmp_path / "www"
    (root / "x").mkdir(parents=True)
    for name in ("index.html", "x/index.html", "notes.html"):
        (root / name).write_text(name)
    return {"files": {"root": str(root), "default_extension": ".html", "fallback_file": "/index.html"}}


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ([at(OFFICE, path="/a/@b"), APP], {"/a/%40b": 403, "/a%2F%40b": 403, "/a/@b%3Bx": 403, "/a/%40c%2Fd": 200}),
        ([at(REFUSAL, path="/%40a:b"), APP], {"/@a:b": 403, "/%40a:b": 403, "/@a%3Ab": 403}),
        ([at(OFFICE, path_regex=r"^/é %24[%40]\d$"), APP], {"/%C3%A9%20$41": 403, "/%C3%A9%20%2441": 403}),
        ([at(APP, path="/@a"), APP], {"/%40a": 200}),
        ([at(APP, path_regex="/[^@].*"), OFFICE], {"/%40a": 403, "/a%40": 200}),
        ([at(APP, path_regex=r"/a/[\w%]+"), OFFICE], {"/a/b%40c": 200, "//a/b": 200}),
    ],
)
def test_a_path_has_the_guards_of_each_reading(
    virtual: VirtualDaemon, routes: list[dict[str, Any]], expected: dict[str, int]
) -> None:
    virtual.start(text_of(*routes))
    assert {target: virtual.ask(target).status for target in expected} == expected


@pytest.mark.parametrize(
    ("guard", "changed", "unchanged"),
    [
        (at(OFFICE, path_prefix="/a"), {"/a/../b?c": "/b?c", "//b/a": "/b/a", "//b/a?": "/b/a?"}, ["/c/../b", "//b/c"]),
        (at({"redirect": "/home"}, path=["/", "/a"]), {"//b/a": "/b/a"}, ["//health"]),
        (at(REFUSAL, path="/"), {"//health": "/health"}, ["//a/b"]),
        (at(REFUSAL, path_regex=r".*/\..*"), {"/d/./P": "/d/P", "/d/%2e": "/d/", "/d/./.env": 403}, ["/d//P"]),
        (at(APP, path_regex="/iiif/[^/]+/info"), {}, ["/iiif/a%2Fb/info", "/iiif%2Fa/info"]),
        (at({"rate_limits": "few", **APP}, path_regex="/p/[^/]+/x"), {}, ["/p/a%2Fb/x"]),
    ],
)
def test_a_path_is_normalised_only_if_a_reading_adds_a_guard(virtual, guard, changed, unchanged) -> None:
    virtual.start(text_of(guard, APP))
    expected = changed | {target: target for target in unchanged}
    assert {target: arrival(virtual, target) for target in expected} == expected
    assert [line["target"] for line in virtual.log()] == list(expected)


@pytest.mark.parametrize(("more", "sent"), [({}, "/@acme%2flib"), ({"rewrite": {"strip_prefix": "/@acme"}}, "/lib")])
def test_the_route_with_all_guards_serves_an_escaped_path(virtual, more, sent) -> None:
    headers = {"request": {"set": {"X-Package": "{1}"}}}
    virtual.start(text_of(at({**OFFICE, "headers": headers, **more}, path_regex="/@acme/(.*)"), APP, bypasses="r0"))
    assert arrival(virtual, "/@acme%2flib") == 403
    assert arrival(virtual, "/@acme%2flib", source="10.1.1.1") == sent
    assert virtual.backend("10.0.0.1:80").requests[-1].field("x-package") == "lib"


@pytest.mark.parametrize("others", [[], [OFFICE]])
def test_a_doubled_slash_does_not_leave_the_only_public_folder(virtual, others) -> None:
    virtual.start(text_of(at(APP, path_prefix="/public"), *others))
    assert arrival(virtual, "//public/admin") == "/public/admin"
    assert arrival(virtual, "//public/https://a/b") == "/public/https://a/b"


def test_readings_combine(virtual) -> None:
    virtual.start(text_of(at(OFFICE, path_prefix="/a/b"), APP))
    assert [arrival(virtual, each) for each in ("//x/a/b/..", "/a/./b%2F..%2Fc")] == ["/x/a/b/..", 400]


def test_a_conflict_names_both_routes_and_a_remedy_that_keeps_the_guards(virtual) -> None:
    virtual.start(text_of(at(OFFICE, path_prefix="/a"), LOGIN))
    assert arrival(virtual, "/a%2Fb", source="10.1.1.1") == 400
    virtual.advance(2)
    [record] = virtual.admin("/api/v1/requests")["requests"]
    assert "route r1, and route r0 in another reading; give one of these routes the guards of all" in record["refusal"]
    virtual.reload(text_of(at(OFFICE | LOGIN, path_prefix="/a"), LOGIN))
    assert [arrival(virtual, "/a%2Fb", source=source) for source in ("10.1.1.1", CLIENT)] == ["/a%2Fb", 403]


def test_no_spelling_leaves_the_part_of_a_backend_that_a_route_exposes(virtual) -> None:
    virtual.start(text_of(at({"rate_limits": "few", **APP}, path_prefix="/shop"), {"pool": "login"}))
    assert statuses(virtual, "/shop/..;/manager", "/shop/..%2Fmanager", "/manager/..%2Fshop") == [400] * 3


def test_an_escaped_slash_neither_runs_an_upload_nor_shows_a_script(virtual, files) -> None:
    Path(files["files"]["root"], "x/a.php").write_text("source")

    def with_php(*routes):
        return text_of(*routes).replace("pools: {", 'pools: {"php": {"backends": [], "fastcgi": "/srv"}, ')

    virtual.start(with_php(at(APP, path_prefix="/x"), {"pool": "php"}))
    assert arrival(virtual, "/x%2Fa.php") == "/x%2Fa.php"
    virtual.reload(with_php(at({"pool": "php"}, path_prefix="/x"), files))
    assert statuses(virtual, "/x%2Fa.php") == [503]  # it reaches the empty pool


def test_the_guards_of_a_reported_host_apply_to_each_reading(virtual) -> None:
    virtual.start(text_of(at(OFFICE, hosts="office", path_prefix="/a"), APP, bypasses="r0", **PROXY))
    assert [arrival(virtual, each, "X-Forwarded-Host: office") for each in ("//b/a", "/a%2Fb")] == ["/b/a", 403]


@pytest.mark.parametrize("others", [APP, LOGIN])
def test_a_login_service_is_asked_about_the_reading_of_each_route(virtual, others) -> None:
    virtual.start(text_of(at(LOGIN, path_prefix="/a"), others))
    assert statuses(virtual, "/a%2Fb", "/a/b%2Fc") == [200, 200]
    asked = [each.field("x-forwarded-uri") for each in virtual.backend("10.0.0.2:80").requests]
    assert sorted(asked) == ["/a%2Fb", "/a/b", "/a/b%2Fc"]


def test_a_guard_that_a_reload_adds_holds_for_cached_files(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    paths = ["/x/index.html", "/notes.html"]
    virtual.start(text_of(at(APP, path=paths), files))
    assert statuses(virtual, "/x/", "/x/", "/notes") == [200, 200, 200]
    virtual.reload(text_of(at(OFFICE, path=paths), files))
    assert virtual.ask("/x/", source="10.1.1.1").body == b"x/index.html"
    assert statuses(virtual, "/x/", "/x/?a", "/notes", "/") == [403, 403, 403, 200]


def test_a_fallback_has_the_checks_of_its_path_but_no_refusal(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    virtual.start(text_of(at(REFUSAL, path_regex=r".*\.html"), files))
    assert statuses(virtual, "/", "/missing", "/index.html", "/x/") == [200, 200, 403, 403]
    for guard in (at(OFFICE, path="/index.html"), at(REFUSAL, path="/index.html", client=CLIENT)):
        virtual.reload(text_of(guard, files))
        assert statuses(virtual, "/", "/missing", "/x/") == [403, 403, 200]


@pytest.mark.parametrize(
    ("answer", "condition", "status"),
    [
        (REFUSAL, {"values": {"{tls.verify}": "NONE"}}, 403),
        (REFUSAL, {"not": {"values": {"{map.key}": "good"}}}, 403),
        (REFUSAL, {"query": {"page": "admin"}}, 403),
        (REFUSAL, {"values_regex": {"{raw_query}": ".*admin"}}, 403),
        (REFUSAL, {"values_regex": {"{target}": ".*admin"}}, 403),
        (REFUSAL, {"values_regex": {"{header.Host}{target}": ".*html.*"}}, 200),
        (REFUSAL, {"not": {"values_regex": {"{target}": ".*token=secret"}}}, 403),
        (REFUSAL, {"methods": ["GET"]}, 403),
        (REFUSAL, {"not": {"methods": ["HEAD"]}}, 403),
        (REFUSAL, {"values_regex": {"{header.Host}{path}": ".*html.*"}}, 200),
        ({"redirect": {"to": "/login", "status": 302}}, {"not": {"values": {"{map.key}": "good"}}}, 302),
        ({"redirect": "/{query}"}, {"query": {"page": "*"}}, 200),
    ],
)
def test_a_refusal_of_some_requests_holds_for_a_fallback(
    virtual: VirtualDaemon, files: dict[str, Any], answer: dict[str, Any], condition: dict[str, Any], status: int
) -> None:
    maps = '\nmaps: {key: {of: "{header.X-Key}", values: {secret: good}}}'
    virtual.start(text_of(at(answer, path="/index.html", **condition), files) + maps)
    assert statuses(virtual, "/?page=admin", "/missing?page=admin", "/x/?page=admin") == [status, status, 200]


def test_deliberate_exceptions_stay_open(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    virtual.start(text_of(at(files, path=["/", "/x/"]), at(files, path_prefix="/public"), OFFICE))
    assert statuses(virtual, "/", "/x/", "/public/a", "/index.html") == [200, 200, 200, 403]
    for answer in ({"respond": {"status": 404, "internal": True}}, {"redirect": "/x/"}):
        virtual.reload(text_of(at(answer, path="/x/index.html"), files))
        assert virtual.ask("/x/").body == b"x/index.html"


@pytest.mark.parametrize("guard", [at(REFUSAL, path_regex=r".*\.php"), OFFICE])
def test_path_info_opens_only_a_script_that_the_route_names(virtual: VirtualDaemon, guard: dict[str, Any]) -> None:
    php = {"pool": "php"}
    text = text_of(at(php, path_regex=r".*index\.php"), at(php, path_prefix="/api.php/public"), guard)
    virtual.start(text.replace("pools: {", 'pools: {"php": {"backends": [], "fastcgi": "/srv"}, '))
    assert statuses(virtual, "/secret.php/index.php", "/secret.php%2Findex.php") == [403, 403]
    assert statuses(virtual, "/a/index.php", "/api.php/public/a.php") == [503, 503]  # they reach the empty pool


@pytest.mark.parametrize("guard", [REFUSAL, OFFICE])
def test_a_semicolon_does_not_hide_the_end_of_a_name(virtual: VirtualDaemon, guard: dict[str, Any]) -> None:
    virtual.start(text_of(at(guard, path_regex=r"/uploads/.*\.php(/.*)?"), APP))
    targets = "/uploads/a;b.php", "/uploads/a.png;b=c.php/x", "/uploads%2Fa;.php", "//uploads/a;b.php%2Fx"
    assert statuses(virtual, *targets) == [403] * 4
    assert statuses(virtual, "/uploads/a;b.png", "/a;b.php") == [200, 200]


def test_a_name_with_a_semicolon_is_served_after_its_login(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    Path(files["files"]["root"], "a;b.pdf").write_text("whole")
    virtual.start(text_of(at({"forward_auth": "login", **files}, path_regex=r".*\.pdf"), files))
    assert virtual.ask("/a;b.pdf").body == b"whole"
    assert virtual.backend("10.0.0.2:80").requests


@pytest.mark.parametrize("others", [[], [OFFICE], [at(OFFICE, **{"not": {"path": "/login"}})]])
def test_parameters_do_not_close_an_open_page(virtual: VirtualDaemon, others: list[dict[str, Any]]) -> None:
    virtual.start(text_of(at(APP, path="/login"), *others))
    assert statuses(virtual, "/login;jsessionid=1A.node1") == [200]


def test_a_file_keeps_its_guards_if_a_rewrite_drops_parameters(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    moved = at({**files, "rewrite": {"to": "/{1}"}}, path_regex="/app/(.*)")
    virtual.start(text_of(at(OFFICE, path="/app/notes.html"), moved))
    assert statuses(virtual, "/app/notes", "/app/notes;s=1", "/app/index;s=1") == [403, 403, 200]


def test_an_index_has_its_guards_after_a_rewrite_or_an_exclusion(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    moved = at({**files, "rewrite": {"strip_prefix": "/app"}}, hosts="a", path_prefix="/app")
    others = {"match": {"not": {"path": "/x/index.html"}}, **files}
    virtual.start(text_of(at(OFFICE, hosts="a", path="/app/x/index.html"), moved, others, OFFICE))
    assert statuses(virtual, "/app/x/", "/app/", "/x/", "/") == [403, 200, 403, 200]


@pytest.mark.parametrize("size", [10, 2_000_000])
def test_a_login_sees_the_index_and_keeps_it_private(virtual: VirtualDaemon, files: dict[str, Any], size: int) -> None:
    Path(files["files"]["root"], "x/index.html").write_bytes(bytes(size))
    virtual.start(text_of(at(LOGIN, path="/x/index.html"), files, rate_limits="few"))
    login = virtual.backend("10.0.0.2:80")
    answer = virtual.ask("/x/")
    assert (len(answer.body), answer.field("cache-control")) == (size, "private")
    assert login.requests[-1].field("x-forwarded-uri") == "/x/index.html"
    login.reply = Reply(401)
    assert statuses(virtual, "/x/?a", "/x/", "/x/") == [401, 401, 429]  # each request counts once
    assert virtual.logged(target="/x/?a")["route"] == "r0"


@pytest.mark.parametrize("mode", ["reject", "keep"])
def test_no_dot_segment_passes_a_login_service(virtual: VirtualDaemon, mode: str) -> None:
    virtual.start(text_of(LOGIN, ambiguous_path=mode))
    targets = "/admin/../public", "/admin/%2e%2E/public", "/public/..%2fadmin", "/public/..;/admin"
    expected = list(targets) if mode == "keep" else ["/public", "/public", 400, 400]
    assert [arrival(virtual, target) for target in targets] == expected
    assert statuses(virtual, "/a%2Fb%40c", "/.well-known/a..b//c?to=/../") == [200, 200]


def test_a_login_service_sees_both_readings_of_two_slashes(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(LOGIN))
    login = virtual.backend("10.0.0.2:80")
    assert statuses(virtual, "//public/admin?a", "/a//b") == [200, 200]
    assert [each.field("x-forwarded-uri") for each in login.requests] == ["/admin?a", "/public/admin?a", "/a/b"]
    login.reply = Reply(401)
    assert statuses(virtual, "//public/admin") == [401]
    login.reply = lambda asked: Reply(200 if asked.field("x-forwarded-uri").startswith("/public") else 401)
    assert arrival(virtual, "//public/admin") == "/public/admin"


def test_a_reported_host_has_its_guards(virtual: VirtualDaemon) -> None:
    others = at(OFFICE, hosts="office"), at(APP, hosts="inner", client="10.0.0.0/8"), at(APP, hosts="open"), REFUSAL
    virtual.start(text_of(at(APP, hosts="a"), *others, **PROXY))
    expected = {"office": 403, "inner": 403, "open": 200, "public.example": 200}
    assert {host: virtual.ask("/", f"X-Forwarded-Host: {host}").status for host in expected} == expected
    assert virtual.ask("/", "X-Forwarded-Host: office", "X-Forwarded-For: 10.1.1.1").status == 200
    virtual.reload(text_of(at(LOGIN, hosts="a"), *others, **PROXY))
    assert virtual.ask("/", "X-Forwarded-Host: office", "X-Forwarded-For: 10.1.1.1").status == 400


def test_a_fixed_answer_hides_its_page_from_reported_hosts_and_urls(virtual: VirtualDaemon) -> None:
    page = {"respond": {"status": 202}}
    redirect = {"redirect": "http://a/start"}
    routes = at(page, hosts=["soon", "*.parked"]), at(redirect, hosts="alias"), at(redirect, path=["/", "/admin"])
    virtual.start(text_of(*routes, APP, **PROXY))
    expected = {"soon": 202, "cdn.parked": 200, "alias": 200}
    assert {host: virtual.ask("/x", f"X-Forwarded-Host: {host}").status for host in expected} == expected
    for name, hidden, harmless in (("x-original-host", "soon", "alias"), ("x-original-url", "/admin", "/?a")):
        for value in (hidden, harmless):
            assert virtual.ask("/x", f"{name}: {value}").status == 200
            assert bool(virtual.backend("10.0.0.1:80").requests[-1].field(name)) == (value == harmless)


def test_an_original_url_reaches_the_backend_unless_it_has_further_guards(virtual: VirtualDaemon) -> None:
    guarded = at(OFFICE, hosts="office"), at(OFFICE, path_prefix="/admin"), at(OFFICE, hosts="b", path="/x")
    virtual.start(text_of(*guarded, at(APP, hosts=["a", "b"]), REFUSAL, **PROXY))

    def arrives(*fields: str, target: str = "/") -> bool:
        assert virtual.ask(target, *fields).status == 200
        return bool(virtual.backend("10.0.0.1:80").requests[-1].field(fields[0].partition(":")[0].lower()))

    for host in ("office", "OFFICE.:80", "b, office"):
        assert not arrives(f"X-Original-Host: {host}")
    for url in ("/admin?a", "/admin%2Fx", "//x/admin", "/admin/../x", "http://a/admin", "admin", "/admin#a", "/%zz"):
        assert not arrives(f"X-Original-URL: {url}")
        assert not arrives(f"X-Rewrite-URL: {url}")
    assert not arrives("X-Original-URL: /admin", "X-Original-URL: /")
    assert not arrives("X-Original-URL: /x", "X-Original-Host: b")
    assert not arrives("X-Original-URL: /x", "X-Forwarded-Host: b")
    assert arrives("X-Original-Host: public.example", "X-Original-URL: /shop/a%2Fb?c")
    assert arrives("X-Original-URL: https://office/page")  # as a login service gets it
    office = "X-Original-URL: /admin", "X-Forwarded-For: 10.1.1.1"
    assert [arrives(*office, target=target) for target in ("/", "/admin", "/", "/admin")] == [False, True] * 2


def test_a_proxy_can_be_trusted_for_the_address_alone(virtual: VirtualDaemon) -> None:
    virtual.start(text_of(OFFICE, trusted_proxies=CLIENT, trusted_for="address"))
    reports = "X-Forwarded-Host: evil", "X-Forwarded-Proto: https", "X-Original-URL: /evil", "X-Forwarded-Port: 4433"
    assert virtual.ask("/", "X-Forwarded-For: 10.1.1.1", *reports).status == 200
    assert virtual.ask("/", "Forwarded: for=10.1.1.1;host=evil;proto=https").status == 200
    for seen in virtual.backend("10.0.0.1:80").requests:
        assert [seen.field(f"x-forwarded-{name}") for name in ("host", "proto", "port")] == ["a", "http", "80"]
        assert "evil" not in str(seen.fields)


@pytest.mark.parametrize("more", [{}, {"cors": {"origins": ["https://b.test"]}}, {"compress": "on"}])
def test_a_304_keeps_the_stored_cache_control(virtual: VirtualDaemon, more: dict[str, Any]) -> None:
    virtual.start(text_of(LOGIN | more))
    app = virtual.backend("10.0.0.1:80")
    app.reply = Reply(304, b"", ("Cache-Control: max-age=5",))
    assert virtual.ask().field("cache-control") == "max-age=5, private"
    app.reply = Reply(304, b"")
    assert b"cache-control" not in virtual.ask("/", "Origin: https://b.test").raw_head.lower()
    virtual.backend("10.0.0.2:80").reply = Reply(fields=("Set-Cookie: a=b",))
    assert virtual.ask().field("cache-control") == "private, no-cache"


@pytest.mark.parametrize("place", ["listener", "route"])
def test_wrong_codes_are_limited_and_no_problem_of_the_site(virtual: VirtualDaemon, place: str) -> None:
    sites = Sites(virtual)
    sites.provider.guard = lambda head: Reply(400, b'{"error": "invalid_grant"}') if head.method == "POST" else None
    login = {"issuer": sites.provider.base, "client_id": "site", "client_secret": "secret", "domains": "example.com"}
    limits = {place: {"rate_limits": "few"}}
    virtual.start(text_of({"oidc": login, **APP, **limits.get("route", {})}, **limits.get("listener", {})))
    began = sites.ask(f"{SHOP}/oauth2/start")
    [state] = parse_qs(urlsplit(began.field("location")).query)["state"]
    cookie = "Cookie: " + began.field("set-cookie").partition(";")[0]
    answers = [sites.ask(f"{SHOP}/oauth2/callback?code=1&state={state}", cookie).status for _ in range(4)]
    assert answers == [400, 400, 429, 429]
    assert sum(head.method == "POST" for head in sites.provider.server.requests) == 2
    assert "logins_fail" not in sites.problems()


def test_a_post_for_a_folder_needs_the_guards_of_its_index(virtual: VirtualDaemon, files: dict[str, Any]) -> None:
    virtual.start(text_of(at(OFFICE, path="/x/index.html"), files | APP))
    assert virtual.ask("/x/", method="POST").status == 403
    assert virtual.ask("/x/", method="POST", source="10.1.1.1").status == 200
