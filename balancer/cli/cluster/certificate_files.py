"""The folder with the authority of a cluster, and with the certificates that this authority has made.

Invariant: the command replaces only certificates that the authority in the folder has made, and it reports each
replacement. A key file is readable only by its owner, even while the file is being written.
"""

import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import click

from balancer.cli.local_config import read_local_config
from balancer.config.load import Loaded
from balancer.config.model import Config, EmbeddedCluster
from balancer.config.schema.addresses import backend_address
from balancer.credentials.rights import NamedCredential
from balancer.daemon.loading.config_file import UnusableFileError
from balancer.disk.atomic_file import replacing
from balancer.errors import ConfigError, Problem
from balancer.transport.tls.certificate_authority import (
    COMMON_NAME_MAX,
    Authority,
    AuthorityError,
    Issued,
    credential_in,
    end_of,
    is_due,
)

FOLDER: Final = "certificates"
CA: Final = "ca"
"""The name of the files of the authority, without endings such as `.pem`."""
LOCAL: Final = ("localhost", "127.0.0.1", "::1")
"""Programs on the same machine can reach a member at these hosts. So every member certificate lists these hosts."""

_NO_CLUSTER: Final = (
    'has no embedded cluster; add one, such as coordination: {embedded: {name: n1, members: {n1: "10.0.0.1:7001"}, '
    "data_dir: /var/lib/balancer}}"
)


