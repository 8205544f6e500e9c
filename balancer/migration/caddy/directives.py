"""What the import does with each directive of Caddy (https://caddyserver.com/docs/caddyfile/directives)."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from balancer.migration.caddy.blocks import Directive
from balancer.migration.directives import Directives, with_one_reason
from balancer.migration.plan import Loss, Plan
from balancer.migration.words import flag, use

ORDER: Final = (
    *("tracing", "map", "vars", "fs", "root", "log_append", "log_skip", "skip_log", "log_name", "header"),
    *("copy_response_headers", "request_body", "redir", "method", "rewrite", "uri", "try_files", "basicauth"),
    *("basic_auth", "forward_auth", "request_header", "encode", "push", "intercept", "templates"),
    *("invoke", "handle", "handle_path", "route", "abort", "error", "copy_response", "respond", "metrics"),
    *("reverse_proxy", "php_fastcgi", "file_server", "acme_server"),
)
"""The order in which Caddy applies the directives of a site.

Directives of plugins have no fixed position. They come first here, because they may be logins.
"""
NESTING: Final = ("handle", "handle_path", "route")
"""The blocks of these directives contain directives of the site."""


def ordered(options: Iterable[Directive]) -> list[str]:
    """Return the order in which Caddy applies directives. The global option `order` can change it."""
    order = list(ORDER)
    for name, where, *other in (each.args for each in options if each.name == "order" and len(each.args) > 1):
        use(name, *(other[:1] if flag([where], "before", "after") else [flag([where], "first", "last")]))
        order = [each for each in order if each != name]
        place = order.index(other[0]) + (where == "after") if other and other[0] in order else 0
        order.insert(len(order) if where == "last" else place, name)
    return order


def _table(
    translated: str,
    needless: Mapping[str, str] | None = None,
    missing: Mapping[str, str] | None = None,
    guards: Mapping[str, str] | None = None,
) -> Directives:
    return Directives(frozenset(translated.split()), needless or {}, missing or {}, guards or {})


_ACCOUNT: Final = "write the key into a file, and name it in `tls.acme.external_account`"
_DISK: Final = "files are read from the disk only"
_RENEWAL: Final = "the balancer chooses when it renews a certificate"
SITE: Final = _table(
    """
    abort basicauth basic_auth bind encode error file_server forward_auth handle handle_path header log
    log_skip php_fastcgi redir request_body request_header respond reverse_proxy rewrite root route skip_log tls
    try_files uri
    """,
    needless=with_one_reason("push", "browsers no longer accept pushed responses"),
    missing={
        **with_one_reason("log_append log_name", "write it as `fields` or `path` of `access_log`"),
        **with_one_reason("handle_errors errors", "write the pages as `error_pages`"),
        **with_one_reason("cache http_cache", "write `cache` into the route"),
        **with_one_reason("rate_limit ratelimit", "write it as `rate_limits`"),
        **with_one_reason("copy_response copy_response_headers", "responses of backends stay as they are"),
        **with_one_reason("acme_server method templates replace mercure", "it has no counterpart"),
        **with_one_reason("map vars", "write it as `maps`"),
        **with_one_reason("php php_server", "PHP does not run inside the balancer; start php-fpm for it"),
        "intercept": "responses of backends are only replaced by `error_pages`",
        "metrics": "give Prometheus a port with `metrics` of the file",
        "tracing": "set `tracing` in the new file to send traces",
    },
    guards={
        "fs": _DISK,
        "import": "its folder is not here, and its files may keep clients out",
        "invoke": "named routes are not read",
    },
)
"""The directives in sites and in the blocks of sites."""

_PROXY: Final = _table(
    """
    dynamic fail_duration header_down header_up health_body health_fails health_headers health_interval health_method
    health_passes health_path health_port health_request_body health_status health_timeout health_uri lb_policy
    lb_retries lb_try_duration max_fails request_buffers rewrite to transport trusted_proxies unhealthy_request_count
    """,
    needless={
        "flush_interval": "responses are sent as they arrive",
        "stream_close_delay": "connections stay open at a reload",
    },
    missing={
        **with_one_reason("buffer_responses response_buffers", "responses are sent as they arrive"),
        **with_one_reason("buffer_requests max_buffer_size", "write the largest size as `buffer_requests` of the pool"),
        **with_one_reason("health_follow_redirects health_upstream", "it has no counterpart"),
        "handle_response": "responses of backends are only replaced by `error_pages`",
        "fail_timeout": "`outlier_detection` of the pool decides how long a failing backend is not used",
        "lb_retry_match": "idempotent requests are repeated, and others only with `retry_non_idempotent` of the route",
        "lb_try_interval": "the balancer chooses the pauses within `retry.wait`",
        "method": "backends get the method of the client",
        "replace_status": "responses of backends keep their status",
        "stream_timeout": "tunnels have no maximum age; `tunnel_idle` closes quiet ones",
        "unhealthy_latency": "set `outlier_detection.latency`, which compares with others, not with a fixed time",
        "unhealthy_status": "the statuses from 500 count as failures, and no others",
        "verbose_logs": "attempts are not logged",
    },
)
_WRITE_TIMEOUT: Final = "`timeouts.first_byte` of the pool also limits the time in which a backend accepts no data"
_OF_LOGINS: Final = ("handle_response", "method", "replace_status")
BLOCKS: Final[Mapping[str, Directives]] = {
    "reverse_proxy": _PROXY,
    "forward_auth": _table(
        " ".join((*(_PROXY.translated - {"rewrite"}), "copy_headers handle_response uri")),
        _PROXY.needless,
        {name: reason for name, reason in _PROXY.missing.items() if name not in _OF_LOGINS},
        {name: f"`{name}` of a login has no counterpart" for name in ("method", "replace_status", "rewrite")},
    ),
    "php_fastcgi": _table(
        " ".join((*_PROXY.translated, "dial_timeout env read_timeout root")),
        _PROXY.needless,
        {
            **_PROXY.missing,
            "capture_stderr": "errors of PHP are in the log of php-fpm",
            "index": "write it as `index` of `files`, and as `fastcgi.index` of the pool",
            "resolve_root_symlink": "PHP gets the path with the link",
            "split": "scripts end with .php",
            "try_files": "paths without a file lead to index.php",
            "write_timeout": _WRITE_TIMEOUT,
        },
    ),
    "transport": _table(
        """
        dial_timeout env keepalive keepalive_idle_conns_per_host max_conns_per_host proxy_protocol read_timeout
        resolvers response_header_timeout root tls tls_client_auth tls_except_ports tls_insecure_skip_verify
        tls_renegotiation tls_server_name tls_trust_pool tls_trusted_ca_certs versions
        """,
        needless={
            **with_one_reason("read_buffer write_buffer dial_fallback_delay", "the balancer chooses it"),
            "expect_continue_timeout": "the client decides how long it waits for 100 Continue",
            "compression": "backends get the Accept-Encoding of the client",
            "keepalive_interval": "idle connections are closed before they need probes",
        },
        missing={
            "tls_curves": "it cannot be chosen",
            "local_address": "the system chooses the source address",
            "capture_stderr": "errors of PHP are in the log of php-fpm",
            "keepalive_idle_conns": "`keepalive.max_idle` of the pool counts for each backend",
            "max_response_header": "the limit cannot be chosen",
            "resolve_root_symlink": "PHP gets the path with the link",
            "split": "scripts end with .php",
            "tls_timeout": "`timeouts.connect` of the pool includes the handshake",
            "write_timeout": _WRITE_TIMEOUT,
        },
        guards={"network_proxy": "backends are reached directly"},
    ),
    "file_server": _table(
        "browse hide index pass_thru root",
        needless={"precompressed": "it is always on"},
        missing={
            "disable_canonical_uris": "folders are redirected to the path with a slash",
            "status": "files have the status 200",
        },
        guards={"fs": _DISK},
    ),
    "encode": _table("br gzip minimum_length zstd", missing={"match": "write the media types as `compress.types`"}),
    "log": _table(
        "output",
        missing=with_one_reason(
            "exclude format hostnames include level no_hostname sampling", "write it as `access_log`"
        ),
    ),
    "request_body": _table(
        "max_size",
        missing={
            **with_one_reason("read_timeout write_timeout", "`timeouts` of the listener apply to all of its routes"),
            "set": "backends get the body of the client",
        },
    ),
    "tls": _table(
        "ca ca_root client_auth dns issuer key_type propagation_delay protocols resolvers",
        missing={
            "force_automate": "write the name into `tls.acme.hosts`",
            "insecure_secrets_log": "secrets of TLS are not logged",
            "renewal_window_ratio": _RENEWAL,
            "reuse_private_keys": "each certificate has a new key",
            "dns_challenge_override_domain": "the balancer follows a CNAME of _acme-challenge by itself",
            "dns_ttl": "DNS records have the shortest lifetime that is usual at their provider",
            "propagation_timeout": "the balancer waits up to 5 minutes for the name servers",
            **with_one_reason("ciphers curves", "they cannot be chosen"),
            "alpn": "write it as `http2`",
            "eab": _ACCOUNT,
            "get_certificate": "write the files of the certificate as `tls.certificates`",
            "load": "write the files in the folder as `tls.certificates`",
            "on_demand": "certificates are ordered in advance; name all hosts of the site",
        },
    ),
    "client_auth": _table(
        "mode trust_pool trusted_ca_cert trusted_ca_cert_file",
        guards={
            **with_one_reason("trusted_leaf_cert trusted_leaf_cert_file", "only some certificates are accepted"),
            "verifier": "a program checks the certificates of clients",
        },
    ),
    "bind": _table("", missing={"protocols": "write it as `http2` of the listener"}),
    "listener_wrappers": _table(
        "proxy_protocol tls", missing={"http_redirect": "requests without TLS at a port for https are not redirected"}
    ),
    "servers": _table(
        "listener_wrappers max_header_size protocols timeouts trusted_proxies trusted_proxies_unix",
        needless={
            **with_one_reason("0rtt enable_full_duplex keepalive_count keepalive_idle keepalive_interval", "not used"),
            **with_one_reason("metrics name trace", "it concerns logs and metrics only"),
            "trusted_proxies_strict": "reports of proxies are always read from the right",
        },
        missing={
            "client_ip_headers": "clients are only read from X-Forwarded-For, Forwarded and X-Real-IP",
            "protocol": "write it as `http2` or `http3` of the listener",
            "strict_sni_host": "Host may differ from the name in the handshake; client certificates are always checked",
            "log_credentials": "name the fields in `fields` of `access_log`",
        },
    ),
}
"""The directives in all other blocks."""

OPTIONS: Final = _table(
    """
    acme_ca acme_ca_root acme_dns auto_https cert_issuer debug default_bind dns email grace_period http_port
    https_port key_type local_certs order servers shutdown_delay
    """,
    needless={
        "metrics": "metrics are always at the path `/metrics` of the admin address",
        **with_one_reason("persist_config storage_clean_interval", "it concerns files of Caddy"),
        **with_one_reason("pki skip_install_trust", "the balancer is no authority"),
        "renew_interval": "certificates are renewed when they are due",
        "filesystem": "only the directive `fs` uses it",
        "on_demand_tls": "only `on_demand` of a site uses it",
    },
    missing={
        **with_one_reason("default_sni fallback_sni", "clients with an unknown name get the first certificate"),
        "acme_eab": _ACCOUNT,
        "admin": "the admin address is written as `admin`",
        "ech": "names of sites are visible in the handshake",
        "events": "no programs are started",
        "import": "its folder is not here; copy it beside this file, and import again",
        "log": "events go to the output of the process; `log` of our file has their level and format",
        "renewal_window_ratio": _RENEWAL,
        **with_one_reason("cert_lifetime preferred_chains", "the authority gives its usual certificates"),
        **with_one_reason("ocsp_interval ocsp_stapling", "certificates are sent without OCSP"),
        "storage": "certificates are kept in `runtime_dir`",
    },
)
"""The global options. Plugins can add more. A global option never refuses clients."""

MATCHERS: Final = _table(
    """
    client_ip expression header header_regexp host method not path path_regexp protocol query remote_ip vars vars_regexp
    """,
    guards={"file": "`file` has no counterpart; a route can have `files`, and a `pool` for requests without a file"},
)
"""The conditions of Caddy. Some of them have no counterpart here.

