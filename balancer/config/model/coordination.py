"""The cluster or etcd that balancers share, as plain structures."""

from typing import Literal

from balancer.config.model.base import Struct
from balancer.config.model.listeners import Bind
from balancer.config.model.pool_tls import PoolTls


class ClusterTls(Struct, frozen=True, kw_only=True):
    """TLS of an embedded cluster. With `required` False, connections without TLS are accepted as well.

    `client_auth` applies to clients of the API. Members always need a certificate.
    """

    ca: str
    cert: str
    key: str
    client_auth: Literal["required", "optional"] = "required"
    required: bool = True


class ZooKeeper(Struct, frozen=True, kw_only=True):
    """The port for ZooKeeper's clients. `superuser` is a name with the hash of its password."""

    bind: Bind
    superuser: str | None = None
    min_session_timeout: float = 4.0
    max_session_timeout: float = 40.0


class EmbeddedCluster(Struct, frozen=True, kw_only=True):
    """A member of an embedded cluster. `members` maps names to host:port. The member listens on `client` and `peer`.

    `automatic` means that the file has a list of addresses, the `seeds`. Then `members` has these and this member, but
    the names of the others are only their defaults: another machine's file may have `name`. A machine that is not
    among the seeds has `join`.
    """

    name: str
    members: dict[str, str]
    client: Bind
    peer: Bind
    data_dir: str
    token_file: str | None = None
    peer_secret_file: str | None = None
    tls: ClusterTls | None = None
    insecure: bool = False  # the operator accepts that other machines reach the API without encryption
    join: bool = False
    heartbeat: float = 0.05
    election: float = 0.3
    auto_compaction: bool = True
    progress_interval: float | None = None
    engine: Literal["raft", "paxos"] = "raft"
    zookeeper: ZooKeeper | None = None
    automatic: bool = False
    seeds: tuple[str, ...] = ()

    @property
    def addresses(self) -> dict[str, Bind]:
        """All addresses on which the member listens, by their purpose."""
        further = {} if self.zookeeper is None else {"zookeeper": self.zookeeper.bind}
        return {"client": self.client, "peer": self.peer, **further}


class Etcd(Struct, frozen=True, kw_only=True):
    """An etcd that replaces the embedded cluster. `endpoints` are URLs. If `name` is None, the name of this machine is
    used.

    `user` and `password_file` are either both set or both None.
    """

    endpoints: tuple[str, ...]
    name: str | None = None
    user: str | None = None
    password_file: str | None = None
    token_file: str | None = None
    tls: PoolTls | None = None


class Coordination(Struct, frozen=True, kw_only=True):
    """The cluster or the etcd through which balancers share state. Exactly one of `embedded` and `etcd` is set."""

    embedded: EmbeddedCluster | None = None
    etcd: Etcd | None = None

    @property
    def token_file(self) -> str | None:
        section = self.embedded or self.etcd
        return None if section is None else section.token_file
