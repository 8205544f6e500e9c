"""Files of Traefik: each option reaches the result or a note, and nothing for https is served in plain text."""

from pathlib import Path
from typing import Any

import pytest

from balancer.migration import detect
from balancer.migration.plan import MigrationError
from tests.support.samples.imported import Result, imported

_SERVICE = "services: {app: {loadBalancer: {servers: [{url: 'http://a:1'}]}}}"
_ROUTERS = f"http:\n  routers:\n    app: {{rule: PathPrefix(`/`), service: app}}\n  {_SERVICE}\n"
_COMPOSE = """services:
  edge:
    image: traefik:v3
    command: [--entrypoints.web.address=:80, --providers.file.filename=/routes.yml]
    {mounts}
"""


def both(folder: Path, own: str, dynamic: str = _ROUTERS) -> Result:
    (folder / "routes.yml").write_text(dynamic)
    return imported(f"{own}\nproviders:\n  file: {{filename: routes.yml}}\n", folder, "traefik.yml")


def with_middleware(folder: Path, middleware: str) -> Result:
    routers = _ROUTERS.replace("service: app", "service: app, middlewares: [m]")
    return imported(f"{routers}  middlewares:\n    m: {middleware}\n", folder, "routes.yml")


def test_a_router_with_the_built_in_certificate_is_not_served_in_plain_text(tmp_path: Path) -> None:
    staff = "  routers:\n    staff: {rule: PathPrefix(`/staff`), entryPoints: [safe], service: app, tls: {}}\n"
    own = "entryPoints: {web: {address: ':80'}, safe: {address: ':443'}}"
    made = both(tmp_path, own, _ROUTERS.replace("  routers:\n", staff))
    assert made.listeners["web"]["routes"] == ["app"]
    assert made.listeners["safe"]["routes"] == ["no-certificate", "staff"]
    assert "has no certificate for https" in made.omissions


def test_an_invalid_mail_address_costs_only_this_address(tmp_path: Path) -> None:
    own = """entryPoints: {safe: {address: ':443', http: {tls: {certResolver: le}}}}
certificatesResolvers: {le: {acme: {email: '${MAIL:-a@b}'}}}
providers: {docker: {}}"""
    made = imported(own, tmp_path, "traefik.yml")
    assert made.listeners["safe"]["tls"] == {"acme": {"agree_to_terms": "true"}}
    assert "is no address for mail" in made.omissions


@pytest.mark.parametrize(
    "mounts",
    [
        "volumes: [../edge/routes.yml:/routes.yml:ro]",
        "configs: [{source: r, target: /routes.yml}]\nconfigs: {r: {file: ../edge/routes.yml}}",
    ],
)
def test_a_file_that_compose_mounts_from_beside_its_folder_is_read(tmp_path: Path, mounts: str) -> None:
    for name in ("deploy", "edge"):
        (tmp_path / name).mkdir()
    (tmp_path / "edge/routes.yml").write_text(_ROUTERS)
    assert imported(_COMPOSE.format(mounts=mounts), tmp_path / "deploy", "compose.yaml").order == ["app"]


@pytest.mark.parametrize("source", ["../../routes.yml", "../routes.txt", "{folder}/routes.yml"])
def test_other_files_outside_are_not_read_and_the_reason_is_named(tmp_path: Path, source: str) -> None:
    (tmp_path / "project/deploy").mkdir(parents=True)
    for name in ("routes.yml", "project/routes.txt"):
        (tmp_path / name).write_text(_ROUTERS)
    text = _COMPOSE.format(mounts=f"volumes: [{source.format(folder=tmp_path)}:/routes.yml]")
    with pytest.raises(MigrationError, match="are outside of"):
        imported(text, tmp_path / "project/deploy", "compose.yaml")


@pytest.mark.parametrize(
    ("text", "product"),
    [
        ("http:\n  middlewares:\n    m:\n      headers:\n        contentSecurityPolicy: >\n{lines}", "traefik"),
        ('a.example {{\n  header Content-Security-Policy "\n{lines}"\n}}\n', "caddy"),
        ("a.example {{\n  respond <<CSS\n{lines}  CSS 200\n}}\n", "caddy"),
    ],
)
def test_long_values_with_semicolons_do_not_make_a_file_of_nginx(text: str, product: str) -> None:
    assert detect.product(text.format(lines="          img-src 'self';\n" * 20), "sites") == product


