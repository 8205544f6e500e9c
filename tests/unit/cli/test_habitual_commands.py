"""What people type without the manual."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main


def test_the_file_of_the_current_folder_is_the_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    missing = CliRunner().invoke(main, ["check"])
    assert (missing.exit_code, "example minimal > balancer.yaml" in missing.output) == (2, True)
    Path("balancer.yml").touch()
    assert "balancer check balancer.yml" in CliRunner().invoke(main, ["check"]).output
    Path("balancer.yaml").write_text("listeners: [{bind: '127.0.0.1:0', pool: app}]\npools: {app: [127.0.0.1:1]}")
    assert "balancer.yaml: good" in CliRunner().invoke(main, ["check"]).output


@pytest.mark.parametrize(
    ("word", "ours"),
    [
        ("start", "balancer run"),
        ("restart", "balancer reload"),
        ("disable", "balancer drain"),
        ("enable", "balancer undrain"),
        ("add", "balancer reload"),
        ("backends", "balancer status"),
    ],
)
def test_a_command_of_other_products_names_ours(word: str, ours: str) -> None:
    result = CliRunner().invoke(main, [word])
    assert (result.exit_code, ours in result.output) == (2, True)


@pytest.mark.parametrize("words", [[], ["drain"], ["cluster", "lock"]])
def test_help_is_a_command(words: list[str]) -> None:
    result = CliRunner().invoke(main, ["help", *words])
    assert (result.exit_code, result.output) == (0, CliRunner().invoke(main, [*words, "--help"]).output)


def test_explain_assumes_get(project: Path) -> None:
    words = ["http://a.test:8080/", "--file", str(project / "config/resilience.yaml")]
    result = CliRunner().invoke(main, ["explain", *words])
    assert (result.exit_code, result.output) == (0, CliRunner().invoke(main, ["explain", "GET", *words]).output)
