"""A file is refused if an open route delivers a guarded path to its pool. Files that only look alike load."""

import pytest

from balancer.config.guarded_paths import leaks
from balancer.config.guarded_paths.entrances import entrances_of
from balancer.config.guarded_paths.pattern_examples import examples_of
from balancer.config.guarded_paths.probes import Probe
from balancer.config.load import Loaded, load
from balancer.config.model import Config, RespondAction
from balancer.config.schema.path_pattern import matcher_of
from balancer.errors import ConfigError
from tests.support.containers.labelled import Made, container

WEB = "web: {bind: 8080}"
PASSWORD = "basic_auth: users"
ADMIN = f"{{name: admin, match: {{path_prefix: /admin}}, pool: app, {PASSWORD}}}"
SHOP_ADMIN = ADMIN.replace("path_prefix", "hosts: shop.test, path_prefix")
SITE = "{name: site, pool: app}"
V1 = "{name: v1, match: {path_prefix: /v1}, rewrite: {strip_prefix: /v1}, pool: app}"
REFUSAL = "respond: {status: 403}"
POOLS = """pools:
  app: [10.0.0.1:80]
  other: [10.0.0.2:80]
  php: {backends: [10.0.0.3:9000], fastcgi: {}}
  quick: [10.0.0.4:80, 10.0.0.5:80]
  slow: [10.0.0.5:80]
  bucket: {backends: [10.0.0.1:80], host: bucket.test}
  spared: [10.0.0.6:80, {address: 10.0.0.1:80, backup: true}]
"""
WORDPRESS = "files: {root: /srv/wp, php: php, index: index.php, fallback_file: /index.php}"


def loaded(routes: list[str], listeners: str = WEB) -> Loaded:
    return load(f"listeners: {{{listeners}}}\nroutes: [{', '.join(routes)}]\n{POOLS}".encode(), "f.yaml", {})


def errors(routes: list[str], listeners: str = WEB) -> list[str]:
    try:
        loaded(routes, listeners)
    except ConfigError as error:
        return [each.message for each in error.problems if not each.warning]
    return []


def is_refused(config: Config, url: str) -> bool:
    host, slash, path = url.partition("/")
    route = entrances_of(config)[0].route_for(Probe(host or "a.test", slash + path))
    assert route is not None
    return isinstance(route.action, RespondAction)


def guard(match: str, rule: str = PASSWORD) -> str:
    return f"{{name: admin, match: {{{match}}}, pool: app, {rule}}}"


def rewriting(match: str, rewrite: str) -> str:
    return f"{{name: v1, match: {{{match}}}, rewrite: {{{rewrite}}}, pool: app}}"


