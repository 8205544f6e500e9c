"""If Traefik refuses clients, the result does the same. The expected results were compared with Traefik 3.7."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported

OWN = """
entryPoints:
  web: {address: ":80"}
  secure: {address: ":443", %s}
providers: {file: {filename: sites.yml}}
"""
SERVICE = 'services: {s: {loadBalancer: {servers: [{url: "http://a:80"}]}}}'
LOGIN = "middlewares: {login: {basicAuth: {users: ['ann:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=']}}}"
CLIENTS = "{clientAuth: {caFiles: [/ca.pem], clientAuthType: RequireAndVerifyClientCert}}"
KEYS = "certificates: [{certFile: /a.pem, keyFile: /a.key}]"


def made_from(folder: Path, routers: str, options: str = "{}", point: str = "") -> Result:
    """Import Traefik's own settings together with one file of routers."""
    text = f"http:\n  {SERVICE}\n  {LOGIN}\n  routers:{routers}\ntls: {{{KEYS}, options: {options}}}\n"
    (folder / "sites.yml").write_text(text)
    return imported(OWN % point, folder, "traefik.yml")


def served(made: Result, listener: str) -> list[str]:
    """Return the names of the routes at a listener, in their order."""
    return made.listeners[listener].get("routes", made.order)


def test_a_router_without_tls_answers_only_http(tmp_path: Path) -> None:
    made = made_from(
        tmp_path,
        """
    open: {rule: "Host(`a.example`) && PathPrefix(`/`)", service: s}
    closed: {rule: Host(`a.example`), service: s, tls: {}, middlewares: [login]}
""",
    )
    assert (served(made, "web"), served(made, "secure")) == (["open"], ["closed"])
    assert made.omissions == ""


@pytest.mark.parametrize(
    ("name", "port", "is_secure"),
    [("other", 8443, True), ("websecure", 9000, True), ("insecure", 9000, False), ("other", 9000, False)],
)
def test_entry_points_with_tls_routers_become_https_listeners(
    tmp_path: Path, name: str, port: int, is_secure: bool
) -> None:
    """Traefik speaks http and https at each entry point, but a listener speaks only one of them."""
    (tmp_path / "sites.yml").write_text(f"""
http:
  {SERVICE}
  routers: {{a: {{rule: Host(`a.example`), service: s, tls: {{}}}}, b: {{rule: Host(`b.example`), service: s}}}}
tls: {{{KEYS}}}
""")
    own = f"entryPoints: {{{name}: {{address: ':{port}'}}}}\nproviders: {{file: {{filename: sites.yml}}}}\n"
    made = imported(own, tmp_path, "traefik.yml")
    assert ("tls" in made.listeners[name], made.order) == (is_secure, ["a"] if is_secure else ["b"])


def test_an_entry_point_gives_tls_to_its_routers(tmp_path: Path) -> None:
    router = "\n    a: {rule: Host(`a.example`), service: s}\n"
    made = made_from(tmp_path, router, point="http: {tls: {}}")
    assert (served(made, "web"), served(made, "secure")) == (["a"], ["a"])


def test_without_static_settings_a_tls_router_gets_all_https_requests_of_its_host(tmp_path: Path) -> None:
    """These settings can give `tls` to all routers of an entry point."""
    made = imported(
        f"""
http:
  {SERVICE}
  {LOGIN}
  routers:
    a: {{rule: Host(`a.example`) && PathPrefix(`/`), entryPoints: [web, websecure], service: s}}
    a-secure: {{rule: Host(`a.example`), entryPoints: [websecure], service: s, tls: {{}}, middlewares: [login]}}
    b: {{rule: Host(`b.example`), entryPoints: [web, websecure], service: s}}
tls: {{{KEYS}}}
""",
        tmp_path,
        "dynamic.yml",
    )
    assert (served(made, "web"), served(made, "websecure")) == (["a", "b"], ["a-secure", "b"])
    assert "a: it answers only http, because another router for its host has `tls`" in made.omissions


def test_middlewares_of_an_entry_point_apply_only_at_this_entry_point(tmp_path: Path) -> None:
    router = "\n    a: {rule: Host(`a.example`), service: s}\n"
    made = made_from(tmp_path, router, point="http: {tls: {}, middlewares: [login@file]}")
    assert (served(made, "web"), served(made, "secure")) == (["a"], ["a"])
    assert ["basic_auth" in made.listeners[name] for name in ("web", "secure")] == [False, True]


HOST = {"hosts": ["a.example"]}


