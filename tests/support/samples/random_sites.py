"""Random configurations, and requests that meet or nearly meet the conditions of their routes. A seed decides all.

The words come from short lists, so that routes overlap and a changed request often meets another route.
"""

import base64
import hashlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

import yaml

from balancer.config.load import load
from balancer.errors import ConfigError
from tests.support.samples.promised_shares import settings_for

SET_SECRET = "k3y-that-the-file-sets"
COMPARED_SECRET = "k3y-that-the-file-compares"
PASSWORD = "open sesame"
PROXY = "127.0.0.9"

_HASH = "{SHA}" + base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
_HOSTS = {
    "shop.example": ["shop.example", "SHOP.example.", "shop.example:8080"],
    "api.example": ["api.example"],
    "a.shop.example": ["a.shop.example"],
    "*.shop.example": ["a.shop.example", "x.y.shop.example"],
    "*.example": ["blog.example", "shop.example"],
}
_OTHER_HOSTS = ["example", "shop.example.org", "myshop.example", "other.test", "bad_host%zz"]
_PATHS = ["/", "/api", "/api/v1", "/api/v1/users", "/admin", "/static/app.js", "/v1", "/v10", "/caf%C3%A9"]
_PREFIXES = ["/api", "/api/", "/api/v1", "/admin", "/static", "/v1", "/v1*"]
_PATTERNS = {
    "/api/v([0-9]+)/(.*)": ["/api/v1/users", "/api/v22/"],
    r".*\.(js|css)": ["/static/app.js", "/a.css"],
    "/(?P<word>[a-z]+)": ["/admin", "/api"],
}
_PATH_CHANGES = [
    *("{}/", "{}/x", "{}x", "{}0", "/{}", "/x/..{}", "{};s=1", "{}%2Fx", "{}/..;/admin", "{}/%2e%2e/v1", "{}/%zz"),
    *("/%61pi{}", "{}/..;/..;/x"),
]
_METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PURGE"]
_NETWORKS = {
    "127.0.0.0/24": "127.0.0.1",
    "127.0.1.0/24": "127.0.1.7",
    "127.0.1.8": "127.0.1.8",
    "10.0.0.0/8": "10.1.2.3",
}
_NETWORKS["2001:db8::/32"] = "2001:db8::7"
# For each key with named parts: the name, what the file requires, and a value that meets it.
_PARTS = {
    "headers": [("X-Beta", "1", "1"), ("X-Team", "*", "red"), ("X-Api-Key", COMPARED_SECRET, COMPARED_SECRET)],
    "headers_regex": [("User-Agent", "(?i).*bot.*", "GoodBot/1"), ("X-Team", "red|blue", "blue")],
    "query": [("debug", "*", ""), ("lang", "de", "de"), ("q", "a b", "a+b")],
    "query_regex": [("page", "[0-9]+", "12")],
    "cookies": [("beta", "yes", "yes"), ("session", "*", "abc")],
    "cookies_regex": [("session", "[a-c]+", "cab")],
}
_VALUES = [{"{scheme}": "https"}, {"{map.tenant}": "shop"}, {"{map.moved}": "*"}, {"{user}": "alice"}]
_TEXTS = ["fixed", "{client}", "{scheme}://{host}", "{map.tenant}", "{header.X-Team}", "{user}", "{path}", SET_SECRET]
_MAPS = {
    "tenant": {"of": "{host}", "values": {"shop.example": "shop", "*.shop.example": "sub"}, "default": "public"},
    "moved": {"of": "{path}", "values": {"/v1": "/v2"}, "values_regex": {"/api/v([0-9]+)": "/api-{1}"}},
}
_RATE_LIMITS = {name: {"requests": "100000/s", "by": f"{{{name}}}"} for name in ("client", "user", "host")}
_POOLS = ["one", "two", "three", "empty"]


@dataclass(frozen=True)
class Machine:
    """What a configuration needs from the test: the ports of the listeners and the backends, and some files."""

    listeners: Mapping[str, int]  # web, edge and secure
    backends: Sequence[int]
    login_service: int
    certificate: Mapping[str, str]
    folder: str


