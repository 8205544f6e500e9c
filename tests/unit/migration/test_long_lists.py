"""Imports of long maps and of files with networks."""

from pathlib import Path

from balancer.cli.import_report import report
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from balancer.diagnosis.import_audit import Audit, audit
from balancer.migration.equivalence import config_of
from tests.support.samples.imported import Result, imported


def redirects(count: int, folder: Path) -> Result:
    lines = "\n".join(f"~{'*' * (n % 2)}^/Old{n}/?$ /new{n};" for n in range(count))
    server = "listen 80; if ($moved) { return 301 $moved; } location / { return 204; }"
    return imported(f"map $uri $moved {{ ~8/$ /first; {lines} }}\nserver {{ {server} }}", folder, "nginx.conf")


def test_a_map_of_3000_redirects_keeps_its_order_and_case(tmp_path: Path) -> None:
    config = config_of(redirects(3000, tmp_path).text, {})
    for path, to in {"/Old2998": "/new2998", "/old2998": "", "/OLD7/": "/new7", "/Old8/": "/first"}.items():
        action = explain(config, checked(Question(method="GET", url=f"http://a{path}"))).action
        assert (action.location or "").removeprefix("http://a") == to


def test_a_longer_map_names_the_limit(tmp_path: Path) -> None:
    assert "10,001 patterns, and a table takes at most 10,000" in redirects(10_000, tmp_path).omissions


def test_an_empty_list_of_bans_keeps_its_rule(tmp_path: Path) -> None:
    (tmp_path / "banned").touch()
    rules = "http-request deny if { src -f banned }\n http-request deny if { path /a }\n server a 10.0.0.1:80"
    made = imported(f"listen web\n mode http\n bind :80\n {rules}\n", tmp_path, "haproxy.cfg")
    assert f"file: {tmp_path}/banned" in made.text
    verdicts = {each.verdict.value for each in audit(str(tmp_path / "haproxy.cfg"), made.imported, {}).protections}
    assert verdicts - {"not tested"} == {"closed"}


def test_equal_notes_are_one_line_and_a_passed_chain_is_named(tmp_path: Path) -> None:
    places = "".join(f"location /{n} {{ sub_filter a{n} b; proxy_pass http://10.0.0.1; }}\n" for n in range(3))
    text = f"server {{ listen 80; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;\n{places}}}"
    lines = list(report(imported(text, tmp_path, "nginx.conf").imported, Audit([], []), [], verbose=False))
    [note] = [line for line in lines if "sub_filter" in line]
    assert note.endswith("(also nginx.conf:3, 4)")
    assert any("trusted_proxies" in line for line in lines)
