"""Finds out which automatic certificates a configuration needs."""

import re
from collections.abc import Iterator

import msgspec

from balancer.config.model import Config, Listener
from balancer.config.model.acme import Acme, public_names
from balancer.daemon.acme.messages import ChallengeKind

_UNUSUAL = re.compile(r"[^0-9A-Za-z.-]+")


class Wanted(msgspec.Struct, frozen=True):
    """A certificate that the configuration needs. Each failed order switches to the next kind in `challenges`."""

    host: str
    settings: Acme
    challenges: tuple[ChallengeKind, ...] = ("http",)

    @property
    def folder(self) -> str:
        """Each authority has a folder, so certificates of a test authority are never used as real ones."""
        return (
            f"{self.settings.storage}/{_UNUSUAL.sub('-', self.settings.authority.removeprefix('https://')).strip('-')}"
        )

    @property
    def path(self) -> str:
        return f"{self.folder}/{self.host.replace('*', '_')}.pem"

    @property
    def shared_name(self) -> str:
        """The name of the certificate in the cluster: the folder of the authority, and the host."""
        return self.path.removeprefix(f"{self.settings.storage}/").removesuffix(".pem")


def wanted_by(listener: Listener, config: Config) -> Iterator[Wanted]:
    """Yield a certificate for each host in the settings of a listener.

    If the settings list no hosts, use the hosts of the listener's routes.
    """
    acme = None if listener.tls is None else listener.tls.acme
    if acme is None:
        return
    hosts = acme.hosts
    if not hosts:
        served = set(listener.routes)
        hosts = tuple(public_names(host for one in config.routes if one.name in served for host in one.match.hosts))
    for host in dict.fromkeys(hosts):
        yield Wanted(host, acme, _challenges(acme, config))


def _challenges(acme: Acme, config: Config) -> tuple[ChallengeKind, ...]:
    if acme.challenge != "auto":
        return (acme.challenge,)
    if not any(one.tls is None and one.is_http for one in config.listeners):
        return ("tls",)
    # The authority may not be able to reach the listener for http, so tls is tried as well. In a cluster, tls cannot be
    # used, because other balancers can only answer http challenges.
    return ("http", "tls") if config.coordination is None else ("http",)
