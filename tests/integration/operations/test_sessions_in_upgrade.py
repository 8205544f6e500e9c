"""Users of express-session alternate between two balancers, while these are upgraded and their files are edited."""

import subprocess
from contextlib import ExitStack
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade

SOON = 60.0
# Each server has its own store.
SERVERS = """
for (let number = 0; number < 5; number++) {
  const app = require("express")();
  app.use(require("express-session")({ secret: "test", resave: false, saveUninitialized: false }));
  app.get("/login", (request, response) => response.send(request.session.home = address()));
  app.get("/", (request, response) => response.send(request.session.home ?? "logged out"));
  const address = () => `127.0.0.1:${server.address().port}`;
  const server = app.listen(0, "127.0.0.1", () => console.log(address()));
}
"""


@pytest.fixture
def servers(tmp_path):
    install = ["npm", "install", "--prefix", str(tmp_path), "--no-audit", "--no-fund", "--ignore-scripts"]
    subprocess.run([*install, "express@5.3.0", "express-session@1.19.0"], check=True, capture_output=True, timeout=200)
    with subprocess.Popen(["node", "-e", SERVERS], cwd=tmp_path, stdout=subprocess.PIPE, text=True) as node:
        try:
            yield [node.stdout.readline().strip() for _ in range(5)]
        finally:
            node.kill()


def run(daemon, *words):
    result = CliRunner().invoke(main, [*words, "--admin", daemon.admin], catch_exceptions=False)
    assert result.exit_code == 0, result.output


def get(browser, daemon, path):
    with browser.open(daemon.listening["web"][0] + path, timeout=SOON) as response:
        return response.read().decode()


@pytest.mark.real_part("node", "npm")
@pytest.mark.timeout(400)
def test_nobody_is_logged_out_and_drains_and_deployments_stay(tmp_path, servers):
    replaced, drained, *serving = servers
    secret = tmp_path / "secret"
    secret.write_text("s" * 40)
    secret.chmod(0o600)
    homes = {}
    balancers = {}

    def file(pool, backends):
        return {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0", "pool": pool}},
            "pools": {pool: {"backends": backends, "sticky": {"secret_file": str(secret)}}},
        }

    def log_in():
        for daemon in balancers:
            browsers = [build_opener(ProxyHandler({}), HTTPCookieProcessor()) for _ in range(6)]
            homes.update((browser, get(browser, daemon, "/login")) for browser in browsers)
        assert set(homes.values()) == set(serving)

    def visit():
        for browser, home in homes.items():
            assert [get(browser, daemon, "/") for daemon in [*balancers] * 2] == [home] * 4

    with ExitStack() as stack:
        for folder in (tmp_path / "first", tmp_path / "second"):
            folder.mkdir()
            installation = Installation(folder / "site")
            installation.put_commit(BASELINE)
            daemon = Daemon(
                file("web", [replaced]), folder, environ=installation.environ, current_folder=folder, ready_within=SOON
            )
            balancers[stack.enter_context(daemon)] = installation
            run(daemon, "deploy", "web", drained, *serving, "--move-sessions")
            run(daemon, "drain", "web", drained)
        log_in()
        for daemon, installation in balancers.items():
            installation.put("2.0")
            status, answer = upgrade(daemon)
            assert (status, answer.get("version")) == (200, "2.0"), daemon.stderr
            assert wait_until(lambda daemon=daemon: len(daemon.supervisors()) == 1, SOON)
            log_in()
            visit()
        for daemon in balancers:
            named = [{"name": name, "was": each, "address": each} for name, each in zip("abcd", servers, strict=False)]
            renamed = file("shop", named)
            renamed["pools"]["shop"]["was"] = "web"
            daemon.write(renamed)
            run(daemon, "reload")
            visit()
        log_in()
        visit()
