"""Files of Traefik: its own settings, and files with routers, services and middlewares."""

from pathlib import Path

import pytest

from balancer.config.labels.checked import Checker
from balancer.config.labels.container import Container
from balancer.config.labels.translation import Surroundings, translate
from balancer.config.load import load
from balancer.migration.importing import import_file
from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

OWN = """
entryPoints:
  web:
    address: ":80"
    http: {redirections: {entryPoint: {to: websecure, scheme: https}}}
  websecure:
    address: ":443"
    http:
      tls: {certResolver: le}
      middlewares: [slow@file]
  inner: {address: "127.0.0.1:8080"}
certificatesResolvers: {le: {acme: {email: me@shop.example}}}
providers:
  docker: {exposedByDefault: false, network: proxy}
  file: {directory: /etc/traefik/dynamic}
"""
SITES = """
http:
  routers:
    shop: {rule: "Host(`shop.example`)", entryPoints: [websecure], service: shop}
    admin:
      rule: Host(`shop.example`) && PathPrefix(`/admin/`)
      entryPoints: [websecure]
      middlewares: [staff, short@file]
      service: shop@file
  services:
    shop:
      loadBalancer:
        sticky: {cookie: {name: sid}}
        servers:
          - url: http://shop-1
          - {url: "http://shop-2:8080/", weight: 3}
  middlewares:
    slow: {rateLimit: {average: 100, burst: 50}}
    staff: {basicAuth: {usersFile: /etc/users}}
    short: {stripPrefix: {prefixes: [/admin]}}
"""


@pytest.fixture
def site(tmp_path: Path):  # type: ignore[no-untyped-def]
    """Import a single file with routers."""
    return lambda text, **environ: imported(text, tmp_path, "dynamic.yml", **environ)


def test_the_settings_of_traefik_are_imported_with_their_folder(tmp_path: Path) -> None:
    folder = tmp_path / "dynamic"
    folder.mkdir()
    (folder / "sites.yml").write_text(SITES)
    made = imported(OWN, tmp_path, "traefik.yml")
    assert made.omissions.count("\n") == 0
    assert "sites.yml:19 staff: the import finds no users in its usersfile /etc/users" in made.omissions
    assert made.listeners["web"] == {"bind": "0.0.0.0:80", "redirect_to_https": "true"}
    assert made.listeners["websecure"]["tls"] == {"acme": {"agree_to_terms": "true", "email": "me@shop.example"}}
    assert made.listeners["websecure"]["rate_limits"] == ["slow"]
    assert made.route("admin") == {
        "name": "admin",
        "match": {"hosts": ["shop.example"], "path_prefix": "/admin/"},
        "pool": "shop",
        "rewrite": {"strip_prefix": "/admin"},
        "headers": {"request": {"set": {"X-Forwarded-Prefix": "/admin"}}},
        "basic_auth": {"file": "/etc/users", "realm": "traefik"},
    }
    assert made.order == ["admin", "shop", "no-router"]
    backends = ["shop-1:80", {"address": "shop-2:8080", "weight": "3"}]
    assert made.pools["shop"] == {
        "backends": backends,
        "sticky": {"by": "cookie", "cookie": "sid"},
        "strategy": "weighted",
    }
    assert made.tree["rate_limits"] == {"slow": {"requests": "100/1s", "burst": "50", "by": "{client}"}}


def test_containers_keep_the_middlewares_of_files(tmp_path: Path) -> None:
    """A listener without routes in the file does not get the routes of other listeners."""
    (tmp_path / "dynamic").mkdir()
    (tmp_path / "dynamic" / "sites.yml").write_text(SITES)
    made = imported(OWN, tmp_path, "traefik.yml")
    containers = made.tree["containers"]
    assert containers["network"] == "proxy"
    assert containers["entry_points"] == {"web": "web", "websecure": "websecure", "inner": "inner"}
    assert containers["file_labels"]["traefik.http.middlewares.short.stripprefix.prefixes"] == "/admin"
    assert made.listeners["inner"]["bind"] == "127.0.0.1:8080"
    assert made.listeners["inner"]["routes"] == ["no-router"]
    assert (containers["before"], made.route("no-router")["respond"]) == ("no-router", {"status": "404"})


