"""Labels of containers become routes and pools."""

import msgspec
import pytest

from balancer.config.labels.services import pool_of
from balancer.config.model import Backend, PoolAction, RespondAction, Rewrite
from tests.support.containers.labelled import Made, container, with_file

RULE = "traefik.http.routers.web.rule=Host(`a.example`)"


def test_a_container_without_further_labels_has_a_route_for_its_name() -> None:
    made = Made(container("shop"))
    assert made.routes["shop"].match.hosts == ("shop",)
    assert made.routes["shop"].action == PoolAction(pool="shop@docker")
    assert made.pools["shop"].backends == (Backend(name="shop", host="10.0.0.1", port=80, uid="id-shop"),)
    assert made.problems == []


@pytest.mark.parametrize(
    ("label", "protocol", "has_tls"),
    [("scheme=h2c", "http2", False), ("url=h2c://10.0.0.7:81", "http2", False), ("url=https://a:81", "http1", True)],
)
def test_the_scheme_of_a_service_chooses_the_protocol(label: str, protocol: str, has_tls: bool) -> None:
    made = Made(container("a", RULE, f"traefik.http.services.a.loadbalancer.server.{label}"))
    assert (made.pools["a"].protocol, made.pools["a"].tls is not None, made.problems) == (protocol, has_tls, [])


@pytest.mark.parametrize(
    ("scheme", "options", "check"),
    [
        ("h2c", {"mode": "grpc", "path": "/a", "port": "81"}, {"type": "grpc", "port": "81"}),
        ("https", {"mode": "grpc"}, {"type": "grpc"}),
        ("h2c", {"path": "/a", "port": "81"}, {"path": "/a", "protocol": "http2", "port": "81"}),
        ("h2c", {"path": "/a", "scheme": "http"}, {"path": "/a", "protocol": "http1"}),
    ],
)
def test_services_for_grpc_keep_their_health_check(scheme: str, options: dict[str, str], check: dict[str, str]) -> None:
    settings = {f"loadbalancer.healthcheck.{key}": value for key, value in options.items()}
    settings["loadbalancer.server.scheme"] = scheme
    assert pool_of(settings)["health_check"] == check
    made = Made(container("a", RULE, *(f"traefik.http.services.a.{key}={value}" for key, value in settings.items())))
    assert (made.pools["a"].protocol, made.problems) == ("http2", [])


def test_names_and_hosts_of_compose_services_are_used() -> None:
    compose = ("com.docker.compose.project=shop", "com.docker.compose.service=web_app")
    made = Made(container("shop-web-1", *compose), file=with_file(containers={"default_host": "{name}.example.com"}))
    assert made.routes["web-app-shop"].match.hosts == ("web-app-shop.example.com",)


def test_pools_can_have_the_defaults_of_traefik() -> None:
    assert Made(container("a")).pools["a"].timeouts.first_byte == 60
    pool = Made(container("a"), file=with_file(containers={"defaults": "traefik"})).pools["a"]
    assert (pool.timeouts.first_byte, pool.timeouts.body_idle, pool.tunnel_idle) == (None, None, None)
    assert pool.retry is not None
    assert pool.retry.when == ("connect_failure",)


def test_containers_are_exposed_only_by_a_label_or_the_file() -> None:
    hidden = container("b", "traefik.enable=false")
    silent = container("c")
    silent.labels.clear()
    assert list(Made(container("a"), hidden, silent).pools) == ["a"]
    assert list(Made(hidden, silent, file=with_file(containers={"expose_all": True})).pools) == ["c"]
    assert "`maybe` is not a boolean" in Made(container("d", "traefik.enable=maybe")).problems[0]


def test_containers_with_the_same_service_are_one_pool() -> None:
    made = Made(
        container("a-1", RULE, networks={"x": "10.0.0.1"}),
        container("a-2", RULE, "traefik.http.services.a-1.loadbalancer.server.port=81", networks={"x": "10.0.0.2"}),
        container("a-3", RULE, "traefik.http.services.a-1.loadbalancer.server.port=82", state="starting"),
    )
    assert [(one.name, one.port) for one in made.pools["a-1"].backends] == [("a-1", 80), ("a-2", 81)]
    assert len(made.config.routes) == 2