ADDING = rewriting("path_prefix: /v1", "strip_prefix: /v1, replace_prefix: /admin")
INNER = "inner: {bind: '127.0.0.1:8081', basic_auth: users, routes: [admin]}"
LEAKS = [
    ([SHOP_ADMIN, SITE], WEB, "/admin/a", "/admins"),
    ([guard("hosts: '*.shop.test', path: /a"), SITE], WEB, "/a/", "/a/b"),
    ([ADMIN, V1, SITE], WEB, "/v1/admin", "/v1/a"),
    ([V1, ADMIN, SITE], WEB, "/v1/admin/a", "/v1/a"),
    ([guard("path_prefix: /admin", "allow: 10.0.0.0/8"), V1], WEB, "/v1/admin", "/v1/a"),
    ([guard("path_prefix: /admin", "python: 'a.py:check'"), V1], WEB, "/v1/admin", "/v1/a"),
    (
        [guard("path_prefix: /admin", "forward_auth: other"), V1],
        "web: {bind: 80, allow: 10.0.0.0/8}",
        "/v1/admin",
        "/v1",
    ),
    (
        [guard("path_prefix: /admin", "basic_auth: admins"), V1],
        "web: {bind: 80, basic_auth: users}",
        "/v1/admin",
        "/v1",
    ),
    (
        [guard("path_prefix: /admin, client: 10.0.0.0/8", ""), f"{{match: {{path_prefix: /admin}}, {REFUSAL}}}", V1],
        WEB,
        "/v1/admin",
        "/v1",
    ),
    (
        [f"{{name: admin, match: {{path: /a, not: {{client: 10.0.0.0/8}}}}, {REFUSAL}}}", V1, SITE],
        WEB,
        "/v1/a",
        "/v1/b",
    ),
    ([guard("path_prefix: /admin, client: 10.0.0.0/8"), SITE], WEB, "/admin", "/a"),
    ([guard("path_prefix: /admin, not: {path: /admin/ping}"), V1], WEB, "/v1/admin/a", "/v1/admin/ping"),
    (["{match: {path: /admin/ping}, pool: app}", ADMIN, V1], WEB, "/v1/admin/a", "/v1/admin/ping"),
    (["{match: {not: {path: [/a, /v1/a]}}, pool: other}", V1, guard("")], WEB, "/v1/a", "/v1/b"),
    ([guard("path: [/a, /b%40]"), V1], WEB, "/v1/b@", "/v1/c"),
    ([guard("path_regex: '^/(a|b)/[0-9]+$'"), V1], WEB, "/v1/b/12", "/v1/b/c"),
    ([guard("path_prefix: /admin/keys"), ADDING], WEB, "/v1/keys", "/v1/a"),
    ([guard("path_regex: '^/admin/k[0-9]$'"), ADDING], WEB, "/v1/k1", "/v1/a"),
    ([guard("path_regex: '(?i).*[.]sql'"), ADDING][::-1], WEB, "/v1/a.SQL", "/v1/a"),
    (
        [f"{{name: admin, match: {{path: /a, values: {{'{{tls.verify}}': NONE}}}}, {REFUSAL}}}", V1, SITE],
        "web: {bind: 443, tls: {certificates: [{cert: a, key: b}], client_ca: ca, client_auth: optional}}",
        "/v1/a",
        "/v1/b",
    ),
    ([guard("path_regex: '^/admin/a$|^/b$'"), ADDING, SITE], WEB, "/v1/a", "/c"),
    ([guard("path_regex: '^/ad[a-z]+/a$'"), ADDING, SITE], WEB, "/v1/a", "/c"),
    ([guard("path_prefix: /admin, not: {path_regex: '^/[a-z]+/ping$'}"), ADDING, SITE], WEB, "/v1/a", "/c"),
    ([guard("path: [/admin/a, /b]"), ADDING], WEB, "/v1/a", "/v1/b"),
    ([ADMIN, rewriting("path_prefix: /v1", "regex: '/v1/go', to: /admin")], WEB, "/v1/go", "/v1/a"),
    ([SHOP_ADMIN, rewriting("", "regex: '/(a|b)/(.+)', to: '/{2}/{1}'")], WEB, "/admin", "/a/admin"),
    ([ADMIN, ADDING, SITE], WEB, "/v1/a", "/a"),
    ([ADMIN, rewriting("path_regex: '/v1/(.*)'", "to: '/{1}'")], WEB, "/v1/admin", "/v1/a"),
    ([ADMIN, rewriting("", "regex: '^/v1(/|$)(.*)', to: '/{2}'")], WEB, "/v1/admin", "/v1/a"),
    ([ADMIN, rewriting("path: /go", "to: /admin/a"), SITE], WEB, "/go", "/a"),
    ([guard("path: /a", f"{PASSWORD}, rewrite: {{to: /inner}}"), SITE], WEB, "/inner", "/b"),
    (
        [guard("path_prefix: /a", f"{PASSWORD}, rewrite: {{strip_prefix: /a, replace_prefix: /b}}"), SITE],
        WEB,
        "/b/c",
        "/c",
    ),
    ([SHOP_ADMIN, "{name: site, pool: other, fallback: app}"], WEB, "/admin", "/a"),
    ([SHOP_ADMIN, "{name: site, pool: other, mirror: app}"], WEB, "/admin", "/a"),
    ([SHOP_ADMIN, "{name: site, split: {weights: {app: 1, other: 9}}}"], WEB, "/admin", "/a"),
    (
        [SHOP_ADMIN, "{match: {hosts: a.test}, pool: app, headers: {request: {set: {Host: shop.test}}}}"],
        WEB,
        "/admin",
        "/a",
    ),
    ([each.replace("pool: app", WORDPRESS) for each in (SHOP_ADMIN, SITE)], WEB, "/admin/a.php", "/a.php"),
    ([guard("path_prefix: /admin", ""), SITE], f"web: {{bind: 80, routes: [site]}}, {INNER}", "/admin", "/a"),
    (
        [guard("path: /a", ""), "{name: b, match: {path_prefix: /a/}, pool: app}"],
        f"web: {{bind: 80, routes: [b]}}, {INNER}",
        "/a/",
        "/a/b",
    ),
    (
        [ADMIN, SITE],
        "web: {bind: '127.0.0.1:80', routes: [site]}, public: {bind: 81, routes: [admin, site]}",
        "/admin",
        "/a",
    ),
    ([ADMIN], "web: {bind: 80, routes: [], pool: app}, public: {bind: 81}", "/admin", "/a"),
    ([SHOP_ADMIN.replace("app", "quick"), "{name: site, pool: slow}"], WEB, "/admin", "/a"),
    ([ADMIN.replace("app", "other, fallback: app"), V1], WEB, "/v1/admin", "/v1/a"),
    ([SHOP_ADMIN, "{name: site, pool: app, allow: [0.0.0.0/0, '::/0']}"], WEB, "/admin", "/a"),
    ([ADMIN, rewriting("path_regex: '/v[0-9]+/(.*)'", "to: '/{1}'")], WEB, "/v27/admin/a", "/v27/admins"),
    (
        [ADMIN, "{match: {path_prefix: /v1}, pool: other}", rewriting("path_regex: '/v[0-9]/(.*)'", "to: '/{1}'")],
        WEB,
        "/v3/admin",
        "/v3/a",
    ),
    ([guard("path: /a"), rewriting("path_regex: '^/(en|de)(/.*)$'", "to: '{2}?l={1}'")], WEB, "/de/a/", "/de/a/b"),
    (
        [guard("path_regex: '^/a[0-9]$'"), rewriting("", "regex: '/t/(?P<t>[^/]+)/(?P<r>.*)', to: '/{r}'")],
        WEB,
        "/t/acme/a1",
        "/t/acme/ab",
    ),
    (
        [ADMIN, rewriting("path_prefix: /v1", "strip_prefix: /v1, regex: '/old/(.*)', to: '/new/{1}'")],
        WEB,
        "/v1/admin",
        "/v1/a",
    ),
    (
        [guard("hosts: a.test, path: /healthz"), "{match: {path: [/healthz, /a]}, pool: app}"],
        WEB,
        "b.test/healthz",
        "/a",
    ),
    ([rewriting("path_prefix: /health", "strip_prefix: /health"), guard("")], WEB, "/health/a", "/a"),
]