def test_containers_are_served_at_the_default_entry_points(tmp_path: Path) -> None:
    """Labels need not name an entry point, and entry points that are not defaults may lack a login."""
    own = """
entryPoints: {web: {address: ":80", asDefault: true}, lan: {address: ":81"}, traefik: {address: ":8080"}}
providers: {docker: {}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.tree["containers"]["entry_points"] == {"web": "web"}
    assert made.omissions.startswith("traefik.yml:2 lan: add it to `containers.entry_points`")
    assert "\n" not in made.omissions


def test_a_users_file_is_inlined_into_the_imported_labels(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text(SITES)
    (tmp_path / "users").write_text("# staff\nann:$2y$05$x\nbob:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=\n")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {docker: {}, file: {filename: sites.yml}}\n"
    labels = imported(own, tmp_path, "traefik.yml").tree["containers"]["file_labels"]
    users = "ann:$2y$05$x,bob:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo="
    assert labels["traefik.http.middlewares.staff.basicauth.users"] == users
    assert "traefik.http.middlewares.staff.basicauth.usersfile" not in labels


def test_middlewares_of_an_entry_point_apply_to_containers(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text(
        SITES + "    www: {redirectRegex: {regex: ^https://www\\.(.+), replacement: 'https://${1}'}}"
    )
    own = """
