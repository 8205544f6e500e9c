"""`balancer import`: convert a configuration of nginx, HAProxy, Caddy or Traefik into ours."""

import os
import sys
from collections.abc import Iterable
from pathlib import Path

import click

from balancer.cli.terminal import printable
from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from balancer.diagnosis.import_audit import Finding, Verdict, audit
from balancer.errors import ConfigError
from balancer.migration.detect import NAMES
from balancer.migration.importing import Imported, import_file
from balancer.migration.plan import MigrationError

OPEN = 1
UNUSABLE = 2


def _errors(text: str, name: str) -> list[str]:
    """Return the errors that `balancer check` finds in the result, such as missing certificates."""
    try:
        base = os.path.dirname(os.path.abspath(name))
        problems = load(text.encode("utf-8"), name, os.environ, base=base, further=check_named_files).warnings
    except ConfigError as error:
        problems = error.problems
    return [f"line {each.line}: {each.path}: {each.message}" for each in problems if each.tolerated or not each.warning]


def _report(imported: Imported, source: str, errors: list[str]) -> None:
    """Print the notes for the user on standard error, because standard output must contain only the configuration."""
    click.echo(f"{source}: imported from {imported.product}", err=True)
    if errors:
        click.echo("\n`balancer check` does not accept the result yet:", err=True)
        _list(errors)
    if imported.omissions:
        click.echo("\nLeft out:", err=True)
    for site, texts in imported.omissions.items():
        _list(texts, site)
    if imported.remarks:
        click.echo("\nDifferences:", err=True)
        _list(imported.remarks)
    if imported.needless:
        click.echo("\nNot needed here:", err=True)
        _list(f"{', '.join(names)}: {reason}" for reason, names in imported.needless.items())


def _report_protections(findings: list[Finding]) -> None:
    if not findings:
        click.echo("\nProtections: the import found no login, address list or refusal in the original.", err=True)
        return
    click.echo("\nProtections of the original, and what a stranger gets from the new file:", err=True)
    for each in sorted(findings, key=lambda each: each.verdict is Verdict.OPEN):
        _list([printable(f"{each.verdict.value}: {each.text}")], printable(str(each.place)))


def _write(text: str, output: str | None) -> None:
    if output is None:
        sys.stdout.write(text)
        return
    try:
        Path(output).write_text(text, encoding="utf-8")
    except OSError as error:
        click.echo(f"{output} cannot be written: {error.strerror}", err=True)
        sys.exit(UNUSABLE)


def _list(texts: Iterable[str], heading: str = "") -> None:
    if heading:
        click.echo(f"  {heading}", err=True)
    for text in texts:
        click.echo(f"{'    ' if heading else '  '}{text}", err=True)


@click.command("import")
@click.argument("file")
@click.option("--from", "product", type=click.Choice(NAMES), help="The product. Default: found out from the content.")
@click.option("-o", "--output", metavar="FILE", help="Write to this new file. Default: standard output.")
@click.option("--force", is_flag=True, help="Replace the file if it exists.")
@click.option("--allow-open", is_flag=True, help="Write the result even if a protection is open in it.")
def command(file: str, product: str | None, output: str | None, force: bool, allow_open: bool) -> None:
    """Convert FILE, a configuration of nginx, HAProxy, Caddy or Traefik, into a configuration of the balancer.

    FILE can also be a folder with files of Traefik. Comments in the result name the origin of each part. Everything
    that was left out is printed on standard error, with the reason. So are the errors that `balancer check` still
    finds, such as missing certificates. The list ends with the protections of the original, each with what the result
    does with a stranger's request there.

    Exit status: 0 converted, 1 a protection is open, so nothing was written, 2 the file cannot be read or the result
    cannot be written.
    """
    if output is not None and not force and os.path.lexists(output):
        click.echo(f"{output} exists already; write another name, or --force to replace it", err=True)
        sys.exit(UNUSABLE)
    try:
        imported = import_file(file, product or "", os.environ)
        findings = audit(file, imported, os.environ)
    except MigrationError as error:
        click.echo(str(error), err=True)
        sys.exit(UNUSABLE)
    fails = not allow_open and any(each.verdict is Verdict.OPEN for each in findings)
    if not fails:
        _write(imported.text, output)
    _report(imported, file, _errors(imported.text, output or "balancer.yaml"))
    _report_protections(findings)
    if fails:
        click.echo(
            "\nA protection is open, so nothing was written. To repair the result yourself, add --allow-open.", err=True
        )
        sys.exit(OPEN)
