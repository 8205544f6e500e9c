"""Converts the backends of nginx into pools: `upstream` blocks, and addresses in `proxy_pass`."""

import re
from typing import Any, Final

from msgspec import Struct

from balancer.migration.ciphers import usable_ciphers
from balancer.migration.names import of_backend, unique
from balancer.migration.nginx.blocks import Directive, Scope, located, number, parsed_option, whole_number
from balancer.migration.nginx.directives import UPSTREAM, note_omissions
from balancer.migration.nginx.failures import ejection, health_check, once_per_server, retry
from balancer.migration.nginx.text import Context
from balancer.migration.plan import Place, Plan, Pool
from balancer.migration.stickiness import of_nginx
from balancer.migration.units import byte_size, duration, present, seconds, size
from balancer.migration.variables import with_port
from balancer.migration.words import flag, option, use

_URL: Final = re.compile(
    r"(?:(https?|grpcs?|uwsgi)://)?(unix:[^:]+:?|\[[^\]]+\](?::\d+)?|[^/?]+?)"
    r"((?:/|\$\{?(?:request_)?uri\b)[^?]*)?(\?.*)?$"
)
PROTOCOLS: Final = ("proxy", "fastcgi", "uwsgi", "scgi", "grpc")
"""The protocols for backends. Their names are the beginnings of directives, such as `proxy_pass`."""
_TRANSLATED: Final = ("proxy", "fastcgi", "grpc")  # the protocols that the balancer speaks
_STICKY: Final = ("ip_hash", "hash", "sticky")
_OF_COOKIES: Final = ("name", "expires", "domain", "path", "samesite")
_BUFFER: Final = "1GiB"  # nginx collects bodies of any size; here a larger Content-Length is streamed
_TEMP_FILE: Final = 1024**3  # the default of `proxy_max_temp_file_size`
_TEMP_FILE_MIN, _TEMP_FILE_MAX = 64 * 1024, 1024**4  # the range of `buffer_responses`
_TIMEOUT: Final = 60  # the default for reading, in seconds
_DOCKER_RESOLVER: Final = "127.0.0.11"  # the system's resolver in a container
_LEAST_TIME: Final = (
    "`adaptive` replaces `least_time`, but the shares can differ. It measures the time to the head of a response, or "
    "the time to connect for TCP. It never waits for the last byte."
)


class Target(Struct):
    """The destination of a location. `authority` is an address or an `upstream`. `path` is the path in `proxy_pass`.

    `module` is the beginning of the directives for header fields and TLS, such as `grpc` in `grpc_set_header`.
    """

    scheme: str
    authority: str
    path: str | None
    module: str = "proxy"
    http2: bool = False


def target(text: str) -> Target | None:
    """Parse the argument of `proxy_pass` or a similar directive. Returns None if the address contains variables."""
    found = _URL.match(text)
    if found is None or "$" in found[2]:
        return None
    return Target(found[1] or "http", found[2].removesuffix(":"), found[3])


class Upstreams:
    """Creates the pools for the destinations of locations. Equal destinations share a pool."""

    def __init__(self, http: Scope) -> None:
        self._blocks = {each.args[0]: each for each in http.own("upstream") if each.args}
        self._http = http
        self._names: dict[tuple[str, ...], str] = {}
        self._defaults: dict[str, dict[str, str]] = {}  # by pool
        self._temp_files: dict[str, set[int]] = {}  # by pool: what its locations buffer of a response; 0 means off
        self._unset: set[tuple[str, str]] = set()  # pools and keys for which a location has no setting

    def pool(
        self, to: Target, context: Context, place: Place, *, scope: Scope, fastcgi: dict[str, Any] | None = None
    ) -> str:
        """Return the name of the pool for `to`. `fastcgi` has the settings for PHP, or is None for HTTP."""
        tls = _tls(scope, to.module, context.folder) if to.scheme in ("https", "grpcs") else None
        streams = not fastcgi and not to.http2 and scope.choice("proxy_request_buffering", "on", "off") == "off"
        key = (to.authority.lower(), str(fastcgi), str(tls), str(to.http2), str(streams))
        if key in self._names:
            return self._names[key]
        block = self._blocks.get(to.authority)
        if block is None:
            made: dict[str, Any] = {"backends": [_address(to.authority, to.scheme, fastcgi=bool(fastcgi))]}
        else:
            made, place = _of_upstream(block, to.scheme, context), block.place
            use(block.args[0])
            _name_servers(Scope(block.block or [], self._http), made["backends"], context.plan)
        notes = []
        if made.get("strategy") == "adaptive":
            notes.append(_LEAST_TIME)
            made["adaptive_concurrency"] = False  # nginx holds no request back
        if to.http2:
            made["protocol"] = "http2"
        if tls is not None:
            made["tls"] = tls
            if "verify" in tls:
                notes.append("nginx does not check this certificate either. Remove `verify: false` if it is valid.")
        if fastcgi:
            made["fastcgi"] = fastcgi if len(fastcgi) > 1 else fastcgi["root"]
        name = unique("php" if fastcgi else of_backend(to.authority, context.names), context.plan.pools)
        context.plan.pools[name] = Pool(made, place, notes)
        self._names[key] = name
        return name

    def configure(self, name: str, scope: Scope, proxy: Directive, plan: Plan, *, tcp: bool = False) -> None:
        """Give the pool `name` the settings that nginx has in a location. The first location with a setting wins."""
        prefix = proxy.name.removesuffix("_pass")
        if prefix not in _TRANSLATED:
            return
        settings = plan.pools[name].settings
        wanted = {"retry": retry(scope, prefix), "buffer_requests": _buffer(scope, prefix)}
        for key, value in wanted.items():
            if not value:
                self._unset.add((name, key))
            elif settings.setdefault(key, value) != value:
                plan.omit(proxy.place, f"the pool {name} already has another `{key}`; write a second pool")
            if key in settings and (name, key) in self._unset:
                plan.remark(f"`{key}` of the pool {name} applies to all its routes, and not only to some locations.")
        if not tcp:
            self._defaults.setdefault(name, {"buffer_requests": _BUFFER} if _collects(scope, prefix, plan) else {})
        if not tcp and prefix != "grpc":
            self._temp_files.setdefault(name, set()).add(_temp_file(scope, prefix))
        if check := health_check(scope, plan, tcp=tcp):
            settings["health_check"] = check
            settings["panic_threshold"] = "off"  # nginx never uses a server whose check fails

    def write_defaults(self, plan: Plan) -> None:
        """Complete the pools for HTTP with the defaults of nginx, after all locations have set their own values."""
        for name, defaults in self._defaults.items():
            settings = plan.pools[name].settings
            settings |= defaults | {"retry": once_per_server(settings.get("retry", {}), settings["backends"], plan)}
        for name, sizes in self._temp_files.items():
            _buffer_responses(name, sizes, plan)

    def host(self, to: Target) -> str:
        """Return the Host field that nginx sends by default. "" stands for the address of the backend."""
        if to.authority.startswith("unix:"):
            return "localhost"
        return to.authority if to.authority in self._blocks else ""