entryPoints: {websecure: {address: ":443", http: {tls: {}, middlewares: [www@file, staff@file]}}}
providers: {docker: {}, file: {filename: sites.yml}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.listeners["websecure"]["basic_auth"] == {"file": "/etc/users", "realm": "traefik"}
    assert made.order[0].startswith("websecure")
    assert "redirect" in made.routes[0]
    assert made.tree["containers"]["entry_points"] == {"websecure": "websecure"}


@pytest.mark.parametrize(
    ("key", "middleware", "other"),
    [
        ("basic_auth", "basicAuth: {usersFile: /etc/users}", "basicAuth: {usersFile: /etc/admins}"),
        ("basic_auth", "basicAuth: {users: ['a:$apr1$H6uskkkW$IgXLP6ewTrSuBkTrqE8wj/']}", "basicAuth: {usersFile: /a}"),
    ],
)
def test_a_router_may_repeat_the_middleware_of_its_entry_point(
    tmp_path: Path, key: str, middleware: str, other: str
) -> None:
    def with_router(name: str) -> Result:
        (tmp_path / "sites.yml").write_text(f"""
http:
  routers: {{shop: {{rule: "Host(`shop.example`)", service: shop, middlewares: [{name}]}}}}
  services: {{shop: {{loadBalancer: {{servers: [{{url: "http://shop"}}]}}}}}}
  middlewares: {{same: {{{middleware}}}, other: {{{other}}}}}
""")
        own = "entryPoints: {web: {address: ':80', http: {middlewares: [same@file]}}}\n"
        return imported(own + "providers: {file: {filename: sites.yml}}\n", tmp_path, "traefik.yml")

    made = with_router("same")
    assert (made.order, made.omissions) == (["shop"], "")
    assert made.route("shop").get(key, made.listeners["web"][key]) == made.listeners["web"][key]
    made = with_router("other")
    assert made.route("shop-closed")["respond"] == {"status": "403"}
    assert f"the listener web has `{key}`, which `{key}` of this router would change" in made.omissions


@pytest.mark.parametrize(
    ("own", "allowed"),
    [("0.0.0.0/0", ["10.0.0.0/8"]), ("10.1.0.0/16, 192.0.2.0/24", ["10.1.0.0/16"]), ("192.0.2.0/24", None)],
)
def test_a_client_must_pass_the_allowlists_of_router_and_entry_point(
    tmp_path: Path, own: str, allowed: list[str] | None
) -> None:
    (tmp_path / "sites.yml").write_text(f"""
http:
  routers: {{shop: {{rule: "Host(`shop.example`)", service: shop, middlewares: [own]}}}}
  services: {{shop: {{loadBalancer: {{servers: [{{url: "http://shop"}}]}}}}}}
  middlewares: {{lan: {{ipAllowList: {{sourceRange: [10.0.0.0/8]}}}}, own: {{ipAllowList: {{sourceRange: [{own}]}}}}}}
""")
    points = "entryPoints: {web: {address: ':80', http: {middlewares: [lan@file]}}}\n"
    made = imported(points + "providers: {file: {filename: sites.yml}}\n", tmp_path, "traefik.yml")
    assert made.route("shop").get("allow") == allowed
    assert made.order == (["shop"] if allowed else ["shop-closed", "shop"])


def test_a_login_of_an_entry_point_is_imported(tmp_path: Path) -> None:
    sites = """
http:
  routers:
    a: {{rule: Host(`a.example`), service: s}}
    b: {{rule: Host(`b.example`), service: s, middlewares: [lan]}}
  services: {{s: {{loadBalancer: {{servers: [{{url: "http://a:1"}}]}}}}}}
  middlewares: {{login: {}, lan: {{ipAllowList: {{sourceRange: 10.0.0.0/8}}}}}}
"""
    own = """
entryPoints: {web: {address: ":80", http: {middlewares: [login@file]}}}
providers: {file: {filename: sites.yml}}
"""
    (tmp_path / "sites.yml").write_text(sites.format("{forwardAuth: {address: 'http://login:91/'}}"))
    made = imported(own, tmp_path, "traefik.yml")
    assert made.listeners["web"]["forward_auth"] == {"pool": "login-login", "path": "/"}
    assert made.pools["login-login"]["backends"] == ["login:91"]
    (tmp_path / "sites.yml").write_text(sites.format("{basicAuth: {users: [nobody]}}"))
    made = imported(own, tmp_path, "traefik.yml")
    assert [route for route in made.routes if "enabled" not in route] == [
        {"name": "web-closed", "respond": {"status": "403"}}
    ]


def test_settings_of_all_routers_are_added_to_those_of_their_entry_point(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text("""
http:
  routers:
    a: {rule: Host(`a.example`), service: s, middlewares: [often, own]}
    b: {rule: Host(`b.example`), service: s, middlewares: [often, own]}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares:
    often: {rateLimit: {average: 9}}
    seldom: {rateLimit: {average: 1}}
    own: {headers: {customRequestHeaders: {X-Own: "1"}}}
    shared: {headers: {customRequestHeaders: {X-All: "1"}}}
    small: {buffering: {maxRequestBodyBytes: 2000}}
""")
    own = """
entryPoints: {web: {address: ":80", http: {middlewares: [seldom@file, shared@file, small@file]}}}
providers: {file: {filename: sites.yml}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    web = made.listeners["web"]
    assert (web["rate_limits"], made.route("a")["rate_limits"]) == (["seldom"], ["often"])
    assert web["limits"] == {"max_body": "2000B"}
    assert web["headers"] == {"request": {"set": {"X-All": "1", "X-Own": "1", "X-Real-Ip": "{client}"}}}


@pytest.mark.parametrize("middleware", ["{stripPrefix: {prefixes: [/a]}}", "{plugin: {bouncer: {level: 1}}}"])
def test_an_entry_point_with_an_unsupported_middleware_answers_403(tmp_path: Path, middleware: str) -> None:
    (tmp_path / "sites.yml").write_text(SITES + f"    all: {middleware}\n")
    own = """
entryPoints: {websecure: {address: ":443", http: {tls: {}, middlewares: [all@file]}}}
providers: {docker: {}, file: {filename: sites.yml}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.routes[0]["respond"] == {"status": "403"}
    assert "match" not in made.routes[0]
    assert "websecure: " in made.omissions


def test_middlewares_of_a_folder_without_routers_are_imported_for_labels(tmp_path: Path) -> None:
    (tmp_path.parent / "other").mkdir(exist_ok=True)
    (tmp_path.parent / "other" / "sites.yml").write_text(SITES)  # not in the imported folder
    (tmp_path / "auth.yml").write_text("http: {middlewares: {auth: {forwardAuth: {address: 'http://login:91/'}}}}")
    made = Result(import_file(str(tmp_path), "", {}))
    labels = {"traefik.http.middlewares.auth.forwardauth.address": "http://login:91/"}
    assert made.tree["containers"]["file_labels"] == labels


def test_a_router_with_an_unsupported_middleware_answers_403(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers:
    shop: {rule: "Host(`shop.example`)", service: shop}
    admin: {rule: "Host(`shop.example`) && Path(`/admin`)", middlewares: [guard], service: shop}
  services: {shop: {loadBalancer: {servers: [{url: "http://shop:80"}]}}}
  middlewares: {guard: {plugin: {guard: {level: 3}}}}
"""
    )
    assert made.order == ["admin-closed", "shop"]
    assert made.route("admin-closed")["respond"] == {"status": "403"}
    assert "dynamic.yml:5 admin: plugins have no counterpart, so this part answers with 403" in made.omissions


def test_backends_with_https_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers: {box: {rule: "Host(`box.example`)", middlewares: login, service: box}}
  services:
    box: {loadBalancer: {passHostHeader: false, serversTransport: own, servers: [{url: "https://10.0.0.5"}]}}
  serversTransports: {own: {insecureSkipVerify: true, serverName: box.lan}}
  middlewares: {login: {forwardAuth: {address: "http://login:91/check"}}}
"""
    )
    tls = {"verify": "false", "server_name": "box.lan"}
    assert made.pools["box"] == {"backends": ["10.0.0.5:443"], "tls": tls, "host": "backend"}
    assert made.route("box")["forward_auth"] == {"pool": "login-login", "path": "/check"}
    assert made.pools["login-login"]["backends"] == ["login:91"]


def test_an_https_check_of_plain_backends_uses_their_transport(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers: {box: {rule: "Host(`box.example`)", service: box}}
  services:
    box:
      loadBalancer: {serversTransport: own, servers: [{url: "http://box"}], healthCheck: {path: /up, scheme: https}}
  serversTransports: {own: {serverName: box.lan}}
"""
    )
    assert made.pools["box"] == {
        "backends": ["box:80"],
        "health_check": {
            "path": "/up",
            "tls": {"server_name": "box.lan"},
            "interval": "30s",
            "timeout": "5s",
            "healthy_after": "1",
            "unhealthy_after": "1",
        },
        "panic_threshold": "off",
    }


def test_redirects_and_certificates_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers:
    plain: {rule: "HostRegexp(`.+`)", entryPoints: [web], middlewares: [up], service: noop@internal}
    shop: {rule: "Host(`shop.example`)", entryPoints: [websecure], tls: {}, service: shop}
  services: {shop: {loadBalancer: {servers: [{url: "http://shop:80"}]}}}
  middlewares: {up: {redirectScheme: {scheme: https, permanent: true}}}
tls: {certificates: [{certFile: /certs/a.pem, keyFile: /certs/a.key}]}
"""
    )
    assert made.listeners["web"]["redirect_to_https"] == "true"
    assert made.listeners["websecure"]["tls"] == {"certificates": [{"cert": "/certs/a.pem", "key": "/certs/a.key"}]}


def test_only_public_names_get_automatic_certificates_beside_certificate_files(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers:
    a: {rule: Host(`a.example.com`) || Host(`*.example.com`) || Host(`nas.local`), service: s, tls: {certResolver: le}}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
tls: {certificates: [{certFile: /certs/a.pem, keyFile: /certs/a.key}]}
"""
    )
    (listener,) = [each for each in made.listeners.values() if "tls" in each]
    assert listener["tls"]["acme"]["hosts"] == ["a.example.com"]


def test_a_middleware_whose_options_are_all_omitted_refuses_no_requests(tmp_path: Path) -> None:
    """The routers with this middleware stay open, including the routers of containers."""
    (tmp_path / "sites.yml").write_text("""
http:
  routers: {a: {rule: Host(`a.example`), service: s, middlewares: [pages, few]}}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares:
    pages: {errors: {status: "500-599", service: s, query: "/{status}.html"}}
    few: {circuitBreaker: {expression: NetworkErrorRatio() > 0.5}}
""")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {docker: {}, file: {filename: sites.yml}}\n"
    made = imported(own, tmp_path, "traefik.yml")
    assert made.route("a")["pool"] == "s"
    assert made.omissions.splitlines() == [
        "sites.yml:6 pages.errors: write the pages as `error_pages` of the route",
        "sites.yml:7 few.circuitbreaker: `outlier_detection` of the pool takes failing backends out of use",
    ]
    labels = dict.fromkeys((f"traefik.http.middlewares.{name}.chain.middlewares" for name in ("pages", "few")), "")
    assert made.tree["containers"]["file_labels"] == labels
    rule = {"traefik.enable": "true", "traefik.http.routers.b.middlewares": "pages@file"}
    container = Container(id="1", name="b", labels=rule, ports=(80,), networks={"n": "10.0.0.1"})
    config = load(made.text.encode(), "balancer.yaml", {}).config
    assert translate([container], Surroundings.of(config), Checker()).problems == ()


def test_a_mirroring_service_becomes_a_route_with_mirrors(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers: {a: {rule: Host(`a.example`), service: both}}
  services:
    s: {loadBalancer: {servers: [{url: "http://a:1"}]}}
    t: {loadBalancer: {servers: [{url: "http://b:1"}]}}
    both: {mirroring: {service: s, mirrorBody: false, mirrors: [{name: t, percent: 10}, {name: s}]}}
"""
    )
    assert {name: pool["backends"] for name, pool in made.pools.items()} == {"both": ["a:1"], "t": ["b:1"]}
    assert made.route("a")["mirror"] == [{"pool": "t", "share": "10%", "unsafe_methods": "true", "body": "false"}]
    assert "also gets POST" in made.text
    assert not made.omissions


def test_a_size_limit_for_bodies_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(
        """
http:
  routers:
    a: {rule: Host(`a.example`), service: s, middlewares: [small]}
    b: {rule: Host(`b.example`), service: s}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares: {small: {buffering: {maxRequestBodyBytes: 2048, memRequestBodyBytes: 1024}}}
"""
    )
    assert [made.route(name).get("max_body") for name in "ab"] == ["2KiB", None]
    assert "limits" not in made.listeners["web"]


def test_files_with_line_ends_of_windows_are_imported(site) -> None:  # type: ignore[no-untyped-def]
    text = """
http:
  routers:
    a:
      rule: Host(`a.example`)
      service: a
  services:
    a:
      loadBalancer:
        servers:
          - url: http://a:80
"""
    assert site(text.replace("\n", "\r\n")).pools["a"] == {"backends": ["a:80"]}


def test_variables_in_templates_are_replaced(site) -> None:  # type: ignore[no-untyped-def]
    text = """
http:
  routers: {a: {rule: "Host(`a.{{env "DOMAIN"}}`)", service: a}}
  services: {a: {loadBalancer: {servers: [{url: "http://a:80"}]}}}
"""
    assert site(text, DOMAIN="shop.example").route("a")["match"] == {"hosts": ["a.shop.example"]}
    assert "The variable DOMAIN is not set" in site(text).remarks


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("http:\n  routers:\n{{ range $i := .x }}\n", "is a template, which only Traefik can fill"),
        ("http:\n  routers: {a: [\n", "not valid YAML"),
        ("http:\n  routers:\n", "there is no router in it"),
        ("services:\n  a:\n    labels: [traefik.enable=true]\n", "the balancer reads the labels of containers itself"),
    ],
)
def test_an_unusable_file_is_refused_with_the_reason(site, text: str, problem: str) -> None:  # type: ignore[no-untyped-def]
    with pytest.raises(MigrationError) as caught:
        site(text)
    assert problem in str(caught.value)


SERVICES = """
http:
  routers: {{app: {{rule: "Host(`a.example`)", service: app}}}}
  services:
    app: {app}
    old: {{loadBalancer: {{servers: [{{url: "http://a"}}, {{url: "http://b"}}]}}}}
    new: {{loadBalancer: {{servers: [{{url: "http://c"}}]}}}}
    spare: {{loadBalancer: {{passHostHeader: false, servers: [{{url: "http://s"}}]}}}}
    secure: {{loadBalancer: {{servers: [{{url: "https://s"}}]}}}}
    canary: {{weighted: {{services: [{{name: old, weight: 9}}, {{name: new}}]}}}}
"""


@pytest.mark.parametrize(
    ("app", "weights"),
    [
        ("[{name: old, weight: 2}, {name: new, weight: 1}]", {"old": "66.6667%", "new": "33.3333%"}),
        ("[{name: old, weight: 9}, {name: new@file}]", {"old": "90%", "new": "10%"}),
        ("[{name: old, weight: 0}, {name: new}]", {"old": "0%", "new": "100%"}),
        ("[{name: spare}, {name: secure}]", {"spare": "50%", "secure": "50%"}),
    ],
)
def test_a_weighted_service_becomes_a_split(site, app: str, weights: dict[str, str]) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(SERVICES.format(app=f"{{weighted: {{services: {app}}}}}"))
    assert made.routes[0]["split"] == {"weights": weights}
    assert made.pools.keys() == weights.keys()
    assert [name for name, pool in made.pools.items() if pool.get("host") == "backend"] == [*{"spare"} & {*weights}]


def test_a_weighted_service_that_another_one_uses_becomes_backends_with_weights(site) -> None:  # type: ignore[no-untyped-def]
    pool = site(SERVICES.format(app="{failover: {service: new, fallback: canary}}")).pools["canary"]
    assert {backend["address"]: backend["weight"] for backend in pool["backends"]} == {
        "a:80": "9",
        "b:80": "9",
        "c:80": "2",
    }
    assert pool["strategy"] == "weighted"


def test_the_cookie_of_a_weighted_service_is_kept(site) -> None:  # type: ignore[no-untyped-def]
    app = "{weighted: {services: [{name: old}, {name: new}], sticky: {cookie: {name: sid}}}}"
    assert site(SERVICES.format(app=app)).pools["app"]["sticky"] == {"by": "cookie", "cookie": "sid"}


@pytest.mark.parametrize(
    ("services", "reason"),
    [
        ("[{name: old}, {name: spare}], sticky: {cookie: {name: s}}", "its services have different settings"),
        ("[{name: old}, {name: secure}], sticky: {cookie: {name: s}}", "its services have different settings"),
        ("[{name: old}, {name: gone}]", "the service gone in it has no servers"),
        ("[{name: old}, {name: app}]", "the service app in it has no servers"),
    ],
)
def test_services_that_cannot_become_one_pool_cause_a_note(site, services: str, reason: str) -> None:  # type: ignore[no-untyped-def]
    text = SERVICES.format(app=f"{{weighted: {{services: {services}}}}}")
    other = '    x: {loadBalancer: {servers: [{url: "http://x"}]}}\n'
    text = text.replace("  routers: {", "  routers: {x: {rule: Host(`x.example`), service: x}, ") + other
    assert reason in site(text).omissions


def test_a_service_may_combine_a_weighted_one_that_follows_it(site) -> None:  # type: ignore[no-untyped-def]
    made = site(SERVICES.format(app="{weighted: {services: [{name: old}, {name: canary}]}}"))
    assert made.routes[0]["split"]["weights"] == {"old": "50%", "canary": "50%"}
    assert not made.omissions


def test_the_fallback_of_a_failover_service_becomes_a_pool(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(SERVICES.format(app="{failover: {service: old, fallback: spare}}"))
    assert made.pools == {"app": {"backends": ["a:80", "b:80"]}, "spare": {"backends": ["s:80"], "host": "backend"}}
    assert made.routes[0]["fallback"] == "spare"
