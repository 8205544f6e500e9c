"""The import keeps what Traefik and Compose do around the options: addresses, defaults and empty sections."""

from pathlib import Path

import pytest

from tests.support.samples.imported import Result, imported

APP = "services: {app: {loadBalancer: {servers: [{url: 'http://app:80'}]}}}"
USERS = "anna:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="


def compose(folder: Path, *flags: str, more: str = "ports: ['80:80']", labels: str = "") -> Result:
    command = [f"--{flag}" for flag in ("providers.docker", "entrypoints.web.address=:80", *flags)]
    own = [f"traefik.http.{label}" for label in labels.split()]
    text = f"services:\n  edge:\n    image: traefik\n    command: {command}\n    {more}\n    labels: {own}\n"
    return imported(f"{text}  vpn: {{ports: ['10.0.0.9:80:80']}}\n", folder, "compose.yml")


def files(folder: Path, middleware: str = "compress: {}", own: str = "", point: str = "", app: str = APP) -> Result:
    (folder / "sites.yml").write_text(
        "http:\n  routers: {app: {rule: Host(`a.org`), service: app, middlewares: [m]}}\n"
        f"  middlewares: {{m: {{{middleware}}}, below: {{addPrefix: {{prefix: /a}}}}, "
        f"staff: {{basicAuth: {{users: ['{USERS}']}}}}}}\n  {app}\n"
    )
    text = f"entryPoints:\n  web: {{address: ':81', {point}}}\nproviders:\n  file: {{filename: sites.yml}}\n{own}\n"
    return imported(text, folder, "traefik.yml")


@pytest.mark.parametrize(
    ("more", "bind"),
    [
        ("ports: ['80:80']", "0.0.0.0:80"),
        ("network_mode: host", "0.0.0.0:80"),
        ("network_mode: 'service:vpn'", "10.0.0.9:80"),
        ("ports: ['8001:80/tcp']", "0.0.0.0:8001"),
        ("ports: ['1079-1081:79-81']", "0.0.0.0:1080"),
        ("ports: ['10.0.0.1:80:80', '[::1]:81:80']", ["10.0.0.1:80", "[::1]:81"]),
        ("ports: [{target: 80, published: 81, host_ip: 10.0.0.1}]", "10.0.0.1:81"),
        ("ports: [{target: 80, published: 80}]", "0.0.0.0:80"),
        ("ports: ['${IP:-10.0.0.1}:${PORT:-81}:80']", "10.0.0.1:81"),
        ("ports: ['${IP}:80:80']", "127.0.0.1:80"),
        ("ports: ['80:80/udp', '80:8080', '80']", "127.0.0.1:80"),
        ("expose: [80]", "127.0.0.1:80"),
    ],
)
def test_a_listener_binds_what_compose_publishes(tmp_path: Path, more: str, bind: object) -> None:
    made = compose(tmp_path, more=more)
    assert made.listeners["web"]["bind"] == bind
    assert ("write 0.0.0.0:80" in made.omissions + made.remarks) is (bind != "0.0.0.0:80")


def test_a_private_entry_point_does_not_share_a_published_port(tmp_path: Path) -> None:
    made = compose(tmp_path, "entrypoints.inner.address=:8080", more="ports: ['8080:80']")
    assert [made.listeners[name]["bind"] for name in ("web", "inner")] == ["0.0.0.0:8080", "127.0.0.1:8081"]


def test_without_compose_unusual_ports_are_named(tmp_path: Path) -> None:
    assert "Other machines can reach 0.0.0.0:81" in files(tmp_path).remarks


@pytest.mark.parametrize("plugin", ["{}", "{allowLocal: false}"])
def test_a_plugin_without_a_true_option_closes_its_router(tmp_path: Path, plugin: str) -> None:
    assert files(tmp_path, f"plugin: {{guard: {plugin}}}").order == ["app-closed", "app"]


@pytest.mark.parametrize(
    ("middleware", "key"),
    [
        ("forwardAuth: {address: 'http://login:1', authResponseHeadersRegex: ^X-}", "forward_auth"),
        ("ipAllowList: {sourceRange: [10.0.0.0/8], ipStrategy: {depth: 2}}", "allow"),
    ],
)
def test_a_protection_stays_behind_the_option_that_closes_it(tmp_path: Path, middleware: str, key: str) -> None:
    made = files(tmp_path, middleware)
    assert made.order == ["app-closed", "app"]
    assert key in made.route("app")


def test_a_closed_entry_point_keeps_its_login(tmp_path: Path) -> None:
    made = files(tmp_path, point="http: {middlewares: [staff@file, below@file]}")
    assert made.routes[0]["respond"]["status"] == "403"
    assert "basic_auth" in made.listeners["web"]


def test_repeated_flags_take_middlewares_from_labels(tmp_path: Path) -> None:
    flags = [f"entrypoints.web.http.middlewares={name}@docker" for name in ("all", "small")]
    labels = "all.chain.middlewares=lan lan.ipallowlist.sourcerange=10.0.0.0/8 small.compress=true"
    made = compose(tmp_path, *flags, labels=" ".join(f"middlewares.{each}" for each in labels.split()))
    assert made.listeners["web"].keys() >= {"allow", "compress"}
    assert not made.omissions