class CertificateFiles:
    """The folder for the cluster in `config`. Its methods raise click.ClickException and OSError."""

    def __init__(self, config: str, folder: str | None) -> None:
        base = Path(os.path.abspath(config)).parent
        self.folder = base / FOLDER if folder is None else Path(os.path.abspath(folder))
        self.configured = str(_below(base, self.folder))
        """The path of the folder for use in a configuration file. It is relative to the folder of that file."""
        self._now = datetime.now(UTC)

    def path(self, name: str) -> str:
        """Return a path for the user's shell, where relative paths start from the current folder."""
        return str(_below(Path.cwd(), self.folder / name))

    def authority(self, *, create: bool) -> Authority:
        """Return the authority in the folder. If there is none and `create` is True, make a new authority."""
        certificate, key = self._content(f"{CA}.pem"), self._content(f"{CA}.key")
        if create and not certificate and not key:
            self.folder.mkdir(parents=True, exist_ok=True)
            new = Authority.create(self._now)
            self._write(f"{CA}.key", new.key, 0o600)
            self._write(f"{CA}.pem", new.certificate, 0o644)
            click.echo(f"{self.path(f'{CA}.pem')}: new authority, valid until {new.ends.date()}")
            return new
        for name, content in ((f"{CA}.pem", certificate), (f"{CA}.key", key)):
            if not content:
                raise click.ClickException(
                    f"{self.path(name)} does not exist; run this command on the machine with the files of the "
                    "authority, or give their folder with --folder"
                )
        try:
            found = Authority.load(certificate, key)
        except AuthorityError as error:
            raise click.ClickException(f"{self.path(f'{CA}.key')} {error}") from None
        if found.ends <= self._now:
            raise click.ClickException(
                f"the authority in {self.path(f'{CA}.pem')} expired on {found.ends.date()}; move the folder away, and "
                "run the command again to make a new authority"
            )
        return found

    def provide(
        self,
        authority: Authority,
        name: str,
        hosts: Sequence[str],
        make: Callable[[datetime], Issued],
        client: NamedCredential | None = None,
    ) -> None:
        """Make a certificate for `name`, unless the folder already has a good one. `hosts` is empty for a client."""
        stem = stem_of(name)
        path, before, reason = self.path(f"{stem}.pem"), self._content(f"{stem}.pem"), ""
        if before:
            try:
                reason = authority.renewal_reason(before, self._content(f"{stem}.key"), hosts, self._now)
            except AuthorityError as error:
                raise click.ClickException(f"{path} {error}; move it away, and run the command again") from None
            if not reason and client is not None:
                reason = _difference(credential_in(before), client)
            if not reason:
                click.echo(f"{path}: unchanged, valid until {end_of(before).date()}")
                return
        new = make(self._now)
        # If a member reads the files between these two steps, the new key and the old certificate do not fit together.
        # The member then continues to use the files that it has read before.
        self._write(f"{stem}.key", new.key, 0o600)
        self._write(f"{stem}.pem", new.certificate, 0o644)
        made = f"replaced, because {reason}" if reason else "new"
        names = f" for {', '.join(hosts)}" if hosts else ""
        click.echo(f"{path}: {made}; valid{names} until {new.ends.date()}")

    def renew_others(self, authority: Authority, members: Iterable[str]) -> None:
        """Renew the certificates of clients, and of members that the configuration does not list."""
        provided = {CA, *map(stem_of, members)}
        for file in sorted(self.folder.glob("*.pem")):
            if file.stem not in provided and file.is_file():
                self._renew(authority, file.stem)

    def _renew(self, authority: Authority, stem: str) -> None:
        path = self.path(f"{stem}.pem")
        certificate = self._content(f"{stem}.pem")
        try:
            name, hosts = authority.subject_of(certificate)
        except AuthorityError as error:
            click.echo(f"{path}: not renewed, because it {error}")
            return
        if b"PRIVATE KEY" in certificate:
            click.echo(f"{path}: not renewed, because it also contains a key; valid until {end_of(certificate).date()}")
        elif is_due(certificate, self._now):  # a missing key is no reason, because it may have moved to its client
            if hosts:
                make = partial(authority.member, name, hosts)
            else:  # the rights stay, and so does a revoked certificate's refusal
                make = partial(authority.client, name, uris=credential_in(certificate).uris())
            self.provide(authority, stem, hosts, make)
            click.echo(f"  copy {stem}.pem and {stem}.key to the {'member' if hosts else 'client'} {name}")
        else:
            click.echo(f"{path}: unchanged, valid until {end_of(certificate).date()}")

    def _content(self, name: str) -> bytes:
        try:
            return (self.folder / name).read_bytes()
        except FileNotFoundError:
            return b""

    def _write(self, name: str, content: bytes, mode: int) -> None:
        with replacing(str(self.folder / name), durable=True) as file:
            self._keep_owner(name, file.fileno())
            file.write(content)
            os.fchmod(file.fileno(), mode)

    def _keep_owner(self, name: str, descriptor: int) -> None:
        """Copy the owner of the old file to the new file that replaces it.

        This matters if root runs this command: a daemon that runs as another user must still be able to read its key.
        """
        if os.geteuid() == 0 and (self.folder / name).exists():
            before = os.stat(self.folder / name)
            os.fchown(descriptor, before.st_uid, before.st_gid)


def read_cluster(path: str) -> Config:
    """Return the configuration at `path`, which must have an embedded cluster. Raises click.ClickException.

    Errors outside of the list of members are ignored. For example, it is normally an error if the members have no TLS,
    but here they may not have their certificates yet.
    """
    valid: list[Loaded] = []

    def keep(loaded: Loaded) -> list[Problem]:
        valid.append(loaded)
        return []

    problems: list[Problem] = []
    try:
        read_local_config(path, keep)
    except UnusableFileError as error:
        raise click.ClickException(str(error)) from None
    except ConfigError as error:
        problems = [problem for problem in error.problems if not problem.warning]
    if not valid or valid[0].source.damaged(("coordination",)):
        raise click.ClickException("\n".join(map(str, problems)))
    config = valid[0].config
    if config.coordination is None or config.coordination.embedded is None:
        raise click.ClickException(f"{path} {_NO_CLUSTER}")
    return config


def make_members(files: CertificateFiles, config: Config) -> None:
    cluster = _cluster(config)
    if CA in cluster.members:
        raise click.ClickException(f"a member cannot have the name {CA}, because the files of the authority have it")
    authority = files.authority(create=True)
    for name in cluster.members:
        hosts = hosts_of(name, config)
        files.provide(authority, name, hosts, partial(authority.member, name, hosts))
    files.renew_others(authority, cluster.members)
    click.echo("\n".join(("", *_instructions(files, cluster, config.user))))