A directive with such a condition is normally left out. But if the directive refuses requests, the import keeps it. Our
configuration then refuses more requests than Caddy.
"""

STRATEGIES: Final = {
    **dict.fromkeys(("least_conn", "random_choose"), "least_connections"),
    "first": "first",
    "random": "random",
    "round_robin": "round_robin",
}
POOL_SETTINGS: Final = {
    "health_body": (0, "health_check.expect_text"),
    "health_fails": (0, "health_check.unhealthy_after"),
    "health_interval": (600, "health_check.interval"),
    "health_request_body": (0, "health_check.body"),
    "health_method": (0, "health_check.method"),
    "health_passes": (0, "health_check.healthy_after"),
    "health_path": (0, "health_check.path"),
    "health_port": (0, "health_check.port"),
    "health_status": (0, "health_check.expect_status"),
    "health_timeout": (600, "health_check.timeout"),
    "health_uri": (0, "health_check.path"),
    "fail_duration": (300, "outlier_detection.base_ejection"),
    "max_fails": (0, "outlier_detection.consecutive_failures"),
    "keepalive": (86400, "keepalive.idle"),
    "keepalive_idle_conns_per_host": (0, "keepalive.max_idle"),
    "proxy_protocol": (0, "proxy_protocol"),
    "dial_timeout": (600, "timeouts.connect"),
    "response_header_timeout": (86400, "timeouts.first_byte"),
    "read_timeout": (86400, "timeouts.first_byte timeouts.body_idle"),
}
"""The directives for backends, with the corresponding keys in our pools.