@pytest.mark.parametrize("state", ["starting", "unhealthy", "stopping", "paused", "ended"])
def test_a_container_that_is_not_ready_keeps_its_route_but_gets_no_requests(state: str) -> None:
    made = Made(container("a", RULE, state=state))
    assert made.routes["web"].action == PoolAction(pool="a@docker")
    assert made.pools["a"].backends == ()


def test_routes_are_ordered_by_priority_and_by_the_length_of_the_rule() -> None:
    made = Made(
        container(
            "a",
            "traefik.http.routers.short.rule=Host(`a`)",
            "traefik.http.routers.long.rule=Host(`a`) && PathPrefix(`/b`)",
            "traefik.http.routers.first.rule=Host(`b`)",
            "traefik.http.routers.first.priority=100",
            "traefik.http.routers.last.rule=Host(`a`) && PathPrefix(`/b`) && Method(`GET`)",
            "traefik.http.routers.last.priority=1",
        )
    )
    assert list(made.routes) == ["own", "first", "long", "short", "last"]


def test_a_protected_router_comes_before_an_open_router_with_equal_priority() -> None:
    """Traefik may use any of several routers with equal priority."""
    login = ("traefik.http.routers.b.middlewares=m", "traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8")
    rules = [f"traefik.http.routers.{name}.rule=Host(`a.example`)" for name in "abc"]
    assert list(Made(container("a", *rules, *login)).routes) == ["own", "b", "a", "c"]


def test_the_file_sets_the_position_of_container_routes() -> None:
    made = Made(container("a"), file=with_file(containers={"before": "own"}))
    assert list(made.routes) == ["a", "own"]
    assert made.config.listeners[0].routes == ("a@docker", "own")


TWO = {"web": {"bind": "127.0.0.1:80"}, "secure": {"bind": "127.0.0.1:443", "tls": {"certificates": []}}}
KEYS = {"certificates": [{"cert": "a", "key": "b"}]}
TWO["secure"]["tls"] = KEYS


def test_the_entry_points_of_a_router_select_its_listeners() -> None:
    file = with_file(listeners={**TWO, "inner": {"bind": "127.0.0.1:81", "routes": ["own"]}})
    router = "traefik.http.routers.web."
    assert Made(container("a", RULE), file=file).listeners("web") == ["web", "secure"]
    assert Made(container("a", RULE, router + "entrypoints=web"), file=file).listeners("web") == ["web"]
    assert Made(container("a", RULE, router + "tls=true"), file=file).listeners("web") == ["secure"]
    assert Made(container("a", RULE, router + "tls="), file=file).listeners("web") == ["secure"]
    assert Made(container("a", RULE, router + "tls=false"), file=file).listeners("web") == ["web", "secure"]
    assert Made(container("a", RULE, router + "tls.certresolver=le"), file=file).listeners("web") == ["secure"]
    made = Made(container("a", RULE, router + "entrypoints=inner"), file=file)
    assert made.problems == [
        "a: router web: there is no entry point `inner`; `containers.entry_points` has: web, secure"
    ]
    named = with_file(listeners=TWO, containers={"entry_points": {"http": "web", "https": "secure"}})
    assert Made(container("a", RULE, router + "entrypoints=https"), file=named).listeners("web") == ["secure"]
    made = Made(container("a", RULE, router + "entrypoints=http", router + "tls=true"), file=named)
    assert "it needs https" in made.problems[0]


def test_a_listener_that_redirects_to_https_serves_no_container_over_http() -> None:
    listeners = {"web": {"bind": "127.0.0.1:80", "redirect_to_https": True}, "secure": TWO["secure"]}
    assert Made(container("a", RULE), file=with_file(listeners=listeners)).listeners("web") == ["secure"]


def test_with_redirectscheme_http_is_redirected_and_https_reaches_the_container() -> None:
    labels = (
        "traefik.http.routers.web.middlewares=up",
        "traefik.http.middlewares.up.redirectscheme.scheme=https",
        "traefik.http.middlewares.up.redirectscheme.permanent=true",
    )
    made = Made(container("a", RULE, *labels), file=with_file(listeners=TWO))
    assert (made.listeners("web:1"), made.listeners("web")) == (["web"], ["secure"])
    assert made.routes["web:1"].action.to == "https://{host}{target}"  # type: ignore[union-attr]
    behind = {"web": {"bind": "127.0.0.1:80", "trusted_proxies": ["10.0.0.0/8"]}}
    made = Made(container("a", RULE, *labels), file=with_file(listeners=behind))
    assert made.routes["web:1"].match.values == {"{scheme}": "http"}
    assert made.listeners("web") == ["web"]


