"""Random configurations. Route N takes only the host `hN.example` or paths below `/rN`, so that requests reach it."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any

from loadtest.harness.certificate import make_certificate
from tests.fuzz.random_sites.applications import USERS, application_routes

type Settings = dict[str, Any]

ROUTES = 80
_GUARDS = {"allow", "deny", "basic_auth", "rate_limits", "respond"}
LISTENERS = ("plain", "edited", "behind", "secure")
_VALUES = (
    *("client", "host", "port", "scheme", "method", "path", "query", "raw_query", "target", "request_id"),
    *("header.X-A", "header.x-b", "header.User-Agent", "header.Host", "header.Cookie"),
    *("header.X-Forwarded-For", "cookie.a", "cookie.b", "query.a", "raw_query.a", "map.exact", "map.pattern"),
)
_IDENTITIES = ("user", "tls.verify", "tls.subject")  # a request header with one is removed from all clients' requests
_LOGGED = ("request", "status", "route", "pool", "backend", "backend_address", "protocol", "reason", "id", "time_local")
_SIZES = ("bytes_in", "bytes_out", "body_bytes_out")
_EDITED = {
    "request": (
        *("X-A", "x-b", "X-New", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Proto", "x-forwarded-host", "Cookie"),
        *("X-Forwarded-Port", "X-Request-Id", "User-Agent", "Accept-Encoding", "Forwarded"),
    ),
    "response": ("X-A", "x-b", "X-New", "Server", "Cache-Control", "Vary", "Set-Cookie", "Location", "ETag"),
}
_MAPS = {
    "exact": {"of": "{header.X-A}", "values": {"one": "1", "TWO": "{host}", "*.example": "below"}},
    "pattern": {"of": "{path}", "values_regex": {r".*/(\d+)": "n{1}", "(?i).*/a(.*)": "{1}"}, "default": "{map.exact}"},
}
_CONDITIONS: Mapping[str, Sequence[object]] = {
    "methods": (["GET"], ["POST", "OPTIONS"]),
    "headers": ({"X-A": "*"}, {"x-b": "one"}),
    "headers_regex": ({"X-A": "(?i)[ot].*"}, {"User-Agent": ".{3,4}"}),
    "query": ({"a": "*"}, {"a": "1"}),
    "query_regex": ({"a": r"\w+"},),
    "cookies": ({"a": "*"}, {"b": "one"}),
    "cookies_regex": ({"a": "[^o]*"},),
    "client": (["127.0.1.0/24"], ["10.0.0.0/8", "2001:db8::/32", "127.0.0.1/32"]),
    "values": ({"{map.exact}": "*"}, {"{scheme}-{method}": "http-GET"}),
    "values_regex": ({"{map.pattern}{query}": ".*[17].*"},),
}
_PATTERNS = (
    *("/(.*)", "(/.*)?", r"/(\d+)(/.*)?", r"(?i:.*\.(css|js))", r".*/\.(.*)", "/(?P<name>[^/]+)/?.*", "/(a|A|é).*"),
    *(r"(?:/.*)?\.(css|html)$", "/(.).*", "/([^;]*);?.*", "(?:/(a))?.*?"),
)
_POOLS: Mapping[str, Settings] = {
    "usual": {},
    "named": {"host": "inner.example"},
    "own": {"host": "backend"},
    "sticky": {"sticky": {"cookie": "stay"}},
    "session": {"sticky": {"cookie": "stay-app", "application_cookie": "a", "max_age": "1h", "same_site": "strict"}},
}
_COMMON: Mapping[str, Sequence[object]] = {  # for listeners and routes
    "allow": (["127.0.0.0/16", "10.0.0.0/8"], ["127.0.0.0/8", "2001:db8::/32"]),
    "deny": (["127.0.1.2/32"], ["10.1.0.0/16", "2001:db8:1::/48"]),
    "rate_limits": ("wide", "watched", ["wide", "by_value"]),
    "cors": (
        "*",
        {"origins": ["https://app.example"], "credentials": True, "expose": ["X-A"]},
        {"origins": ["https://*.app.example"], "methods": ["GET", "PUT"], "headers": ["X-A"], "max_age": "off"},
    ),
}
_LIMITS = {  # no client gets a request back during a run
    "wide": "100000/s",
    "narrow": {"requests": "1/h", "burst": 5},
    "watched": {"requests": "1/h", "mode": "observe"},
    "by_value": {"requests": "1/h", "burst": 20, "by": "{cookie.a}{query.a}"},
}


def some[T](draw: Random, items: Sequence[T], most: int) -> list[T]:
    """From one to `most` different items."""
    return draw.sample(items, draw.randint(1, most))


def _keys(draw: Random, choices: Mapping[str, Sequence[object]], share: float) -> Settings:
    return {key: draw.choice(values) for key, values in choices.items() if draw.random() < share}


def _text(draw: Random, names: Sequence[str]) -> str:
    if draw.random() < 0.3:
        return draw.choice(("fixed", "public, max-age=60", "100%s", "{{client}}"))
    return draw.choice(("", "", "v=")) + draw.choice(("-", ", ")).join(f"{{{name}}}" for name in some(draw, names, 2))


def _headers(draw: Random, names: Sequence[str]) -> Settings:
    headers: Settings = {}
    for side in some(draw, list(_EDITED), 2):
        edits = headers[side] = {}
        for kind in some(draw, ("set", "add", "default", "remove"), 3):
            fields = some(draw, _EDITED[side], 3)
            edits[kind] = fields if kind == "remove" else {field: _text(draw, names) for field in fields}
        if side == "request" and draw.random() < 0.3:  # as imports of nginx have them
            edits["set"] = {"Host": "{host}", "X-Real-IP": "{client}", "X-Forwarded-Proto": "{scheme}"}
    return headers


def _edits(section: Settings, side: str, kind: str) -> Settings:
    edits: Settings = section.setdefault("headers", {}).setdefault(side, {}).setdefault(kind, {})
    return edits


def _log(draw: Random, *, sizes: bool) -> Settings:
    names = some(draw, (*_VALUES, *_IDENTITIES, *_LOGGED, *(_SIZES if sizes else ())), 8)
    fields = [{f"f{number}": f"{{{name}}}"} for number, name in enumerate(names)]
    logs: list[Settings] = [
        {"format": draw.choice(("json", "logfmt")), "fields": ["target", "total_ms", *fields]},
        {"format": "{target} " + " ".join(draw.choice(("{%s}", '"{%s}"', "[{%s}]")) % name for name in names)},
        {"format": "{" + ",".join(f'"{name}":"{{{name}}}"' for name in names) + "}"},
    ]
    if sizes:
        logs += [{"format": name} for name in ("json", "logfmt", "common", "combined")]
    return draw.choice(logs) | _keys(draw, {"skip": ({"status": "3xx"}, {"headers": {"X-A": "*"}})}, 0.1)


def _match(draw: Random, number: int) -> Settings:
    own, host = f"/r{number}", f"h{number}.example"
    places: list[Settings] = [
        {"hosts": [host, f"*.{host}"]},
        {"hosts": [host], "path": [own, f"{own}/", f"{own}/a"]},
        {"hosts": [host], "path_regex": draw.choice(_PATTERNS)},
        {"path_prefix": own + draw.choice(("", "/", "/a*"))},
        {"path_regex": own + draw.choice(_PATTERNS)},
    ]
    inner = [{key: draw.choice(_CONDITIONS[key])} for key in some(draw, list(_CONDITIONS), 3)]
    conditions = {**_CONDITIONS, "any": [inner], "not": inner, "conditions": ["named"]}
    return draw.choices(places, (3, 1, 2, 3, 3))[0] | _keys(draw, conditions, 0.03)


def _route(draw: Random, number: int) -> Settings:
    match, own = _match(draw, number), f"/r{number}"
    route: Settings = {"name": f"r{number}", "match": match, **_keys(draw, _COMMON, 0.15)}
    route |= _keys(draw, {"rate_limits": ("narrow", "off")}, 0.1)
    route |= _keys(draw, {"basic_auth": ("users",)}, 0.1)
    route |= _keys(draw, {"compress": ("on", "gzip")}, 0.3)
    names = (*_VALUES, "1", "1", "1") if "path_regex" in match else _VALUES
    rewrites: list[Settings] = [
        {"strip_prefix": own},
        {"strip_prefix": own, "replace_prefix": "/inner"},
        {"strip_prefix": own, "regex": draw.choice(_PATTERNS), "to": draw.choice(("/p/{1}", "/p?id={1}"))},
    ]
    if "path_regex" in match:
        rewrites += [{"to": target} for target in ("/new/{1}", "/new?x={1}", "/{1}?")]
    action = draw.random()
    if action < 0.1:
        start = draw.choice(("/to/", "https://{host}/", "https://new.example/?next="))
        route["redirect"] = {"to": f"{start}{{{draw.choice(names)}}}", "status": draw.choice((301, 307))}
    elif action < 0.15:
        route["respond"] = {"status": draw.choice((200, 404)), "body": "fixed", "headers": {"X-A": "own"}}
    else:
        route["pool"] = draw.choice(("usual", *_POOLS))
        route |= _keys(draw, {"rewrite": rewrites, "rewrite_responses": ("on", "off", "https")}, 0.45)
    if "path_regex" in match and route.keys() & _GUARDS:
        match["path_regex"] = f"^(?:{match['path_regex']})$"  # a guard must show that it means whole paths
    if draw.random() < 0.6:
        route["headers"] = _headers(draw, names)
    if "basic_auth" in route and "pool" in route:
        _edits(route, "request", "set")["X-Login"] = " ".join(f"{{{name}}}" for name in _IDENTITIES)
    if "compress" in route or draw.random() < 0.7:
        route["access_log"] = _log(draw, sizes="compress" not in route)  # compressed sizes depend on the library
    return route


def configuration(draw: Random, ports: Mapping[str, int], backends: Sequence[int], folder: Path) -> Settings:
    """A whole file. Its secret and its users are written into `folder`, where the access log will also be."""
    secret = folder / "secret"
    secret.touch(0o600)
    secret.write_text(draw.randbytes(32).hex())
    (folder / "users").write_text(USERS)
    pools: Settings = {}
    for name, own in _POOLS.items():
        pools[name] = own | {"backends": [f"127.0.0.1:{port}" for port in backends], "keepalive": {"idle": "1h"}}
        pools[name] |= {"retry": "off", "outlier_detection": "off"}
        pools[name] |= {"strategy": "consistent_hash", "hash_by": "{target}"}  # round robin begins at random
        if "sticky" in own:
            pools[name]["sticky"] = own["sticky"] | {"secret_file": str(secret)}
    listeners: Settings = {name: {"bind": f"127.0.0.1:{port}", "http2": True} for name, port in ports.items()}
    listeners["edited"] |= {"headers": _headers(draw, _VALUES), "ambiguous_path": "keep", **_keys(draw, _COMMON, 0.5)}
    listeners["behind"] |= {
        "trusted_proxies": ["127.0.0.0/16"],
        "trusted_for": ["address", "scheme", "host"],
        "error_pages": "on",
        "forwarded": draw.random() < 0.5,
    }
    cert, key = make_certificate(folder)
    listeners["secure"] |= {"tls": {"certificates": [{"cert": str(cert), "key": str(key)}]}, "request_id": "replace"}
    listeners["secure"]["error_pages"] = "on"
    rest = {"name": "rest", "match": {"methods": ["GET"], "hosts": ["*.example"]}, "pool": "usual"}
    routes = [*application_routes(draw), *(_route(draw, number) for number in range(ROUTES)), rest]
    return {
        "workers": 1,
        "log": {"access": str(folder / "access.log")},
        "maps": _MAPS,
        "conditions": {"named": {"not": {"cookies": {"b": "*"}}}},
        "rate_limits": _LIMITS,
        "listeners": listeners,
        "routes": routes,
        "pools": pools,
        **_keys(draw, {"via": ["edge"]}, 0.5),
    }
