"""The schema of the section `coordination`."""

import re
from typing import Annotated, ClassVar

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Boolean, FilePath, Kind, Name, Text, choice, duration, of
from balancer.config.schema.scalars import shown


def _member_address(text: str) -> str:
    """Check the address of a member, which other members must be able to reach."""
    if text.startswith("unix:"):
        raise ValueError(f"{shown(text)} cannot be reached from other machines; write host:port")
    _, port = addresses.backend_address(text)
    if not port:
        raise ValueError(f"{shown(text)} has no port; write, for example, 10.0.0.1:7001")
    return text


def _bind(text: str) -> str:
    text = re.sub(r"^\[([0-9.]+)\]:", r"\1:", text)  # so that [${POD_IP}]:7001 works with both families
    addresses.bind_address(text)
    return text


def _etcd_address(text: str) -> str:
    if "@" in text:  # the message does not repeat the address, because messages are written to logs
        raise ValueError("the address has a user in it; write `user` and `password_file` beside `endpoints`")
    scheme, separator, rest = text.partition("://")
    if not separator or scheme not in ("http", "https"):
        raise ValueError(
            f"{shown(text)} is no address of an etcd; write, for example, http://10.0.0.9:2379, with https:// for TLS"
        )
    addresses.backend_address(rest.removesuffix("/"))
    return text.removesuffix("/")


_ENGINES = choice("raft", "paxos")


def _engine(text: str) -> object:
    if text.lower() in ("zab", "zookeeper"):
        raise ValueError(
            f"{shown(text)} is not built in; write raft, which works much like ZooKeeper's Zab, or write paxos"
        )
    return _ENGINES.parse(text)


EngineName = Annotated[str, Kind(_ENGINES.label, _engine, _ENGINES.schema)]
EtcdAddress = Annotated[str, of("http://host:port or https://host:port", _etcd_address)]
MemberAddress = Annotated[str, of("host:port", _member_address)]
BindAddress = Annotated[str, of("host:port", _bind)]


class EmbeddedTls(Base):
    """TLS between the members of an embedded cluster, and between clients and members. `balancer cluster certificates`
    creates the files. They may be replaced while the balancer runs. `user` must be able to read them.
    """

    ca: FilePath = key(
        description="PEM file with the CA that signed the certificates of all members and clients. Use a CA that "
        "signs nothing else.",
        example="/etc/balancer/cluster/ca.pem",
    )
    cert: FilePath = key(
        description="PEM file with the certificate of this member and its chain. It must contain the host of this "
        "member in `members`, and be valid for servers and clients.",
        example="/etc/balancer/cluster/n1.pem",
    )
    client_auth: Annotated[str, choice("required", "optional")] = key(
        "required",
        description="Whether clients of the API must have a certificate. Members always need one. With `optional`, a "
        "client on another machine needs a certificate or a user. required: works without users.",
    )
    required: Boolean = key(
        True,
        description="Refuse connections without TLS. `false` accepts them as well, while the members and clients of a "
        "running cluster change to TLS one by one. true: encryption protects only if nothing bypasses it.",
    )
    key: FilePath = key(description="PEM file with the key of `cert`.", example="/etc/balancer/cluster/n1.key")


def _superuser(text: str) -> str:
    if not re.fullmatch(r"[^:]+:[A-Za-z0-9+/]{27}=", text):
        raise ValueError(
            "is not a name with a hash; write NAME:HASH, with the hash that `printf NAME:PASSWORD | openssl sha1 "
            "-binary | base64` prints"
        )
    return text


class ZooKeeper(Base):
    """A port for the clients of ZooKeeper, with the `tls` and the users of the cluster. A single value is `bind`."""

    short: ClassVar[str] = "bind"

    bind: BindAddress = key(description="Address to listen on.", example="127.0.0.1:2181")
    superuser: Annotated[str, of("NAME:HASH", _superuser)] | None = key(
        None,
        description="A digest identity to which no ACL applies, written like ZooKeeper's `superDigest`. Unset: there "
        "is none, because a known one would open every node.",
    )
    min_session_timeout: Annotated[float, duration("1s", "1h")] = key(
        "4s", description="Shortest session timeout that a client gets. 4s: as in ZooKeeper."
    )
    max_session_timeout: Annotated[float, duration("1s", "24h")] = key(
        "40s", description="Longest session timeout that a client gets. 40s: as in ZooKeeper."
    )