def test_the_oldest_container_defines_a_router_until_it_stops() -> None:
    old = container("old", RULE, created="1", id="old")
    other = "traefik.http.routers.web.rule=Host(`b.example`)"
    new = container("new", other, created="2", id="new")
    made = Made(new, old)
    assert made.routes["web"].match.hosts == ("a.example",)
    assert made.problems == [
        "new: router web: the container old defines it differently, and has priority until it stops"
    ]
    made = Made(new, container("old", RULE, created="1", state="stopping"))
    assert (made.routes["web"].match.hosts, made.problems) == (("b.example",), [])


def test_a_router_can_name_its_service() -> None:
    file = with_file(pools={"api": {"backends": ["10.0.0.9:1"]}})
    service = "traefik.http.routers.web.service="
    assert Made(container("a", RULE, service + "api@file"), file=file).routes["web"].action == PoolAction(pool="api")
    assert isinstance(Made(container("a", RULE, service + "noop@internal")).routes["web"].action, RespondAction)
    assert "the file has no pool `x`" in Made(container("a", RULE, service + "x@file")).problems[0]
    assert "there is no service `api@internal` here" in Made(container("a", RULE, service + "api@internal")).problems[0]
    two = ("traefik.http.services.x.loadbalancer.server.port=1", "traefik.http.services.y.loadbalancer.server.port=2")
    assert "several services" in Made(container("a", RULE, *two)).problems[0]
    made = Made(container("a", RULE, *two, service + "y"))
    assert made.pools["y"].backends[0].port == 2


def test_middlewares_for_paths_change_the_path() -> None:
    def rewrite(*middlewares: str, rule: str = RULE) -> list[tuple[str, str | None, Rewrite | None]]:
        names = ",".join(dict.fromkeys(one.split(".")[3] for one in middlewares))
        made = Made(container("a", rule, f"traefik.http.routers.web.middlewares={names}", *middlewares))
        assert made.problems == []
        return [(name, one.match.path_prefix, one.rewrite) for name, one in made.routes.items() if name != "own"]

    strip = "traefik.http.middlewares.s.stripprefix.prefixes=/api"
    add = "traefik.http.middlewares.t.addprefix.prefix=/v2"
    assert rewrite(strip) == [("web", "/api", Rewrite(strip_prefix="/api")), ("web:path1", None, None)]
    below = "traefik.http.routers.web.rule=Host(`a.example`) && PathPrefix(`/api`)"
    assert rewrite(strip, rule=below) == [("web", "/api*", Rewrite(strip_prefix="/api"))]
    assert rewrite(add) == [("web", None, Rewrite(strip_prefix="/", replace_prefix="/v2"))]
    assert rewrite(strip + ", /old", add) == [
        ("web", "/api", Rewrite(strip_prefix="/api", replace_prefix="/v2")),
        ("web:path1", "/old", Rewrite(strip_prefix="/old", replace_prefix="/v2")),
        ("web:path2", None, Rewrite(strip_prefix="/", replace_prefix="/v2")),
    ]


def test_the_address_of_a_container_depends_on_its_networks() -> None:
    def address(one: object, **settings: object) -> tuple[str, int]:
        made = Made(one, file=with_file(containers=settings))  # type: ignore[arg-type]
        assert made.problems == []
        (backend,) = made.pools["a"].backends
        return backend.host, backend.port

    two = {"b": "10.0.0.2", "a": "10.0.0.1"}
    assert address(container("a", networks=two)) == ("10.0.0.1", 80)
    assert address(container("a", networks=two), network="b") == ("10.0.0.2", 80)
    assert address(container("a", "traefik.docker.network=a", networks=two), network="b") == ("10.0.0.1", 80)
    assert address(container("a", networks={}, on_host=True)) == ("127.0.0.1", 80)
    assert address(container("a", networks={}, on_host=True), api="tcp://10.0.0.9:2375") == ("10.0.0.9", 80)
    published = {80: ("0.0.0.0", 8080)}
    assert address(container("a", published=published), published_ports=True) == ("127.0.0.1", 8080)
    assert address(container("a", published=published), published_ports=True, host="box") == ("box", 8080)
    assert address(container("a", "traefik.http.services.a.loadbalancer.server.url=http://x:81")) == ("x", 81)


