"""Without libnghttp2, everything else works, and the messages name the package that helps."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.protocols.http2 import session
from tests.support.daemons.installation import Installation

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


def test_check_warns_only_if_a_listener_offers_http_2(missing: str) -> None:
    def warnings(text: str) -> list[str]:
        return [str(problem) for problem in check_named_files(load(text.encode(), "f.yaml", {}, cores=1))]

    assert warnings(FILE) == [
        f"f.yaml:1:48: listeners.web.http2: warning: clients can only use HTTP/1.1, because {missing}"
    ]
    assert warnings(FILE.replace(", http2: on", "")) == []


def test_the_output_of_the_option_version_has_the_reason(missing: str) -> None:
    assert f"clients can only use HTTP/1.1, because {missing}\n" in CliRunner().invoke(main, ["--version"]).output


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