@pytest.mark.parametrize(
    ("options", "point", "tls", "closed"),
    [
        (f"{{own: {CLIENTS}}}", "", "{options: own}", HOST),
        (f"{{own: {CLIENTS}}}", "", "{options: own@file}", HOST),
        (f"{{own: {CLIENTS}}}", "http: {tls: {options: own@file}}", "", None),
        ("{default: {clientAuth: {caFiles: [/ca.pem, /b.pem]}}}", "", "{}", None),
        (f"{{default: {CLIENTS}, other: {{}}}}", "", "{}", None),
    ],
)
def test_a_site_that_demands_client_certificates_answers_403(
    tmp_path: Path, options: str, point: str, tls: str, closed: dict[str, object] | None
) -> None:
    router = f"\n    a: {{rule: Host(`a.example`), service: s{', tls: ' * bool(tls)}{tls}}}\n"
    made = made_from(tmp_path, router, options, point)
    first = made.route(served(made, "secure")[0])
    assert (first.get("match"), first["respond"]) == (closed, {"status": "403"})
    assert "write `client_ca` in `tls` of the listener" in made.omissions


def test_client_certificates_for_all_sites_are_imported(tmp_path: Path) -> None:
    router = "\n    a: {rule: Host(`a.example`), service: s, tls: {}}\n"
    made = made_from(tmp_path, router, f"{{default: {CLIENTS}}}")
    assert made.listeners["secure"]["tls"]["client_ca"] == "/ca.pem"
    assert made.route("a")["pool"] == "s"


def test_a_site_with_optional_client_certificates_stays_open(tmp_path: Path) -> None:
    router = "\n    a: {rule: Host(`a.example`), service: s, tls: {}}\n"
    made = made_from(tmp_path, router, "{default: {clientAuth: {clientAuthType: RequestClientCert}}}")
    assert made.route("a")["pool"] == "s"


@pytest.mark.parametrize(
    ("options", "name", "reason"),
    [
        ("{own: {clientAuth: {clientAuthType: RequireAnyClientCert}}}", "own", "client certificates are not converted"),
        ("{}", "gone", "there are no TLS options gone"),
        ("{own: {newOption: strict}}", "own", "`newoption` is unknown, and may keep clients out"),
    ],
)
def test_a_router_with_unsupported_or_unknown_tls_options_answers_403(
    tmp_path: Path, options: str, name: str, reason: str
) -> None:
    routers = f"""
    a: {{rule: Host(`a.example`), service: s, tls: {{options: {name}}}}}
    b: {{rule: Host(`b.example`), service: s, tls: {{}}}}
"""
    made = made_from(tmp_path, routers, options)
    first = made.routes[0]
    assert (first["match"], first["respond"]) == (HOST, {"status": "403"})
    assert made.route("b")["pool"] == "s"
    assert reason in made.omissions


def test_default_tls_options_that_demand_certificates_make_all_hosts_answer_403(tmp_path: Path) -> None:
    """Clients send their certificate before the path. So if the routers of a host have different options, the host gets
    the default options.
    """
    routers = """
    a: {rule: Host(`a.example`), service: s, tls: {options: own}}
    a-admin: {rule: Host(`a.example`) && Path(`/admin`), service: s, tls: {options: other}}
"""
    made = made_from(tmp_path, routers, f"{{default: {CLIENTS}, own: {{}}, other: {{}}}}")
    assert (made.routes[0].get("match"), made.routes[0]["respond"]) == (None, {"status": "403"})


@pytest.mark.parametrize("option", ["tls: {newOption: 1}", "newOption: 1", "service: new"])
def test_a_router_with_an_unknown_option_answers_403(tmp_path: Path, option: str) -> None:
    text = f"http:\n  services: {{new: {{weighted: {{newOption: 1, services: [{{name: s}}]}}}}, {SERVICE[11:]}\n"
    text += f"  routers: {{a: {{rule: Host(`a.example`), {'' if 'service' in option else 'service: s, '}{option}}}}}\n"
    made = imported(text + f"tls: {{{KEYS}}}\n", tmp_path, "dynamic.yml")
    assert [route["respond"] for route in made.routes if "enabled" not in route] == [{"status": "403"}]
    assert "is unknown, and may keep clients out" in made.omissions


@pytest.mark.parametrize(
    ("middleware", "is_closed"),
    [
        ("encodedCharacters: {allowEncodedSlash: false}", True),
        ("encodedCharacters: {}", True),
        ("digestAuth: {}", True),
        ("forwardAuth: {address: 'http://a/', maxBodySize: -1, forwardBody: false}", False),
        ("forwardAuth: {address: 'http://a/', forwardBody: true}", True),
    ],
)
def test_options_that_are_switched_off_refuse_no_requests(tmp_path: Path, middleware: str, is_closed: bool) -> None:
    text = f"http:\n  {SERVICE}\n  middlewares: {{m: {{{middleware}}}}}\n"
    text += "  routers: {a: {rule: Host(`a.example`), service: s, middlewares: [m]}}\n"
    made = imported(text, tmp_path, "dynamic.yml")
    assert (made.routes[0].get("respond") == {"status": "403"}) is is_closed