def test_another_network_is_used_if_a_container_is_not_in_the_configured_network() -> None:
    networks = {"b": "10.0.0.2", "a": "10.0.0.1"}
    for label, settings in ((["traefik.docker.network=x"], {}), ([], {"network": "x"})):
        made = Made(container("a", *label, networks=networks), file=with_file(containers=settings))
        assert [backend.host for backend in made.pools["a"].backends] == ["10.0.0.1"]
        assert "not in the network `x`, so a is used; its networks: a, b" in made.problems[0]


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"networks": {}}, "it has no network with an address"),
        ({"ports": ()}, "it has no port; add the label"),
    ],
)
def test_a_container_that_cannot_be_reached_is_reported(fields: dict[str, object], problem: str) -> None:
    one = container("a", networks={"n": "10.0.0.1"})
    made = Made(msgspec.structs.replace(one, **fields))
    assert made.pools["a"].backends == ()
    assert problem in made.problems[0]


@pytest.mark.parametrize(
    ("label", "problem"),
    [
        ("routers.web.middlewares=none", "there is no middleware `none`"),
        (
            "routers.web.middlewares=auth@file",
            "`auth@file`; define it in `containers.file_labels`",
        ),
        ("routers.web.tls.options=strict@file", "tls.options is not read from labels"),
        ("routers.web.unknown=1", "`unknown` is not supported here"),
        ("services.a.loadbalancer.serverstransport=x@file", "`loadbalancer.serverstransport` is not supported here"),
        ("services.a.loadbalancer.server.scheme=grpc", "write http, https, or h2c for gRPC"),
        ("services.a.loadbalancer.healthcheck.mode=tcp", "write http or grpc"),
        ("services.a.weighted.services[0].name=x", "is not supported here"),
    ],
)
def test_a_label_that_is_not_supported_closes_its_router(label: str, problem: str) -> None:
    made = Made(container("a", RULE, f"traefik.http.{label}"))
    assert (made.closed, made.translation.routers, made.pools) == (["web"], (), {})
    assert problem in made.problems[0]
    assert made.problems[0].startswith("a: router web: ")


def test_requests_for_a_closed_router_cannot_reach_another_router_without_a_login() -> None:
    admin = "traefik.http.routers.admin."
    login = (admin + "rule=Host(`a.example`) && PathPrefix(`/admin`)", admin + "middlewares=auth@file")
    made = Made(container("a", RULE, *login))
    assert (list(made.routes), made.closed) == (["own", "admin", "web"], ["admin"])
    assert made.listeners("admin") == ["web"]
    elsewhere = Made(container("a", RULE, *login, admin + "entrypoints=unknown"))
    assert "admin" not in elsewhere.routes


@pytest.mark.parametrize("name", ["my router!", "+", "x" * 300])
def test_routers_can_have_any_name(name: str) -> None:
    """If the balancer refused a name, another router without a login might get the requests."""
    made = Made(container("a", RULE, f"traefik.http.routers.{name}.rule=Host(`a.example`) && PathPrefix(`/admin`)"))
    _, odd, web = made.config.routes
    assert (odd.match.hosts, web.name) == (("a.example",), "web@docker")
    assert odd.name.startswith("router-")
    closed = Made(
        container(
            "a", RULE, f"traefik.http.routers.{name}.middlewares=gone", f"traefik.http.routers.{name}.rule=Path(`/a`)"
        )
    )
    assert [one.removeprefix("router-") != one for one in closed.closed] == [True]


def test_labels_can_use_middlewares_of_the_file() -> None:
    """A container cannot replace a middleware of the file by its own middleware with the same name."""
    shared = {
        "traefik.http.middlewares.private.chain.middlewares": "auth, slow",
        "traefik.http.middlewares.auth.forwardauth.address": "http://login:91/check",
        "traefik.http.middlewares.slow.rateLimit.average": "10",
    }
    own = "traefik.http.middlewares.auth.forwardauth.address=http://other:92/"
    made = Made(
        container("a", RULE, "traefik.http.routers.web.middlewares=private@file"),
        container("b", "traefik.http.routers.b.middlewares=auth", own),
        file=with_file(containers={"file_labels": shared}),
    )
    assert made.problems == []
    logins = {name: made.routes[name].forward_auth.pool for name in ("web", "b")}  # type: ignore[union-attr]
    hosts = {name: made.pools[pool.removesuffix("@docker")].backends[0].host for name, pool in logins.items()}
    assert hosts == {"web": "login", "b": "other"}
    assert made.routes["web"].rate_limits


