"""Traefik's own settings from Compose files, mounted files and variables, and files in TOML."""

from pathlib import Path

import pytest

from balancer.migration.importing import import_file
from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

COMPOSE = """
services:
  proxy:
    image: traefik:v3.1
    command:
      - --providers.docker=true
      - --providers.docker.exposedbydefault=false
      - --entrypoints.web.address=:80
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --certificatesresolvers.le.acme.email=${MAIL}
      - --certificatesresolvers.le.acme.httpchallenge.entrypoint=web
    ports: ["80:80", "443:443"]
  shop:
    image: shop
    labels:
      - traefik.enable=true
      - traefik.http.routers.shop.rule=Host(`shop.example`)
"""


def checked(made: Result) -> None:
    """Check that the import has read the flags in `COMPOSE`: the listeners must fit them."""
    assert made.listeners["web"] == {"bind": "0.0.0.0:80", "redirect_to_https": "true"}
    acme = {"agree_to_terms": "true", "email": "me@shop.example"}
    assert made.listeners["websecure"] == {"bind": "0.0.0.0:443", "tls": {"acme": acme}}
    assert made.tree["containers"]["entry_points"] == {"web": "web", "websecure": "websecure"}
    assert "expose_all" not in made.tree["containers"]
    assert made.omissions == ""


def test_flags_in_a_compose_file_are_imported(tmp_path: Path) -> None:
    checked(imported(COMPOSE, tmp_path, "compose.yml", MAIL="me@shop.example"))


def test_flags_added_by_a_yaml_merge_are_imported(tmp_path: Path) -> None:
    """`<<` is no key of YAML 1.2, but Compose files contain it."""
    text = COMPOSE.replace("services:\n  proxy:\n", "x-proxy: &proxy\n").replace("  shop:", "services:\n  shop:")
    text = text.replace("    image: traefik", "  image: traefik").replace("    command:", "  command:")
    text = text.replace("    ports:", "  ports:")
    checked(imported(f"{text}  proxy:\n    <<: *proxy\n", tmp_path, "compose.yml", MAIL="me@shop.example"))


