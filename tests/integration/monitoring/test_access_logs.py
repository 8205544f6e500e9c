"""Access logs that users choose, and the programs that read them."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import configuration, get
from tests.support.daemons.scripted import PATIENCE, Origin, Scene, ok
from tests.support.real_parts.programs import require_program
from tests.support.running.tiers import others_in_ci

AGENT = "Mozilla/5.0 (X11; Linux x86_64; rv:109.0) Gecko/20100101 Firefox/115.0"


def lines_of(path: Path, count: int = 1) -> list[str]:
    """Wait until the log has this number of lines, and return them."""
    assert wait_until(lambda: path.exists() and path.read_text().count("\n") >= count, PATIENCE), path
    return path.read_text().splitlines()


# ---- one daemon with several logs


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("logs")


@pytest.fixture(scope="module")
def scene(folder: Path) -> Iterator[Scene]:
    fields = ["time", "status", {"agent": "{header.User-Agent}", "session": "{cookie.session}"}]
    combined = {"path": "./site.log", "format": "combined", "skip": {"path": "/healthz"}}
    with Origin() as origin:
        origin.on("/", lambda talk, _: bool(talk.send(ok(b"hello"))))
        scene = Scene(
            {
                "listeners": {"web": {"bind": "127.0.0.1:0"}, "site": {"bind": "127.0.0.1:0", "access_log": combined}},
                "routes": [
                    {"name": "off", "match": {"path_prefix": "/off"}, "respond": {}, "access_log": "off"},
                    {
                        "name": "fields",
                        "match": {"path_prefix": "/fields"},
                        "respond": {"body": "hello"},
                        "access_log": {"path": "./fields.log", "format": "json", "fields": fields, "skip": []},
                    },
                    {
                        "name": "own",
                        "match": {"path_regex": "/own/(?P<tenant>.*)"},
                        "pool": "app",
                        "access_log": {"path": "./own.log", "format": "{tenant} {backend_address} {status} {total_s}"},
                    },
                    {"name": "none", "match": {"path_prefix": "/wp-login.php"}, "respond": {"status": 404}},
                    {"name": "all", "pool": "app"},
                ],
                "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
            },
            folder,
        )
        yield scene
        try:
            scene.assert_at_rest()
        finally:
            scene.close()


def test_routes_have_their_own_files_fields_and_formats(scene: Scene, folder: Path) -> None:
    scene.ask("web", "/off/1")
    scene.ask("web", "/fields/1", f"User-Agent: {AGENT}", "Cookie: session=s1")
    scene.ask("web", "/own/acme")
    scene.ask("web", "/usual")
    assert scene.logged(target="/usual")["route"] == "all"
    made = json.loads(lines_of(folder / "fields.log")[0])
    assert list(made) == ["time", "status", "agent", "session"]
    assert (made["status"], made["agent"], made["session"]) == (200, AGENT, "s1")
    assert re.fullmatch(r"acme 127\.0\.0\.1:[0-9]+ 200 0\.[0-9]{3}", lines_of(folder / "own.log")[0])
    assert [line["target"] for line in scene.log()] == ["/usual"]


def test_goaccess_reads_the_combined_format(scene: Scene, folder: Path, tmp_path: Path) -> None:
    site = folder / "site.log"
    scene.ask("site", "/healthz")
    sent = [f"User-Agent: {AGENT}", "Referer: http://localhost/", "Authorization: Basic YSBiOmM="]
    sizes = [len(scene.ask("site", target, *sent).body) for target in ("/shop?item=1", "/wp-login.php", "/a[b]", "/c")]
    with scene.connect("site") as client:
        client.send(b"GET / HTTP/1.1\r\nbad\x01: 1\r\n\r\n").response()
    with scene.connect("site") as client:
        client.send(b"\x16\x03\x01\x02\r\n\r\n").response()
    lines = lines_of(site, 6)
    rest = f'"GET /shop?item=1 HTTP/1.1" 200 {sizes[0]} "http://localhost/" "{AGENT}"'
    assert re.fullmatch(rf"127\.0\.0\.1 - a\\x20b \[[^]]+\] {re.escape(rest)}", lines[0]), lines[0]
    assert len(lines) == 6, "no health check"
    goaccess = require_program("goaccess")
    report = tmp_path / "report.json"
    command = [str(goaccess), str(site), "--log-format=COMBINED", "--no-global-config", "-o", str(report)]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE, env={**os.environ, "TERM": "dumb"})
    general = json.loads(report.read_text())["general"]
    assert (general["valid_requests"], general["failed_requests"]) == (6, 0)


@pytest.mark.parametrize("name", others_in_ci(["nginx-bad-request", "nginx-botsearch", "apache-badbots"]))
def test_filters_of_fail2ban_find_clients_in_the_access_log(scene: Scene, folder: Path, name: str) -> None:
    program = require_program("fail2ban-regex")
    with scene.connect("site") as client:
        client.send(b"GET / HTTP/1.1\r\nbad\x01: 1\r\n\r\n").response()
    scene.ask("site", "/wp-login.php/x", "User-Agent: EmailSiphon")
    site = folder / "site.log"
    assert wait_until(lambda: "EmailSiphon" in site.read_text(), PATIENCE)
    done = subprocess.run(
        [str(program), str(site), name], capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    found = re.search(r"Failregex: ([0-9]+) total", done.stdout)
    assert found is not None, done.stdout + done.stderr
    assert int(found[1]) >= 1, done.stdout


# ---- changes while the daemon runs


@pytest.mark.ci
def test_a_reload_opens_and_closes_logs(tmp_path: Path) -> None:
    def with_log(log: Any) -> dict[str, Any]:
        return configuration(log={"access": log}, workers=1)

    with Daemon(with_log("./a.log"), tmp_path) as daemon:
        get(daemon.address("web"), "/1")
        lines_of(tmp_path / "a.log")
        pids = daemon.workers()
        daemon.write(with_log({"path": "./b.log", "format": "{target}"}))
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reloaded"), PATIENCE), daemon.stderr
        assert "log.access: " in str(daemon.events("config.reloaded")[0]["changes"])
        get(daemon.address("web"), "/2")
        assert lines_of(tmp_path / "b.log") == ["/2"]
        assert (tmp_path / "a.log").read_text().count("\n") == 1
        assert daemon.workers() == pids
        (tmp_path / "b.log").rename(tmp_path / "b.log.1")
        daemon.process.send_signal(signal.SIGUSR1)
        assert wait_until(lambda: daemon.events("access_log.reopened"), PATIENCE)
        get(daemon.address("web"), "/3")
        assert lines_of(tmp_path / "b.log") == ["/3"]

        daemon.write(with_log("./missing/c.log"))
        daemon.process.send_signal(signal.SIGHUP)
        assert wait_until(lambda: daemon.events("config.reload_refused"), PATIENCE)
        assert f"there is no folder {tmp_path}/missing" in str(daemon.events("config.reload_refused"))
        get(daemon.address("web"), "/4")
        assert lines_of(tmp_path / "b.log", 2) == ["/3", "/4"]


def test_a_renamed_log_is_opened_again_without_a_signal(scene: Scene, folder: Path) -> None:
    path = folder / "own.log"
    path.rename(folder / "own.log.old")
    assert wait_until(path.exists, PATIENCE)

    def is_in_use() -> bool:
        scene.ask("web", "/own/rotated")
        return "rotated" in path.read_text()

    assert wait_until(is_in_use, PATIENCE)
