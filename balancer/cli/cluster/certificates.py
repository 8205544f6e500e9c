"""`balancer cluster certificates`: make the certificates of the members of a cluster and of its clients."""

import errno

import click

lazy from balancer.cli.cluster.certificate_files import CertificateFiles, make_clients, make_members, read_cluster


@click.command("certificates")
@click.argument("config")
@click.option(
    "--client",
    "clients",
    metavar="NAME",
    multiple=True,
    help="Make only a certificate for the client NAME. If the cluster has users, the client acts as the user NAME.",
)
@click.option(
    "--folder", metavar="FOLDER", help="Directory of the certificates. [default: certificates/ beside CONFIG]"
)
def certificates(config: str, clients: tuple[str, ...], folder: str | None) -> None:
    """Make a CA, and a certificate for each member of the cluster in the configuration file CONFIG.

    The command prints which files each member needs, and the line for its configuration file. To renew all
    certificates of the directory, also those of clients, run it again and copy the new files. Members need no restart.
    """
    cluster = read_cluster(config)
    files = CertificateFiles(config, folder)
    try:
        if clients:
            make_clients(files, clients, cluster)
        else:
            make_members(files, cluster)
    except OSError as error:
        # EPIPE means that a reader such as `head` has closed our output. click then ends without a message.
        if error.errno == errno.EPIPE:
            raise
        raise click.ClickException(f"{error.filename or files.folder}: {error.strerror or error}") from None
