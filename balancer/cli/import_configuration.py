"""`balancer import`: convert a configuration of nginx, HAProxy, Caddy or Traefik into ours."""

import os
import stat
import sys

import click

from balancer.cli.import_report import report
from balancer.cli.terminal import printable
from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.diagnosis.import_audit import Audit, Verdict, audit
from balancer.errors import ConfigError
from balancer.migration.credentials import has_credentials
from balancer.migration.detect import NAMES
from balancer.migration.importing import Imported, import_file
from balancer.migration.plan import MigrationError

OPEN = 1
UNUSABLE = 2
_PRIVATE = 0o600
_MADE_PRIVATE = "{} seems to hold a password or token, so only its owner can read it. Give it to the balancer's user."
_KEEP_PRIVATE = "The result seems to hold a password or token. Let only the balancer's user read it."


def _errors(text: str, name: str) -> list[str]:
    """Return the errors that `balancer check` finds in the result, such as missing certificates."""
    try:
        base = os.path.dirname(os.path.abspath(name))
        problems = load(text.encode("utf-8"), name, os.environ, base=base, further=check_named_files).warnings
    except ConfigError as error:
        problems = error.problems
    return [f"line {each.line}: {each.path}: {each.message}" for each in problems if not each.warning]


def _open_private(path: str, flags: int) -> int:
    """An existing file loses its content only after it has become private. Devices and pipes stay as they are."""
    descriptor = os.open(path, flags & ~os.O_TRUNC, _PRIVATE)
    try:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.fchmod(descriptor, _PRIVATE)
            os.ftruncate(descriptor, 0)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _write(text: str, output: str | None, *, private: bool) -> None:
    if output is None:
        sys.stdout.write(text)
        return
    try:
        with open(output, "w", encoding="utf-8", opener=_open_private if private else None) as file:
            file.write(text)
    except OSError as error:
        click.echo(f"{output} cannot be written: {error.strerror}", err=True)
        sys.exit(UNUSABLE)


def _failure(imported: Imported, found: Audit) -> str:
    if imported.unread:
        return "An included file was not read"
    if any(each.verdict is Verdict.OPEN for each in found.protections):
        return "A protection is open"
    if any(each.cause is None for each in found.lost):
        return "A backend or folder is lost"
    return ""


@click.command("import")
@click.argument("file")
@click.option("--from", "product", type=click.Choice(NAMES), help="The product. Default: found out from the content.")
@click.option("-o", "--output", metavar="FILE", help="Write to this new file. Default: standard output.")
@click.option("--force", is_flag=True, help="Replace the file if it exists.")
@click.option(
    "--allow-dir",
    multiple=True,
    type=click.Path(exists=True, file_okay=False),
    help="Also read included files below this directory; repeatable.",
)
@click.option("--allow-open", is_flag=True, help="Write the result even if a protection is open or a part is lost.")
@click.option("-v", "--verbose", is_flag=True, help="Also list details, and the test of each protection.")
def command(
    file: str,
    *,
    product: str | None,
    output: str | None,
    force: bool,
    allow_dir: tuple[str, ...],
    allow_open: bool,
    verbose: bool,
) -> None:
    """Convert FILE, a configuration of nginx, HAProxy, Caddy or Traefik, into a configuration of the balancer.

    FILE can also be a directory of Traefik files. Comments in the result name the origin of each part. A list on
    standard error says what you must do, and what visitors may notice. The import also tests that the result keeps
    the protections, backends and directories of the original.

    Exit status: 0 converted, 1 nothing was written, because an included file was not read, a protection is open, or a
    backend or directory is lost without a note, 2 the file cannot be read or the result cannot be written.
    """
    if output is not None and not force and os.path.lexists(output):
        click.echo(f"{output} exists already; write another name, or --force to replace it", err=True)
        sys.exit(UNUSABLE)
    try:
        imported = import_file(file, product or "", os.environ, allow_dir)
        found = audit(file, imported, os.environ)
    except MigrationError as error:
        for line in str(error).splitlines():
            click.echo(printable(line), err=True)
        sys.exit(UNUSABLE)
    failure = "" if allow_open else _failure(imported, found)
    private = has_credentials(imported.text)
    if not failure:
        _write(imported.text, output, private=private)
    click.echo(f"{file}: imported from {imported.product}", err=True)
    if private and not failure:
        click.echo(_MADE_PRIVATE.format(output) if output and os.path.isfile(output) else _KEEP_PRIVATE, err=True)
    errors = _errors(imported.text, output or "balancer.yaml")
    for line in report(imported, found, errors, verbose=verbose):
        click.echo(printable(line), err=True)
    if failure:
        click.echo(f"\n{failure}, so nothing was written. To repair the result yourself, add --allow-open.", err=True)
        sys.exit(OPEN)
