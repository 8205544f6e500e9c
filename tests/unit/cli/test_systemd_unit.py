"""The unit that `balancer systemd-unit` prints: systemd accepts it, and it fits the file and the installation."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer import python_process
from balancer.cli.systemd_unit import command, unit

FILE = 'listeners: {web: {bind: "127.0.0.1:80"}}\nroutes: [{name: all, respond: {status: 204}}]\npools: {}\n'


def printed(folder: Path, more: str = "", name: str = "balancer.yaml") -> str:
    """The unit for a file with these further keys."""
    (folder / name).write_text(FILE + more)
    result = CliRunner().invoke(command, [str(folder / name)])
    assert (result.exit_code, result.stderr) == (0, "")
    return result.stdout


def setting(text: str, name: str) -> str:
    """The value of one setting."""
    [value] = re.findall(rf"^{name}=(.*)$", text, re.MULTILINE)
    return str(value)


def verified(unit: Path) -> tuple[int, str]:
    """Return the exit code and the warnings of systemd. It sees none of this machine's units, which may have faults."""
    unit.with_name("sysinit.target").write_text("[Unit]\n")  # each service requires it
    verify = ["systemd-analyze", "verify", "--man=no", str(unit)]
    environ = {**os.environ, "SYSTEMD_UNIT_PATH": str(unit.parent)}
    done = subprocess.run(verify, env=environ, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stderr


@pytest.mark.ci
@pytest.mark.real_part("systemd-analyze")
@pytest.mark.parametrize("name", ["balancer.yaml", """50% "off" $HOME \\ it's.yaml"""])
def test_systemd_accepts_the_unit_for_any_file_name(tmp_path: Path, name: str) -> None:
    (tmp_path / "balancer.service").write_text(printed(tmp_path, name=name))
    assert verified(tmp_path / "balancer.service") == (0, "")


@pytest.mark.ci
@pytest.mark.real_part("systemd-analyze")
def test_the_check_with_systemd_finds_an_unknown_key(tmp_path: Path) -> None:
    (tmp_path / "balancer.service").write_text(printed(tmp_path).replace("OOMPolicy", "OomPolicy"))
    assert "OomPolicy" in verified(tmp_path / "balancer.service")[1]


def test_the_time_limit_for_a_stop_is_longer_than_the_grace_times_of_the_file(tmp_path: Path) -> None:
    assert int(setting(printed(tmp_path), "TimeoutStopSec")) > 5 + 30 + 60
    long = printed(tmp_path, "shutdown_delay: 1m\nshutdown_grace: 2m\ntunnel_grace: 1h\n")
    assert int(setting(long, "TimeoutStopSec")) > 60 + 120 + 3600


def test_the_service_continues_if_a_worker_is_killed_for_lack_of_memory(tmp_path: Path) -> None:
    assert setting(printed(tmp_path), "OOMPolicy") == "continue"


def test_the_reload_command_of_the_unit_uses_the_configured_admin_address(tmp_path: Path) -> None:
    text = printed(tmp_path, 'admin: {bind: "127.0.0.1:9999", token_file: "the token"}\n')
    assert setting(text, "ExecReload").endswith(
        f' reload --admin http://127.0.0.1:9999 --token-file "{tmp_path}/the token"'
    )


def test_without_a_usable_file_the_unit_has_the_defaults_and_a_warning_appears(tmp_path: Path) -> None:
    result = CliRunner().invoke(command, [str(tmp_path / "later.yaml")])
    assert result.exit_code == 0
    assert "no such file" in result.stderr
    assert setting(result.stdout, "ExecStart").endswith(f" run {tmp_path}/later.yaml")


def test_the_unit_starts_the_installation_that_printed_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = tmp_path / "bin" / "balancer"
    script.parent.mkdir()
    script.touch(0o755)
    monkeypatch.setattr(sys, "argv", [str(script)])
    assert python_process.balancer() == [str(script)]
    monkeypatch.setattr(sys, "argv", ["/nothing/balancer/__main__.py"])
    monkeypatch.setattr(sys, "executable", str(script.parent / "python3"))
    assert python_process.balancer() == [str(script)], "beside the interpreter, for `python -m balancer`"
    script.unlink()
    assert python_process.balancer() == python_process.command("balancer"), "not installed"


def test_the_usr_folder_stays_writable_if_it_contains_the_configuration_file() -> None:
    assert setting(unit(["balancer"], "/etc/balancer.yaml", None), "ProtectSystem") == "yes"
    assert setting(unit(["balancer"], "/usr/local/etc/balancer.yaml", None), "ProtectSystem") == "no"
