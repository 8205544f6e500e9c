"""Converts a service into the settings of a pool, and determines the address of each container in the service."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from balancer.config.labels.container import Container
from balancer.config.labels.options import LabelError, Options
from balancer.config.model import Containers
from balancer.config.schema.scalars import shown

BUFFER_REQUESTS: Final = "balancer.buffer_requests"
"""A label for all services of its container. Traefik would refuse an unknown one below `traefik.`."""
_SERVER: Final = "loadbalancer.server."
_STRATEGIES: Final = {"": "", "wrr": "", "p2c": "least_connections", "hrw": "consistent_hash", "leasttime": "adaptive"}
"""The strategies of Traefik, and our names for them. "" means our default strategy."""
_CHECKS: Final = {"interval": "30s", "timeout": "5s", "healthy_after": 1, "unhealthy_after": 1}
"""The defaults of health checks in Traefik, and also in Caddy."""


def of_all_servers(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that are equal for all containers of a service."""
    shared = {key: value for key, value in settings.items() if not key.startswith(_SERVER) or key.endswith(".scheme")}
    return shared | ({_SERVER + "scheme": _scheme(settings)} if _scheme(settings) != "http" else {})


def _scheme(settings: Mapping[str, str]) -> str:
    of_url, is_url, _ = settings.get(_SERVER + "url", "").partition("://")
    return (of_url if is_url else settings.get(_SERVER + "scheme", "")).strip().lower() or "http"