@pytest.mark.parametrize(("routes", "listeners", "closed", "served"), LEAKS)
def test_each_line_of_the_message_makes_the_file_good(
    routes: list[str], listeners: str, closed: str, served: str
) -> None:
    [error] = errors(routes, listeners)
    assert "write guarded_paths: refuse in " in error
    assert error.endswith("if this is meant, write bypasses: [admin]")
    config = loaded(routes, listeners.replace("web: {", "web: {guarded_paths: refuse, ")).config
    assert (is_refused(config, closed), is_refused(config, served)) == (True, False)
    assert not is_refused(loaded(routes, listeners.replace("web: {", "web: {bypasses: admin, ")).config, closed)


HEALTH = "{match: {path: /healthz}, pool: app}"
OFFICE = "allow: 10.0.0.0/8"
HONEST = {
    "the usual guard": ([ADMIN, SITE], WEB),
    "http and https": ([ADMIN, SITE], f"{WEB}, second: {{bind: 8443}}"),
    "virtual hosts on one pool": ([guard("hosts: a.test"), "{match: {hosts: [b.test, '*.a.test']}, pool: app}"], WEB),
    "an open host before a wildcard": (["{match: {hosts: www.a.test}, pool: app}", guard("hosts: '*.a.test'")], WEB),
    "another site with a prefix": ([SHOP_ADMIN, V1.replace("path_prefix", "hosts: b.test, path_prefix")], WEB),
    "healthz before a guard": ([HEALTH, guard("")], WEB),
    "healthz of all hosts before the guard of one": ([HEALTH, guard("hosts: a.test")], WEB),
    "healthz as an exception": ([guard("hosts: a.test, not: {path: /healthz}"), HEALTH], WEB),
    "healthz that lifts the listener's": (
        [HEALTH.replace("app", "app, basic_auth: off"), SITE],
        f"web: {{bind: 80, {PASSWORD}}}",
    ),
    "reads are open": (["{match: {methods: GET}, pool: app}", guard("hosts: a.test")], WEB),
    "a key in a header": (["{match: {headers: {X-Key: a}}, pool: app}", guard("hosts: a.test")], WEB),
    "the office needs no password": ([guard("path_prefix: /admin, not: {client: 10.0.0.0/8}"), SITE], WEB),
    "the office comes first": (["{match: {client: 10.0.0.0/8}, pool: app}", guard("")], WEB),
    "a refusal of strangers": ([f"{{match: {{path: /a, not: {{client: 10.0.0.0/8}}}}, {REFUSAL}}}", SITE], WEB),
    "wordpress": (
        [
            f"{{match: {{hosts: a.test, path: /wp-admin/admin-ajax.php}}, {WORDPRESS}}}",
            f"{{match: {{hosts: a.test, path_prefix: [/wp-admin/, /wp-login.php]}}, {WORDPRESS}, {PASSWORD}}}",
            f"{{match: {{hosts: a.test}}, {WORDPRESS}}}",
            f"{{{WORDPRESS.replace('/srv/wp', '/srv/blog')}}}",
        ],
        WEB,
    ),
    "a guard for both paths": (
        [guard("path_prefix: [/admin, /v1/admin]"), V1.replace("/v1}, pool", "/v1}, allow: 10.0.0.0/8, pool")],
        WEB,
    ),
    "a refusal by hand": ([ADMIN, f"{{match: {{path_prefix: /v1/admin}}, {REFUSAL}}}", V1, SITE], WEB),
    "the same guard by hand": (
        [
            ADMIN,
            V1.replace("v1, match: {path_prefix: /v1", f"both, {PASSWORD}, match: {{path_prefix: /v1/admin"),
            V1,
            SITE,
        ],
        WEB,
    ),
    "a prefix beside the guard": ([ADMIN, ADDING.replace("/admin", "/api"), SITE], WEB),
    "another pool": ([SHOP_ADMIN, "{pool: other}"], WEB),
    "one pool for errors": ([SHOP_ADMIN.replace("app", "app, fallback: other"), "{pool: slow, fallback: other}"], WEB),
    "another site of the same server": ([SHOP_ADMIN, "{pool: bucket}"], WEB),
    "the same server as a backup": ([SHOP_ADMIN, "{pool: spared}"], WEB),
    "routes that ask one pool for different hosts": (
        [
            each.replace("app", f"app, headers: {{request: {{set: {{Host: {host}}}}}}}")
            for each, host in ((ADMIN, "a"), (V1, "b"))
        ],
        WEB,
    ),
    "an allowlist of everybody": ([guard("hosts: a.test", "allow: 0.0.0.0/0"), SITE], WEB),
    "healthz after the guard of a host": ([guard("hosts: a.test"), HEALTH], WEB),
    "healthz with another path at the backend": ([rewriting("path: /healthz", "to: /status"), guard("")], WEB),
    "healthz at a listener of its own": (
        ["{name: health, match: {path_prefix: /actuator/health}, pool: app}", SITE],
        f"web: {{bind: 80, routes: [site], {PASSWORD}}}, probes: {{bind: 81, routes: [health]}}",
    ),
    "a pattern that keeps only its first segment": ([ADMIN, rewriting("path_regex: '/(a|b)/(.*)'", "to: '/{1}'")], WEB),
    "a denylist": ([SHOP_ADMIN.replace(PASSWORD, "deny: 192.0.2.1"), SITE], WEB),
    "a listener with its own rule": (
        [ADMIN, SITE],
        f"web: {{bind: 80, routes: [admin, site]}}, inner: {{bind: 81, routes: [site], {OFFICE}}}",
    ),
    "a listener with a part of the guard": (
        [guard("path: /a", f"{PASSWORD}, {OFFICE}")],
        f"{WEB}, inner: {{bind: 81, routes: [], pool: app, {OFFICE}}}",
    ),
    "one of two ways": (
        [SITE],
        f"web: {{bind: 80, {OFFICE}, {PASSWORD}, satisfy: any}}, inner: {{bind: 81, {OFFICE}}}",
    ),
    "a route that the open listener names": (
        [SITE],
        f"web: {{bind: 80, routes: [site]}}, inner: {{bind: 81, {OFFICE}}}",
    ),
    "a rewrite that cannot be followed": ([ADMIN, rewriting("path_regex: '/u/(.+)/(.+)'", "to: '/{2}/{1}'")], WEB),
}


