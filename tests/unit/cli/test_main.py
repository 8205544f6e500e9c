"""The command group: every command exists, has a help text, and is imported only when it is used."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from balancer import __version__
from balancer.admin.compiled_parts import COMPILED_PARTS
from balancer.cli.main import _COMMANDS, LazyGroup, main
from tests.support.running.rows import failing


def test_help_lists_every_command_of_the_table() -> None:
    result = CliRunner().invoke(main, ["--help"])
    assert result.exit_code == 0
    listed = [line.split()[0] for line in result.output.partition("Commands:")[2].splitlines() if line.strip()]
    assert [name for name in listed if name in _COMMANDS] == list(_COMMANDS)


def test_the_short_option_h_prints_the_help() -> None:
    assert CliRunner().invoke(main, ["-h"]).output == CliRunner().invoke(main, ["--help"]).output


def test_the_version_option_shows_the_package_version_and_whether_it_is_compiled() -> None:
    form = "compiled" if COMPILED_PARTS["data_path"] else "interpreted"
    result = CliRunner().invoke(main, ["--version"])
    assert result.exit_code == 0
    assert result.output.startswith(f"balancer, version {__version__} ({form}")


def test_each_command_has_a_sentence_of_help() -> None:
    def check(name: str) -> None:
        command = import_module(f"balancer.cli.{_COMMANDS[name].module}").command
        assert isinstance(command, click.Command)
        assert (command.help or "").strip().partition("\n")[0]

    assert failing(check, sorted(_COMMANDS)) == []


def test_every_command_supports_the_help_option() -> None:
    def check(name: str) -> None:
        result = CliRunner().invoke(main, [name, "--help"])
        assert result.exit_code == 0
        assert result.output.startswith("Usage: ")

    assert failing(check, sorted(_COMMANDS)) == []


def test_an_unknown_command_is_named_and_exits_2() -> None:
    result = CliRunner().invoke(main, ["chekc"])
    assert result.exit_code == 2
    assert "No such command 'chekc'. Did you mean 'check'?" in result.output
    assert "Did you mean" not in CliRunner().invoke(main, ["something"]).output


def test_giving_a_file_instead_of_a_command_prints_how_to_run_the_file() -> None:
    result = CliRunner().invoke(main, ["balancer.yaml"])
    assert (result.exit_code, "balancer run balancer.yaml" in result.output) == (2, True)


def test_examples_are_listed_and_printed_as_they_are() -> None:
    folder = Path(__file__).parents[3] / "config"
    listed = CliRunner().invoke(main, ["example"]).output.splitlines()
    assert [line for line in listed if not line.endswith(".")] == []  # each one is a whole sentence
    assert len(listed) == len([*folder.rglob("*.yaml"), *folder.rglob("*.json")])
    for line in listed:
        name, _, shows = line.partition(" ")
        [file] = folder.glob(f"{name}.*")
        for given in (name, f"config/{name}{file.suffix}"):
            result = CliRunner().invoke(main, ["example", given])
            assert (result.exit_code, result.output) == (0, file.read_text(encoding="utf-8"))
        assert shows.strip()
    assert "minimal, production" in CliRunner().invoke(main, ["example", "nope"]).output


def test_looking_up_an_unknown_command_returns_none() -> None:
    assert isinstance(main, LazyGroup)
    assert main.get_command(click.Context(main), "nothing") is None


@pytest.mark.ci
@pytest.mark.parametrize(
    ("code", "heavy"),
    [
        ("from balancer.cli.main import main; main(['--help'], standalone_mode=False)", ("asyncio", "msgspec", "rich")),
        ("import balancer.cli.check, balancer.daemon.starting.start_checks", ("uvloop", "structlog")),
        ("from balancer.cli.main import main; main(['cluster', 'kv', '--help'], standalone_mode=False)", ("pydantic",)),
    ],
    ids=["help", "check", "cluster"],
)
def test_commands_import_the_proxy_and_the_validation_only_if_they_need_them(code: str, heavy: tuple[str]) -> None:
    code = f"import sys; {code}; print([name for name in {heavy} if name in sys.modules])"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=True)
    assert result.stdout.splitlines()[-1] == "[]"


@pytest.mark.ci
def test_python_can_run_the_package_as_the_same_program() -> None:
    result = subprocess.run(
        [sys.executable, "-m", "balancer", "--version"], capture_output=True, text=True, timeout=30, check=True
    )
    assert result.stdout.split()[2] == __version__


@pytest.mark.ci
def test_the_man_page_has_every_command() -> None:
    script = Path(__file__).parents[3] / ".ci" / "debian" / "man-page"
    page = subprocess.run([sys.executable, script], capture_output=True, text=True, check=True).stdout
    for name in main.list_commands(click.Context(main)):
        assert f"\n.SS balancer {name}\n".replace("-", r"\-") in page
    assert "\n.SS balancer cluster lock\n" in page
    assert r"\fB\-\-keep\-sessions\fR" in page
