"""The schema of the section `coordination`."""

import ipaddress
import re
from contextlib import suppress
from typing import Annotated, ClassVar

from pydantic import TypeAdapter, field_validator

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Boolean, FilePath, Kind, Name, Text, choice, duration, of
from balancer.config.schema.scalars import shown

MEMBER_PORT = 7001


def host_and_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def name_at(address: str) -> str:
    """Return the default name of the member at `address`, such as 10.0.0.1 for 10.0.0.1:7001."""
    return address.removesuffix(f":{MEMBER_PORT}")


def _listed_address(text: str) -> str:
    """Return the normal form of an address whose port is optional."""
    if text.startswith("unix:"):
        raise ValueError(f"{shown(text)} cannot be reached from other machines; write an IP address or a host name")
    host, port = addresses.server_with_port(text, MEMBER_PORT)
    with suppress(ValueError):
        host = str(ipaddress.ip_address(host))
    if host in ("0.0.0.0", "::"):
        raise ValueError(f"{shown(text)} is no address of a machine; write one that other machines reach")
    address = host_and_port(host, port)
    addresses.name(name_at(address))
    return address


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
ListedAddress = Annotated[str, of("host or host:port", _listed_address)]
BindAddress = Annotated[str, of("host:port", _bind)]
_NAMED = TypeAdapter(dict[Name, MemberAddress])
_LISTED = TypeAdapter(list[ListedAddress])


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

    members: dict[Name, MemberAddress] | list[ListedAddress] = key(
        description="Addresses or host names of the machines that found the cluster. The list must be the same in all "
        "files, and the port is 7001 unless it is written. With a mapping of names to host:port instead, you add and "
        "remove members by commands. Each member must run at least once during the first start. Later the list in the "
        "cluster counts.",
        example="[10.0.0.1, 10.0.0.2, 10.0.0.3]",
    )
    address: ListedAddress | None = key(
        None,
        description="Address at which the others reach this member, if `members` is a list. Unset: the entry of "
        "`members` that leads to this machine, or else the address from which this machine reaches them.",
    )
    name: Name | None = key(
        None,
        description="Name of this member. If `members` is a mapping, it must be one of its names. Unset: the address, "
        "without the port 7001.",
        example="n1",
    )
    client: BindAddress = key(
        "127.0.0.1:2379",
        description="Address of etcd's v3 API: gRPC and JSON. 127.0.0.1:2379: the default of etcd clients. It is a "
        "loopback address because every program that reaches the API can read and change everything, unless `tls`, "
        "`token_file` or users of the cluster prevent this.",
    )
    bind: BindAddress | None = key(
        None,
        description="Address to listen on for other members. Unset: the address of this member. If that is a host name "
        "or behind NAT, and `members` is a list, all addresses of the machine.",
    )
    data_dir: FilePath | None = key(
        None,
        description="Directory for the log and the snapshots. It is created if necessary. Never restore it from a "
        "backup, and never use the directory of another member. A mapping in `members` needs this key. Unset: "
        "`member` in $STATE_DIRECTORY, in /var/lib/balancer-state (for root, or with `user`) or in "
        "~/.local/state/balancer.",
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
        "`token_file` or `tls`, or if all members are on loopback and run as one account.",
    )
    tls: EmbeddedTls | None = key(
        None,
        description="Encrypt all connections of the cluster with certificates from files. Unset: `token_file` gives "
        "the certificates. Without it, members only sign their messages, and the API is not encrypted.",
    )
    insecure: Boolean = key(
        False,
        description="Let other machines use the member without encryption, or without a certificate or a user, and "
        "let everybody register backends. The balancers' own keys stay protected. false: such a port is usually a "
        "mistake.",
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

    @field_validator("members", mode="wrap")
    @classmethod
    def _one_form(cls, value: object, _handler: object) -> dict[str, str] | list[str]:
        """A union would report each mistake once for each form."""
        if isinstance(value, dict):
            return _NAMED.validate_python(value)
        return _LISTED.validate_python(value)

    @property
    def seeds(self) -> list[str]:
        return self.members if isinstance(self.members, list) else []

    @property
    def by_name(self) -> dict[str, str]:
        """The addresses of the members in the file. With a list, this member is among them even if it is not listed."""
        if isinstance(self.members, dict):
            return self.members
        named = {name_at(address): address for address in self.members if address != self.address}
        if self.name is not None and self.address is not None:
            named[self.name] = self.address
        return dict(sorted(named.items()))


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
