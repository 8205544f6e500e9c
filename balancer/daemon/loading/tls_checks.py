"""Checks the TLS files of a configuration, and reports each problem with its place in the configuration."""

import os
import pwd
import shlex
import ssl
import stat
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address

from balancer.config.model import ClusterTls, Config, EmbeddedCluster, Listener, PoolTls
from balancer.config.model.config import is_secret
from balancer.config.reading.source import Path
from balancer.config.schema.addresses import backend_address
from balancer.daemon.loading.certificate_ends import end_of
from balancer.daemon.loading.tls_files import Purpose
from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.privileges.root_paths import rights_to_read
from balancer.daemon.secret_files import open_named, read_named
from balancer.transport.tls.contexts import load_authorities
from balancer.transport.tls.key_pairs import UnusableFileError, load_pair
from balancer.transport.tls.x509 import Certificate, read_certificates

Finding = tuple[Path, str, bool]
"""A place in the configuration, the problem there, and whether it is only a warning."""


def check_site_tls(config: Config, now: float) -> Iterator[Finding]:
    """Check the files of listeners and pools: missing and unsuitable ones, and certificates that expire or do not fit
    their listener.
    """
    for listener in config.listeners:
        if listener.tls is None:
            continue
        place: Path = ("listeners", listener.name, "tls")
        hosts = _Hosts(listener, config)
        for index, pair in enumerate(listener.tls.certificates):
            certificate = (*place, "certificates", index)
            chain = yield from _pair(certificate, pair.cert, pair.key, Purpose.SERVER, now)
            if chain and not chain[0].serves:
                yield (*certificate, "cert"), f"{pair.cert} may not serve TLS: it was issued for clients only", False
            elif chain and not hosts.include(chain[0]):
                names = ", ".join(chain[0].names)
                yield (*certificate, "cert"), f"{pair.cert} is for {names}, and no route here has such a host", True
        if listener.tls.client_ca is not None:
            yield from check_authorities((*place, "client_ca"), listener.tls.client_ca, Purpose.CLIENT_CA, now)
    yield from _pools(config, now)


def report_cas(config: Config) -> dict[str, str]:
    """Return the CA files of `tracing` and `notify`, by section."""
    sections = {"tracing": config.tracing, "notify": config.notify}
    return {name: section.ca for name, section in sections.items() if section is not None and section.ca is not None}


def check_report_tls(config: Config, now: float) -> Iterator[Finding]:
    for section, path in report_cas(config).items():
        yield from check_authorities((section, "ca"), path, Purpose.BACKEND_CA, now)


def check_cluster_tls(config: Config, now: float) -> Iterator[Finding]:
    etcd = config.coordination.etcd if config.coordination is not None else None
    if etcd is not None and etcd.tls is not None:
        yield from _client(("coordination", "etcd", "tls"), etcd.tls, now)
    embedded = config.coordination.embedded if config.coordination is not None else None
    if embedded is not None and embedded.tls is not None:
        yield from _member(("coordination", "embedded", "tls"), embedded, embedded.tls, config.user, now)


def unreadable_because(path: str) -> str:
    """Return why the file at `path` cannot be read, or "" if it can be read."""
    try:
        if not is_secret(path) and _is_pipe(path):  # reading could wait for ever
            return f"{path} is a named pipe; give the path of a regular file"
        with open_named(path) as file:
            file.read(1)
    except FileNotFoundError:
        return f"{path} does not exist; relative paths start from the folder of the main configuration file"
    except (OSError, ValueError) as error:
        return f"{path} cannot be read: {getattr(error, 'strerror', None) or error}"
    return ""


def _is_pipe(path: str) -> bool:
    with suppress(PermissionError), rights_to_read(path):  # the attempt to open it reports that
        return stat.S_ISFIFO(os.stat(path).st_mode)
    return False


def _pools(config: Config, now: float) -> Iterator[Finding]:
    """Check the files of all pools.

    Hundreds of pools can share a file, so each warning about a file is reported only once.
    """
    warnings: set[str] = set()
    for pool in config.pools:
        for keys, tls in pool.tls_sections.items():
            for place, problem, is_warning in _client(("pools", pool.name, *keys), tls, now):
                if problem not in warnings:
                    yield place, problem, is_warning
                if is_warning:
                    warnings.add(problem)


def _client(place: Path, tls: PoolTls, now: float) -> Iterator[Finding]:
    """Check the authorities that verify backends, and the client certificate that we send to backends."""
    if tls.ca is not None:
        yield from check_authorities((*place, "ca"), tls.ca, Purpose.BACKEND_CA, now)
    if tls.cert is not None and tls.key is not None:
        chain = yield from _pair(place, tls.cert, tls.key, Purpose.CLIENT, now)
        if chain and not chain[0].connects:  # only a warning, because some servers do not check the purpose
            wrong = f"{tls.cert} was issued for servers only, so most servers refuse it as a client certificate"
            advice = "use one with the purpose clientAuth, which public authorities no longer issue"
            yield (*place, "cert"), f"{wrong}; {advice}", True


