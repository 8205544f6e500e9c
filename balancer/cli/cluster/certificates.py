"""`balancer cluster certificates`: make the certificates of the members of a cluster and of its clients."""

import errno
from pathlib import Path

import click

from balancer.cli.admin_access import admin_option, token_option
from balancer.cli.cluster.named_credentials import known_revocations, may_option
from balancer.credentials.rights import NamedCredential, Right
lazy from balancer.cli.cluster.certificate_files import (
    CertificateFiles,
    authority_for_clients,
    make_clients,
    make_members,
    read_cluster,
)


@click.command("certificates")
@click.argument("config")
@click.option(
    "--client",
    "clients",
    metavar="NAME",
    multiple=True,
    help="Make only a certificate for the client NAME. If the cluster has users, the client acts as the user NAME.",
)
@may_option
@click.option(
    "--folder", metavar="FOLDER", help="Directory of the certificates. [default: certificates/ beside CONFIG]"
)
@admin_option("url")
@token_option
def certificates(
    config: str,
    *,
    clients: tuple[str, ...],
    rights: frozenset[Right],
    folder: str | None,
    url: str | None,
    token_file: Path | None,
) -> None:
    """Make a CA, and a certificate for each member of the cluster in the configuration file CONFIG.

    The command prints which files each member needs, and the line for its configuration file. To renew all
    certificates of the directory, also those of clients, run it again and copy the new files. Members need no restart.
    """
    if rights and not clients:
        raise click.UsageError("--may belongs to --client")
    cluster = read_cluster(config)
    files = CertificateFiles(config, folder)
    try:
        if clients:
            authority = authority_for_clients(files, clients, cluster)
            revoked = known_revocations(config, url, token_file)
            wanted = [NamedCredential(name, rights, revoked.get(name, frozenset())) for name in clients]
            make_clients(files, authority, wanted, cluster)
        else:
            make_members(files, cluster)
    except OSError as error:
        # EPIPE means that a reader such as `head` has closed our output. click then ends without a message.
        if error.errno == errno.EPIPE:
            raise
        raise click.ClickException(f"{error.filename or files.folder}: {error.strerror or error}") from None
