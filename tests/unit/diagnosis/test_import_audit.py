"""The audit finds the protections that an import has lost, and raises no alarm for those that it has kept."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from balancer.cli.import_configuration import command
from balancer.diagnosis.import_audit import Verdict, audit
from balancer.migration import importing
from balancer.migration.importing import import_file
from balancer.migration.nginx import blocks
from balancer.migration.protections.probes import AllOf, AnyOf, Not, one_of, overlaps, pattern, prefix
from tests.support.samples.protected_sites import SITES

OPEN_FILE = "listeners: {web: {bind: '0.0.0.0:8080'}}\nroutes: [{respond: {}}]"
TEMPLATE = "server { location ${ADMIN_PATH} { deny all; } location / { proxy_pass http://a; } }"


def verdicts(path: Path, text: str, result: str = "") -> list[Verdict]:
    path.write_text(text)
    imported = import_file(str(path), "", {})
    return [each.verdict for each in audit(str(path), replace(imported, text=result or imported.text), {}).protections]


@pytest.mark.parametrize("name", SITES)
def test_the_verdicts_come_from_the_new_file(tmp_path: Path, name: str) -> None:
    assert verdicts(tmp_path / name, SITES[name]) == [Verdict.CLOSED] * 3
    assert verdicts(tmp_path / name, SITES[name], OPEN_FILE) == [Verdict.OPEN] * 3


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("nginx.conf", "server { location /a { deny all; } location ~ ^/a { return 200; } }"),
        ("nginx.conf", "server { if ($http_user_agent ~ bot) { return 403; } return 200; }"),
        ("haproxy.cfg", "listen a\n bind :80\n http-request allow\n http-request deny\n server a a:1"),
        ("Caddyfile", ":80 {\n respond /a 403\n handle /A {\n reverse_proxy a:1\n }\n}"),
    ],
)
def test_a_request_that_the_original_serves_raises_no_alarm(tmp_path: Path, name: str, text: str) -> None:
    assert verdicts(tmp_path / name, text) == [Verdict.UNTESTED]


def test_address_lists_for_tcp_are_tried_with_a_listed_client(tmp_path: Path) -> None:
    text = "stream { server { listen 81; deny 10.1.0.0/16; proxy_pass a:1; } }"
    assert verdicts(tmp_path / "nginx.conf", text) == [Verdict.CLOSED]


def test_a_protection_at_an_unknown_path_is_open(tmp_path: Path) -> None:
    assert verdicts(tmp_path / "nginx.conf", TEMPLATE) == [Verdict.OPEN]


def test_the_audit_alone_stops_an_import_that_misreads_a_location(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, output = tmp_path / "nginx.conf", tmp_path / "new.yaml"
    source.write_text(TEMPLATE)
    runner = CliRunner(env={"ADMIN_PATH": "/admin"})
    assert (
        "closed: GET http://any.invalid/admin at 0.0.0.0:80: 403"
        in runner.invoke(command, [str(source), "--verbose"]).output
    )

    # The parser joins the variable with the space behind it, and nothing compares the result with the filled file.
    monkeypatch.setattr(blocks, "_MASKED", r"\g<0>")
    monkeypatch.setattr(importing, "behaviour", lambda _: None)
    failed = runner.invoke(command, [str(source), "-o", str(output)])
    assert (failed.exit_code, output.exists()) == (1, False)
    assert "OPEN: GET http://any.invalid/admin" in failed.output
    assert runner.invoke(command, [str(source), "-o", str(output), "--allow-open"]).exit_code == 0
    assert "${ADMIN_PATH} *" in output.read_text()


def test_a_secret_in_a_variable_is_not_printed(tmp_path: Path) -> None:
    source = tmp_path / "nginx.conf"
    source.write_text('server { if ($http_x_key != "${KEY}") { return 403; } return 204; }')
    output = CliRunner(env={"KEY": "very-secret"}).invoke(command, [str(source), "--verbose"]).output
    assert "closed: GET" in output
    assert "very-secret" not in output


@pytest.mark.parametrize("path", ["/${admin_path}/", "/$UI/", "/${A:-admin}/", "~ ^/${Admin}/"])
def test_a_protection_at_a_path_with_an_unfilled_variable_is_open(tmp_path: Path, path: str) -> None:
    assert verdicts(tmp_path / "nginx.conf", TEMPLATE.replace("${ADMIN_PATH}", path)) == [Verdict.OPEN]


def test_a_protection_of_an_unknown_host_is_open_if_another_site_takes_its_requests(tmp_path: Path) -> None:
    private = "server { server_name ${DOMAIN}; deny all; location / { proxy_pass http://a; } }"
    public = "server { location / { proxy_pass http://a; } }"
    assert verdicts(tmp_path / "nginx.conf", private) == [Verdict.CLOSED]
    assert verdicts(tmp_path / "nginx.conf", public + private) == [Verdict.OPEN]


def test_the_password_of_the_statistics_is_not_printed(tmp_path: Path) -> None:
    source = tmp_path / "haproxy.cfg"
    source.write_text("listen a\n mode http\n bind :80\n stats uri /s\n stats auth u:very-secret\n server a a:1")
    output = CliRunner().invoke(command, [str(source), "--verbose"]).output
    assert "403" in output
    assert "very-secret" not in output


def test_a_folder_that_sends_a_protected_index_is_open(tmp_path: Path) -> None:
    text = "server { listen 8080; root /srv; location = /a/index.html { deny all; } }"
    only_by_name = "{match: {path: /a/index.html}, respond: {status: 403, internal: true}}, {files: /srv}"
    assert verdicts(tmp_path / "nginx.conf", text) == [Verdict.CLOSED]
    assert verdicts(tmp_path / "nginx.conf", text, OPEN_FILE.replace("{respond: {}}", only_by_name)) == [Verdict.OPEN]


def test_only_sites_with_different_plain_hosts_are_no_rivals() -> None:
    shop, blog = one_of("host", ["my-shop.test"]), one_of("host", ["blog.test"])
    sites = [shop, AllOf([prefix("/a"), one_of("host", ["MY-SHOP.test"])]), blog, AnyOf([shop, blog])]
    assert list(overlaps(sites)) == [[1, 3], [0, 3], [3], [0, 1, 2]]
    for vague in (one_of("host", ["*.test"]), pattern("host", "^blog.test$"), Not(blog), AnyOf([blog, prefix("/")])):
        assert list(overlaps([shop, vague])) == [[1], [0]]
