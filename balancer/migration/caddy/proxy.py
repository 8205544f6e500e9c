"""Translates the directives of Caddy for backends: `reverse_proxy` and `php_fastcgi`."""

import os
import re
from typing import Any, Final

from balancer.migration.caddy.blocks import Directive, inside, note_fixed, size, use_all, with_values
from balancer.migration.caddy.directives import POOL_SETTINGS, STRATEGIES
from balancer.migration.caddy.dynamic_upstreams import add_name_servers, dynamic_upstreams
from balancer.migration.caddy.headers import edited
from balancer.migration.caddy.leftovers import leave_out
from balancer.migration.http2 import NO_PROXY_HEADER
from balancer.migration.names import of_backend, unique
from balancer.migration.plan import Loss, Plan, Pool, Rule
from balancer.migration.stickiness import of_caddy
from balancer.migration.units import at_most, byte_size, duration, seconds
from balancer.migration.variables import REFERENCE, filled, has_reference, with_port
from balancer.migration.words import flag, use

_PER_BACKEND: Final = ("max_conns_per_host", "unhealthy_request_count")
_SERVICE_LABELS: Final = re.compile(r"^srv:(?:_[^.]*\.)+")  # they say nothing in the name of a pool
_ATTEMPTS_MAX: Final = 10
_RENEGOTIATES: Final = ("once", "freely")
_REPEATS: Final = (
    "If a backend got a request and did not answer, Caddy repeats only GET. Here all idempotent methods are "
    "repeated, such as PUT and DELETE, unless they timed out. `retry.when: [connect_failure]` prevents this."
)