@pytest.mark.parametrize(
    "template",
    ['"{{ env "A" | default "x" }}"', '{{ default "x" (env "A") | quote }}', '{{ or (env "A") "x" }}'],
)
def test_a_variable_in_a_template_can_have_a_default(tmp_path: Path, template: str) -> None:
    made = with_middleware(tmp_path, f"\n      headers:\n        referrerPolicy: {template}")
    assert made.routes[0]["headers"]["response"] == {"set": {"Referrer-Policy": "x"}}


def test_other_templates_are_named_with_their_line_and_a_remedy(tmp_path: Path) -> None:
    with pytest.raises(MigrationError, match=r"routes.yml:8: \{\{ if .*debugLogGeneratedTemplate"):
        with_middleware(tmp_path, "\n\n{{ if .Values }}\n      compress: {}\n{{ end }}")


def test_preflight_requests_are_answered_even_without_origins(tmp_path: Path) -> None:
    first, second = with_middleware(tmp_path, "{headers: {accessControlAllowMethods: [PUT]}}").routes
    assert (first["match"]["methods"], first["respond"], second["pool"]) == ("OPTIONS", {"status": "200"}, "app")


def test_origins_get_no_more_methods_and_fields_than_from_traefik(tmp_path: Path) -> None:
    cors = with_middleware(tmp_path, "{headers: {accessControlAllowOriginList: ['*']}}").routes[0]["cors"]
    assert cors["methods"] == ["GET", "HEAD", "POST"]
    assert "Authorization" not in cors["headers"]


@pytest.mark.parametrize(
    ("middleware", "key", "value"),
    [
        ("forwardAuth: {address: 'http://l/', authSigninURL: /in}", "sign_in", "/in"),
        ("basicAuth: {usersFile: /u, users: ['a:{SHA}%s=']}" % ("A" * 27), "users", ["a:{SHA}%s=" % ("A" * 27)]),
    ],
)
def test_options_of_logins_are_written(tmp_path: Path, middleware: str, key: str, value: Any) -> None:
    route = with_middleware(tmp_path, f"{{{middleware}}}").routes[0]
    assert route.get("forward_auth", route.get("basic_auth"))[key] == value


def test_settings_with_a_key_are_written(tmp_path: Path) -> None:
    own = """log: {level: WARN}
accessLog: {format: common}
serversTransport: {maxIdleConnsPerHost: 7, forwardingTimeouts: {dialTimeout: 5, responseHeaderTimeout: 0s}}
entryPoints:
  web: {address: ':80', transport: {respondingTimeouts: {readTimeout: 10m}, lifeCycle: {graceTimeOut: 42}}}"""
    made = both(tmp_path, own)
    assert made.tree["log"] == {"level": "warning", "access": {"format": "combined"}}
    assert made.tree["shutdown_grace"] == "42s"
    assert made.listeners["web"]["timeouts"] == {"body_idle": "10m"}
    assert made.whole["pools"]["app"]["timeouts"] == {"connect": "5s", "first_byte": "off", "body_idle": "off"}
    assert made.pools["app"]["keepalive"] == {"max_idle": "7"}
    assert not made.omissions


def test_the_file_of_the_access_log_is_written_only_if_its_folder_exists(tmp_path: Path) -> None:
    assert both(tmp_path, f"accessLog: {{filePath: {tmp_path}/a}}").tree["log"] == {
        "access": {"path": f"{tmp_path}/a", "format": "combined"}
    }
    assert "its folder is not here" in both(tmp_path, f"accessLog: {{filePath: {tmp_path}/b/a}}").omissions


def test_the_tls_options_that_all_routers_name_apply_to_their_listener(tmp_path: Path) -> None:
    tls = "tls: {certificates: [{certFile: c, keyFile: k}], options: {modern: {minVersion: VersionTLS13}}}\n"
    routers = _ROUTERS.replace("service: app", "service: app, tls: {options: modern}")
    own = "entryPoints: {safe: {address: ':443'}}"
    assert both(tmp_path, own, routers + tls).listeners["safe"]["tls"]["min_version"] == "1.3"
    other = routers.replace("  routers:\n", "  routers:\n    old: {rule: Host(`a`), service: app, tls: {}}\n")
    assert "`VersionTLS13` is left out" in both(tmp_path, own, other + tls).omissions


@pytest.mark.parametrize(("value", "status"), [("False", "400"), ("never", "403")])
def test_a_refusal_is_kept_however_its_value_is_written(tmp_path: Path, value: str, status: str) -> None:
    own = f"entryPoints: {{web: {{address: ':80', http: {{encodedCharacters: {{allowEncodedSlash: {value}}}}}}}}}"
    assert both(tmp_path, own).routes[0]["respond"]["status"] == status
