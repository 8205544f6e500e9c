"""The token of `admin.read_token_file`: it opens what monitoring needs, changes nothing, and shows no secret."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.admin.tokens import READABLE
from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import PATIENCE

FULL, READ = "full-token", "read-token"
OPEN = ("/metrics", "/livez", "/readyz", "/api/v1/status", "/api/v1/pools", "/api/v1/overview", "/api/v1/events")
OPEN += ("/api/v1/history?kind=pool&name=app", "/api/v1/cluster", "/api/v1/cluster/balancers", "/api/v1/events?fold=1")
OPEN += ("/api/v1/upgrade/member",)


def configuration(folder: Path, secret: str = "SECRET", headers: object = None) -> dict:
    check = {"path": f"/health?key={secret}", "host": "app"}
    return {
        "workers": 1,
        "admin": {"bind": "127.0.0.1:0", "token_file": str(folder / FULL), "read_token_file": str(folder / READ)},
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [
            {
                "name": "hook",
                "match": {"path": f"/{secret}", "headers": {"Origin": secret}},
                "redirect": {"to": f"/a/{secret}"},
            },
            {"name": "all", "pool": "app", "headers": {"request": {"set": headers or {"X-Key": secret}}}},
        ],
        "pools": {"app": {"backends": [f"unix:{folder}/app"], "health_check": check}},
    }


def with_tokens(folder: Path) -> Path:
    for token in (FULL, READ):
        (folder / token).write_text(f"{token}\n")
    return folder


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    folder = with_tokens(tmp_path_factory.mktemp("token"))
    with Daemon(configuration(folder), folder) as daemon:
        yield daemon


def ask(daemon: Daemon, token: str, target: str, method: str = "GET") -> tuple[int, str]:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=6 * PATIENCE)) as connection:
        connection.request(method, target, headers={"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_it_opens_metrics_status_and_the_data_of_the_page(daemon: Daemon) -> None:
    assert {target.partition("?")[0] for target in OPEN} == READABLE
    assert [target for target in OPEN if ask(daemon, READ, target)[0] != 200] == []
    assert ask(daemon, READ + "x", "/metrics")[0] == 401


def test_every_other_path_and_method_refuses_it(daemon: Daemon) -> None:
    known = json.loads(ask(daemon, FULL, "/nothing")[1])["error"]["message"].partition("paths are ")[2].split(", ")
    assert {"/api/v1/upgrade", "/api/v1/cache/purge", "/api/v1/explain", "/api/v1/requests"} < set(known)
    for path in known:
        for method in ("POST", "PUT", "PATCH", "DELETE", *(() if path in READABLE else ("GET",))):
            status, body = ask(daemon, READ, path.format(pool="app", name="b"), method)
            assert (status, json.loads(body)["error"]["code"]) == (403, "read_only"), (method, path)


def test_a_refused_command_names_the_right_token(daemon: Daemon) -> None:
    options = ["--admin", daemon.admin, "--token-file", str(daemon.folder / READ)]
    assert "app" in CliRunner().invoke(main, ["status", *options]).output
    refused = CliRunner().invoke(main, ["reload", *options])
    assert refused.exit_code != 0
    assert "use the token of admin.token_file" in refused.output


def test_changes_and_mistakes_of_the_file_show_no_values(daemon: Daemon) -> None:
    daemon.write(configuration(daemon.folder, "SECRET-2"))
    assert ask(daemon, FULL, "/api/v1/reload", "POST")[0] == 200
    daemon.write(configuration(daemon.folder, headers="X-Key SECRET-3"))
    assert "SECRET-3" in ask(daemon, FULL, "/api/v1/reload", "POST")[1]
    assert [target for target in OPEN if "SECRET" in ask(daemon, READ, target)[1]] == []
    assert "balancer.yaml:" in ask(daemon, READ, "/api/v1/status")[1]
    assert "health_check.path changed" in ask(daemon, READ, "/api/v1/events")[1]


def test_it_needs_another_token_beside_it(tmp_path: Path) -> None:
    def check(content: dict) -> str:
        (tmp_path / "b.yaml").write_text(json.dumps(content))
        result = CliRunner().invoke(main, ["check", str(tmp_path / "b.yaml")])
        assert result.exit_code != 0
        return result.output

    content = configuration(with_tokens(tmp_path))
    (tmp_path / READ).write_text(FULL)
    assert "has the token of token_file" in check(content)
    del content["admin"]["token_file"]
    assert "needs token_file as well" in check(content)
