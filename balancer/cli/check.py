"""`balancer check`: print all problems of a configuration file, with their places and corrections."""

import sys
from collections.abc import Callable

import click
import msgspec

from balancer.cli.config_argument import config_argument
from balancer.config.load import Loaded, nothing_further
from balancer.daemon.loading.config_file import UnusableFileError, read_config
from balancer.errors import ConfigError, Problem
from balancer.python_process import IS_LINUX

BAD = 1
UNUSABLE = 2
_NOT_LINUX = "outside Linux, the files, addresses and users that the configuration names are not checked"
_CONTAINERS = "the labels of containers are not checked here; `balancer containers` shows their routes and problems"


def _as_json(file: str, problems: list[Problem], notes: list[str], unusable: str = "") -> str:
    """Return the result as JSON: {"file", "good", "problems": [{line, column, path, message, warning}], "notes"}.

    If the file cannot be read, the object also has the key "unusable" with the reason.
    """
    result = {
        "file": file,
        "good": not unusable and all(problem.warning for problem in problems),
        "problems": [_fields(problem) for problem in problems],
        "notes": notes,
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


def _machine_checks(path: str) -> tuple[Callable[[Loaded], list[Problem]], list[str]]:
    """Return the checks that depend on this machine, and the list that gets their notes."""
    if not IS_LINUX:
        return nothing_further, [_NOT_LINUX]
    from balancer.daemon.starting.start_checks import StartChecks

    checks = StartChecks(path)
    return checks, checks.notes


def problems_of(path: str) -> tuple[list[Problem], list[str]]:
    """Return all problems of the configuration at `path`, and notes about what this command cannot check."""
    checks, notes = _machine_checks(path)
    try:
        loaded = read_config(path, checks)
        found = loaded.warnings
        if loaded.config.containers is not None:
            notes.append(_CONTAINERS)
    except ConfigError as error:
        found = error.problems
    return [msgspec.structs.replace(each, warning=each.warning and not each.tolerated) for each in found], notes


@click.command()
@config_argument
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of lines.")
def command(config: str, as_json: bool) -> None:
    """Check the configuration file CONFIG, and print every problem as FILE:LINE:COLUMN: PATH: message.

    The default is ./balancer.yaml. Exit status: 0 the file is good (warnings are allowed), 1 it has errors, 2 it cannot
    be read.
    """
    try:
        problems, notes = problems_of(config)
    except UnusableFileError as error:
        click.echo(_as_json(config, [], [], str(error)) if as_json else str(error), err=not as_json)
        sys.exit(UNUSABLE)
    errors = sum(not problem.warning for problem in problems)
    warnings = len(problems) - errors
    if as_json:
        click.echo(_as_json(config, problems, notes))
    else:
        for problem in problems:
            click.echo(str(problem))
        tail = f", {_counted(warnings, 'warning')}" if warnings else ""
        click.echo(f"{config}: {_counted(errors, 'error')}{tail}" if errors else f"{config}: good{tail}")
        for note in notes:
            click.echo(f"note: {note}")
    if errors:
        sys.exit(BAD)
