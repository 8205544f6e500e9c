"""The whole configuration, as a plain structure."""

import re
from typing import Literal

from balancer.config.model.base import Struct
from balancer.config.model.cache import CacheStore
from balancer.config.model.containers import Containers
from balancer.config.model.coordination import Coordination
from balancer.config.model.floating import FloatingAddress
from balancer.config.model.listeners import Bind, Listener
from balancer.config.model.pools import Pool
from balancer.config.model.routes import Route
from balancer.config.model.tracing import Tracing

# Begins an entry of `include` that names a shared configuration, which `Config.include` leaves out. In place of the
# path of a file, it names a secret.
SCHEME = "cluster:"
NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]{0,62}")
NAME_RULE = "a name begins with a letter, and has at most 63 letters, digits, dots, dashes and underscores"


def is_secret(path: str) -> bool:
    return path.startswith(SCHEME)


class Log(Struct, frozen=True, kw_only=True):
    """Logging. `access` is "stdout", "off" or the path of a file."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["json", "console", "auto"] = "auto"
    access: str = "stdout"


class Dns(Struct, frozen=True, kw_only=True):
    """DNS lookups of backends, with times in seconds. Without `refresh`, addresses stay until the next reload."""

    refresh: float | None = 10.0
    # If DNS servers report that a name has no address any more, the balancer keeps using the last known addresses for
    # this many seconds.
    grace: float = 30.0
    servers: tuple[str, ...] = ()  # DNS servers for SRV records; empty means the servers in /etc/resolv.conf


class Admin(Struct, frozen=True, kw_only=True):
    """The admin API. `token_file` is required if the API listens on an address that is not loopback."""

    bind: Bind = Bind(host="127.0.0.1", port=9901)  # the one that commands use
    further_binds: tuple[Bind, ...] = ()
    token_file: str | None = None
    read_token_file: str | None = None
    hosts: tuple[str, ...] = ()  # additional values of the Host field that the admin API accepts

    @property
    def binds(self) -> tuple[Bind, ...]:
        return (self.bind, *self.further_binds)


class Metrics(Struct, frozen=True, kw_only=True):
    bind: tuple[Bind, ...]


type NotifyFormat = Literal["json", "teams", "discord", "google_chat"]


class Notify(Struct, frozen=True, kw_only=True):
    url: str = ""  # a secret; the loader reads it from `url_file`, if that is set
    url_file: str | None = None
    format: Literal["auto", "json", "teams", "discord", "google_chat"] = "auto"
    after: float = 30.0
    ca: str | None = None


class RootPaths(Struct, frozen=True):
    """The paths that root may use in place of `user`, which is None unless root changes to another account."""

    user: str | None = None
    to_read: frozenset[str] = frozenset()
    to_create: frozenset[str] = frozenset()


class Config(Struct, frozen=True, kw_only=True):
    workers: int = 1  # validation replaces `auto` by a number; 0 if there are no listeners
    user: str | None = None
    group: str | None = None
    certificate_dirs: tuple[str, ...] = ()
    root_paths: RootPaths = RootPaths()  # the daemon derives these from the origin of each part
    runtime_dir: str | None = None
    via: str | None = None  # the name in Via; "auto" derives it from this machine; None means no Via field
    # Client connections of all workers; None means a limit derived from the number of file descriptors.
    max_connections: int | None = None
    log: Log = Log()
    admin: Admin = Admin()
    metrics: Metrics | None = None
    dns: Dns = Dns()
    tracing: Tracing | None = None
    notify: Notify | None = None
    watch: bool = False  # reload when the file changes
    include: tuple[str, ...] = ()  # patterns of the included files, whose content is already part of this configuration
    shared_pools: frozenset[str] = frozenset()  # those that a shared configuration defines
    rate_limit_clients: int = 100_000
    buffer_space: Literal["auto"] | int = "auto"
    cache: CacheStore = CacheStore()
    coordination: Coordination | None = None
    floating_address: FloatingAddress | None = None
    containers: Containers | None = None
    shutdown_delay: float = 5.0
    shutdown_grace: float = 30.0
    tunnel_grace: float = 60.0
    listeners: tuple[Listener, ...]
    routes: tuple[Route, ...]
    pools: tuple[Pool, ...]

    @property
    def may_buffer(self) -> bool:
        """Whether bodies can go to temporary files."""
        has_buffers = self.containers is not None or any(pool.may_buffer for pool in self.pools)
        return has_buffers and any(listener.is_http for listener in self.listeners)

    @property
    def handover_time(self) -> float:
        """The seconds for which a stop or a move waits until another balancer has the floating address."""
        return 0.0 if self.floating_address is None else 3 * self.floating_address.takeover

    @property
    def time_to_stop_listening(self) -> float:
        """The most seconds for which a stop goes on accepting. A floating address first waits for a quiet moment."""
        return self.shutdown_delay * (1 if self.floating_address is None else 2) + self.handover_time

    @property
    def token_file(self) -> str | None:
        """That of the cluster token."""
        return None if self.coordination is None else self.coordination.token_file