def _address(text: str, scheme: str, *, fastcgi: bool = False) -> str:
    if text.startswith("unix:"):
        return "unix:" + re.sub(r"^/+", "/", text.removeprefix("unix:"))
    if fastcgi:
        return with_port(text, 9000)
    return with_port(text, 443 if scheme in ("https", "grpcs") else 80)


def _buffer(scope: Scope, prefix: str) -> str:
    """Return `buffer_requests` if the block asks for another treatment of bodies than our default."""
    wanted = scope.choice(f"{prefix}_request_buffering", "on", "off")
    if (prefix, wanted) == ("proxy", "on"):
        return _BUFFER
    return "off" if wanted == "off" else ""


def _temp_file(scope: Scope, prefix: str) -> int:
    """Return the bytes of a response that nginx puts into a temporary file."""
    most = scope.parsed(f"{prefix}_max_temp_file_size", size)
    if scope.choice(f"{prefix}_buffering", "on", "off") == "off" or most == 0:
        return 0
    return min(max(most or _TEMP_FILE, _TEMP_FILE_MIN), _TEMP_FILE_MAX)


def _buffer_responses(pool: str, sizes: set[int], plan: Plan) -> None:
    """The largest size wins. Most locations switch buffering off because it delays bytes, which ours does not."""
    settings = plan.pools[pool].settings
    most = max(sizes)
    if most != _TEMP_FILE:
        settings["buffer_responses"] = byte_size(most) if most else "off"
    if len(sizes) > 1:
        plan.remark(f"`buffer_responses` of the pool {pool} applies to all its routes. It never delays a response.")


def _collects(scope: Scope, prefix: str, plan: Plan) -> bool:
    """Whether nginx collects request bodies for backends with HTTP/1, which then get them with Content-Length."""
    version = scope.value("proxy_http_version")
    is_off = scope.choice("proxy_request_buffering", "on", "off") == "off"
    if prefix == "proxy" and is_off and version in ("", "1.0"):
        condition = "With HTTP/1.0 to backends" if version else "Before version 1.29.7, which made HTTP/1.1 the default"
        plan.remark(
            f"{condition}, nginx collects chunked bodies despite `proxy_request_buffering off`. Here they stay "
            "chunked. Add `buffer_requests` to the pool if its backends need Content-Length."
        )
    return prefix == "proxy" and not is_off and version != "2"


def max_body(scope: Scope) -> int:
    """Return the limit for request bodies in bytes, or 0 if there is none."""
    return scope.parsed("client_max_body_size", size) or 0 if scope.one("client_max_body_size") else 1 << 20


def _name_servers(scope: Scope, backends: list[Any], plan: Plan) -> None:
    """Translate the `resolver` of an upstream. Our `dns.servers` apply only to SRV records."""
    resolver = scope.one("resolver")
    addresses = [each["address"] if isinstance(each, dict) else each for each in backends]
    if resolver is not None and any(address.startswith("srv:") for address in addresses):
        servers = plan.settings.setdefault("dns", {}).setdefault("servers", [])
        servers += [word for word in resolver.args if "=" not in word and use(word) not in servers]
    elif any("resolve" in each.args for each in scope.own("server")):
        note_resolver(scope, plan)