def _member(place: Path, embedded: EmbeddedCluster, tls: ClusterTls, user: str | None, now: float) -> Iterator[Finding]:
    """Check the TLS files of a cluster member: whether they fit together, whether they are valid for the hosts of the
    member, and whether the account `user` may read them.
    """
    # Import this only if necessary, because this module loads the event loop, and few configurations have a cluster.
    from balancer.transport.tls.member_tls import MemberTls

    chain = yield from _pair(place, tls.cert, tls.key, Purpose.SERVER, now)
    authorities = list(check_authorities((*place, "ca"), tls.ca, Purpose.CLIENT_CA, now))
    yield from authorities
    if not chain or not all(is_warning for _, _, is_warning in authorities):
        return
    try:
        with as_starter():  # the main file names these, and `open_named` has read them
            MemberTls(tls)
    except ValueError as error:
        yield (*place, "cert"), str(error), False
        return
    hosts = [backend_address(embedded.members[embedded.name])[0]] if embedded.name in embedded.members else []
    if not ip_address(embedded.client.host).is_unspecified:
        hosts.append(embedded.client.host)
    for host in dict.fromkeys(hosts):
        if not chain[0].covers(host):
            wrong = f"{tls.cert} is for {', '.join(chain[0].names)}, so programs that connect to {host} refuse it"
            yield (*place, "cert"), f"{wrong}; `balancer cluster certificates` creates a new one", True
    for name, path in (("ca", tls.ca), ("cert", tls.cert), ("key", tls.key)):
        if user is not None and not _readable_by(user, path):
            command = shlex.join(["chown", str(user), str(path)])
            yield (*place, name), f"the member runs as {user}, which cannot read {path}; {command}", True


def _readable_by(user: str, path: str) -> bool:
    """Whether the mode of a file lets `user` read it.

    Parent folders are not checked. Returns True for an unknown user.
    """
    try:
        account = pwd.getpwuid(int(user)) if user.isdigit() else pwd.getpwnam(user)
    except KeyError:
        return True
    with rights_to_read(path):
        found = os.stat(path)
    if account.pw_uid in (0, found.st_uid):
        return not account.pw_uid or bool(found.st_mode & stat.S_IRUSR)
    if found.st_gid in os.getgrouplist(account.pw_name, account.pw_gid):
        return bool(found.st_mode & stat.S_IRGRP)
    return bool(found.st_mode & stat.S_IROTH)


def _pair(
    place: Path, cert: str, key: str, purpose: Purpose, now: float
) -> Generator[Finding, None, Sequence[Certificate]]:
    """Check a certificate and its key. Returns the chain in the correct order, or nothing if it cannot be used."""
    missing = [(name, why) for name, path in (("cert", cert), ("key", key)) if (why := unreadable_because(path))]
    if missing:
        yield from (((*place, name), why, False) for name, why in missing)
        return ()
    files = {path: read_named(path) for path in (cert, key)}
    try:
        pair = load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), cert, key, files)
    except UnusableFileError as error:
        yield (*place, "key" if error.path == key else "cert"), str(error), False
        return ()
    if pair.misplaced:
        yield (*place, "cert"), pair.misplaced, True
    yield from _ending((*place, "cert"), cert, pair.chain, purpose, now)
    return pair.chain


def check_authorities(place: Path, path: str, purpose: Purpose, now: float) -> Iterator[Finding]:
    """Check a file with authorities. Expired authorities and those that expire soon are findings, too."""
    unreadable = unreadable_because(path)
    if unreadable:
        yield place, unreadable, False
        return
    pem = read_named(path)
    try:
        load_authorities(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), path, {path: pem})
    except UnusableFileError as error:
        yield place, str(error), False
        return
    # OpenSSL can read the file, so the file is usable. If our own parser cannot find the expiry times, do not warn.
    with suppress(ValueError):
        certificates = read_certificates(pem)
        yield from _ending(place, path, certificates, purpose, now)
        if purpose is Purpose.CLIENT_CA:
            yield from _without_root(place, path, certificates)


def _without_root(place: Path, path: str, authorities: Sequence[Certificate]) -> Iterator[Finding]:
    subjects = {one.subject for one in authorities}
    rootless = next((one for one in authorities if one.issuer not in subjects), None)
    if rootless is not None:
        advice = "add its root only if all certificates below that root may connect"
        yield place, f"{path}: {rootless.title} admits no clients, because the file lacks its issuer; {advice}", True


def _ending(
    place: Path, path: str, certificates: Sequence[Certificate], purpose: Purpose, now: float
) -> Iterator[Finding]:
    warning = end_of(certificates, purpose).warning(now)
    if warning:
        yield place, f"{path}: {warning}", True


class _Hosts:
    """The hosts that the routes of a listener serve. `*.a.test` in a route means all names below `a.test`."""

    def __init__(self, listener: Listener, config: Config) -> None:
        served = set(listener.routes)
        routes = [route for route in config.routes if route.name in served]
        hosts = {host for route in routes for host in route.match.hosts}
        self._all = any(not route.match.hosts for route in routes)
        self._above = {host.removeprefix("*.") for host in hosts if host.startswith("*.")}
        self._exact = {host for host in hosts if not host.startswith("*.")}
        self._parents = {host.partition(".")[2] for host in self._exact}

    def include(self, certificate: Certificate) -> bool:
        """Whether a client could ask the listener for a name in this certificate. Returns True for every self-signed
        certificate. The names in a self-signed certificate do not matter: it serves tests, clients that send no name,
        or a proxy in front of us that does not verify certificates.
        """
        names = [name for name in certificate.names if not name.replace(".", "").isdigit() and ":" not in name]
        return self._all or certificate.self_signed or not names or any(map(self._has, names))

    def _has(self, name: str) -> bool:
        """Whether a route serves `name`. A `*` in a certificate matches one label."""
        labels = name.split(".")
        above = {".".join(labels[place:]) for place in range(1, len(labels))}
        if not self._above.isdisjoint(above):
            return True
        return name[2:] in self._parents if name.startswith("*.") else name in self._exact