class Proxies:
    """Creates the pools. Directives with equal backends and settings share one pool."""

    def __init__(self, plan: Plan, folder: str) -> None:
        self._plan = plan
        self.folder = folder  # the folder of the Caddyfile
        self.hosts: list[str] = []  # the hosts of the current site, which can become names of pools

    def fill(self, rule: Rule, each: Directive, upstreams: list[str], *, fastcgi: str | None = None) -> None:
        """Let `rule` use a pool with the backends in `upstreams` and in `each`.

        `fastcgi` is the folder of PHP scripts.
        """
        settings: dict[str, Any] = {}
        addresses = []
        static = [*upstreams, *(arg for line in each.block if line.name == "to" for arg in line.args)]
        dynamic = dynamic_upstreams(each, self._plan)
        for target in (*dynamic, *static):
            if re.search(r"\{(?!\$)", target):
                leave_out(each, "the address depends on the request; name the backends", self._plan, Loss.BROKEN)
                rule.action = {"respond": {"status": 503}}
                return
            # Our addresses have no scheme, so a variable with one cannot stay.
            is_fixed = any(re.search("^:|/", filled(each)) for each in re.findall(REFERENCE, use(target)))
            note_fixed(target * is_fixed, self._plan)
            addresses.append(_address(filled(target) if is_fixed else target, 80 if fastcgi is None else 9000))
            if filled(target).startswith("https://"):
                settings["tls"] = {}
            elif filled(target).startswith(("h2c://", "unix+h2c/")):
                settings["protocol"] = "http2"
        transports = [line for line in each.block if line.name == "transport"]
        lines = [*each.block, *(option for line in transports for option in line.block)]
        for line in lines:
            self._option(line, rule, settings)
        if "tls" in settings:
            rule.settings.setdefault("host", "backend")
        # We always count statuses from 500. Where Caddy does not, one broken page must not eject a backend.
        counts_statuses = any(line.name == "unhealthy_status" for line in lines)
        if counts_statuses and "base_ejection" in settings.get("outlier_detection", ()):
            settings["outlier_detection"].setdefault("consecutive_failures", 1)  # the default of `max_fails`
        self._health_check(lines, settings)
        self._except_ports(lines, addresses, settings)
        negotiates = self._versions(each, lines, settings)
        backends = self._backends(lines, addresses, settings, dynamic=len(dynamic))
        if dynamic and "health_check" in settings:
            self._plan.omit(each.place, "Caddy does not check dynamic backends; here they must pass `health_check`")
        if fastcgi is not None:
            root = fastcgi if has_reference(fastcgi) else os.path.normpath(os.path.join(self.folder, fastcgi))
            settings["fastcgi"] = {"root": root, **settings["fastcgi"]} if "fastcgi" in settings else root
        made: dict[str, Any] = {"backends": backends, **settings}
        known = self._plan.pools.items()
        name = next((name for name, pool in known if (pool.settings, pool.negotiates) == (made, negotiates)), "")
        if not name:
            first = _SERVICE_LABELS.sub("", addresses[0]) if addresses else "backends"
            name = unique(of_backend(first, self.hosts) if fastcgi is None else "php", self._plan.pools)
            self._plan.pools[name] = Pool(made, each.place, negotiates=negotiates)
        rule.action = {"pool": name}

    def _versions(self, proxy: Directive, lines: list[Directive], settings: dict[str, Any]) -> bool:
        """Apply `versions` of the transport. Returns whether the backends choose between HTTP/2 and HTTP/1.1."""
        named = [word for line in lines if line.name == "versions" for word in line.args]
        flag(named, "1.1", "2", "h2c")
        versions, has_tls = set(named or ("1.1", "2")), "tls" in settings
        if ("2" in versions and "1.1" not in versions) if has_tls else "h2c" in versions:
            settings["protocol"] = "http2"
        if "protocol" in settings and "port" in settings.get("health_check", {}):
            settings["health_check"]["protocol"] = "http2"  # Caddy's checks use the same transport at each port
        if "protocol" in settings and settings.pop("proxy_protocol", None):
            self._plan.omit(proxy.place, NO_PROXY_HEADER, Loss.BROKEN)
        return has_tls and "2" in versions and "protocol" not in settings

    def _backends(
        self, lines: list[Directive], addresses: list[str], settings: dict[str, Any], *, dynamic: int
    ) -> list[Any]:
        """Return `backends` of the pool, and add the strategy to `settings`.

        The first `dynamic` addresses are looked up. Caddy then uses the others only if that fails.
        """
        backends: list[dict[str, Any]] = [{"address": address} for address in addresses]
        for backend in backends[dynamic:] if dynamic else ():
            backend["backup"] = True
        for each in lines:
            if each.name in _PER_BACKEND and (most := _number(each)):
                for backend in backends:
                    backend["max_connections"] = min(most, backend.get("max_connections", most))
        line = next((line for line in lines if line.name == "lb_policy" and line.args), None)
        policy, *args = line.args if line is not None else [""]
        if policy == "weighted_round_robin" and len(args) >= len(backends) and all(map(str.isdecimal, args)):
            for backend, weight in zip(backends, args, strict=False):
                backend["weight"] = int(use(weight, policy))
            settings["strategy"] = "weighted"
        elif line is not None and (sticky := of_caddy(policy, args)):
            use(policy, *args[: policy in ("cookie", "header", "query")])
            settings |= sticky
            if policy == "cookie" and use(*args[1:2]):
                self._plan.omit(
                    line.place, "write the secret into a file, and name it in `sticky.secret_file`", Loss.TASK
                )
        elif policy in STRATEGIES:
            flag(args[: policy == "random_choose"], "2")  # least_connections also compares two backends
            settings["strategy"] = STRATEGIES[use(policy)]
        return [backend if len(backend) > 1 else backend["address"] for backend in backends]

    def _option(self, line: Directive, rule: Rule, settings: dict[str, Any]) -> None:
        name = line.name
        if name in ("header_up", "header_down") and (change := edited(line, line.args, self._plan)) is not None:
            change(rule)
        elif name == "transport":
            flag(line.args[:1], "http", "fastcgi")
        elif name == "keepalive" and flag(line.args[:1], "off"):
            settings.setdefault("keepalive", {})["max_idle"] = "off"
        elif name in POOL_SETTINGS:
            _setting(line, settings)
        elif name == "lb_retries" and (retries := _number(line)):
            self._retry(settings, attempts=at_most(retries + 1, _ATTEMPTS_MAX))
        elif name == "lb_try_duration":
            self._try_duration(line, settings)
        elif name == "request_buffers" and line.args and (most := size(line.args[0])):
            use(line.args[0])
            settings["buffer_requests"] = byte_size(most)
        elif name == "resolvers":
            use_all(line)
            add_name_servers(line, self._plan)
        elif name == "env" and len(line.args) > 1:
            value, unknown = with_values(use(line.args[1], line.args[0]))
            settings.setdefault("fastcgi", {}).setdefault("params", {})[line.args[0]] = "" if unknown else value
            if unknown:
                self._plan.omit(line.place, f"{unknown[0]} has no counterpart, so {line.args[0]} is empty")
        elif name.startswith("tls"):
            self._tls(line, settings.setdefault("tls", {}))

    def _try_duration(self, line: Directive, settings: dict[str, Any]) -> None:
        time = seconds(filled(line.args[0])) if line.args else None
        if time is None:
            return
        text = use(line.args[0])
        if time:  # 0 is Caddy's default
            self._retry(settings, wait=text if has_reference(text) else duration(time, least=0.1, most=60))

    def _retry(self, settings: dict[str, Any], **limits: object) -> None:
        """Either a number of retries or a time for them also makes Caddy repeat requests that were sent."""
        settings.setdefault("retry", {}).update(limits, when=["connect_failure", "reset", "timeout"])
        self._plan.warn(_REPEATS)

    def _tls(self, line: Directive, tls: dict[str, Any]) -> None:
        name, text = line.name, " ".join(line.args)
        files = [arg for each in (line, *line.block) for arg in each.args if "/" in arg or "." in arg]
        if name == "tls_insecure_skip_verify":
            tls["verify"] = False
        elif name == "tls_renegotiation" and flag(line.args[:1], "never", *_RENEGOTIATES) in _RENEGOTIATES:
            tls["renegotiation"] = True
            if text == "once":
                self._plan.omit(line.place, "backends can renegotiate more than once")
        elif name == "tls_server_name" and text in ("{host}", "{http.request.host}"):
            tls["server_name"] = "{host}"
            use(*line.args)
        elif name == "tls_server_name" and line.args and "{" not in text:
            tls["server_name"] = use(line.args[0])
        elif name == "tls_client_auth" and len(line.args) == 2:
            tls |= {"cert": use(line.args[0]), "key": use(line.args[1])}
        elif name in ("tls_trusted_ca_certs", "tls_trust_pool") and len(files) == 1:
            tls["ca"] = use(files[0])
            flag([*line.args, *(each.name for each in line.block)], "file", "pem_file")
        elif name in ("tls_client_auth", "tls_server_name", "tls_trusted_ca_certs", "tls_trust_pool"):
            leave_out(line, "write it as `tls` of the pool", self._plan, Loss.BROKEN)

    def _health_check(self, lines: list[Directive], settings: dict[str, Any]) -> None:
        check = settings.pop("health_check", {})
        for line in lines:
            for field in line.block if line.name == "health_headers" else ():
                value = ", ".join(map(use, field.args))
                if use(field.name).lower() == "host":
                    check["host"] = value
                else:
                    check.setdefault("headers", {})[field.name] = value
            if line.name == "health_body" and re.search(r"[\\^$*+?([|]|\{\d", check.get("expect_text", "")):
                self._plan.omit(line.place, "`expect_text` is a text and no pattern, so the body is not checked")
                del check["expect_text"]
        if "body" in check:
            check.setdefault("method", "GET")  # Caddy's default, also with a body
        if check.keys() & {"path", "port"}:
            settings["health_check"] = {**check, "expect_status": check.get("expect_status", "200-299")}
        elif check:
            self._plan.skip("health_*", "without `health_uri` or `health_port`, Caddy makes no checks either")

    def _except_ports(self, lines: list[Directive], addresses: list[str], settings: dict[str, Any]) -> None:
        """Apply `tls_except_ports`. The backends and their health checks can differ in TLS by their ports."""
        line = next((line for line in inside(lines) if line.name == "tls_except_ports"), None)
        if line is None:
            return
        use_all(line)
        are_plain = {filled(address).rpartition(":")[2] in line.args for address in addresses}
        if len(are_plain) != 1:
            self._plan.omit(line.place, "all backends get TLS; write the others into another pool", Loss.BROKEN)
        tls = settings.pop("tls") if are_plain == {True} else settings["tls"]
        check = settings.get("health_check", {})
        if "port" in check and (check["port"] in line.args) is ("tls" in settings):
            check["tls"] = "off" if "tls" in settings else tls


