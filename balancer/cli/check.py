"""`balancer check`: print all problems of a configuration file, with their places and corrections."""

import sys

import click
import msgspec

from balancer.daemon.loading.config_file import UnusableFileError, read_config
from balancer.daemon.starting.start_checks import StartChecks
from balancer.errors import ConfigError, Problem

BAD = 1
UNUSABLE = 2
_CONTAINERS = "the labels of containers are not checked here; `balancer containers` shows their routes and problems"


def _as_json(file: str, problems: list[Problem], unusable: str = "") -> str:
    """Return the result as JSON: {"file", "good", "problems": [{line, column, path, message, warning}]}.

    If the file cannot be read, the object also has the key "unusable" with the reason.
    """
    result = {
        "file": file,
        "good": not unusable and all(problem.warning for problem in problems),
        "problems": [_fields(problem) for problem in problems],
    }
    if unusable:
        result["unusable"] = unusable
    return msgspec.json.encode(result).decode()


def _fields(problem: Problem) -> dict[str, object]:
    fields: dict[str, object] = msgspec.to_builtins(problem)
    del fields["tolerated"]  # this command shows tolerated problems as normal errors, so the field is not needed
    return fields


def _counted(number: int, word: str) -> str:
    return f"{number} {word}" if number == 1 else f"{number} {word}s"


def problems_of(path: str) -> tuple[list[Problem], list[str]]:
    """Return all problems of the configuration at `path`, and notes about what this command cannot check."""
    checks = StartChecks(path)
    try:
        loaded = read_config(path, checks)
        found = loaded.warnings
        if loaded.config.containers is not None:
            checks.notes.append(_CONTAINERS)
    except ConfigError as error:
        found = error.problems
    return [msgspec.structs.replace(each, warning=each.warning and not each.tolerated) for each in found], checks.notes


@click.command(short_help="Check a configuration file.")
@click.argument("config")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of lines.")
def command(config: str, as_json: bool) -> None:
    """Check the configuration file CONFIG, and print every problem as FILE:LINE:COLUMN: PATH: message.

    Exit status: 0 the file is good (warnings are allowed), 1 it has errors, 2 it cannot be read.
    """
    try:
        problems, notes = problems_of(config)
    except UnusableFileError as error:
        click.echo(_as_json(config, [], str(error)) if as_json else str(error), err=not as_json)
        sys.exit(UNUSABLE)
    errors = sum(not problem.warning for problem in problems)
    warnings = len(problems) - errors
    if as_json:
        click.echo(_as_json(config, problems))
    else:
        for problem in problems:
            click.echo(str(problem))
        tail = f", {_counted(warnings, 'warning')}" if warnings else ""
        click.echo(f"{config}: {_counted(errors, 'error')}{tail}" if errors else f"{config}: good{tail}")
        for note in notes:
            click.echo(f"note: {note}")
    if errors:
        sys.exit(BAD)
