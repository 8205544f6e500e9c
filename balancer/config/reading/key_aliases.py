"""Other names for our keys. A word belongs here only if its value means the same; otherwise it gets a hint.

Case, dashes and underscores make no difference, in our keys and in their aliases.
"""

from functools import cache, lru_cache
from typing import Final

from balancer.config.schema.access import BasicAuth
from balancer.config.schema.access_log import Skipped
from balancer.config.schema.acme import Acme
from balancer.config.schema.base import Base
from balancer.config.schema.file import Admin, File, Metrics
from balancer.config.schema.forward_auth import ForwardAuth
from balancer.config.schema.listeners import Certificate, Http2, Listener, Tcp
from balancer.config.schema.match import Match
from balancer.config.schema.pool_tls import PoolTls
from balancer.config.schema.pools import Backend, Pool
from balancer.config.schema.resilience import HealthCheck, Retry
from balancer.config.schema.routes import Redirect, Respond, Route
from balancer.config.schema.sticky import Sticky
from balancer.config.schema.tokens import Jwt, Oidc

_BIND: Final = ("address", "addr", "listen")
_POOL: Final = ("backend", "upstream", "service", "cluster")
_STATUS: Final = ("code", "status_code")
_MATCH: Final[dict[str, tuple[str, ...]]] = {
    "hosts": ("host", "hostname", "domain", "domains"),
    "methods": ("method",),
}

ALIASES: Final[dict[type[Base], dict[str, tuple[str, ...]]]] = {
    File: {"listeners": ("frontends",), "routes": ("rules",), "pools": ("upstreams", "clusters")},
    Admin: {"bind": _BIND},
    Metrics: {"bind": _BIND},
    Listener: {
        "bind": _BIND,
        "pool": ("default_pool", "default_backend", "reverse_proxy", *_POOL),
        "routes": ("rules",),
    },
    Certificate: {"cert": ("certificate", "cert_file"), "key": ("private_key", "key_file")},
    Acme: {"hosts": ("domain", "domains"), "email": ("mail",)},
    Http2: {"max_streams": ("max_concurrent_streams",)},
    Tcp: {"pool": _POOL},
    BasicAuth: {"file": ("users_file", "htpasswd")},
    ForwardAuth: {"path": ("uri",), "copy_headers": ("auth_response_headers",)},
    Jwt: {"issuer": ("iss", "issuer_url"), "audiences": ("aud", "audience"), "keys_url": ("jwks_uri", "jwks_url")},
    Oidc: {"issuer": ("issuer_url",)},
    Route: {"pool": _POOL},
    Match: _MATCH,
    Skipped: _MATCH,
    Redirect: {"to": ("url", "target", "location"), "status": _STATUS},
    Respond: {"status": _STATUS},
    Pool: {
        "backends": ("servers", "targets", "members", "nodes", "endpoints", "upstreams", "hosts", "urls"),
        "strategy": ("algorithm", "balance", "balancing", "load_balancing", "lb_policy", "policy", "method"),
        "health_check": ("health", "health_checks"),
        "sticky": ("session_affinity", "sticky_sessions", "affinity"),
    },
    Sticky: {"cookie": ("cookie_name",), "max_age": ("ttl",)},
    PoolTls: {"server_name": ("sni",), "ca": ("ca_file",), "cert": ("cert_file",), "key": ("key_file",)},
    Backend: {"address": ("url", "addr", "server"), "max_connections": ("max_conns", "maxconn")},
    HealthCheck: {
        "path": ("uri", "url", "endpoint"),
        "interval": ("period", "every"),
        "expect_status": ("expected_status", "expected_statuses", "expected_codes", "status", "status_code"),
        "healthy_after": ("rise", "passes", "healthy_threshold", "success_threshold"),
        "unhealthy_after": ("fall", "fails", "retries", "unhealthy_threshold", "failure_threshold"),
    },
    Retry: {"attempts": ("max_attempts", "tries")},
}

WRAPPERS: Final[dict[type[Base], tuple[str, ...]]] = {
    Route: ("route",),
    Pool: ("load_balancer",),
    HealthCheck: ("http", "http_get", "http_health_check"),
}
"""Further levels in other products. Their keys belong directly to our section."""

NESTED: Final[dict[type[Base], dict[str, tuple[str, str]]]] = {
    Route: {"path_prefix": ("match", "path_prefix"), "strip_prefix": ("rewrite", "strip_prefix")},
    Pool: {
        "connect_timeout": ("timeouts", "connect"),
        "health_check_path": ("health_check", "path"),
        "health_check_interval": ("health_check", "interval"),
        "health_uri": ("health_check", "path"),
        "health_interval": ("health_check", "interval"),
    },
}
"""Keys that are one level deeper here."""


@lru_cache(maxsize=1000)  # a large file has the same few keys many times
def folded(word: str) -> str:
    return word.lower().replace("_", "").replace("-", "").replace(" ", "")


def our_key(section: type[Base], word: str) -> str | None:
    """Return the key of `section` for which `word` stands, such as `health_check` for `healthCheck`."""
    return _keys(section).get(folded(word))


@cache
def _keys(section: type[Base]) -> dict[str, str]:
    aliases = ALIASES.get(section, {})
    return {folded(word): key for key in section.model_fields for word in (key, *aliases.get(key, ()))}
