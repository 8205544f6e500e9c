"""Without libnghttp2, everything else works, and the messages name the package that helps."""

import json
import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.protocols.http2 import client_session, session
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.installation import Installation
from tests.support.daemons.reloads import by_request

FILE = "listeners: {web: {bind: 127.0.0.1:8080, http2: on}}\nroutes: [{name: all, respond: {status: 200}}]\n"


@pytest.fixture
def missing(monkeypatch: pytest.MonkeyPatch) -> str:
    """The reason that is given if no library is found."""
    monkeypatch.setattr(session, "_LIBRARIES", ("/nowhere/libnghttp2.so.14",))
    reason = session._load()
    monkeypatch.setattr(session, "MISSING", reason)
    return reason


def test_the_reason_names_the_packages(missing: str) -> None:
    assert missing.startswith("libnghttp2.so.14 was not found; install the package libnghttp2-14 (Debian")


def test_http_2_to_backends_is_missing_for_the_same_reason(missing: str) -> None:
    assert client_session._load() == missing


def test_check_warns_only_if_a_listener_offers_http_2(missing: str) -> None:
    def warnings(text: str) -> list[str]:
        return [str(problem) for problem in check_named_files(load(text.encode(), "f.yaml", {}, cores=1))]

    assert warnings(FILE) == [
        f"f.yaml:1:48: listeners.web.http2: warning: clients can only use HTTP/1.1, because {missing}"
    ]
    assert warnings(FILE.replace(", http2: on", "")) == []


@pytest.mark.parametrize(
    ("keys", "place"),
    [
        ("protocol: http2, health_check: grpc", "3:25: pools.app.protocol"),
        ("health_check: grpc", "3:29: pools.app.health_check"),
        ("health_check: {protocol: http2}", "3:40: pools.app.health_check.protocol"),
        ("health_check: /up", ""),
    ],
)
def test_check_refuses_a_pool_that_needs_http_2(keys: str, place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_session, "MISSING", "it is missing")
    text = FILE + f"pools: {{app: {{{keys}, backends: ['a:1']}}}}\n"
    found = [str(problem) for problem in check_named_files(load(text.encode(), "f.yaml", {}, cores=1))]
    remedy = "if the daemon is running, also run `balancer upgrade`"
    problem = f"f.yaml:{place}: HTTP/2 to backends is not available, because it is missing; {remedy}"
    assert found == [problem] * bool(place)


def test_the_output_of_the_option_version_has_the_reason(missing: str) -> None:
    assert f"clients can only use HTTP/1.1, because {missing}\n" in CliRunner().invoke(main, ["--version"]).output


@pytest.mark.ci
def test_without_the_extension_the_commands_work(tmp_path: Path) -> None:
    installed = Installation(tmp_path / "packages")
    installed.put("1")
    for file in (installed.package / "protocols" / "http2").glob("_session*.so"):
        file.unlink()
    (tmp_path / "f.yaml").write_text(FILE)
    done = subprocess.run(
        [sys.executable, "-m", "balancer", "check", "--json", "f.yaml"],
        cwd=tmp_path,
        env={**os.environ, **installed.environ},
        capture_output=True,
        check=True,
    )
    (problem,) = json.loads(done.stdout)["problems"]
    assert problem["warning"]
    assert "install a C compiler and the headers of Python" in problem["message"]


@pytest.mark.ci
def test_without_the_extension_for_backends_no_daemon_takes_a_pool_with_http_2(tmp_path: Path) -> None:
    installed = Installation(tmp_path / "packages")
    installed.put("1")
    (extension,) = (installed.package / "protocols" / "http2").glob(f"_client{EXTENSION_SUFFIXES[0]}")
    shutil.move(extension, tmp_path / "away")

    def command(*words: str) -> tuple[int, str]:
        environ = {**os.environ, **installed.environ}
        arguments = [sys.executable, "-m", "balancer", *words]
        done = subprocess.run(arguments, cwd=tmp_path, env=environ, capture_output=True, text=True, timeout=60)
        return done.returncode, done.stdout + done.stderr

    def configuration(protocol: str) -> dict[str, object]:
        pools = {"app": {"protocol": protocol, "backends": ["127.0.0.1:1"]}}
        routes = [{"name": "all", "pool": "app"}]
        return {"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes, "pools": pools}

    reason = "pools.app.protocol: HTTP/2 to backends is not available, because the extension"
    version = command("--version")[1]
    assert "without http2_backends" in version
    assert "_client was not built" in version
    for comes_late in (False, True):
        with Daemon(configuration("http1"), tmp_path, environ=installed.environ, current_folder=tmp_path) as daemon:
            daemon.write(configuration("http2"))
            if comes_late:
                shutil.copy(tmp_path / "away", extension)
            refused = by_request(daemon).text
            assert reason in refused
            assert "run `balancer upgrade`" in refused
    extension.unlink()
    for word in ("check", "run"):
        code, output = command(word, "balancer.yaml")
        assert code
        assert reason in output