def _number(line: Directive) -> int:
    return int(use(line.args[0])) if line.args and line.args[0].isdecimal() else 0


def _setting(line: Directive, settings: dict[str, Any]) -> None:
    """Write the value of a line in POOL_SETTINGS. The value stays unused if it is no duration where one is needed."""
    most, keys = POOL_SETTINGS[line.name]
    text = "".join(line.args[:1])
    time = seconds(filled(text))
    if time == 0 and "first_byte" in keys:
        text = "off"
    elif not text or (most and not time):
        return
    use(line.args[0])
    if time and most:
        text = text if has_reference(text) else duration(time, least=0.01, most=most)
    for section, _, key in [each.rpartition(".") for each in keys.split()]:
        (settings.setdefault(section, {}) if section else settings)[key] = re.sub(r"^(\d)xx$", r"\g<1>00-\g<1>99", text)


def _address(upstream: str, port: int) -> str:
    if upstream.startswith("srv:"):
        return upstream
    scheme, _, rest = upstream.rpartition("://")
    if rest.startswith(("unix/", "unix:", "unix+h2c/", "/")):
        return "unix:/" + re.sub(r"^(?:unix(?:\+h2c)?[/:])?/*", "", rest)
    rest = re.sub(r"^tcp[46]?/", "", rest).partition("/")[0]
    return with_port(f"localhost{rest}" if rest.startswith(":") else rest, 443 if scheme == "https" else port)
