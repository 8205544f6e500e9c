"""The schema of the configuration file: its keys, their defaults, and the reason for each default.

These pydantic models check the file and provide the JSON Schema. `convert` turns them into the plain structures of
`model`. Defaults are written as users write them.
"""

from functools import cached_property
from typing import Annotated, Any, ClassVar

from balancer.config import model
from balancer.config.schema import addresses
from balancer.config.schema.access_log import AccessLog
from balancer.config.schema.base import Base, OneOrMany, OrOff, key
from balancer.config.schema.cache import CacheStore
from balancer.config.schema.containers import Containers
from balancer.config.schema.coordination import Coordination, Embedded, Etcd
from balancer.config.schema.fields import (
    Boolean,
    FilePath,
    Host,
    Kind,
    Name,
    Text,
    choice,
    duration,
    duration_or_off,
    integer,
    integer_or_off,
    of,
    or_auto,
    size,
)
from balancer.config.schema.floating import FloatingAddress
from balancer.config.schema.headers import HostSettings
from balancer.config.schema.listeners import BindForm, Listener
from balancer.config.schema.match import Match, plain_conditions
from balancer.config.schema.notify import Notify
from balancer.config.schema.pools import Pool
from balancer.config.schema.rate_limits import RateLimit
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.tables import LookupTable
from balancer.config.schema.tracing import Tracing

_WORKERS = integer(1, 256)
_WORKERS_SCHEMA = {"anyOf": [{"type": "integer", "minimum": 1, "maximum": 256}, {"type": "string"}]}


def _workers(text: str) -> int | str:
    if text.lower() == "auto":
        return "auto"
    if text[:1].isalpha():
        raise ValueError(f"{shown(text)} is not possible; write auto, or a number from 1 to 256")
    return int(_WORKERS.parse(text))


def _via(text: str) -> str | None:
    return None if is_off(text) else addresses.header_name(text)


def _name_server(text: str) -> str:
    addresses.name_server(text)
    return text


class Log(Base):
    """The event log and the access log."""

    level: Annotated[str, choice("debug", "info", "warning", "error")] = key(
        "info",
        description="The least important events to log. info: changes of state, and never one line per request.",
    )
    format: Annotated[str, choice("json", "console", "auto")] = key(
        "auto",
        description="Format of the events. auto: readable text on a terminal, and JSON otherwise.",
    )
    access: AccessLog = key(
        "stdout",
        description="The access log, which has one line per request. stdout: service managers collect it. off costs "
        "nothing per request.",
    )


class Admin(Base):
    """The admin API, which serves metrics, readiness and state."""

    bind: Annotated[list[BindForm], OneOrMany()] = key(
        "127.0.0.1:9901",
        description="Address or list of addresses: host:port, [v6]:port, unix:/path, or {path, mode}. 127.0.0.1:9901: "
        "only programs on this machine can reach it. A Unix socket gets mode 0600, so it needs no generated token.",
    )
    token_file: FilePath | None = key(
        None,
        description="File with the bearer token that each request must contain. Unset: only possible with a cluster "
        "token, on loopback and on Unix sockets. The daemon then derives or generates a token. Requests without it can "
        "only read metrics and status, and only if all addresses are local.",
    )
    read_token_file: FilePath | None = key(
        None,
        description="File with a second token, for monitoring. It opens the metrics, the status and the dashboard, "
        "and cannot change anything. Unset: only the token of `token_file` is accepted.",
    )
    hosts: list[Host] = key(
        list,
        description="Names that the Host header may have, in addition to IP addresses and localhost. They also apply "
        "to the API of an embedded member, and go into the certificates from the cluster token. Empty: this protects "
        "the API against requests from foreign web pages (DNS rebinding).",
    )


class Metrics(Base):
    """A port that serves only `/metrics`, `/livez` and `/readyz`, without a token. A single value is the address."""

    short: ClassVar[str] = "bind"

    bind: Annotated[list[BindForm], OneOrMany()] = key(
        description="Address or list of addresses: host:port, [v6]:port, unix:/path, or {path, mode}. Everybody who "
        "reaches it can read the names of routes and the addresses of backends.",
        example='"0.0.0.0:9910"',
    )