class Embedded(Base):
    """A member of a small cluster of balancers. It runs in its own process."""

    name: Name = key(description="Name of this member. It must be one of `members`.", example="n1")
    members: dict[Name, MemberAddress] = key(
        description="Names and addresses of all members. The list must be the same in all files. It is used only at "
        "the first start, during which each member must run at least once. Later the list in the "
        "cluster counts.",
        example='{n1: "10.0.0.1:7001", n2: "10.0.0.2:7001", n3: "10.0.0.3:7001"}',
    )
    client: BindAddress = key(
        "127.0.0.1:2379",
        description="Address of etcd's v3 API: gRPC and JSON. 127.0.0.1:2379: the default of etcd clients. It is a "
        "loopback address because every program that reaches the API can read and change everything, unless `tls` or "
        "users of the cluster prevent this.",
    )
    bind: BindAddress | None = key(
        None, description="Address to listen on for other members. Unset: the address of `name` in `members`."
    )
    data_dir: FilePath = key(
        description="Directory for the log and the snapshots. It is created if necessary. Never restore it from a "
        "backup, and never use the directory of another member.",
        example="/var/lib/balancer",
    )
    token_file: FilePath | None = key(
        None,
        description="File with the cluster token, which `balancer cluster token` makes. All members need the same. "
        "TLS between members, the admin token, and the keys for what balancers store are derived from it. Unset: "
        "each of these has its own setting.",
        example="cluster.token",
    )
    peer_secret_file: FilePath | None = key(
        None,
        description="File with a secret of at least 16 bytes that all members share. They use it to prove their "
        "identity and to sign messages. `user` must be able to read the file. Unset: only possible with "
        "`tls`, or if all members are on loopback and run as one account.",
    )
    tls: EmbeddedTls | None = key(
        None,
        description="Encrypt all connections of the cluster. Unset: members only sign their messages, and the API is "
        "not encrypted.",
    )
    insecure: Boolean = key(
        False,
        description="Let other machines use the member without encryption, or without a certificate or a user. The "
        "balancers' own keys stay protected. false: such a port is usually a mistake.",
    )
    join: Boolean = key(
        False,
        description="Wait until this member is added to a running cluster (`balancer cluster members add`, then "
        "`promote`). false: the members in the file found a new cluster.",
    )
    engine: EngineName = key(
        "raft",
        description="Consensus algorithm. All members need the same one. Only a backup and its restore change the "
        "engine of an existing cluster. raft: all releases have it, and clients get the same guarantees from both.",
    )
    zookeeper: ZooKeeper | None = key(
        None,
        description="Also serve the clients of ZooKeeper: an address, or a mapping. Unset: off.",
    )
    heartbeat: Annotated[float, duration("10ms", "5s")] = key(
        "50ms",
        description="Time between two heartbeats of a leader. 50ms: several heartbeats fit into an election timeout.",
    )
    election: Annotated[float, duration("50ms", "60s")] = key(
        "300ms",
        description="Shortest election timeout. Each timeout is a random value between this and its double. 300ms: "
        "ten times the duration of a write to a good disk and a round trip in a local network. On "
        "slower machines the timeout grows by itself.",
    )
    auto_compaction: Boolean = key(
        True,
        description="Let this balancer remove old versions of keys. If a program such as Kubernetes does that itself, "
        "set false at all members. true: without any compaction, the store becomes full and refuses writes.",
    )
    progress_interval: Annotated[float, duration("100ms", "1h")] | None = key(
        None,
        description="Time between two progress reports to a quiet watch that asked for them. Unset: 5s while other "
        "keys change, and 10m if none does.",
    )


class EtcdTls(Base):
    """TLS settings for an etcd with `https://` addresses. The files are read again for each new connection."""

    ca: FilePath | None = key(
        None, description="PEM file with the trusted CA certificates. Unset: those of the system."
    )
    server_name: Annotated[str, of("host", addresses.server_name)] | None = key(
        None, description="Name that must be in the certificate of the etcd. Unset: the host of its address."
    )
    cert: FilePath | None = key(
        None,
        description="PEM file with a client certificate and its chain, for an etcd with `--client-cert-auth`. "
        "Unset: no certificate is sent.",
    )
    key: FilePath | None = key(
        None, description="PEM file with the key of `cert`. Unset: only possible if `cert` is unset as well."
    )


class Etcd(Base):
    """An etcd of version 3.4 or newer, used instead of an embedded cluster through its v3 JSON API."""

    endpoints: list[EtcdAddress] = key(
        description="Addresses of its members. If one does not answer, the next one is used.",
        example='["http://10.0.0.9:2379"]',
    )
    user: Text | None = key(
        None,
        description="User of the etcd. It must be allowed to read and write keys that begin with `/balancer/`, and "
        "to read those of `backends_from`. Unset: for an etcd without users.",
        example="balancer",
    )
    password_file: FilePath | None = key(
        None,
        description="File with the password of `user`. It is read at each log-in. Unset: only possible without `user`.",
    )
    token_file: FilePath | None = key(
        None,
        description="File with the cluster token, which `balancer cluster token` makes. All balancers need the same. "
        "The admin token, and the keys for what balancers store are derived from it. Unset: each of these has its "
        "own setting.",
        example="cluster.token",
    )
    tls: EtcdTls | None = key(
        None, description="Settings for addresses with `https://`. Unset: the system's CAs are trusted."
    )
    insecure: Boolean = key(
        False,
        description="Send the password of `user` to other machines with `http://` addresses too. false: whoever reads "
        "it on the way controls the balancers.",
    )
    name: Name | None = key(
        None,
        description="Name of this balancer among all that use the etcd. Unset: the name of this machine.",
        example="lb1",
    )


class Coordination(Base):
    """Locks, leader election, leases and a replicated key-value store."""

    embedded: Embedded | None = key(
        None, description="Run a member of an embedded cluster beside the workers. Unset: `etcd` is used instead."
    )
    etcd: Etcd | None = key(
        None, description="Use an existing etcd instead of an embedded cluster. Unset: `embedded` is used instead."
    )