def test_defaults_of_checks_and_logs_are_written(tmp_path: Path) -> None:
    made = files(tmp_path, app=APP.replace("servers:", "healthCheck: {path: /up, timeout: 1s}, servers:"))
    check = {"path": "/up", "interval": "30s", "timeout": "1s", "healthy_after": "1", "unhealthy_after": "1"}
    assert (made.pools["app"]["health_check"], made.pools["app"]["panic_threshold"]) == (check, "off")
    assert made.tree["log"] == {"access": "off"}
    assert files(tmp_path, own="accessLog: {}").tree["log"] == {"access": {"format": "combined"}}


def test_a_timeout_of_zero_is_no_limit(tmp_path: Path) -> None:
    made = files(tmp_path, point="transport: {respondingTimeouts: {readTimeout: 0}}")
    assert made.listeners["web"]["timeouts"] == {"body_idle": "24h"}


def test_ping_becomes_a_route(tmp_path: Path) -> None:
    made = files(tmp_path, own="ping: {entryPoint: web}")
    assert (made.routes[0]["respond"], made.omissions) == ({"body": "OK"}, "")


def test_buffering_without_a_limit_collects_bodies(tmp_path: Path) -> None:
    assert "buffer_requests" in files(tmp_path, "buffering: {memRequestBodyBytes: 9}").pools["app"]


def test_an_empty_section_of_a_provider_is_named(tmp_path: Path) -> None:
    assert "routers from swarm are not read" in files(tmp_path, own="  swarm: {}").omissions


def test_files_in_deep_folders_are_read(tmp_path: Path) -> None:
    (tmp_path / "sites/a/b").mkdir(parents=True)
    (tmp_path / "sites/a/b/c.yml").write_text(f"http:\n  {APP}\n")
    made = compose(tmp_path, "providers.file.directory=rules", more="volumes: ['./sites:/rules']")
    assert "if labels name app@file" in made.omissions


def test_containers_get_certificates_beside_those_of_files(tmp_path: Path) -> None:
    (tmp_path / "tls.yml").write_text("tls:\n  certificates: [{certFile: /c, keyFile: /k}]\n")
    flags = (
        "entrypoints.s.address=:443",
        "providers.file.filename=tls.yml",
        "certificatesresolvers.le.acme.tlschallenge",
    )
    made = compose(tmp_path, *flags, labels="routers.a.rule=Host(`a.org`) routers.a.tls.certresolver=le")
    assert made.listeners["s"]["tls"]["acme"]["hosts"] == ["a.org"]
    assert "add `tls.acme`" in compose(tmp_path, *flags).omissions


@pytest.mark.parametrize(
    ("flag", "label", "note"),
    [
        ("entrypoints.web.http.redirections.entrypoint.to=:443", "", "301 or 302"),
        ("entrypoints.https.address=:443", "", "self-signed"),
        ("entrypoints.https.address=:443", "", "also answers https"),
        ("providers.docker.defaultrule=Host(`{{.ContainerName}}.lan`)", "", "SERVICE-PROJECT"),
        (
            "entrypoints.web.forwardedheaders.trustedips=::1",
            "middlewares.m.ipallowlist.sourcerange=::1",
            "not the proxy",
        ),
        ("entrypoints.web.http.middlewares=m@docker", "middlewares.m.headers.framedeny=true", "their value wins"),
        ("api", "routers.r.service=api@internal", "dashboard is at its admin address"),
        ("api", "middlewares.m.ratelimit.average=1", "share its count"),
        ("api", "middlewares.m.replacepath.path=/a", "X-Replaced-Path"),
        ("api", "middlewares.m.retry.initialinterval=1s", "do not wait"),
        ("api", "middlewares.m.buffering.maxresponsebodybytes=1", "streamed"),
    ],
)
def test_a_difference_is_named(tmp_path: Path, flag: str, label: str, note: str) -> None:
    made, usual = compose(tmp_path, flag, labels=label), compose(tmp_path)
    assert note in made.omissions + made.remarks
    assert note not in usual.omissions + usual.remarks


def test_an_override_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "compose.override.yml").write_text("services: {}\n")
    assert "does not read compose.override.yml" in compose(tmp_path).remarks


@pytest.mark.parametrize(
    ("more", "note"),
    [
        ("volumes: ['./own.yml:/traefik.yml']", "./own.yml are not here"),
        ("environment: [LEGO_CA_CERTIFICATES=/a]", "does not read LEGO_CA_CERTIFICATES"),
        ("extends: base", "does not read `extends`"),
    ],
)
def test_other_sources_of_settings_are_named(tmp_path: Path, more: str, note: str) -> None:
    assert note in compose(tmp_path, more=more).remarks


def test_the_slash_between_a_removed_and_an_added_prefix_is_named(tmp_path: Path) -> None:
    made = files(tmp_path, "chain: {middlewares: [strip, below]}}, strip: {stripPrefix: {prefixes: [/b/]}")
    assert "for /b/ itself, backends get /a/ instead of /a" in made.omissions
