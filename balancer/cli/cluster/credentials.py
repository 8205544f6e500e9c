"""`balancer cluster credentials`: make the files for a program from the cluster token, or revoke them."""

import shlex
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click

from balancer.cli.admin_access import ADMIN, admin_option, token_option
from balancer.cli.cluster.named_credentials import balancer_of, described, known_revocations, may_option, revoke
from balancer.client import environment
from balancer.client.addresses import ENDPOINTS
from balancer.config.model import Admin, Bind, EmbeddedCluster
from balancer.config.schema.addresses import backend_address
from balancer.credentials.cluster_token import TokenError, read_token
from balancer.credentials.rights import NamedCredential, Revocations, Right
from balancer.disk.atomic_file import replacing
from balancer.transport.api.connection_names import plain_ip
lazy from balancer.cli.cluster.certificate_files import check_client_name, read_cluster, stem_of
lazy from balancer.transport.tls.certificate_authority import Authority


@click.command("credentials", short_help="Make or revoke the certificate of a program.")
@click.argument("config", required=False)
@click.argument("name", required=False)
@may_option
@click.option("--revoke", "revokes", is_flag=True, help="End all certificates of NAME for good. CONFIG is optional.")
@click.option("--folder", metavar="FOLDER", help="Directory for the files. [default: NAME]")
@admin_option("url")
@token_option
def credentials(
    config: str | None,
    name: str | None,
    *,
    rights: frozenset[Right],
    revokes: bool,
    folder: str | None,
    url: str | None,
    token_file: Path | None,
) -> None:
    """Make a client certificate for the program NAME, from the cluster token of the configuration file CONFIG.

    The command writes ca.pem, client.pem and client.key, and prints the environment variables for them. They give
    locks, elections and the keys of programs. If the cluster has users, the program acts as the user NAME. The files
    are valid for two years, or until the token is rotated.
    """
    if revokes and name is None:
        config, name = None, config
    if name is None:
        raise click.UsageError("give the configuration file and the program's name, such as: balancer.yaml cron")
    check_client_name(name, "NAME")
    if config is not None and not revokes:
        _issue(config, name, rights, folder, partial(known_revocations, config, url, token_file))
    elif rights or folder:
        raise click.UsageError("--revoke ends all certificates of the name, so it takes neither --may nor --folder")
    elif config is None and name.endswith((".yaml", ".yml")):
        raise click.UsageError(f"the name is missing; write --revoke {shlex.quote(name)} NAME")
    else:
        fingerprints = () if config is None else _fingerprints(config)
        with balancer_of(config, url, token_file) as daemon:
            revoke(daemon, name, fingerprints)


def _cluster_in(config: str) -> EmbeddedCluster:
    coordination = read_cluster(config).coordination
    assert coordination is not None
    assert coordination.embedded is not None
    return coordination.embedded


def _fingerprints(config: str) -> tuple[str, ...]:
    path = _cluster_in(config).token_file
    try:
        return () if path is None else read_token(path).fingerprints
    except TokenError as error:
        raise click.ClickException(str(error)) from None


def _issue(
    config: str, name: str, rights: frozenset[Right], folder: str | None, revocations: Callable[[], Revocations]
) -> None:
    cluster = _cluster_in(config)
    if cluster.token_file is None:
        raise click.ClickException(f"{config} has no `token_file`; with `tls`, use `balancer cluster certificates`")
    credential = NamedCredential(name, rights, revocations().get(name, frozenset()))
    target = Path(folder or stem_of(name))
    try:
        ends = _write_files(target, credential, cluster.token_file, None if cluster.tls is None else cluster.tls.ca)
    except TokenError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename or target}: {error.strerror or error}") from None
    click.echo(f"{described(credential)}.", err=True)
    click.echo(f"Copy {target} to the program's machine. It is valid until {ends.date()}. There, set:", err=True)
    variables: dict[str, object] = {
        ENDPOINTS: _urls(cluster, cluster.client.port),
        environment.CA: target / "ca.pem",
        environment.CERT: target / "client.pem",
        environment.KEY: target / "client.key",
    }
    public = [
        bind for bind in read_cluster(config).admin.binds if not bind.path and not plain_ip(bind.host).is_loopback
    ]
    uses_commands = credential.may(Right.STATUS)
    if uses_commands:
        variables[ADMIN] = _urls(cluster, public[0].port if public else Admin().bind.port)
    for variable, value in variables.items():
        click.echo(f"export {variable}={shlex.quote(str(value))}")
    if plain_ip(cluster.client.host).is_loopback:
        advice = f"for locks and keys, add `client: 0.0.0.0:{cluster.client.port}` to `embedded`"
        click.echo(f"Other machines cannot reach {cluster.client.text} yet: {advice}.", err=True)
    if uses_commands and not public:
        advice = f'add `admin: {{bind: "0.0.0.0:{Admin().bind.port}"}}` at each balancer, and run `balancer upgrade`'
        click.echo(f"Other machines cannot reach the admin address yet: {advice}.", err=True)


def _write_files(target: Path, credential: NamedCredential, token_file: str, written_ca: str | None) -> datetime:
    """The newest CA issues the certificate. All are trusted, because members show a certificate of the oldest."""
    authorities = [Authority.of_token(key) for key in read_token(token_file).ca_keys]
    trusted = b"".join(each.certificate for each in authorities)
    if written_ca is not None:
        trusted += Path(written_ca).read_bytes()
    issued = authorities[0].client(credential.name, datetime.now(UTC), credential.uris())
    target.mkdir(parents=True, exist_ok=True)
    for file_name, content, mode in (
        ("ca.pem", trusted, 0o644),
        ("client.key", issued.key, 0o600),
        ("client.pem", issued.certificate, 0o644),
    ):
        with replacing(target / file_name, durable=True, mode=mode) as file:
            file.write(content)
    return issued.ends


def _urls(cluster: EmbeddedCluster, port: int) -> str:
    hosts = (backend_address(address)[0] for address in cluster.members.values())
    return ",".join(dict.fromkeys(f"https://{Bind(host=host, port=port).text}" for host in hosts))