@pytest.mark.parametrize("name", HONEST)
def test_a_file_that_only_looks_like_a_leak_loads(name: str) -> None:
    routes, listeners = HONEST[name]
    assert not errors(routes, listeners)


def test_a_loopback_address_exempts_no_listener() -> None:
    [error] = errors([SITE], f"local: {{bind: '127.0.0.1:81'}}, web: {{bind: 80, {PASSWORD}}}")
    assert "write guarded_paths: refuse in listener `local`" in error


def test_the_guard_of_a_whole_host_closes_other_hosts_only_on_request() -> None:
    routes = [guard("hosts: staging.test"), SITE]
    [error] = errors(routes)
    assert "which closes all paths; to serve other sites, name them in match.hosts" in error
    assert is_refused(loaded(routes, "web: {bind: 80, guarded_paths: refuse}").config, "/a")


def test_a_bypass_opens_only_the_guard_that_it_names() -> None:
    keys = ADMIN.replace("admin", "keys")
    [error] = errors([ADMIN, keys, V1.replace("pool", "bypasses: admin, pool")])
    assert ("`/v1/keys`" in error, error.endswith("bypasses: [admin, keys]")) == (True, True)
    config = loaded([ADMIN, keys, V1.replace("pool", "bypasses: admin, guarded_paths: refuse, pool")]).config
    assert (is_refused(config, "/v1/admin"), is_refused(config, "/v1/keys")) == (False, True)
    warnings = loaded([ADMIN, SITE.replace("pool", "bypasses: admni, pool")]).warnings
    assert any("did you mean admin" in each.message for each in warnings)