@dataclass
class Request:
    """`peer` is the loopback address that connects. `user` logs in with PASSWORD."""

    listener: str
    method: str = "GET"
    host: str = "other.test"
    path: str = "/"
    peer: str = "127.0.0.1"
    user: str | None = None
    query: dict[str, str] = field(default_factory=dict)
    cookies: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def target(self) -> str:
        return self.path + ("?" + "&".join(map("=".join, self.query.items())) if self.query else "")

    @property
    def fields(self) -> list[tuple[str, str]]:
        found = [("Host", self.host), *self.headers.items()]
        if self.cookies:
            found.append(("Cookie", "; ".join(map("=".join, self.cookies.items()))))
        if self.user is not None:
            found.append(("Authorization", "Basic " + base64.b64encode(f"{self.user}:{PASSWORD}".encode()).decode()))
        return found


class RandomSite:
    """One valid configuration in `content`, and any number of requests for it."""

    def __init__(self, seed: int, machine: Machine) -> None:
        self._rng = Random(seed)
        self._machine = machine
        while True:
            self.content = self._file()
            with suppress(ConfigError):  # some random settings do not fit together
                load(yaml.safe_dump(self.content).encode(), "random.yaml", {})
                return

    def _some(self, choices: Sequence[Any] | Mapping[str, Any], most: int = 2) -> list[Any]:
        return self._rng.sample(list(choices), self._rng.randint(1, min(most, len(choices))))

    def _perhaps(self, **settings: tuple[float, Callable[[], object]]) -> dict[str, Any]:
        """Return each setting with its probability."""
        return {key: make() for key, (chance, make) in settings.items() if self._rng.random() < chance}

    # The configuration.

    def _file(self) -> dict[str, Any]:
        rng = self._rng
        count = rng.randint(40, 70) if rng.random() < 0.15 else rng.randint(3, 14)  # long tables have an index
        routes = [self._route(f"r{number}", self._match()) for number in range(count)]
        if rng.random() < 0.4:
            routes.append(self._route("rest", {}))
        names = [route["name"] for route in routes]
        return {
            "workers": 1,
            "listeners": {name: self._listener(name, names) for name in self._machine.listeners},
            "conditions": {"office": {"client": ["127.0.1.0/24", "10.0.0.0/8"]}},
            "maps": _MAPS,
            "rate_limits": _RATE_LIMITS,
            "routes": routes,
            "pools": {
                **{name: self._pool(name) for name in _POOLS},
                "logins": {"backends": [f"127.0.0.1:{self._machine.login_service}"], "outlier_detection": "off"},
            },
            **self._perhaps(hosts=(0.3, lambda: {host: {"headers": self._headers()} for host in self._some(_HOSTS)})),
        }

    def _listener(self, name: str, routes: Sequence[str]) -> dict[str, Any]:
        rng = self._rng
        found = {"bind": f"127.0.0.1:{self._machine.listeners[name]}", **self._shared(0.5)}
        found |= {"guarded_paths": "refuse"} if rng.random() < 0.2 else {"bypasses": list(routes)}
        found |= self._perhaps(
            trusted_proxies=(1 if name == "edge" else 0.3, lambda: [PROXY]),
            routes=(0.2, lambda: [route for route in routes if rng.random() < 0.7] or routes),
            redirect_to_https=(0 if name == "secure" else 0.15, lambda: rng.choice((443, 8443))),
            ambiguous_path=(0.2, lambda: "keep"),
            forwarded=(0.2, lambda: True),
            limits=(0.2, lambda: {"max_body": "64B"}),
        )
        return found | ({"tls": {"certificates": [dict(self._machine.certificate)]}} if name == "secure" else {})

    def _shared(self, factor: float) -> dict[str, Any]:
        """Return settings that listeners and routes can both have. `factor` makes them rarer."""
        rng = self._rng
        service = {"pool": "logins", "path": "/check", "copy_headers": ["Remote-User"]}
        return self._perhaps(
            headers=(0.6 * factor, self._headers),
            allow=(0.1 * factor, lambda: self._some(["127.0.0.0/24", "127.0.1.0/24", "10.0.0.0/8"])),
            deny=(0.08 * factor, lambda: self._some(["127.0.1.8", "2001:db8::/32"])),
            basic_auth=(0.12 * factor, lambda: {"users": [f"alice:{_HASH}", f"bob:{_HASH}"]}),
            forward_auth=(0.06 * factor, lambda: service),
            satisfy=(0.3, lambda: rng.choice(("any", "any", "all"))),
            cors=(0.2 * factor, lambda: {"origins": rng.choice((["*"], ["https://app.example"], ["*.example"]))}),
            rate_limits=(0.1, lambda: self._some(_RATE_LIMITS)),
            error_pages=(0.1, lambda: "on"),
        )

    def _headers(self) -> dict[str, Any]:
        def edits(names: Sequence[str]) -> dict[str, Any]:
            def texts() -> dict[str, str]:
                chosen = self._some(names)
                return {name: self._rng.choice(_TEXTS if name in names[:3] else _TEXTS[:-1]) for name in chosen}

            return self._perhaps(set=(0.7, texts), add=(0.4, texts), remove=(0.4, lambda: self._some(names)))

        return self._perhaps(
            request=(0.7, lambda: edits(["X-One", "X-Beta", "X-Debug", "X-Real-IP", "X-Forwarded-Proto"])),
            response=(0.7, lambda: edits(["X-Two", "X-Backend", "X-Powered-By", "Cache-Control", "Server"])),
        )

    def _match(self, depth: int = 0) -> dict[str, Any]:
        rng = self._rng
        found: dict[str, Any] = {}
        while not found:
            rarer = 0.4 if depth else 1
            found = self._perhaps(
                hosts=(0.4 * rarer, lambda: self._some(_HOSTS)),
                methods=(0.3 * rarer, lambda: self._some(_METHODS, 3)),
                client=(0.1, lambda: self._some(_NETWORKS)),
                values=(0.08, lambda: dict(rng.choice(_VALUES))),
                values_regex=(0.03, lambda: {"{method} {host}": "(GET|PUT) .*shop.*"}),
                conditions=(0.04, lambda: ["office"]),
                any=(0.12 * (depth < 2), lambda: [self._match(depth + 1) for _ in range(rng.randint(2, 3))]),
                **{"not": (0.12 * (depth < 2), lambda: self._match(depth + 1))},
            )
            for key, parts in _PARTS.items():
                if rng.random() < 0.06:
                    found[key] = {name: wanted for name, wanted, _ in self._some(parts)}
            if rng.random() < 0.75 * rarer:
                paths = ("path", self._some(_PATHS)), ("path_regex", rng.choice(list(_PATTERNS)))
                found.update([rng.choice((*paths, *[("path_prefix", self._some(_PREFIXES))] * 3))])
        return found

    def _route(self, name: str, match: dict[str, Any]) -> dict[str, Any]:
        rng = self._rng
        route = {"name": name, "match": match, **self._shared(1)}
        kind = rng.choices(("pool", "split", "redirect", "respond", "files"), (60, 12, 12, 12, 4))[0]
        if kind == "redirect":
            targets = ["https://new.example{path}{query}", "/to/{map.tenant}", "{scheme}://www.{host}{target}"]
            to = "/group/{1}" if "path_regex" in match else rng.choice(targets)
            return route | {"redirect": {"to": to, "status": rng.choice((301, 302, 308))}}
        if kind == "respond":
            more = self._perhaps(body=(0.6, lambda: "text"), headers=(0.5, lambda: {"X-Own": rng.choice(_TEXTS)}))
            return route | {"respond": {"status": rng.choice((200, 403, 410, 503)), **more}}
        prefixes = match.get("path_prefix", ())
        if len(prefixes) == 1 and not prefixes[0].endswith("*") and rng.random() < 0.7:
            route["rewrite"] = {"strip_prefix": prefixes[0], **self._perhaps(replace_prefix=(0.5, lambda: "/inner"))}
        if kind == "files":
            return route | {"files": self._machine.folder}
        first, second, third = rng.sample(_POOLS, 3) if rng.random() < 0.5 else rng.sample(_POOLS[:3], 3)
        route |= {"pool": first} if kind == "pool" else {"split": {"read": first, "write": second}}
        return route | self._perhaps(fallback=(0.5, lambda: third), max_body=(0.2, lambda: "16B"))

    def _pool(self, name: str) -> dict[str, Any]:
        rng = self._rng
        backends = [
            {
                "name": f"b{place}",
                "address": f"127.0.0.1:{port}",
                "weight": 0 if name == "empty" else rng.choice((1, 1, 2, 5, 0) if place else (1, 3)),
                "backup": bool(place) and rng.random() < 0.2,
            }
            for place, port in enumerate(self._some(self._machine.backends, 4))
        ]
        strategies = ("round_robin", "random", "weighted", "weighted_random", "least_connections")
        hashed = {"strategy": "consistent_hash", "hash_by": rng.choice(("{client}", "{path}", "{cookie.session}"))}
        choice = rng.choice(({"strategy": rng.choice(strategies)},) * 2 + (hashed, {"sticky": "address"}))
        choice = settings_for(choice, [int(backend["weight"]) for backend in backends])
        # A slow start or a slow answer on a busy machine would change the shares, which the file cannot know.
        steady = {"slow_start": "off", "outlier_detection": "off"}
        host = self._perhaps(host=(0.25, lambda: rng.choice(("backend", "inner.test"))))
        return {"backends": backends, **choice, **steady, **host}

    # The requests.

    def request(self) -> Request:
        """Return a request that aims at one route. Half of the requests are then changed a little."""
        rng = self._rng
        request = Request(rng.choice(list(self._machine.listeners)), rng.choice(_METHODS[:4]))
        request.host, request.path = rng.choice(rng.choice(list(_HOSTS.values()))), rng.choice(_PATHS)
        request.user = rng.choice((None, "alice", "bob"))
        self._aim(request, rng.choice(self.content["routes"])["match"])
        for _ in range(rng.choice((0, 0, 0, 1, 1, 2))):
            self._change(request)
        if request.listener == "edge" and rng.random() < 0.5:
            self._through_proxy(request, rng.choice(list(_NETWORKS.values())))
        if request.method in ("POST", "PUT") and rng.random() < 0.6:
            request.headers["Content-Length"] = str(rng.choice((0, 16, 17, 64, 65)))
        if rng.random() < 0.15:
            request.headers["Origin"] = rng.choice(("https://app.example", "https://evil.test"))
            if rng.random() < 0.6:
                request.headers["Access-Control-Request-Method"], request.method = request.method, "OPTIONS"
        return request

    def _aim(self, request: Request, match: Mapping[str, Any]) -> None:
        rng = self._rng
        if "any" in match:
            self._aim(request, rng.choice(match["any"]))
        if "not" in match and rng.random() < 0.3:
            self._aim(request, match["not"])
        if "hosts" in match:
            request.host = rng.choice(_HOSTS[rng.choice(match["hosts"])])
        if "path" in match:
            request.path = rng.choice(match["path"])
        if "path_prefix" in match:
            request.path = rng.choice(match["path_prefix"]).removesuffix("*") + rng.choice(("", "/x", "/v1/users"))
        if "path_regex" in match:
            request.path = rng.choice(_PATTERNS[match["path_regex"]])
        if "methods" in match:
            request.method = rng.choice(match["methods"])
        if "client" in match or "conditions" in match:
            client = _NETWORKS[rng.choice(match.get("client", ["127.0.1.0/24"]))]
            if client.startswith("127."):
                request.peer = client
            else:
                self._through_proxy(request, client)
        for key, parts in _PARTS.items():
            found = getattr(request, key.removesuffix("_regex"))
            found.update((name, value) for name, _, value in parts if name in match.get(key, ()))

    def _through_proxy(self, request: Request, client: str) -> None:
        rng = self._rng
        request.peer = PROXY if rng.random() < 0.85 else "127.0.0.1"
        scheme = rng.choice(("http", "https", "https"))
        if rng.random() < 0.2:
            request.headers["Forwarded"] = f'for="{f"[{client}]" if ":" in client else client}";proto={scheme}'
            return
        request.headers["X-Forwarded-For"] = rng.choice(("", "192.0.2.1, ")) + client
        request.headers["X-Forwarded-Proto"] = scheme
        if rng.random() < 0.2:
            request.headers["X-Forwarded-Host"] = "shop.example:444"

    def _change(self, request: Request) -> None:
        rng = self._rng
        named = rng.choice((request.headers, request.query, request.cookies))
        match rng.randrange(9):
            case 0:
                request.host = rng.choice(_OTHER_HOSTS)
            case 1 | 2:
                request.path = rng.choice(_PATH_CHANGES).format(request.path)
            case 3:
                request.method = rng.choice([*_METHODS, *_METHODS, "TRACE", "BREW"])
            case 4:
                request.peer = rng.choice(("127.0.0.1", "127.0.1.7", "127.0.1.8", "127.0.2.1"))
            case 5 if named:
                named[rng.choice(list(named))] += "0"
            case 6 if named:
                del named[rng.choice(list(named))]
            case 7 if rng.random() < 0.4:
                request.method = "COPY"
                request.headers["Destination"] = f"http://{request.host}{rng.choice((request.path + '/y', '/admin'))}"
            case 7 if rng.random() < 0.3:
                request.method, request.headers["Max-Forwards"] = "OPTIONS", rng.choice("01")
            case _:
                extras = [("X-Debug", "on"), ("X-One", "mine"), ("X_One", "forged"), ("Remote-User", "root")]
                extras += [("X-Request-Id", "abc-1"), ("Connection", "X-Debug"), ("Accept", "application/json")]
                request.headers.update(self._some(extras, 3))
