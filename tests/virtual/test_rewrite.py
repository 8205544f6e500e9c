"""A new path from the groups of a pattern, from the file to the backend."""

from tests.support.virtual.daemon import VirtualDaemon

ROUTES = r"""
routes:
  - {name: user, match: {path_regex: '/u/([^/]+)'}, rewrite: {to: "/profile?id={1}"}, pool: app}
  - {name: glued, match: {path_regex: '/img(.*)'}, rewrite: {to: "/public/{1}"}, pool: app}
  - {name: cut, match: {path_regex: '/cut/(.)(.*)'}, rewrite: {to: "/public/{1}2e/{2}"}, pool: app}
  - {name: png, match: {path_regex: '/png/(.+)/x'}, rewrite: {to: "/{1}.png?"}, pool: app}
  - {name: both, match: {path_prefix: /v1}, rewrite: {strip_prefix: /v1, regex: '/a/(.*)', to: "/{1}/a"}, pool: app}
  - {name: java, match: {path_regex: '/(\w+)\.do'}, rewrite: {to: "/shop/{1}.do"}, pool: app}
  - {name: fixed, match: {path_prefix: /old}, rewrite: {to: /new}, pool: app}
  - {name: rest, rewrite: {regex: '/(?P<page>.+)\.html', to: "/pages/{page}"}, pool: app}
pools: {app: {backends: [10.0.0.1:80]}}
"""
TARGETS = {
    "/u/7?tab=2": "/profile?id=7&tab=2",
    "/u/a&admin=1+": "/profile?id=a%26admin%3D1%2B",
    "/u/a%0d%0aX:1": "/profile?id=a%0D%0AX:1",
    "/img/a%3Fb": "/public/a%3Fb",
    "/x/../img/%61": "/public/a",
    "/png/secret.txt;/x?a=1": "/secret.txt%3B.png",
    "/img/a;b.txt": "/public/a;b.txt",
    "/img/a;v=1/b;jsessionid=1A": "/public/a;v=1/b;jsessionid=1A",
    "/img/;jsessionid=1A": "/public/;jsessionid=1A",
    "/png/secret.txt;a=1/x": "/secret.txt.png",
    "/v1/a/b;v=1": "/b;v=1/a",
    "/v1/a/;v=1": "/%3Bv=1/a",
    "/cart.do;jsessionid=1A": "/shop/cart.do;jsessionid=1A",
    "/u/Steins;Gate": "/profile?id=Steins%3BGate",
    "/u/7;jsessionid=1": "/profile?id=7",
    "/a.html;b": "/pages/a",
    "/v1/a/b": "/b/a",
    "/v1/c": "/c",
    "/old/x?y": "/new?y",
    "/a/b.html": "/pages/a/b",
    "/a//b.txt?": "/a//b.txt?",
}


def test_backends_get_the_new_path(virtual: VirtualDaemon) -> None:
    virtual.start(ROUTES)
    assert {target: virtual.ask(target).status for target in TARGETS} == dict.fromkeys(TARGETS, 200)
    assert virtual.backends()[0].targets == list(TARGETS.values())


def test_a_group_cannot_leave_its_place(virtual: VirtualDaemon) -> None:
    virtual.start(ROUTES)
    targets = ("/img../secret", "/img%2e%2e/secret", "/img..", "/img..%2fsecret", "/img..%5csecret", "/cut/%20")
    targets += ("/img..;a/secret", "/img/..;/secret", "/img/a;%2F..%2F..%2Fsecret")
    assert {target: virtual.ask(target).status for target in targets} == dict.fromkeys(targets, 400)
    assert virtual.backends()[0].requests == []


def test_a_redirect_keeps_what_follows_a_semicolon(virtual: VirtualDaemon) -> None:
    virtual.start(r"""
routes:
  - {name: any, match: {path_regex: '/old/(.*)'}, redirect: {to: "/new/{1}"}}
  - {name: java, match: {path_regex: '/(\w+\.do)'}, redirect: {to: "https://b.test/shop/{1}{query}"}}
  - {name: user, match: {path_regex: '/w/([^/]+)'}, redirect: {to: "https://{1}.test/?id={1}"}}
  - {name: host, match: {path_regex: '/go/(\w+)'}, redirect: {to: "https://{1}"}}
  - {name: fixed, match: {path: /login}, redirect: {to: "https://b.test/login"}}
  - {name: rest, pool: app}
pools: {app: {backends: [10.0.0.1:80]}}
""")
    locations = {
        "/old/a;b.txt": "/new/a;b.txt",
        "/old/a;v=1/b;jsessionid=1A": "/new/a;v=1/b;jsessionid=1A",
        "/old/a?b;c": "/new/a",
        '/cart.do;id="1"?a': "https://b.test/shop/cart.do;id=%221%22?a",
        "/w/bob;jsessionid=1A": "https://bob.test/?id=bob",
        "/go/wiki;@evil.test": "https://wiki",
        "/login;jsessionid=1A": "https://b.test/login",
    }
    assert {target: virtual.ask(target).field("location") for target in locations} == locations