The number in each entry is the longest allowed duration in seconds. It is 0 if the value is a text.
"""

_LOSING: Final = """
acme_server client_ip_headers get_certificate handle_response import intercept load map method metrics
on_demand php php_server rewrite status templates try_files vars versions
"""
"""If one of these directives is left out, clients lose pages, or cannot use the site."""
_USUAL: Final = {
    "client_ip_headers": "X-Forwarded-For( X-Real-IP)?",
    "format": "json",
    "level": "(?i)info",
    "index": r"index\.php",
    "ocsp_stapling": "off",
    "split": r"\.php",
    "try_files": r"\{path\} \{path\}/index\.php index\.php",
    "versions": r".*1\.1.*",
    "unhealthy_status": "5xx",
}
"""If a directive has one of these values, it is not needed: the balancer does the same by default."""


def note(table: Directives, each: Directive, plan: Plan) -> None:
    """Add a note to the plan that the directive `each` is left out."""
    if each.name == "admin" and re.fullmatch(r"off|(?:localhost|127\.0\.0\.1):2019", " ".join(each.args)):
        plan.remark("The balancer always has an admin address, by default 127.0.0.1:9901 (`admin`).")
    elif (
        each.name in _USUAL
        and each.name in table.missing
        and not each.block
        and re.fullmatch(_USUAL[each.name], " ".join(each.args))
    ):
        plan.skip(each.name, "the balancer does the same by default")
    else:
        table.note(each.name, each.place, plan, Loss.BROKEN if each.name in _LOSING.split() else Loss.DETAIL)
