"""`balancer cluster credentials`: make the files for a program on another machine, from the cluster token."""

import shlex
from datetime import UTC, datetime
from pathlib import Path

import click

from balancer.atomic_file import replacing
from balancer.client import environment
from balancer.client.addresses import ENDPOINTS
from balancer.cluster_token import TokenError, read_token
from balancer.config.model import Bind, EmbeddedCluster
from balancer.config.schema.addresses import backend_address
from balancer.transport.api.connection_names import plain_ip
lazy from balancer.cli.cluster.certificate_files import check_client_name, read_cluster, stem_of
lazy from balancer.transport.tls.certificate_authority import Authority


@click.command("credentials")
@click.argument("config")
@click.argument("name")
@click.option("--folder", metavar="FOLDER", help="Directory for the files. [default: NAME]")
def credentials(config: str, name: str, folder: str | None) -> None:
    """Make a client certificate for the program NAME, from the cluster token of the configuration file CONFIG.

    The command writes ca.pem, client.pem and client.key, and prints the environment variables for them. If the cluster
    has users, the program acts as the user NAME. Otherwise it may do everything. The files are valid for two years, or
    until the token is rotated.
    """
    check_client_name(name, "NAME")
    coordination = read_cluster(config).coordination
    cluster = None if coordination is None else coordination.embedded
    if cluster is None or cluster.token_file is None:
        raise click.ClickException(f"{config} has no `token_file`; with `tls`, use `balancer cluster certificates`")
    target = Path(folder or stem_of(name))
    try:
        ends = _write_files(target, name, cluster.token_file, None if cluster.tls is None else cluster.tls.ca)
    except TokenError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename or target}: {error.strerror or error}") from None
    click.echo(f"Copy {target} to the program's machine. It is valid until {ends.date()}. There, set:", err=True)
    variables = {
        ENDPOINTS: ",".join(_endpoints(cluster)),
        environment.CA: target / "ca.pem",
        environment.CERT: target / "client.pem",
        environment.KEY: target / "client.key",
    }
    for variable, value in variables.items():
        click.echo(f"export {variable}={shlex.quote(str(value))}")
    if plain_ip(cluster.client.host).is_loopback:
        advice = f"add `client: 0.0.0.0:{cluster.client.port}` to `embedded`"
        click.echo(f"Other machines cannot reach {cluster.client.text} yet: {advice}.", err=True)


def _write_files(target: Path, name: str, token_file: str, written_ca: str | None) -> datetime:
    """The newest CA issues the certificate. All are trusted, because members show a certificate of the oldest."""
    authorities = [Authority.of_token(key) for key in read_token(token_file).ca_keys]
    trusted = b"".join(each.certificate for each in authorities)
    if written_ca is not None:
        trusted += Path(written_ca).read_bytes()
    issued = authorities[0].client(name, datetime.now(UTC))
    target.mkdir(parents=True, exist_ok=True)
    for file_name, content, mode in (
        ("ca.pem", trusted, 0o644),
        ("client.key", issued.key, 0o600),
        ("client.pem", issued.certificate, 0o644),
    ):
        with replacing(target / file_name, durable=True, mode=mode) as file:
            file.write(content)
    return issued.ends


def _endpoints(cluster: EmbeddedCluster) -> list[str]:
    hosts = (backend_address(address)[0] for address in cluster.members.values())
    return list(dict.fromkeys(f"https://{Bind(host=host, port=cluster.client.port).text}" for host in hosts))