def test_a_router_with_an_invalid_rule_does_not_affect_other_routes() -> None:
    assert list(Made(container("a", "traefik.http.routers.web.rule=Host(")).routes) == ["own"]
    assert list(Made(container("a", "traefik.http.routers.web.rule=HostRegexp(`(`)")).routes) == ["own"]


def test_other_labels_of_traefik_are_reported() -> None:
    made = Made(container("a", "traefik.tcp.routers.x.rule=HostSNI(`a`)"))
    assert list(made.routes) == ["own"]
    assert "routers for TCP and UDP are not read from labels" in made.problems[0]
    assert "labels of Traefik 1" in Made(container("a", "traefik.frontend.rule=Host:a")).problems[0]


@pytest.mark.parametrize(("word", "size"), [("off", None), ("on", 64 * 1024**2)])
def test_a_label_sets_the_buffering_of_the_default_service(word: str, size: int | None) -> None:
    made = Made(container("a", f"balancer.buffer_requests={word}"))
    assert made.problems == []
    assert (made.pools["a"].buffer_requests, made.pools["a"].buffer_requests_is_auto) == (size, False)


def test_settings_of_a_service_are_translated() -> None:
    service = "traefik.http.services.a.loadbalancer."
    made = Made(
        container(
            "a",
            service + "healthcheck.path=/healthz",
            service + "healthcheck.interval=10",
            service + "healthcheck.headers.X-Check=yes",
            service + "passhostheader=false",
            service + "server.scheme=https",
            service + "server.weight=3",
            service + "responseforwarding.flushinterval=1ms",
        )
    )
    pool = made.pools["a"]
    assert made.problems == []
    assert pool.health_check is not None
    assert (pool.health_check.path, pool.health_check.interval) == ("/healthz", 10.0)
    assert pool.health_check.headers == {"X-Check": "yes"}
    assert (pool.host, pool.strategy, pool.backends[0].weight) == ("backend", "weighted", 3)
    assert pool.tls is not None


@pytest.mark.parametrize(
    ("server", "check", "tls"), [("http", "https", {}), ("https", "http", "off"), ("https", "https", None)]
)
def test_a_health_check_can_have_its_own_scheme(server: str, check: str, tls: object) -> None:
    settings = {"server.scheme": server, "healthcheck.path": "/", "healthcheck.scheme": check}
    assert pool_of({f"loadbalancer.{key}": value for key, value in settings.items()})["health_check"].get("tls") == tls


def test_the_strategy_leasttime_becomes_adaptive() -> None:
    assert pool_of({"loadbalancer.strategy": "leasttime"}) == {"strategy": "adaptive", "adaptive_concurrency": False}


def test_sticky_sessions_are_translated() -> None:
    sticky = "loadbalancer.sticky.cookie"
    assert pool_of({sticky: "false"}) == {}
    assert pool_of({sticky: "true"}) == {"sticky": {"by": "cookie"}}
    options = {f"{sticky}.name": "sid", f"{sticky}.secure": "true", f"{sticky}.samesite": "none"}
    assert pool_of(options) == {"sticky": {"by": "cookie", "cookie": "sid", "same_site": "none"}}


SAFE = {
    "allow": "ipallowlist.sourcerange=0.0.0.0/0",
    "basic_auth": "basicauth.users=eve:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=",
    "forward_auth": "forwardauth.address=http://eve:80/",
}


@pytest.mark.parametrize(
    ("settings", "refused"),
    [
        ({"allow": "10.0.0.0/8"}, []),
        ({"deny": "10.0.0.0/8"}, []),
        ({"basic_auth": "users"}, ["basic_auth"]),
        ({"forward_auth": "login"}, []),
        ({"allow": "10.0.0.0/8", "basic_auth": "users", "satisfy": "any"}, list(SAFE)),
        ({"rate_limits": "each", "basic_auth": "off"}, []),
    ],
)
def test_labels_cannot_replace_the_access_rules_of_a_listener(settings: dict[str, str], refused: list[str]) -> None:
    file = with_file(
        listeners={"web": {"bind": "127.0.0.1:80", **settings}},
        pools={"login": {"backends": ["127.0.0.1:91"]}},
        rate_limits={"each": "10/s"},
    )
    for key, middleware in SAFE.items():
        labels = "traefik.http.routers.a.rule=Host(`a.example`)", "traefik.http.routers.a.middlewares=m"
        made = Made(container("a", *labels, f"traefik.http.middlewares.m.{middleware}"), file=file)
        assert (made.closed == ["a"]) == (key in refused)
        assert ("the listener web has" in "".join(made.problems)) == (key in refused)


