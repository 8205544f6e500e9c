"""Tests of `python -m loadtest`: its subcommands, their help, and the default one."""

import subprocess
import sys

import pytest
from click.testing import CliRunner

from loadtest.__main__ import MODULES, main
from loadtest.harness.templates import LOADTEST


def test_each_subcommand_is_listed_and_has_help() -> None:
    listed = CliRunner().invoke(main, ["--help"]).output
    for name in MODULES:
        assert f"\n  {name} " in listed
        done = CliRunner().invoke(main, [name, "--help"], prog_name="loadtest", catch_exceptions=False)
        usage, explanation, *_ = done.output.split("\n\n")
        assert done.exit_code == 0
        assert usage.startswith(f"Usage: loadtest {name} ")
        assert not explanation.startswith("Options:"), name


def test_each_command_is_a_subcommand_and_no_module_is_a_script() -> None:
    sources = {
        ".".join(path.relative_to(LOADTEST.parent).with_suffix("").parts): path.read_text(encoding="utf-8")
        for path in LOADTEST.rglob("*.py")
    }
    assert {module for module, text in sources.items() if "@click.command" in text} == set(MODULES.values())
    assert [module for module, text in sources.items() if "__name__ ==" in text] == ["loadtest.__main__"]


def test_an_unknown_subcommand_gets_the_list_of_the_known_ones() -> None:
    done = CliRunner().invoke(main, ["fair_queue"])
    assert done.exit_code == 2
    assert all(name in done.output for name in MODULES)


def test_options_without_a_subcommand_go_to_cpu() -> None:
    done = CliRunner().invoke(main, ["--gates", "--workload", "nothing"])
    assert done.exit_code == 2
    assert "'nothing' is not one of get64" in done.output


@pytest.mark.ci
def test_the_list_of_subcommands_imports_no_measurement() -> None:
    argv = [sys.executable, "-v", "-m", "loadtest", "--help"]
    done = subprocess.run(argv, cwd=LOADTEST.parent, capture_output=True, text=True, check=True)
    assert "import 'loadtest.harness.processes'" in done.stderr
    assert [module for module in MODULES.values() if f"import '{module}'" in done.stderr] == []
