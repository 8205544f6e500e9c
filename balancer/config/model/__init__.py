"""The configuration as plain frozen structures. Validation creates them, and the supervisor sends them to the workers.

Each module defines the structures for one section of the file. The package itself exports all these structures.
Durations are seconds (float) and sizes are bytes (int). `None` means off. The fields have the same names as in the YAML
file. Nothing is checked here: a `Config` is made only from a valid file.
"""

from balancer.config.model.access import BasicAuth
from balancer.config.model.access_log import AccessLog, Skipped
from balancer.config.model.acme import Acme
from balancer.config.model.base import Struct
from balancer.config.model.cache import Cache, CacheStore
from balancer.config.model.compression import Compression
from balancer.config.model.config import Admin, Config, Dns, Log, Metrics, Notify
from balancer.config.model.containers import Containers
from balancer.config.model.coordination import ClusterTls, Coordination, EmbeddedCluster, Etcd, ZooKeeper
from balancer.config.model.cors import Cors
from balancer.config.model.errors import ErrorPages
from balancer.config.model.fastcgi import FastCgi
from balancer.config.model.files import FilesAction
from balancer.config.model.floating import FloatingAddress
from balancer.config.model.forward_auth import ForwardAuth
from balancer.config.model.functions import Function
from balancer.config.model.headers import SET_ONLY_FIELDS, UNEDITABLE_FIELDS, HeaderEdits, RouteHeaders
from balancer.config.model.listeners import (
    Bind,
    Certificate,
    Http2,
    Http3,
    Listener,
    ListenerLimits,
    ListenerTimeouts,
    ListenerTls,
)
from balancer.config.model.match import Match
from balancer.config.model.pool_tls import NEVER_OFFERED, REQUESTED_HOST, PoolTls
from balancer.config.model.pools import (
    IGNORE_WEIGHTS,
    SERVICE,
    STRATEGY_NAMES,
    Backend,
    BackendsFrom,
    Keepalive,
    KubernetesService,
    Pool,
    PoolHttp2,
    PoolTimeouts,
    ResolvedBackend,
    StrategyName,
)
from balancer.config.model.rate_limits import RateLimit
from balancer.config.model.resilience import HealthCheck, OutlierDetection, Retry
from balancer.config.model.routes import (
    Action,
    Mirror,
    PoolAction,
    RedirectAction,
    RespondAction,
    Rewrite,
    Route,
    SharesAction,
    SplitAction,
)
from balancer.config.model.sticky import Sticky
from balancer.config.model.tables import LookupTable
from balancer.config.model.tcp import Tcp
from balancer.config.model.tokens import Jwt, Oidc, Provider, TokenLogin, TokenLogins
from balancer.config.model.tracing import Tracing
from balancer.config.model.udp import Udp

__all__ = [
    "IGNORE_WEIGHTS",
    "NEVER_OFFERED",
    "REQUESTED_HOST",
    "SERVICE",
    "SET_ONLY_FIELDS",
    "STRATEGY_NAMES",
    "UNEDITABLE_FIELDS",
    "AccessLog",
    "Acme",
    "Action",
    "Admin",
    "Backend",
    "BackendsFrom",
    "BasicAuth",
    "Bind",
    "Cache",
    "CacheStore",
    "Certificate",
    "ClusterTls",
    "Compression",
    "Config",
    "Containers",
    "Coordination",
    "Cors",
    "Dns",
    "EmbeddedCluster",
    "ErrorPages",
    "Etcd",
    "FastCgi",
    "FilesAction",
    "FloatingAddress",
    "ForwardAuth",
    "Function",
    "HeaderEdits",
    "HealthCheck",
    "Http2",
    "Http3",
    "Jwt",
    "Keepalive",
    "KubernetesService",
    "Listener",
    "ListenerLimits",
    "ListenerTimeouts",
    "ListenerTls",
    "Log",
    "LookupTable",
    "Match",
    "Metrics",
    "Mirror",
    "Notify",
    "Oidc",
    "OutlierDetection",
    "Pool",
    "PoolAction",
    "PoolHttp2",
    "PoolTimeouts",
    "PoolTls",
    "Provider",
    "RateLimit",
    "RedirectAction",
    "ResolvedBackend",
    "RespondAction",
    "Retry",
    "Rewrite",
    "Route",
    "RouteHeaders",
    "SharesAction",
    "Skipped",
    "SplitAction",
    "Sticky",
    "StrategyName",
    "Struct",
    "Tcp",
    "TokenLogin",
    "TokenLogins",
    "Tracing",
    "Udp",
    "ZooKeeper",
]
