"""`balancer cluster token`: make the only secret of a cluster."""

import os

import click

from balancer.cluster_token import new_token


@click.command("token")
@click.argument("file")
def token(file: str) -> None:
    """Write a new cluster token into FILE, with mode 0600.

    Copy the file to each balancer, and name it in `token_file`. Whoever has it controls the cluster.
    """
    try:
        with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as stream:
            stream.write(f"{new_token()}\n")
            stream.flush()
            os.fsync(stream.fileno())
    except FileExistsError:
        raise click.ClickException(f"{file} exists, and a cluster may depend on it, so it stays") from None
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror or error}") from None
    click.echo(f"Wrote {file}. Copy it to each balancer, and name it in `token_file`.")
