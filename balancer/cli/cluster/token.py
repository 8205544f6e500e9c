"""`balancer cluster token`: make the only secret of a cluster, and rotate it."""

import os
import stat
from collections.abc import Sequence

import click

from balancer.atomic_file import replacing
from balancer.cluster_token import TokenError, new_token, read_token


@click.command("token")
@click.argument("file")
@click.option("--rotate", is_flag=True, help="Put a new token before the one in FILE. Both are then valid.")
@click.option("--finish", is_flag=True, help="Remove the old token from FILE, once `balancer status` says so.")
def token(file: str, rotate: bool, finish: bool) -> None:
    """Write a new cluster token into FILE, with mode 0600.

    Copy the file to each balancer, and name it in `token_file`. Whoever has it controls the cluster. Running balancers
    notice a changed file by themselves.
    """
    if rotate and finish:
        raise click.UsageError("give either --rotate or --finish")
    try:
        if rotate:
            _rotate(file)
        elif finish:
            _finish(file)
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


def _finish(file: str) -> None:
    found = read_token(file)
    if len(found.tokens) == 1:
        raise click.ClickException(f"{file} has only one token; --rotate begins a rotation")
    _replace(file, found.tokens[:1])
    click.echo(
        f"{file} has only the token {found.fingerprints[0]} now. Copy it to each balancer.\n"
        "Then save a new backup, because older ones need the old token."
    )


def _replace(file: str, tokens: Sequence[str]) -> None:
    """The owner and the mode stay, because the balancer must still be able to read the file."""
    before = os.stat(file)
    with replacing(os.path.realpath(file), durable=True) as stream:
        os.fchown(stream.fileno(), before.st_uid, before.st_gid)
        os.fchmod(stream.fileno(), stat.S_IMODE(before.st_mode))
        stream.write("".join(f"{each}\n" for each in tokens).encode())