def note_resolver(scope: Scope, plan: Plan) -> None:
    """Note that the system looks up a name for which nginx asked its `resolver`."""
    for each in scope.all("resolver"):
        use(*each.args)
        if _DOCKER_RESOLVER not in [word.partition(":")[0] for word in each.args]:
            plan.omit(each.place, "names of backends are looked up by the system (/etc/resolv.conf)")


def _of_upstream(block: Directive, scheme: str, context: Context) -> dict[str, Any]:
    servers: dict[str, Directive] = {}
    settings: dict[str, Any] = {}
    for each in block.block or ():
        if each.name == "server" and each.args:
            if servers.setdefault(each.args[0], each) is not each:
                context.plan.omit(each.place, "the pool has this backend already; write its `weight`")
        elif each.name == "least_conn":
            settings["strategy"] = "least_connections"
        elif each.name == "least_time":
            settings["strategy"] = "adaptive"
            flag(each.args, "header", "connect", "first_byte", "last_byte", "inflight")  # see _LEAST_TIME
        elif each.name == "random":
            flag(each.args, "least_conn")
            settings["strategy"] = "least_connections" if flag(each.args, "two") else "weighted_random"
        elif each.name == "queue":
            time = parsed_option(each.args, "timeout", seconds) or 60
            settings |= present(queue_max=Scope([each]).parsed("queue", whole_number))
            settings["queue_timeout"] = duration(time, most=3600)
        elif each.name in _STICKY:
            settings |= _sticky(each, context.plan)
        else:
            note_omissions([each], context.plan, UPSTREAM)
    backends = [_server(each, scheme) for each in servers.values()]
    if settings.get("sticky") == "address":
        settings.pop("strategy", None)  # the address of the client alone determines the backend
    elif any(isinstance(each, dict) and each.get("weight", 1) > 1 for each in backends):
        settings.setdefault("strategy", "weighted")
    return {**settings, "backends": backends, **ejection(list(servers.values()), context.plan)}


def _sticky(each: Directive, plan: Plan) -> dict[str, Any]:
    found = of_nginx(each.name, each.args)
    if not isinstance(found, dict):
        plan.omit(each.place, found)
        return {}
    if each.name == "hash":
        flag(each.args, *each.args[:1], "consistent")
    elif each.name == "sticky":
        use(*each.args[:2] if each.args[:1] == ["cookie"] else ())
        flag(each.args, "httponly", "secure")  # our cookie always has the first, and the second with https
        use(*(word for word in each.args if word.partition("=")[0] in _OF_COOKIES))
    return found


def _server(each: Directive, scheme: str) -> Any:
    words = each.args[1:]
    address, service = _address(use(each.args[0]), scheme), option(words, "service")
    if service:
        address = f"srv:{service if '.' in service else f'_{service}._tcp'}.{each.args[0]}"
    made = present(
        weight=number(words, "weight"), max_connections=number(words, "max_conns"), backup=bool(flag(words, "backup"))
    )
    if flag(words, "down", "drain"):
        made["weight"] = 0
    return {"address": address, **made} if made else address


_REQUESTED = frozenset(("$host", "$http_host", "$server_name", "$ssl_server_name"))


def _server_name(text: str) -> str | None:
    if text in _REQUESTED:
        return "{host}"
    if text == "$proxy_host":
        return ""
    return None if "$" in text else text


def _tls(scope: Scope, module: str, folder: str) -> dict[str, Any]:
    verifies = scope.is_on(f"{module}_ssl_verify")
    name = scope.parsed(f"{module}_ssl_name", _server_name)
    cert = scope.value(f"{module}_ssl_certificate")
    authority = scope.value(f"{module}_ssl_trusted_certificate") if verifies else ""
    files = {"ca": authority, "cert": cert, "key": cert and (scope.value(f"{module}_ssl_certificate_key") or cert)}
    return {
        **({} if verifies else {"verify": False}),
        **present(server_name=name, ciphers=scope.parsed(f"{module}_ssl_ciphers", usable_ciphers)),
        **{key: located(path, folder) for key, path in files.items() if path},
    }


def timeouts(scope: Scope, prefix: str, plan: Plan) -> dict[str, str]:
    """Return `timeouts` for a route. Defaults of nginx are left out, because our defaults are the same.

    Only gRPC calls have no such defaults here. They get each timeout that the original names.
    """
    connect, read = (scope.parsed(f"{prefix}_{part}_timeout", seconds) for part in ("connect", "read"))
    is_named = prefix == "grpc" and bool(read)
    read = read or _TIMEOUT
    send = scope.parsed(f"{prefix}_send_timeout", seconds) if prefix in _TRANSLATED else None
    if send and send != read:
        plan.remark(
            f"`{prefix}_send_timeout` has no key of its own. `timeouts.first_byte` also limits pauses in sending."
        )
    idle = duration(read) if read != _TIMEOUT or is_named else ""
    return present(connect=connect and duration(connect, most=600), first_byte=idle, body_idle=idle)