def test_a_search_that_reaches_its_limit_refuses_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leaks, "PROBES_MAX", 1)
    [error] = errors(*HONEST["a refusal by hand"])
    assert "too many pairs" in error


def test_labels_refuse_no_file_but_lose_the_guarded_path() -> None:
    router = "traefik.http.routers"
    labels = [
        f"{router}.admin.rule=Host(`shop.test`) && PathPrefix(`/admin`)",
        f"{router}.admin.middlewares=office",
        "traefik.http.middlewares.office.ipallowlist.sourcerange=10.0.0.0/8",
        f"{router}.site.rule=PathPrefix(`/`)",
    ]
    made = Made(container("web", *labels))
    assert (is_refused(made.config, "/admin"), is_refused(made.config, "/a")) == (True, False)
    [problem] = made.leaks
    assert (problem.container, "write bypasses: [admin" in problem.text) == ("web", True)


@pytest.mark.parametrize(
    "pattern",
    [r"^/a(/.*)?$", r"(?i)/(?P<a>b|c){2,3}/\d+", r".*\.(sql|log)", r"/[^/x]+/\Qa.b\E", r"/(?:a|(b|c)+?)\w*[[:upper:]]"],
)
def test_the_examples_of_a_pattern_match_it(pattern: str) -> None:
    assert {matcher_of(pattern).matches(each.encode()) for each in examples_of(pattern)} == {True}


def test_the_labels_for_a_whole_host_end_no_other_site() -> None:
    router = "traefik.http.routers"
    labels = [
        f"{router}.staging.rule=Host(`staging.test`)",
        f"{router}.staging.middlewares=office",
        "traefik.http.middlewares.office.ipallowlist.sourcerange=10.0.0.0/8",
        f"{router}.site.rule=PathPrefix(`/`)",
    ]
    made = Made(container("web", *labels))
    [problem] = made.leaks
    assert (is_refused(made.config, "www.test/a"), "other hosts stay open" in problem.text) == (False, True)
