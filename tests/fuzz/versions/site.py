"""The configuration of both daemons: a route for each way to a backend, and for each other source of responses.

Features that depend on time or chance are off. Each pool has backends of its own.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Any

from tests.fuzz.forwarding_model import EXTRA_METHODS

TEXT = bytes(Random(1).choices(b"abcdefgh \n", k=400_000))  # all long bodies are parts of it
FILES = {"a.txt": 13, "page.html": 3_000, "medium.txt": 70_000, "large.bin": 1_200_000, "index.php": 5, "a.php": 5}
LISTENERS = ("plain", "trusted", "tcp", "tcp_proxied", "tcp_retried", "tcp_down")

# A worker remembers failures for some seconds. They would decide about an unlisted 5xx, and between a retry and the
# fallback pool. So all 5xx are listed, and a pool with a fallback makes one attempt.
_RETRY = {"budget": "off", "when": ["connect_failure", "reset", 429, *range(500, 600)]}
_ONCE = {**_RETRY, "attempts": 1}
_SCRIPTS = {"fastcgi": {"root": "/scripts"}}
_HASHED = {"strategy": "consistent_hash", "hash_by": "{header.X-Key}"}

# The backends of each pool, and its settings. `down` refuses connections. `spare` is a backup.
POOLS: dict[str, tuple[str, dict[str, Any]]] = {
    "plain": ("one", {}),
    "short_lived": ("one", {"keepalive": {"max_requests": 2}}),
    "named": ("one spare", {"host": "backend", "retry": _RETRY}),
    "retried": ("one two", {**_HASHED, "retry": _RETRY}),
    "alone": ("one", {"retry": _RETRY}),
    "half_down": ("down spare", {"retry": _RETRY}),
    "down": ("down", {"retry": _ONCE}),
    "once": ("one", {"retry": _ONCE}),
    "once_scripts": ("one", {**_SCRIPTS, "retry": _ONCE}),
    "once_buffered": ("one", {"buffer_requests": "100KiB", "retry": _ONCE}),
    "empty": ("", {}),
    "second": ("one", {"host": "second.example", "strategy": "adaptive"}),
    "narrow": ("narrow", {"retry": _RETRY, "queue_timeout": "1h"}),
    "buffered": ("one spare", {"buffer_requests": "100KiB", "retry": _RETRY}),
    "scripts": ("one spare", {**_SCRIPTS, "retry": _RETRY}),
    "kept_scripts": ("one", {**_SCRIPTS, "keepalive": {"max_idle": 4}}),
    "php": ("one", {"fastcgi": {"params": {"CASE": "{header.X-Case} {path}"}}, "retry": _ONCE}),
    "proxied_v1": ("one", {"proxy_protocol": "v1", "retry": _RETRY}),
    "proxied_v2": ("one", {"proxy_protocol": "v2"}),
    "logins": ("one spare", {"retry": _RETRY}),
    "sticky": ("one spare", {"sticky": {}, "retry": _RETRY}),
    "hedged": ("one two", {**_HASHED, "hedge": "1ms", "retry": _RETRY}),
    "hedged_scripts": ("one two", {**_HASHED, **_SCRIPTS, "hedge": "1ms", "retry": _RETRY}),
    "slow": ("one", {"strategy": "least_connections"}),
    "slow_buffered": ("one", {"buffer_requests": "200KiB"}),
    "slow_scripts": ("one", _SCRIPTS),
    "auth": ("one", {"retry": _RETRY}),
    "auth_proxied": ("one", {"proxy_protocol": "v1"}),
    "tcp": ("one", {}),
    "tcp_proxied": ("one", {"proxy_protocol": "v2"}),
    "tcp_retried": ("down spare", {"retry": {"budget": "off"}}),
    "tcp_down": ("down", {}),
}
BACKENDS = [f"{pool}/{name}" for pool, (names, _) in POOLS.items() for name in names.split()]

_COMPRESS = {"algorithms": ["gzip", "br", "zstd"], "min_size": "20B", "types": ["*"]}
_CACHE = {"wait": "1m", "ignore_cookies": ["*"]}
_REWRITE = {"replace_prefix": "/new"}
_EDITS = {
    "request": {"set": {"X-Edited": "{method} {path} {cookie.a}"}, "add": {"X-A": "3"}, "remove": ["Cookie"]},
    "response": {"set": {"Cache-Control": "no-store"}, "default": {"X-Host": "{host}"}, "remove": ["Set-Cookie"]},
}
_AUTH = {"path": "/login?u=1", "copy_headers": ["X-User", "ETag>X-Tag"], "timeout": "10m"}

# A route serves the paths that begin with its name. Its name also selects the requests and the replies.
ROUTES: dict[str, dict[str, Any]] = {
    **{pool: {"pool": pool} for pool in POOLS if not pool.startswith(("auth", "tcp", "php", "second", "once"))},
    "edited": {"pool": "alone", "headers": _EDITS, "rewrite": _REWRITE},
    "dav": {"pool": "named", "rewrite": _REWRITE},
    "dav_fallback": {"pool": "once", "rewrite": _REWRITE, "fallback": "second"},
    "repeated": {"pool": "retried", "retry_non_idempotent": True},
    "limited": {"pool": "plain", "max_body": "40000B", "timeout": "1m"},
    "pages": {"pool": "alone", "error_pages": {"other": "on", "backend_errors": "on"}},
    "compressed": {"pool": "alone", "compress": _COMPRESS},
    "compressed_scripts": {"pool": "kept_scripts", "compress": _COMPRESS},
    "internal": {"pool": "plain", "internal_files": {}},
    "internal_scripts": {"pool": "kept_scripts", "internal_files": {}, "compress": _COMPRESS},
    "files": {"files": {}},
    "files_compressed": {"files": {}, "compress": _COMPRESS},
    "files_php": {"files": {"php": "php", "index": ["index.php"]}},
    "files_php_fallback": {"files": {"php": "php", "index": ["index.php"]}, "fallback": "second"},
    "cached": {"pool": "alone", "cache": _CACHE},
    "cached_large": {"pool": "plain", "cache": _CACHE},
    "cached_edited": {"pool": "named", "cache": _CACHE, "headers": {"request": _EDITS["request"]}, "rewrite": _REWRITE},
    "cached_compressed": {"pool": "plain", "cache": _CACHE, "compress": _COMPRESS},
    "cached_scripts": {"pool": "kept_scripts", "cache": _CACHE},
    "cached_fallback": {"pool": "once", "cache": _CACHE, "fallback": "second"},
    "cached_hedged": {"pool": "hedged", "cache": _CACHE},
    "slow_cached": {"pool": "slow", "cache": _CACHE},
    "slow_compressed": {"pool": "slow", "compress": _COMPRESS},
    "asked": {"pool": "alone", "forward_auth": {"pool": "auth", **_AUTH}},
    "asked_proxied": {"pool": "proxied_v1", "forward_auth": {"pool": "auth_proxied", "sign_in": "/in?{url}", **_AUTH}},
    "asked_scripts": {"pool": "scripts", "forward_auth": {"pool": "auth", **_AUTH}},
    **{
        f"fallback_{first}_to_{second}": {"pool": first, "fallback": second, "retry_non_idempotent": True}
        for first, seconds in {
            "once": ("second", "scripts", "buffered", "named"),
            "down": ("second", "scripts"),
            "empty": ("second", "scripts", "buffered"),
            "once_scripts": ("second", "kept_scripts"),
            "once_buffered": ("second", "scripts"),
        }.items()
        for second in seconds
    },
}

_LOGGED = ["all", "protocol", "cache", "backend_address", {"case": "{header.X-Case}"}, {"login": "{user}"}]


def write_files(folder: Path) -> None:
    """Write the files that both daemons use."""
    (folder / "files").mkdir()
    for name, size in FILES.items():
        (folder / "files" / name).write_bytes((TEXT * 3)[:size])
        os.utime(folder / "files" / name, (1_700_000_000, 1_700_000_000))
    (folder / "secret").write_text("0123456789abcdef0123456789abcdef\n")


def configuration(address: str, ports: Mapping[str, int], folder: Path, log: Path) -> dict[str, Any]:
    """`ports` has the port of each listener and each backend, and of the collector of traces."""
    http = {
        "http2": "on",
        "http10_keepalive": True,
        "error_pages": "on",  # without a page, the errors of 0.10.0 lack the request id
        "limits": {"extra_methods": list(EXTRA_METHODS), "max_requests_per_connection": 1_000_000_000},
        "timeouts": {"head": "1h", "body_idle": "1h", "keepalive_idle": "1h", "send": "1h"},
    }
    trusting = {"trusted_proxies": ["127.0.0.0/8"], "trusted_for": ["address", "scheme", "host"], "forwarded": True}
    listeners = {name: {"tcp": name} for name in LISTENERS}
    listeners |= {"plain": http, "trusted": http | trusting}
    return {
        "via": "edge",
        "log": {"access": {"path": str(log), "fields": _LOGGED}},
        "tracing": {"collector": f"http://{address}:{ports['collector']}", "sample": "0%", "follow_clients": True},
        "listeners": {name: {"bind": f"{address}:{ports[name]}", **rest} for name, rest in listeners.items()},
        "routes": [
            *(_route(name, folder) for name in ROUTES),
            *(
                {"name": f"recovery_{pool}", "match": {"path": f"/recovery_{pool}"}, "pool": pool, "hedge": "off"}
                for pool in ("hedged", "hedged_scripts")
            ),
            {"name": "end", "match": {"path": "/end"}, "respond": {"status": 204}},
            {"name": "rest", "pool": "plain"},
        ],
        "pools": {name: _pool(name, address, ports, folder) for name in POOLS},
    }


def _route(name: str, folder: Path) -> dict[str, Any]:
    route = {"name": name, "match": {"path_prefix": f"/{name}"}, **ROUTES[name]}
    if "files" in route:
        route |= {"files": {"root": str(folder / "files"), **route["files"]}, "rewrite": {}}
    if "rewrite" in route:
        route["rewrite"] = {"strip_prefix": f"/{name}", **route["rewrite"]}
    if "internal_files" in route:
        route["internal_files"] = {"/private": str(folder / "files")}
    return route


def _pool(pool: str, address: str, ports: Mapping[str, int], folder: Path) -> dict[str, Any]:
    names, settings = POOLS[pool]
    special = {"spare": {"backup": True}, "narrow": {"max_connections": 1}}
    backends = [
        {"name": name, "address": f"{address}:{ports[f'{pool}/{name}']}", **special.get(name, {})}
        for name in names.split()
    ]
    calm = {"backends": backends, "outlier_detection": "off", "retry": "off", "slow_start": "off"}
    if "fastcgi" not in settings and not pool.startswith("tcp"):  # `auto` depends on earlier sessions
        calm["buffer_requests"] = "off"
    if "sticky" in settings:
        settings = settings | {"sticky": {"secret_file": str(folder / "secret")}}
    return calm | settings