class Dns(Base):
    """DNS lookups of the host names of backends."""

    refresh: Annotated[float | None, duration_or_off("1s", "24h")] = key(
        "10s",
        description="Time between two DNS lookups of a name. With off, a name keeps its addresses until a reload. A "
        "name without an address is looked up every second. There are at most 50 lookups per second. 10s: containers "
        "and cloud servers move within seconds.",
    )
    grace: Annotated[float, duration("0s", "24h")] = key(
        "30s",
        description="Time for which a name keeps its addresses after DNS servers report that it has none. If no "
        "server answers, it keeps them without limit. 30s: a restarting DNS server may report this briefly.",
    )
    servers: list[Annotated[str, of("name server", _name_server)]] = key(
        list,
        description="DNS servers, as IP or IP:PORT. They are used for SRV records and the hosts in them; other names "
        "use the system's resolver. Empty: the servers in /etc/resolv.conf.",
    )


class File(Base):
    """The top-level keys of the configuration."""

    workers: Annotated[int | str, Kind("1 to 256, or auto", _workers, _WORKERS_SCHEMA)] = key(
        1,
        description="Number of processes that handle traffic. auto means one per CPU core, within CPU affinity and "
        "cgroup quotas. 1: this needs the least memory.",
    )
    user: Annotated[str, of("account", addresses.account)] | None = key(
        None,
        description="User to run as. A daemon that root starts still opens its addresses as root. Unset: the user "
        "that starts the daemon. If that is root, routes send only the files that every account can "
        "read; `user: root` sends the others too.",
    )
    group: Annotated[str, of("account", addresses.account)] | None = key(
        None, description="Group to run as. Unset: the primary group of `user`."
    )
    certificate_dirs: Annotated[list[FilePath], OneOrMany()] = key(
        list,
        description="Directories, such as /etc/letsencrypt, below which root reads the certificates and keys that a "
        "shared configuration names. Whoever may push can use each key there. Empty: `user` must be able to read them.",
    )
    runtime_dir: FilePath | None = key(
        None,
        description="Directory for the control socket, the lock and saved state. Unset: a private directory, in /run "
        "for root and in the user's runtime directory for others. What must survive a reboot is then kept in "
        "$STATE_DIRECTORY, /var/lib/balancer-state or ~/.local/state/balancer.",
    )
    via: Annotated[str | None, of("pseudonym, auto or off", _via)] = key(
        "off",
        description="Name for the Via header to backends; auto derives it from this machine. Loops are detected "
        "without it. off: nginx does not compress responses to requests with Via.",
    )
    max_connections: Annotated[int | None, integer_or_off(1, 10_000_000)] = key(
        "off",
        description="Client connections in all workers together. Further ones replace idle ones, or get 503. off: "
        "only the file descriptors limit them.",
    )
    log: Log = key(Log, description="Event log and access log.")
    tracing: Annotated[Tracing | None, OrOff()] = key(
        "off",
        description="Send OpenTelemetry traces of requests: a section, or only the URL of the collector. off: traces "
        "need a collector.",
    )
    notify: Annotated[Notify | None, OrOff()] = key(
        "off",
        description="Post a message to a chat when a problem has lasted for a while, and when it ends: a section, or "
        "only the URL. off: messages need a receiver.",
    )
    admin: Admin = key(Admin, description="The admin API.")
    metrics: Annotated[Metrics | None, OrOff()] = key(
        "off",
        description="A port for Prometheus and for probes from other machines. off: metrics reveal the structure of "
        "the site.",
    )
    dns: Dns = key(Dns, description="DNS lookups of backends.")
    watch: Boolean = key(
        False,
        description="Reload when the file has been changed or replaced, and then stayed the same for half a second. "
        "false: a half-finished edit could be loaded.",
    )
    shutdown_delay: Annotated[float, duration("0s", "1h")] = key(
        "5s",
        description="At a stop, time for which connections are still accepted while `/readyz` reports 503. If nothing "
        "has checked that for a minute, 2 s without a new connection end it. 5s: enough for a load balancer in front "
        "to notice.",
    )
    shutdown_grace: Annotated[float, duration("1ms", "24h")] = key(
        "30s", description="At a stop, time for requests in progress. 30s: longer than almost all requests take."
    )
    tunnel_grace: Annotated[float, duration("1ms", "24h")] = key(
        "60s",
        description="At a stop or an upgrade, time until WebSockets and TCP connections are closed. 60s: they may "
        "live for hours anyway.",
    )
    coordination: Coordination | None = key(
        None,
        description="Locks, leader election, leases and a replicated store, for several balancers and other "
        "programs. Unset: this balancer works alone.",
    )
    floating_address: Annotated[FloatingAddress | None, OrOff()] = key(
        "off",
        description="An address that moves to another balancer of the cluster when its holder fails: a section, or "
        "only the address. off: each balancer has only its own addresses.",
    )
    include: Annotated[list[Text], OneOrMany()] = key(
        list,
        description="More configuration files. The paths may contain * and ?, which stand for any text. Each file "
        "may have `hosts`, `conditions`, `maps`, `rate_limits`, `listeners`, `routes`, `pools` and `notify`. "
        "The order of the routes matters: if `include` is above `routes` in this file, the routes of the included "
        "files come first, and otherwise they come last. "
        "The files are used in the order of the list. The files of one pattern are sorted by "
        "name. At most 1,000 files are allowed, and together they must not be larger than a single file "
        "may be. `cluster:NAME` stands for a shared configuration, which `balancer config push` stores in the cluster. "
        "Empty: this file is the whole configuration.",
    )
    hosts: dict[Host, HostSettings] = key(
        dict,
        description="Settings for single hosts, by name. Names are written as in `match.hosts`, and the most specific "
        "one counts. Empty: none.",
    )
    conditions: dict[Name, Match] = key(
        dict, description="Conditions that several routes use by name (`match.conditions`). Empty: none."
    )
    maps: dict[Name, LookupTable] = key(
        dict,
        description="Lookup tables for values of a request. Texts use them as {map.NAME}. Empty: none.",
    )
    rate_limits: dict[Name, RateLimit] = key(
        dict,
        description="Rate limits, which listeners and routes use by name. Empty: no limits.",
        example="{usual: 100/s}",
    )
    rate_limit_clients: Annotated[int, integer(1000, 10_000_000)] = key(
        100_000,
        description="Clients that each worker can count for all `rate_limits`. Beyond that, the least active are not "
        "counted. 100000: this needs 4 MiB per worker.",
    )
    buffer_space: Annotated[int | str, or_auto(size("1MiB", "100TiB"))] = key(
        "auto",
        description="Disk space of all workers for buffered responses and uploads. Above it, backends wait for slow "
        "clients, and uploads that need a length get 503. auto: 4GiB, or 128MiB if the temporary directory is in "
        "memory.",
    )
    cache: CacheStore = key(CacheStore, description="The memory for routes with `cache`.")
    containers: Containers | None = key(
        None,
        description="Add routes and pools from the labels of containers; {} uses all defaults. Unset: none.",
    )
    listeners: dict[Name, Listener] = key(
        dict,
        description="Addresses to listen on, by name. Empty: only possible for a mere member of the cluster, without "
        "`routes`, `pools` and `containers`.",
        example='{web: {bind: "0.0.0.0:8080"}}',
    )
    routes: list[Route] = key(
        list,
        description="Rules for requests. The first route that matches is used. Other requests go to `pool` of their "
        "listener, or get 404. Empty: none.",
        example="[{name: everything, pool: web}]",
    )
    pools: dict[Name, Pool] = key(
        dict,
        description="Groups of backends, by name. Empty: none.",
        example='{app: {backends: ["127.0.0.1:9001", "127.0.0.1:9002"]}}',
    )

    @cached_property
    def plain_conditions(self) -> dict[str, model.Match]:
        return plain_conditions(self.conditions)


