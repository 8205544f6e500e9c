"""`balancer import`: the places of its output, and the files that it refuses."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.check import problems_of
from balancer.cli.import_configuration import command
from balancer.migration.detect import product

SITE = "server { listen 8080; limit_req zone=one; location / { proxy_pass http://app:1; } }"
HAPROXY = "frontend web\n  bind :80\n  default_backend a\nbackend a\n  server s a:1\n"
CADDY = "http://a.example {\n  reverse_proxy app:1\n}\n"


@pytest.fixture
def site(tmp_path: Path) -> Path:
    path = tmp_path / "site.conf"
    path.write_text(SITE)
    return path


def run(*words: object) -> Result:
    return CliRunner().invoke(command, [str(word) for word in words])


def test_the_configuration_goes_to_standard_output_and_notes_go_to_standard_error(site: Path) -> None:
    result = run(site)
    assert result.exit_code == 0
    assert result.stdout.startswith("# Written by `balancer import` from site.conf, a configuration of nginx.\n")
    assert "site.conf:1 limit_req zone=one: the rate is not in these files" in result.stderr
    assert "# Left out: site.conf:1 limit_req: the rate is not in these files" in result.stdout


def test_an_existing_file_is_replaced_only_with_the_force_option(site: Path, tmp_path: Path) -> None:
    made = tmp_path / "balancer.yaml"
    assert run(site, "-o", made).exit_code == 0
    assert problems_of(str(made))[0] == []
    made.write_text("mine")
    refused = run(site, "-o", made)
    assert refused.exit_code == 2
    assert "exists already" in refused.stderr
    assert made.read_text() == "mine"
    assert run(site, "-o", made, "--force").exit_code == 0
    assert made.read_text() != "mine"


@pytest.mark.parametrize(
    "text",
    [
        HAPROXY + "  http-request auth unless { http_auth(u) }\nuserlist u\n  user ann insecure-password sesame\n",
        (
            "listen r\n mode tcp\n bind :6379\n option tcp-check\n tcp-check send AUTH\\ sesame\\r\\n\n"
            " tcp-check expect string +OK\n server s a:1 check\n"
        ),
        SITE.replace("proxy_pass", 'proxy_set_header Authorization "Bearer sesame"; proxy_pass'),
        SITE.replace("proxy_pass", "proxy_set_header X-Api-Key sesame; proxy_pass"),
        SITE.replace("proxy_pass http://", "fastcgi_param DB_PASSWORD sesame; fastcgi_pass "),
    ],
)
def test_a_result_with_a_password_is_private(site: Path, tmp_path: Path, text: str) -> None:
    site.write_text(text)
    new, old = tmp_path / "new.yaml", tmp_path / "old.yaml"
    old.write_text("long" * 5000)
    old.chmod(0o644)
    for made in (new, old):
        assert "only its owner can read it" in run(site, "-o", made, "--force").stderr
        assert made.stat().st_mode & 0o777 == 0o600
    assert old.read_text() == new.read_text()
    assert "Let only the balancer's user read it" in run(site).stderr


def test_a_result_without_a_password_has_the_usual_mode(site: Path, tmp_path: Path) -> None:
    site.write_text(SITE.replace("proxy_pass", "proxy_set_header X-Token $http_authorization; proxy_pass"))
    made = tmp_path / "balancer.yaml"
    assert "password or token" not in run(site, "-o", made).stderr
    assert made.stat().st_mode == site.stat().st_mode


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (None, "cannot be read: No such file or directory"),
        ("\r\n", "the file is empty"),
        ("hello world\n", "this is no configuration of nginx"),
        ("<!doctype html><p>server { }", "file is a web page; download the file itself"),
        ("entryPoints:\n  web: {address: ':80'}\n", "there is no router in it"),
        (
            "services:\n  app:\n    labels: [traefik.enable=true]\n",
            "the balancer reads the labels of containers itself",
        ),
    ],
)
def test_an_unreadable_file_is_reported(tmp_path: Path, text: str | None, message: str) -> None:
    path = tmp_path / "file"
    if text is not None:
        path.write_text(text)
    result = run(path)
    assert result.exit_code == 2
    assert message in result.stderr
    assert result.stdout == ""


@pytest.mark.parametrize(("text", "name"), [(SITE, "nginx"), (HAPROXY, "haproxy"), (CADDY, "caddy"), ("a: 1\n", "")])
def test_the_product_is_recognised_from_the_content(text: str, name: str) -> None:
    assert product(text, "file") == name


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize(
    "text",
    [
        'server { listen 80; location / { return 200 "Grüße"; } } # nginx\n',
        "frontend web\n  bind :80\n  http-request return status 200 content-type text/plain string Grüße\n",
        'http://a.example {\n  respond "Grüße"\n}\n',
    ],
)
def test_non_ascii_letters_are_imported_correctly_or_refused(tmp_path: Path, text: str, encoding: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(f"# Büro\n{text}".encode(encoding))
    result = run(path)
    if encoding == "cp1252":
        line = text[: text.index("Gr")].count("\n") + 2
        assert result.exit_code == 2
        assert re.search(rf"file:{line}:\d+: the byte 0xfc is not UTF-8; save the file as UTF-8", result.stderr)
        path.write_bytes("# Büro\n".encode(encoding) + text.encode())
        result = run(path)
    assert "Grüße" in result.stdout


def test_the_from_option_selects_the_product_to_import(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text(HAPROXY)
    assert "imported from HAProxy" in run(path).stderr
    assert run(path, "--from", "nginx").exit_code == 2


def test_omissions_are_listed_under_their_site_with_the_worst_first(tmp_path: Path) -> None:
    path = tmp_path / "site.conf"
    path.write_text(
        "server { listen 80; server_name a.example; limit_req zone=one; location / { proxy_pass http://app:1; } }\n"
        "server { listen 80; server_name b.example; sendfile on; limit_req zone=one;\n"
        "location / { auth_jwt staff; proxy_pass http://app:1; } }\n"
    )
    lines = run(path, "--verbose").stderr.splitlines()
    first, second = (
        lines.index("  Site b.example (site.conf:2 server)"),
        lines.index("  Site a.example (site.conf:1 server)"),
    )
    assert lines.index("What you must do:") + 1 == first < second
    assert "stays closed" in lines[first + 1]
    assert "limit_req" in lines[first + 2]
    assert "limit_req" in lines[second + 1]
    assert any(line.startswith("  sendfile: ") for line in lines[lines.index("Not needed here:") :])


def test_the_errors_that_check_finds_in_the_result_are_printed(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text(HAPROXY)
    assert "does not accept" not in run(path).stderr
    path.write_text(HAPROXY.replace(":80", f":443 ssl crt {tmp_path}/missing.pem"))
    result = run(path)
    assert result.exit_code == 0
    assert "missing.pem" in result.stderr.partition("`balancer check` does not accept the result yet:")[2]


def test_the_list_has_tasks_then_what_visitors_notice_and_counts_the_rest(site: Path) -> None:
    site.write_text(SITE.replace("listen", "sendfile on; sub_filter a b; access_log syslog:server=a; listen"))
    short, full = run(site).stderr, run(site, "--verbose").stderr
    positions = [short.index(text) for text in ("must do:", "limit_req", "may notice:", "sub_filter", "--verbose")]
    assert positions == sorted(positions)
    for detail in ("sendfile", "access_log", "defaults stay stricter"):
        assert detail in full
        assert detail not in short


def test_an_empty_folder_of_includes_does_not_stand_for_the_main_folder(site: Path, tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "unused.conf").write_text("server { listen 8099; return 204; }")
    site.write_text(f"include {tmp_path}/conf.d/*.conf; {SITE}")
    assert ":8099" not in run(site).stdout


def test_a_branch_that_is_left_out_is_a_task(tmp_path: Path) -> None:
    path = tmp_path / "Caddyfile"
    path.write_text(":80 {\n@there file\nredir @there /moved\nreverse_proxy 10.0.0.1:80\n}\n")
    tasks = run(path).stderr.partition("What you must do:")[2].partition("\n\n")[0]
    assert "redir @there" in tasks
