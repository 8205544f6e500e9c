"""How a load test starts a balancer, and what it reports about the balancer's Python."""

import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from loadtest.harness.builds import CHECKOUT, balancer_option, build_of


@click.command()
@balancer_option
def show(balancer: tuple[str, ...]) -> None:
    """Print the words of the command."""
    click.echo("\n".join(balancer))


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ([], list(CHECKOUT)),
        (["--balancer", "program 'an argument'"], ["{folder}/program", "an argument"]),  # absolute, for other folders
    ],
)
def test_the_command_is_split_into_words(
    arguments: list[str], words: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "program"
    program.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    result = CliRunner().invoke(show, arguments)
    assert result.output.splitlines() == [word.format(folder=tmp_path) for word in words]


@pytest.mark.parametrize("command", ["", "no-such-program", "'"])
def test_a_command_that_is_not_a_program_is_refused(command: str) -> None:
    assert CliRunner().invoke(show, ["--balancer", command]).exit_code == 2


@pytest.mark.ci
def test_the_python_of_a_running_balancer_is_described() -> None:
    argv = [sys.executable, "-c", "input('ready\\n')"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        build = build_of(CHECKOUT, process.pid)
        process.communicate(b"\n")
    assert build.balancer.startswith("balancer, version ")
    assert build.python.startswith(f"Python {sys.version.split()[0]} ")
    assert "uvloop" in build.packages