# Hints for unknown keys that users often expect, by path. "*" matches any step.
INSTEAD: dict[tuple[str, ...], str] = {
    ("pools", "*", "backends_from", "dns"): "write srv:NAME as the address of a backend, for SRV records",
    **dict.fromkeys(
        (("cluster",), ("raft",), ("members",), ("embedded",)),
        'write, for example, coordination: {embedded: {name: n1, members: {n1: "10.0.0.1:7001"}, '
        "data_dir: /var/lib/balancer}}",
    ),
    ("coordination", "share_checks"): "remove it: every balancer checks the health of its backends itself",
    ("etcd",): 'write, for example, coordination: {etcd: {endpoints: ["http://10.0.0.9:2379"]}}',
    **{("coordination", name): "move it into `coordination.embedded`" for name in Embedded.model_fields},
    **{("coordination", name): "move it into `coordination.etcd`" for name in Etcd.model_fields},
    **{
        ("coordination", name): "move it into `coordination.embedded` or `coordination.etcd`"
        for name in Embedded.model_fields.keys() & Etcd.model_fields.keys()
    },
    **{("coordination", "embedded", name): "write members" for name in ("peers", "nodes", "initial_cluster")},
    ("backend_pools",): "write pools",
    ("logging",): "write, for example, log: {level: info, access: access.log}",
    ("log_level",): "write log: {level: info}",
    ("loglevel",): "write log: {level: info}",
    ("version",): "the file has no version; remove it",
    ("backends",): 'they belong to a pool; write, for example, pools: {app: {backends: ["127.0.0.1:9001"]}}',
    ("prometheus",): 'write, for example, metrics: {bind: "0.0.0.0:9910"}',
    ("metrics", "path"): "the path is always /metrics; remove it",
    ("metrics", "token_file"): "this port has no token; for metrics behind one, use admin.read_token_file",
    ("strategy",): "move it into each pool, beside `backends`",
    ("health_check",): "move it into each pool, beside `backends`",
    (
        "pools",
        "*",
        "timeouts",
        "idle",
    ): "for TCP and WebSocket, write, for example, tunnel_idle: 30m beside `timeouts`; "
    "for HTTP, first_byte and body_idle here; for unused connections to backends, keepalive.idle of the pool; "
    "for UDP, udp.idle of the listener",
    **{
        ("pools", "*", "retry", name): "remove it, because a retry goes to another backend at once"
        for name in ("backoff", "delay", "interval", "initial_interval")
    },
    ("admin", "port"): 'write bind, such as bind: "127.0.0.1:9901"',
    ("pools", "*", "health_check", "http"): "write its keys, such as path, directly in health_check",
    ("pools", "*", "health_check", "tcp"): "write type: tcp",
    ("tracing", "endpoint"): "write collector",
    **{(name,): 'write, for example, notify: "${CHAT_WEBHOOK}"' for name in ("alerts", "webhook", "slack")},
    **{("notify", name): "write url" for name in ("webhook", "webhook_url", "slack")},
}


def json_schema() -> dict[str, Any]:
    """Return the JSON Schema (2020-12) of the file for editors."""
    made = _without_noise(File.model_json_schema())
    # The included files may contain the listeners, and a machine that is only a member of a cluster needs none.
    made["anyOf"] = [{"required": [name]} for name in ("listeners", "include", "coordination")]
    made["patternProperties"] = {"^x-": {}}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "balancer configuration",
        **made,
    }


def _without_noise(part: Any) -> Any:
    """Remove the parts that matter only in Python: generated titles, and the type null, which no key accepts."""
    if isinstance(part, list):
        return [_without_noise(item) for item in part if item != {"type": "null"}]
    if not isinstance(part, dict):
        return part
    kept = {
        name: value if name in ("default", "enum", "const", "examples") else _without_noise(value)
        for name, value in part.items()
        if not (name == "title" and isinstance(value, str)) and not (name == "default" and value is None)
    }
    choices = kept.get("anyOf")
    if isinstance(choices, list) and len(choices) == 1:
        del kept["anyOf"]
        kept = {**choices[0], **kept}
    return kept
