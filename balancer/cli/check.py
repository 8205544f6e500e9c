"""`balancer check`: print all problems of a configuration file, with their places and corrections."""

import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click
import msgspec

from balancer.cli.config_argument import config_argument
from balancer.cli.local_config import saved_on_this_machine
from balancer.cli.pydantic_plugins import without_pydantic_plugins
from balancer.config.load import Loaded, nothing_further
from balancer.config.model.config import SCHEME
from balancer.config.reading.files import UnreadableError
from balancer.config.reading.shared_parts import shared_in
from balancer.daemon.loading.config_file import SharedTexts, UnusableFileError, read_config, read_main
from balancer.errors import ConfigError, Problem
from balancer.python_process import IS_LINUX
lazy from balancer.daemon.starting.start_checks import StartChecks  # only Linux has what it imports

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
    checks = StartChecks(path)
    return checks, checks.notes


def problems_of(path: str, shared: SharedTexts = saved_on_this_machine) -> tuple[list[Problem], list[str]]:
    """Return all problems of the configuration at `path`, and notes about what this command cannot check."""
    checks, notes = _machine_checks(path)
    try:
        loaded = read_config(path, checks, shared)
        found = loaded.warnings
        if loaded.config.containers is not None:
            notes.append(_CONTAINERS)
    except ConfigError as error:
        found = error.problems
    return [msgspec.structs.replace(each, warning=each.warning and not each.tolerated) for each in found], notes


def _with_shared_files(path: str, options: tuple[str, ...]) -> tuple[list[Problem], list[str]]:
    """Like `problems_of`. The problems name the given files in place of `cluster:NAME`."""
    files = {}
    for option in options:
        name, has_name, file = option.partition("=")
        files[name.removeprefix(SCHEME) if has_name else Path(option).stem] = file if has_name else option
    texts = {name: read_main(file) for name, file in files.items()}
    with suppress(ConfigError):  # `problems_of` reports it
        included = shared_in(read_config(path, nothing_further, lambda *_: {}).texts)
        if unused := sorted(files.keys() - included.keys()):
            raise UnusableFileError(f"{path} does not include {SCHEME}{unused[0]}; write --shared NAME=FILE")

    def with_saved(path: str, runtime_dir: str | None, token_file: str | None) -> dict[str, bytes]:
        with suppress(UnreadableError):  # a name that is left without a text gets a warning
            return {**saved_on_this_machine(path, runtime_dir, token_file), **texts}
        return texts

    problems, notes = problems_of(path, with_saved)
    by_pattern = {SCHEME + name: file for name, file in files.items()}
    return [msgspec.structs.replace(each, file=by_pattern.get(each.file, each.file)) for each in problems], notes


@click.command()
@config_argument
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object instead of lines.")
@click.option(
    "--shared",
    multiple=True,
    metavar="[NAME=]FILE",
    help="Use FILE for `cluster:NAME`, in place of the saved version. The default NAME is that of the file.",
)
def command(config: str, as_json: bool, shared: tuple[str, ...]) -> None:
    """Check the configuration file CONFIG, and print every problem as FILE:LINE:COLUMN: PATH: message.

    The default is ./balancer.yaml. Exit status: 0 the file is good (warnings are allowed), 1 it has errors, 2 it cannot
    be read.
    """
    try:
        with without_pydantic_plugins():
            problems, notes = _with_shared_files(config, shared) if shared else problems_of(config)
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