def test_flags_in_one_line_can_use_variables_of_a_file(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("# ours\nMAIL='me@shop.example'\n")
    flags = [line.strip(" -") for line in COMPOSE.splitlines() if line.startswith("      - --")]
    line = " ".join(f"--{flag}" for flag in flags).replace("--providers.docker=true", "--providers.docker")
    checked(
        imported(
            f"services:\n  proxy:\n    image: traefik\n    network_mode: host\n    command: {line}\n",
            tmp_path,
            "compose.yml",
        )
    )


@pytest.mark.parametrize("as_list", [True, False])
def test_environment_variables_in_a_compose_file_are_imported(tmp_path: Path, as_list: bool) -> None:
    pairs = {
        "TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT": "false",
        "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS": ":80",
        "TRAEFIK_ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO": "websecure",
        "TRAEFIK_ENTRYPOINTS_WEBSECURE_ADDRESS": ":443",
        "TRAEFIK_CERTIFICATESRESOLVERS_LE_ACME_EMAIL": "me@shop.example",
        "OTHER": "x",
    }
    lines = [f"      - {name}={value}" if as_list else f'      {name}: "{value}"' for name, value in pairs.items()]
    text = (
        "services:\n  proxy:\n    image: traefik\n    network_mode: host\n    environment:\n" + "\n".join(lines) + "\n"
    )
    checked(imported(text, tmp_path, "compose.yml"))


SITES = """
http:
  routers: {shop: {rule: Host(`shop.example`), service: shop}}
  services: {shop: {loadBalancer: {servers: [{url: "http://shop:80"}]}}}
"""


def test_mounted_files_of_a_compose_file_are_imported(tmp_path: Path) -> None:
    """Traefik uses its file instead of flags. The volumes show where the other files are."""
    (tmp_path / "config" / "sites").mkdir(parents=True)
    (tmp_path / "config" / "traefik.yml").write_text(
        'entryPoints: {web: {address: ":8000"}}\nproviders: {file: {directory: /sites}}\n'
    )
    (tmp_path / "config" / "sites" / "shop.yml").write_text(SITES)
    text = """
services:
  proxy:
    image: docker.io/library/traefik:latest
    command: --entrypoints.web.address=:80
    volumes:
      - ./config:/etc/traefik:ro
      - {type: bind, source: ./config/sites, target: /sites}
"""
    made = imported(text, tmp_path, "compose.yml")
    assert made.listeners["web"]["bind"] == "127.0.0.1:8000"
    assert made.pools["shop"]["backends"] == ["shop:80"]


def test_labels_of_the_traefik_service_itself_cause_a_note(tmp_path: Path) -> None:
    labels = "    labels: {traefik.http.middlewares.auth.basicauth.users: 'ann:x'}\n"
    made = imported(COMPOSE.replace("    command:\n", labels + "    command:\n"), tmp_path, "compose.yml", MAIL="a@b.c")
    assert "The service proxy has labels itself" in made.remarks


def test_a_file_that_contains_a_list_is_refused(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match="there is no router in it"):
        imported("- name: start\n  docker:\n    image: traefik\n", tmp_path, "traefik.yml")


def test_an_own_build_of_traefik_is_found_by_its_flags(tmp_path: Path) -> None:
    checked(
        imported(COMPOSE.replace("image: traefik:v3.1", "build: ."), tmp_path, "compose.yml", MAIL="me@shop.example")
    )


def test_a_compose_file_without_traefik_needs_no_import(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match="no import is needed"):
        imported("services:\n" + COMPOSE[COMPOSE.index("  shop:") :], tmp_path, "compose.yml")


@pytest.mark.parametrize(
    ("service", "reason"),
    [
        ("volumes: ['./gone/traefik.yml:/etc/traefik/traefik.yml']", "the files in ./gone/traefik.yml are not here"),
        ("command: [--providers.swarm.network=web]", "there is no router in it, and routers from swarm are not read"),
    ],
)
def test_the_refusal_of_a_file_without_routers_has_the_reason(tmp_path: Path, service: str, reason: str) -> None:
    with pytest.raises(MigrationError) as caught:
        imported(f"services:\n  proxy:\n    image: ${{IMAGE:-traefik}}:3\n    {service}\n", tmp_path, "compose.yml")
    assert str(caught.value).endswith(reason)


def test_files_in_toml_are_imported(tmp_path: Path) -> None:
    (tmp_path / "traefik.toml").write_text("""
[entryPoints.web]
  address = ":80"
[entryPoints.web.http3]
[providers.file]
  filename = "sites.toml"
""")
    (tmp_path / "sites.toml").write_text("""
[http.routers.shop]
  rule = "Host(`shop.example`)"
  service = "shop"
  middlewares = ["guard"]
[http.routers.open]
  rule = "Host(`open.example`)"
  service = "shop"
[[http.services.shop.loadBalancer.servers]]
  url = "http://shop:80"
[http.middlewares.guard.plugin.guard]
  level = 3
""")
    made = Result(import_file(str(tmp_path / "traefik.toml"), "", {}))
    assert made.route("open")["pool"] == "shop"
    assert made.route("shop-closed")["respond"] == {"status": "403"}
    assert made.omissions.startswith("sites.toml:2 shop: plugins have no counterpart")
    assert "HTTP/3 is left out: it needs a listener for HTTPS" in made.omissions


def test_certificates_by_a_dns_challenge_are_imported(tmp_path: Path) -> None:
    own = """
entryPoints:
  websecure:
    address: ":443"
    http: {tls: {certResolver: le, domains: [{main: home.example, sans: ["*.home.example"]}]}}
certificatesResolvers: {le: {acme: {email: me@home.example, dnsChallenge: {provider: cloudflare}}}}
providers: {docker: {exposedByDefault: false}}
"""
    acme = imported(own, tmp_path, "traefik.yml").listeners["websecure"]["tls"]["acme"]
    assert (acme["hosts"], acme["challenge"]) == (["home.example", "*.home.example"], "dns")
    assert acme["dns_provider"] == {"name": "cloudflare", "settings": {"auth_token": {"env": "CF_DNS_API_TOKEN"}}}


@pytest.mark.parametrize(
    ("settings", "written", "note"),
    [
        ('caServer: "https://ca.lan/dir", caCertificates: [/ca.pem]', {"authority": "https://ca.lan/dir"}, ""),
        ("keyType: RSA4096", {"key_type": "rsa"}, ""),
        ('caServer: "https://acme.zerossl.com/v2/DV90"', {}, "with `external_account`"),
        ('caServer: "http://ca.lan/dir"', {}, "with https"),
    ],
)
def test_other_certificate_authorities_are_imported(
    tmp_path: Path, settings: str, written: dict[str, str], note: str
) -> None:
    own = f"""
entryPoints: {{websecure: {{address: ":443", http: {{tls: {{certResolver: le}}}}}}}}
certificatesResolvers: {{le: {{acme: {{{settings}}}}}}}
providers: {{docker: {{}}}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    acme = made.listeners["websecure"]["tls"]["acme"]
    assert {key: value for key, value in acme.items() if key in ("authority", "key_type")} == written
    assert note in made.omissions


def test_wildcards_need_a_dns_challenge(tmp_path: Path) -> None:
    own = """
entryPoints: {s: {address: ":443", http: {tls: {certResolver: le, domains: [{main: "*.a.example.com"}]}}}}
certificatesResolvers: {le: {acme: {tlsChallenge: {}}}}
providers: {docker: {}}
"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.listeners["s"]["tls"]["acme"] == {"agree_to_terms": "true", "challenge": "tls"}
    assert "need a DNS challenge" in made.omissions


@pytest.mark.parametrize(
    ("more", "names"), [("", ["web"]), (", traefik.tcp.routers.db.tls.passthrough=true", ["web", "db"])]
)
def test_routers_for_tcp_in_labels_are_imported(tmp_path: Path, more: str, names: list[str]) -> None:
    """If a TCP router gets all connections of an entry point, this entry point does not speak HTTP."""
    text = f"""
services:
  proxy:
    image: traefik
    command: [--providers.docker, "--entrypoints.web.address=:80", "--entrypoints.db.address=:3306"]
  db:
    image: mysql
    labels: [traefik.tcp.routers.db.rule=HostSNI(`*`), traefik.tcp.routers.db.entrypoints=db{more}]
"""
    made = imported(text, tmp_path, "compose.yml")
    assert list(made.listeners) == names
    assert "compose.yml:8 db: write a listener with `tcp` for it" in made.omissions


def test_constraints_for_containers_cause_a_note(tmp_path: Path) -> None:
    """The import continues, and the user decides about the containers."""
    text = """
services:
  proxy:
    image: traefik
    command:
      - --providers.docker.constraints=Label(`stack`,`map`)
      - --entrypoints.web.address=:80
"""
    made = imported(text, tmp_path, "compose.yml")
    assert "containers" not in made.tree
    assert "# containers: {expose_all: true, entry_points: {web: web}, before: no-router}" in made.text
    assert made.routes == [{"name": "no-router", "respond": {"status": "404"}}]


def test_the_default_entry_point_is_port_80(tmp_path: Path) -> None:
    made = imported(
        "services:\n  proxy:\n    image: traefik\n    command: --providers.docker\n", tmp_path, "compose.yml"
    )
    assert made.listeners == {"http": {"bind": "127.0.0.1:80"}}


def test_a_file_with_additional_indentation_is_imported(tmp_path: Path) -> None:
    routers = " http:\n   routers: {a: {rule: Host(`a.example`), service: s}}\n"
    (tmp_path / "dynamic.yml").write_text(
        f"{routers}   services: {{s: {{loadBalancer: {{servers: [{{url: 'http://a:1'}}]}}}}}}\n"
    )
    own = "entryPoints: {web: {address: ':80'}}\nproviders: {file: {filename: dynamic.yml}}\n"
    assert imported(own, tmp_path, "traefik.yml").order == ["a"]


@pytest.mark.parametrize("service", ["api@internal", "noop@internal"])
def test_a_redirect_needs_no_service(tmp_path: Path, service: str) -> None:
    (tmp_path / "dynamic.yml").write_text(f"""
http:
  routers: {{all: {{rule: "HostRegexp(`{{host:.+}}`)", entryPoints: [web], middlewares: [secure], service: {service}}}}}
  middlewares: {{secure: {{redirectScheme: {{scheme: https, permanent: true}}}}}}
""")
    own = """
entryPoints: {web: {address: ":80"}, websecure: {address: ":443", http: {tls: {}}}}
providers: {file: {filename: dynamic.yml}, docker: {}}
tls: {certificates: [{certFile: a.pem, keyFile: a.key}]}
"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.listeners["web"]["redirect_to_https"] == "true"
    assert made.omissions == ""


def test_labels_without_a_counterpart_are_reported(tmp_path: Path) -> None:
    """The routers with these labels will answer with 403, so the import must warn the user."""
    labels = """    labels:
      - traefik.enable=true
      - traefik.http.routers.shop.rule=Host(`shop.${DOMAIN}`)
      - traefik.http.routers.shop.middlewares=login,digest
      - traefik.http.middlewares.login.basicauth.users=${USERS}
      - traefik.http.middlewares.digest.digestauth.users=a:b:c
"""
    made = imported(COMPOSE[: COMPOSE.index("    labels:")] + labels, tmp_path, "compose.yml")
    reason = (
        "middleware `digest`: digestauth has no counterpart here; remove it if it is not needed, so it answers with 403"
    )
    assert made.omissions == f"compose.yml:17 shop: router shop: {reason}"
