"""Lists the TLS files of a configuration."""

from collections.abc import Iterator
from enum import StrEnum

import msgspec

from balancer.config.model import Config


class Purpose(StrEnum):
    """The purpose of the certificates in a file. The metric for certificates has it as a label."""

    SERVER = "server"  # a certificate that we send to clients
    CLIENT = "client"  # a certificate that we send to backends
    CLIENT_CA = "client_ca"  # an authority with which we verify clients
    BACKEND_CA = "backend_ca"


class TlsFiles(msgspec.Struct, frozen=True):
    """A certificate file of a listener, pool or cluster member. Its key is included if workers need the key. `user`
    names the listener, pool or member, such as `listener web`.
    """

    user: str
    purpose: Purpose
    certificates: str
    key: str | None = None
    # True if the daemon has ordered this certificate itself. It then knows the content without reading the file.
    automatic: bool = False
    # The contents of the secrets among `paths`, if the other file of the pair was replaced.
    secrets: tuple[tuple[str, bytes], ...] = ()

    @property
    def paths(self) -> tuple[str, ...]:
        return (self.certificates,) if self.key is None else (self.certificates, self.key)


def site_files(config: Config) -> Iterator[TlsFiles]:
    """Yield the uses of TLS files by listeners and pools."""
    for listener in config.listeners:
        if listener.tls is not None:
            user = f"listener {listener.name}"
            for certificate in listener.tls.certificates:
                yield TlsFiles(user, Purpose.SERVER, certificate.cert, certificate.key, certificate.automatic)
            if listener.tls.client_ca is not None:
                yield TlsFiles(user, Purpose.CLIENT_CA, listener.tls.client_ca)
    for pool in config.pools:
        for tls in pool.tls_sections.values():
            user = f"pool {pool.name}"
            if tls.ca is not None:
                yield TlsFiles(user, Purpose.BACKEND_CA, tls.ca)
            if tls.cert is not None:
                yield TlsFiles(user, Purpose.CLIENT, tls.cert, tls.key)


def tls_files(config: Config) -> Iterator[TlsFiles]:
    """Yield every use of a TLS file in `config`, in the order of the configuration."""
    yield from site_files(config)
    embedded = None if config.coordination is None else config.coordination.embedded
    if embedded is not None and embedded.tls is not None:
        # For these certificates, the supervisor watches only the expiry time. The member reads the files itself. So the
        # key is not listed here, and is never sent to the workers.
        yield TlsFiles(f"member {embedded.name}", Purpose.SERVER, embedded.tls.cert)
        yield TlsFiles(f"member {embedded.name}", Purpose.CLIENT_CA, embedded.tls.ca)


def named_files(config: Config) -> Iterator[str]:
    for files in tls_files(config):
        yield from files.paths


def watched_files(config: Config) -> Iterator[str]:
    """Yield the files that other programs may replace. Automatic certificates are left out: only the daemon replaces
    them.
    """
    for files in tls_files(config):
        if not files.automatic:
            yield from files.paths
