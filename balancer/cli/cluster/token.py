"""`balancer cluster token`: make the only secret of a cluster, and rotate it."""

import os
import stat
from collections.abc import Sequence
from pathlib import Path

import click

from balancer.admin.token_rotation import PATH, RotationState
from balancer.cli.admin_access import admin_option, token_option
from balancer.cli.running_daemon import RefusedError, daemon_at
from balancer.credentials.cluster_token import TokenError, new_token, read_token
from balancer.disk.atomic_file import replacing

_RISK = "a balancer without the new token is locked out, and values that still have the old one cannot be read"


@click.command("token")
@click.argument("file")
@click.option("--rotate", is_flag=True, help="Put a new token before the one in FILE. Both are then valid.")
@click.option("--finish", is_flag=True, help="Remove the old token from FILE, if a balancer sees no need for it.")
@click.option("--force", is_flag=True, help="With --finish: ask no balancer.")
@admin_option("url")
@token_option
def token(file: str, *, rotate: bool, finish: bool, force: bool, url: str | None, token_file: Path | None) -> None:
    """Write a new cluster token into FILE, with mode 0600.

    Copy the file to each balancer, and name it in `token_file`. Whoever has it controls the cluster. Running balancers
    notice a changed file by themselves.
    """
    if rotate and finish:
        raise click.UsageError("give either --rotate or --finish")
    if force and not finish:
        raise click.UsageError("--force belongs to --finish")
    try:
        if rotate:
            _rotate(file)
        elif finish:
            _finish(file, url, token_file, force=force)
        else:
            _create(file)
    except TokenError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror or error}") from None


def _create(file: str) -> None:
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise click.ClickException(
            f"{file} exists, and a cluster may depend on it; to replace it, add --rotate"
        ) from None
    with open(descriptor, "w", encoding="ascii") as stream:
        stream.write(f"{new_token()}\n")
        stream.flush()
        os.fsync(descriptor)
    click.echo(f"Wrote {file}. Copy it to each balancer, and name it in `token_file`.")


def _rotate(file: str) -> None:
    old = read_token(file).tokens
    if len(old) > 1:
        raise click.ClickException(f"{file} has two tokens already; end that rotation with --finish first")
    _replace(file, (new_token(), *old))
    new, former = read_token(file).fingerprints
    click.echo(
        f"{file} has the new token {new} and the old token {former}. Copy it to each balancer.\n"
        "Keep a copy with your backups, because those made so far need the old token.\n"
        "Give programs new credentials. When `balancer status` says that the old token is no longer needed, run this "
        "command with --finish."
    )


def _finish(file: str, url: str | None, token_file: Path | None, *, force: bool) -> None:
    found = read_token(file)
    if len(found.tokens) == 1:
        raise click.ClickException(f"{file} has only one token; --rotate begins a rotation")
    if force:
        click.echo(f"warning: nothing was checked; {_RISK}", err=True)
    else:
        _check_rotation(file, found.fingerprints, url, token_file)
    try:
        _replace(file, found.tokens[:1])
    except OSError as error:
        checked = "" if force else "the old token is no longer needed, but "
        raise click.ClickException(
            f"{checked}{file} cannot be changed: {error.strerror or error}. If it is mounted, delete the second token "
            "at its source, such as the Secret in Kubernetes"
        ) from None
    click.echo(
        f"{file} has only the token {found.fingerprints[0]} now. Copy it to each balancer.\n"
        "Then save a new backup, because older ones need the old token."
    )


def _check_rotation(file: str, fingerprints: tuple[str, ...], url: str | None, token_file: Path | None) -> None:
    """End the command, unless a balancer has seen the new token at all balancers and in all stored values."""
    with daemon_at(url, token_file, instead=f"add --force, but then {_RISK}") as daemon:
        state = daemon.decoded(daemon.ask(PATH), RotationState)
        if state.tokens != fingerprints:
            reason = (
                f"{file} has the tokens {' and '.join(fingerprints)}, but {daemon.url} has "
                f"{' and '.join(state.tokens) or 'none'}. Copy the file to all machines."
            )
        elif state.obstacle is not None:
            reason = f"{state.obstacle.text}. {state.obstacle.remedy}"
        else:
            return
        raise RefusedError(f"{reason}\nNothing was changed. With --force, {_RISK}.")


def _replace(file: str, tokens: Sequence[str]) -> None:
    """The owner and the mode stay, because the balancer must still be able to read the file."""
    before = os.stat(file)
    with replacing(os.path.realpath(file), durable=True) as stream:
        os.fchown(stream.fileno(), before.st_uid, before.st_gid)
        os.fchmod(stream.fileno(), stat.S_IMODE(before.st_mode))
        stream.write("".join(f"{each}\n" for each in tokens).encode())