def test_a_redirect_behind_a_proxy_applies_only_to_requests_by_http(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text(f"""
http:
  {SERVICE}
  routers: {{a: {{rule: Host(`a.example`), service: s}}}}
tls: {{{KEYS}}}
""")
    own = """
entryPoints:
  web:
    address: ":80"
    forwardedHeaders: {trustedIPs: [10.0.0.0/8]}
    http: {redirections: {entryPoint: {to: secure}}}
  secure: {address: ":443", http: {tls: {}}}
providers: {file: {filename: sites.yml}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    first, second = served(made, "web")
    assert (made.route(first)["match"], second) == ({"values": {"{scheme}": "http"}}, "a")
    assert made.listeners["web"]["trusted_proxies"] == ["10.0.0.0/8"]
    assert made.listeners["web"]["trusted_for"] == ["address", "scheme", "host"]


def test_a_router_for_all_hosts_with_unknown_tls_options_answers_403(tmp_path: Path) -> None:
    routers = """
    a: {rule: Host(`a.example`) && Path(`/a`), service: s, tls: {}}
    all: {rule: PathPrefix(`/`), service: s, tls: {options: gone}}
"""
    made = made_from(tmp_path, routers)
    assert made.route("all-closed")["respond"] == {"status": "403"}
    assert made.route("a")["pool"] == "s"


def test_a_router_with_its_own_login_answers_403_only_at_entry_points_with_a_login(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text(
        f"http:\n  {SERVICE}\n  {LOGIN}\n"
        """
  routers:
    a: {rule: Host(`a.example`), service: s, middlewares: [login]}
    b: {rule: Host(`b.example`), service: s}
"""
    )
    (tmp_path / "staff.yml").write_text("http: {middlewares: {staff: {basicAuth: {usersFile: /etc/staff}}}}")
    own = """
entryPoints: {inner: {address: ":81", http: {middlewares: [staff@file]}}, web: {address: ":80"}}
providers: {file: {directory: .}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    routes = {name: [made.route(each) for each in served(made, name)] for name in ("inner", "web")}
    assert routes["inner"].pop(1)["enabled"] == "false"
    assert [("respond" in route, "basic_auth" in route) for route in routes["inner"]] == [(True, False), (False, False)]
    assert [("respond" in route, "basic_auth" in route) for route in routes["web"]] == [(False, True), (False, False)]


def test_header_fields_of_an_entry_point_and_its_routers_are_combined(tmp_path: Path) -> None:
    """Requests pass the entry point first, and responses pass it last."""
    (tmp_path / "sites.yml").write_text(f"""
http:
  {SERVICE}
  middlewares:
    all: {{headers: {{customResponseHeaders: {{X: all}}, customRequestHeaders: {{Y: all, X-Real-Ip: ''}}}}}}
    own: {{headers: {{customResponseHeaders: {{X: own, Z: own}}, customRequestHeaders: {{Y: own}}}}}}
  routers: {{a: {{rule: Host(`a.example`), service: s, middlewares: [own]}}}}
""")
    own = """
entryPoints: {web: {address: ":80", http: {middlewares: [all@file]}}}
providers: {file: {filename: sites.yml}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    request = {"set": {"Y": "all"}, "remove": ["X-Real-Ip"]}
    assert made.listeners["web"]["headers"] == {"request": request, "response": {"set": {"X": "all"}}}
    assert made.route("a")["headers"] == {"request": {"set": {"Y": "own"}}, "response": {"set": {"Z": "own"}}}


@pytest.mark.parametrize("prefixes", ["/app", "/app, /other"])
def test_differences_that_affect_only_some_requests_cause_a_note(tmp_path: Path, prefixes: str) -> None:
    (tmp_path / "sites.yml").write_text(f"""
http:
  {SERVICE}
  middlewares:
    login: {{basicAuth: {{users: ['ann:{{SHA}}glK/iZL/VmIVieo6PDJlgXKxZRo=']}}}}
    strip: {{stripPrefix: {{prefixes: [{prefixes}]}}}}
    often: {{rateLimit: {{average: 9}}}}
  routers:
    a: {{rule: "Host(`a.example`) && PathPrefix(`/app`)", service: s, middlewares: [strip, login, often]}}
""")
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {file: {filename: sites.yml}}\n"
    made = imported(own, tmp_path, "traefik.yml")
    assert "its rate limit also counts requests that the login refuses" in made.omissions
    assert "The prefix /app stays in longer names such as /appx" in made.remarks


def test_a_router_asks_the_login_service_of_its_entry_point_first(tmp_path: Path) -> None:
    (tmp_path / "sites.yml").write_text("""
http:
  routers: {a: {rule: Host(`a.example`), service: s, middlewares: [login]}}
  services: {s: {loadBalancer: {servers: [{url: "http://a:1"}]}}}
  middlewares:
    bouncer: {forwardAuth: {address: "http://bouncer:1/first"}}
    login: {forwardAuth: {address: "http://login:1/second"}}
""")
    points = 'entryPoints: {web: {address: ":80", http: {middlewares: [bouncer@file]}}}'
    made = imported(f"{points}\nproviders: {{file: {{filename: sites.yml}}}}\n", tmp_path, "traefik.yml")
    assert [part["forward_auth"]["path"] for part in (made.listeners["web"], made.route("a"))] == ["/first", "/second"]