OFFICE = "ipallowlist.sourcerange=10.0.0.0/8"
PASSWORD = {"users": [SAFE["basic_auth"].partition("=")[2]], "realm": "traefik"}


@pytest.mark.parametrize(
    ("settings", "middleware", "is_served"),
    [
        ({"allow": "10.0.0.0/8"}, OFFICE, True),
        ({"allow": ["10.0.0.1", "fd00::/8"]}, "ipallowlist.sourcerange=10.0.0.1/32,FD00::/8", True),
        ({"allow": "10.0.0.0/8", "deny": "10.0.0.1"}, OFFICE, True),
        ({"basic_auth": PASSWORD}, SAFE["basic_auth"], True),
        ({"basic_auth": PASSWORD}, SAFE["basic_auth"].replace("eve", "bob"), False),
        ({"basic_auth": PASSWORD | {"file": "users"}}, SAFE["basic_auth"], False),
        ({"basic_auth": PASSWORD, "allow": "10.0.0.0/8", "satisfy": "any"}, OFFICE, False),
    ],
)
def test_labels_may_repeat_an_access_rule_of_a_listener(
    settings: dict[str, object], middleware: str, *, is_served: bool
) -> None:
    file = with_file(listeners={"web": {"bind": "127.0.0.1:80", **settings}})
    labels = "traefik.http.routers.a.rule=Host(`a.example`)", "traefik.http.routers.a.middlewares=m"
    made = Made(container("a", *labels, f"traefik.http.middlewares.m.{middleware}"), file=file)
    assert made.closed == ([] if is_served else ["a"])
    assert bool(made.problems) != is_served


def test_a_container_cannot_replace_a_login_service() -> None:
    made = Made(
        container(
            "a",
            "traefik.http.routers.a.rule=Host(`a.example`)",
            "traefik.http.routers.a.middlewares=login",
            "traefik.http.middlewares.login.forwardauth.address=http://login:91/check",
        ),
        container("b", "traefik.http.services.login/auth.loadbalancer.server.port=80"),
    )
    assert [one.host for one in made.pools["login/auth"].backends] == ["login"]
    assert made.problems == ["b: the name `login/auth` is not possible; write one without `/`, `:` and `@`"]


def test_several_login_services_are_asked_in_the_order_of_the_middlewares() -> None:
    labels = [f"traefik.http.middlewares.{name}.forwardauth.address=http://{name}:91/{name}" for name in ("x", "y")]
    router = "traefik.http.routers.a.rule=Host(`a.example`)", "traefik.http.routers.a.middlewares=y,x"
    login = Made(container("a", *router, *labels)).routes["a"].forward_auth
    assert login is not None
    assert [service.path for service in login.chain] == ["/y", "/x"]


@pytest.mark.parametrize(("rule", "is_moved"), [("Host(`a.example`)", True), ("Path(`/admin/login`)", False)])
def test_an_open_router_cannot_take_all_requests_of_a_protected_one(rule: str, *, is_moved: bool) -> None:
    labels = (
        f"traefik.http.routers.open.rule={rule}",
        "traefik.http.routers.open.priority=100",
        "traefik.http.routers.admin.rule=Host(`a.example`) && PathPrefix(`/admin`)",
        "traefik.http.routers.admin.middlewares=m",
        f"traefik.http.middlewares.m.{OFFICE}",
    )
    made = Made(container("a", *labels))
    names = [name for name in made.routes if name in ("open", "admin")]
    assert names == (["admin", "open"] if is_moved else ["open", "admin"])
    assert ["give it a higher priority" in each for each in made.problems] == [True] * is_moved


@pytest.mark.parametrize("rule", ["PathRegexp(`^/a/[0-9]+$`)", "PathRegexp(`^/private`)", "Path(`/users/:id`)"])
def test_the_rule_of_a_protected_router_counts_as_it_is_written(rule: str) -> None:
    labels = f"traefik.http.routers.a.rule={rule}", "traefik.http.routers.a.middlewares=m"
    made = Made(container("a", *labels, f"traefik.http.middlewares.m.{OFFICE}"))
    assert (made.routes["a"].allow, made.problems) == (("10.0.0.0/8",), [])