def check_client_name(name: str, parameter: str) -> None:
    if not 0 < len(name) <= COMMON_NAME_MAX or not name.isprintable() or name[0] in ".-":
        raise click.BadParameter(
            f"{name!r} cannot be the name of a client; write 1 to {COMMON_NAME_MAX} characters, such as deploy",
            param_hint=parameter,
        )


def authority_for_clients(files: CertificateFiles, names: Sequence[str], config: Config) -> Authority:
    for name in names:
        check_client_name(name, "--client")
        if name == CA or name in _cluster(config).members:
            owner = "the authority" if name == CA else "a member"
            raise click.BadParameter(f"{name} is the name of {owner}; choose another one", param_hint="--client")
    if _cluster(config).token_file is not None and _cluster(config).tls is None and not files.folder.exists():
        command = f"balancer cluster credentials CONFIG {shlex.quote(names[0])}"
        raise click.ClickException(f"the certificates of this cluster come from its token; use `{command}`")
    return files.authority(create=False)


def make_clients(
    files: CertificateFiles, authority: Authority, clients: Sequence[NamedCredential], config: Config
) -> None:
    for each in clients:
        files.provide(authority, each.name, (), partial(authority.client, each.name, uris=each.uris()), each)
    stem = stem_of(clients[0].name)
    paths = {"--ca": f"{CA}.pem", "--cert": f"{stem}.pem", "--key": f"{stem}.key"}
    options = " ".join(f"{option} {shlex.quote(str(files.path(name)))}" for option, name in paths.items())
    client = _cluster(config).client
    local = f"127.0.0.1:{client.port}" if ip_address(client.host).is_unspecified else client.text
    click.echo(f"\nExample: balancer cluster --endpoints {shlex.quote(f'https://{local}')} {options} status")


def hosts_of(name: str, config: Config) -> tuple[str, ...]:
    """Return all hosts at which programs reach a member.

    These are the host of the member in `members`, and the names in `admin.hosts`, which clients may use for any member.
    `config` is the configuration file of one member. If `name` is that member, the result also includes the address for
    clients from `config`.
    """
    cluster = _cluster(config)
    hosts = [backend_address(cluster.members[name])[0].removesuffix(".")]
    if name == cluster.name and not ip_address(cluster.client.host).is_unspecified:
        hosts.append(cluster.client.host)
    return tuple(dict.fromkeys((*hosts, *(host.strip("[]") for host in config.admin.hosts), *LOCAL)))


def stem_of(name: str) -> str:
    """Return the stem of the file names for a member or client. `name` may contain a slash."""
    return name.replace("/", "%2F")


def _instructions(files: CertificateFiles, cluster: EmbeddedCluster, user: str | None) -> Iterator[str]:
    folder = files.configured
    yield f"Each member needs these files in the folder {folder} beside its configuration file, and this line in the"
    yield "section `coordination.embedded` of this file:"
    for name, address in cluster.members.items():
        stem = stem_of(name)
        yield f"  {name} at {backend_address(address)[0]}: {CA}.pem, {stem}.pem, {stem}.key"
        yield f"    tls: {{ca: {folder}/{CA}.pem, cert: {folder}/{stem}.pem, key: {folder}/{stem}.key}}"
    if user is not None:
        command = shlex.join(["chown", user, f"{folder}/{stem}.key"])
        yield f"The account {user} must be able to read the key of its member: {command}"
    yield f"Do not copy {CA}.key to other machines: every program that can read it can join the cluster."


def _difference(old: NamedCredential, wanted: NamedCredential) -> str:
    if old.is_revoked_by(wanted.after):
        return "the old one was revoked"
    return "" if old.rights == wanted.rights else "the old one had other rights"


def _cluster(config: Config) -> EmbeddedCluster:
    assert config.coordination is not None
    assert config.coordination.embedded is not None
    return config.coordination.embedded


def _below(base: Path, path: Path) -> Path:
    return path.relative_to(base) if path.is_relative_to(base) else path