def pool_of(settings: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings of the pool, as in the configuration file."""
    options = Options(settings)
    options.ignore(*(_SERVER + key for key in ("port", "scheme", "url", "weight")))
    pool: dict[str, Any] = {}
    scheme = _scheme(settings)
    if scheme == "https":
        pool["tls"] = {}
    elif scheme == "h2c":
        pool["protocol"] = "http2"
    elif scheme != "http":
        raise LabelError(f"server.scheme: {shown(scheme)} is not possible; write http, https, or h2c for gRPC")
    if not options.boolean("loadbalancer.passhostheader", default=True):
        pool["host"] = "backend"
    strategy = options.text("loadbalancer.strategy").lower()
    if strategy not in _STRATEGIES:
        raise LabelError(f"strategy: {shown(strategy)} is not known")
    if _STRATEGIES[strategy]:
        pool["strategy"] = _STRATEGIES[strategy]
    if strategy == "leasttime":
        pool["adaptive_concurrency"] = False  # Traefik holds no request back
    if buffering := options.text(BUFFER_REQUESTS):
        pool["buffer_requests"] = buffering
    options.ignore("loadbalancer.responseforwarding.flushinterval")  # the balancer always sends data at once
    options.below("loadbalancer.passivehealthcheck")  # each pool has outlier detection by default
    check = Options(options.below("loadbalancer.healthcheck"))
    sticky = options.below("loadbalancer.sticky")
    if options.boolean("loadbalancer.sticky") or (sticky and sticky != {"cookie": "false"}):
        pool["sticky"] = _sticky(Options(sticky))
    options.finish()
    mode = check.text("mode").lower() or "http"
    if mode not in ("http", "grpc"):
        raise LabelError(f"healthcheck.mode: {shown(mode)} is not possible; write http or grpc")
    if "path" in check or mode == "grpc":
        pool["health_check"] = _health_check(check, scheme, mode)
    if (mode, scheme) == ("grpc", "https"):  # Traefik lets such backends choose, and a server for gRPC takes HTTP/2
        pool["protocol"] = "http2"
    check.finish()
    return pool


def with_traefik_defaults(pool: Mapping[str, Any]) -> dict[str, Any]:
    """Complete the settings of a pool: no time limits, no repetition of a sent request, and each check decides."""
    if check := pool.get("health_check"):
        missing = {key: value for key, value in _CHECKS.items() if key not in check}
        pool = {**pool, "health_check": check | missing, "panic_threshold": "off"}
    timeouts = {"first_byte": "off", "body_idle": "off", **pool.get("timeouts", {})}
    retry = pool.get("retry", {})
    retry = {**retry, "when": retry.get("when", ["connect_failure"])} if isinstance(retry, dict) else retry
    return {**pool, "timeouts": timeouts, "tunnel_idle": pool.get("tunnel_idle", "off"), "retry": retry}


def _health_check(options: Options, scheme: str, mode: str) -> dict[str, Any]:
    own = options.text("scheme").lower() or scheme
    if own not in ("http", "https", "h2c"):
        raise LabelError(f"healthcheck.scheme: {shown(own)} is not possible; write http, https or h2c")
    options.ignore("followredirects")  # a redirect counts as healthy
    check: dict[str, Any] = {"type": mode} if mode == "grpc" else {"path": options.text("path")}
    if mode == "http" and "h2c" in (own, scheme):
        check["protocol"] = "http2" if own == "h2c" else "http1"
    if (own == "https") is not (scheme == "https"):
        check["tls"] = {} if own == "https" else "off"
    for option, key in (("interval", "interval"), ("timeout", "timeout"), ("unhealthyinterval", "fast_interval")):
        if duration := options.duration(option):
            check[key] = duration
    if port := options.text("port"):
        check["port"] = port
    if mode == "grpc":  # Traefik also ignores the options for HTTP
        options.ignore("path", "method", "hostname", "status")
        options.below("headers")
        return check
    for option, key in (("method", "method"), ("hostname", "host"), ("status", "expect_status")):
        if text := options.text(option):
            check[key] = text
    if fields := options.below("headers"):
        check["headers"] = fields
    return check


def _sticky(options: Options) -> dict[str, Any]:
    """Return the settings of the cookie. The balancer always makes it HttpOnly, and with https also Secure."""
    options.ignore("cookie", "cookie.secure", "cookie.httponly")
    settings = {"by": "cookie"}
    for option, key in (("name", "cookie"), ("path", "path"), ("domain", "domain"), ("samesite", "same_site")):
        if text := options.text(f"cookie.{option}"):
            settings[key] = text
    if age := options.number("cookie.maxage"):
        settings["max_age"] = f"{age}s"
    options.finish()
    return settings


def address_of(container: Container, settings: Mapping[str, str], reach: Containers) -> tuple[str, int, str]:
    """Return the host and the port at which the balancer reaches a container, and a warning or ""."""
    if url := settings.get(_SERVER + "url"):
        parts = urlsplit(url)
        if not parts.hostname or parts.path not in ("", "/"):
            raise LabelError(f"server.url: {shown(url)} is not a URL such as http://10.0.0.7:80")
        return parts.hostname, parts.port or (443 if parts.scheme == "https" else 80), ""
    port = _port(container, settings)
    if reach.published_ports:
        if port not in container.published:
            raise LabelError(f"port {port} is not published on the machine; add it to `ports` of the container")
        host, outer = container.published[port]
        return (reach.host if host in ("", "0.0.0.0", "::") else host), outer, ""
    if container.on_host:
        return reach.host, port, ""
    networks = {name: address for name, address in container.networks.items() if address}
    wanted = container.labels.get("traefik.docker.network", reach.network or "")
    if not networks:
        raise LabelError("it has no network with an address")
    if wanted in networks:
        return networks[wanted], port, ""
    first = min(networks)
    others = (
        f"it is not in the network {shown(wanted)}, so {first} is used; its networks: {', '.join(sorted(networks))}"
    )
    return networks[first], port, others if wanted else ""


def _port(container: Container, settings: Mapping[str, str]) -> int:
    text = settings.get(_SERVER + "port", "").strip()
    if text:
        if not re.fullmatch(r"[0-9]{1,5}", text, re.ASCII) or not 1 <= int(text) <= 65535:
            raise LabelError(f"server.port: {shown(text)} is not a port")
        return int(text)
    if not container.ports:
        raise LabelError("it has no port; add the label traefik.http.services.NAME.loadbalancer.server.port")
    return min(container.ports)


def weight_of(settings: Mapping[str, str]) -> int:
    text = settings.get(_SERVER + "weight", "1")
    if not re.fullmatch(r"[0-9]{1,4}", text, re.ASCII):
        raise LabelError(f"server.weight: {shown(text)} is not a weight")
    return int(text)
