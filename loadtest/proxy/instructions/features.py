"""The common features, each alone on a bare route, and together as the usual site.

Each feature has its own listener, routes and pool. The rules of lockstep.py apply.
"""

import gzip
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from loadtest.harness.http2_client import Fields, Http2Client
from loadtest.harness.origin import PAGE
from loadtest.harness.processes import RunError
from loadtest.proxy.instructions.http2_lockstep import stopped
from loadtest.proxy.instructions.lockstep import CLIENTS, CONTENT, ENDING, Backends, connect
from loadtest.proxy.usual import site
from loadtest.proxy.usual.site import Browser, Settings
from tests.support.daemons.scripted import Talk, ok
from tests.support.logins.visitor import Visitor

BARE = "bare"
NEWEST_KEYS = ("oidc", "regex")  # a version with these keys has all features
_UNLIMITED = 1_000_000_000
_ORIGIN = "https://app.example"
_RESPONSE_FIELDS = (
    *("Server: origin", "Date: Sat, 21 Nov 2026 12:00:00 GMT", "Content-Type: application/json"),
    *("X-Powered-By: origin", "Connection: keep-alive"),
)


@dataclass(frozen=True, slots=True)
class Feature:
    """Settings, and the requests for them. `usual` adds the usual site. With `streams`, clients use HTTP/2."""

    what: str
    listener: Settings = field(default_factory=dict)
    routes: Sequence[Settings] = ({},)
    pool: Settings = field(default_factory=dict)
    targets: Sequence[str] = (site.API,)
    fields: Fields = ()
    content: bytes = CONTENT
    usual: bool = False
    streams: int = 0


def _usual(what: str, streams: int = 0, **listener: str) -> Feature:
    return Feature(what, listener, targets=site.FORWARDED_TARGETS, content=PAGE, usual=True, streams=streams)


FEATURES = {
    BARE: Feature("One bare route"),
    "hosts": Feature("20 hosts", routes=[{"match": {"hosts": [host]}} for host in site.HOSTS]),
    "patterns": Feature("Two patterns before the route", routes=[site.HIDDEN_ROUTE, {"match": site.ASSETS}, {}]),
    "prefix": Feature("A stripped prefix", routes=[site.API_ROUTE]),
    "rewrite": Feature("A rewrite by a pattern", routes=[site.USER_ROUTE], targets=[site.USER]),
    "request_edits": Feature("Two edits of the request", routes=[{"headers": {"request": site.REQUEST_EDITS}}]),
    "response_edits": Feature("Four edits of the response", routes=[{"headers": {"response": site.RESPONSE_EDITS}}]),
    "addresses": Feature("An address list", {"deny": list(site.DENIED)}),
    "rate_limit": Feature("A rate limit", {"rate_limits": "each"}),
    "cdn": Feature(
        "Both, for changing clients of a CDN",
        {"trusted_proxies": ["127.0.0.0/8"], "deny": list(site.DENIED), "rate_limits": "each"},
        fields=[("x-forwarded-for", "10.{}.{}.{}")],
    ),
    "sticky": Feature("A sticky cookie", pool={"sticky": "cookie"}),
    "cors": Feature("CORS", {"cors": _ORIGIN}, fields=[("origin", _ORIGIN)]),
    "oidc": Feature("A cookie of `oidc`"),
    "log_combined": Feature("Access log, `combined`", {"access_log": {"path": "stdout", "format": "combined"}}),
    "log_json": Feature("Access log, `json`"),
    "page": Feature("A page of 8 KB", content=PAGE),
    "gzip": Feature("A page of 8 KB with gzip", {"compress": "gzip"}, content=PAGE),
    "usual": _usual("The usual site, HTTP/1.1"),
    "usual_gzip": _usual("The usual site, HTTP/1.1, gzip", compress="gzip"),
    "usual_http2": _usual("The usual site, HTTP/2", streams=10),
}
# These apply to a whole file: all routes remove the cookies of `oidc`, and the default log is that of the file.
_ALONE = ("oidc", "log_json")
DAEMONS = ([name for name in FEATURES if name not in _ALONE], *([name] for name in _ALONE))


def configuration(
    listeners: Mapping[str, int], backends: Sequence[int], certificate: tuple[Path, Path], oidc: Settings, folder: Path
) -> Settings:
    """The file of one of DAEMONS. `listeners` has a port for each of its features."""
    files = folder / "files"
    files.mkdir()
    pool = {"backends": [f"127.0.0.1:{port}" for port in backends], "keepalive": {"max_requests": _UNLIMITED}}
    usual_routes = site.with_pool(site.routes(files), "usual") if "usual" in listeners else []
    whole: Settings = {
        "workers": 1,
        "runtime_dir": str(folder / "run"),
        "admin": {"bind": "127.0.0.1:0"},
        "log": {"access": "stdout" if "log_json" in listeners else "off"},
        "rate_limits": {"each": f"{site.RATE}/s"},
        "listeners": {},
        "routes": list(usual_routes),
        "pools": {"usual": pool} if usual_routes else {},
    }
    for name, port in listeners.items():
        feature = FEATURES[name]
        listener = feature.listener | {"bind": f"127.0.0.1:{port}"}
        if feature.usual:
            routes = usual_routes
            listener |= site.listener(certificate, "stdout")
        else:
            routes = site.with_pool(feature.routes, name)
            whole["routes"] += routes
            whole["pools"][name] = pool | feature.pool
        whole["listeners"][name] = listener | {"routes": [route["name"] for route in routes]}
    if "oidc" in listeners:
        whole["listeners"]["oidc"]["oidc"] = oidc
    return whole


class FeatureLoad:
    """The visitors of one feature. `worker` is the process that is measured."""

    def __init__(self, feature: Feature, port: int, backends: Backends, worker: int) -> None:
        self._feature = feature
        self._port = port
        self._backends = backends
        self._worker = worker
        self._answer = ok(feature.content, *_RESPONSE_FIELDS)
        self._browsers = [Browser(number, feature.targets, feature.fields) for number in range(CLIENTS)]
        protocol = "h2" if feature.streams else "http/1.1"
        self._sockets = [
            connect(port, tls=feature.usual, protocol=protocol, source=browser.address) for browser in self._browsers
        ]
        self._clients = [Http2Client(sock, ()) if feature.streams else Talk(sock) for sock in self._sockets]

    def log_in(self) -> None:
        """Give each visitor a session of `oidc`."""
        for browser in self._browsers:
            browser.host = f"127.0.0.1:{self._port}"
            visitor = Visitor()
            provider = visitor.step(f"http://{browser.host}/")
            callback = visitor.step(provider)
            page = visitor.step(callback)
            # A browser sends the hint only to the logout.
            browser.cookies += [pair for pair in visitor.cookies(page).split("; ") if "-hint=" not in pair]

    def run(self, requests: int) -> None:
        """Send so many requests. Raises RunError when one is not answered as the backend answered it."""
        for number in range(requests // (self._feature.streams or 1)):
            browser, client = self._browsers[number % CLIENTS], self._clients[number % CLIENTS]
            if isinstance(client, Talk):
                self._ask(browser, client)
            else:
                self._ask_in_streams(browser, client)

    def _ask(self, browser: Browser, client: Talk) -> None:
        client.send(browser.visit().http1())
        self._backends.receive(1, ENDING)[0].sendall(self._answer)
        response = client.response()
        browser.cookies += [cookie.partition(";")[0] for cookie in response.all("Set-Cookie")]
        content = gzip.decompress(response.body) if "compress" in self._feature.listener else response.body
        if response.status != 200 or content != self._feature.content:
            raise RunError(f"the balancer changed an answer: {response.raw_head!r}")

    def _ask_in_streams(self, browser: Browser, client: Http2Client) -> None:
        streams = self._feature.streams
        client.send_heads([browser.visit().http2() for _ in range(streams)])
        asking = self._backends.receive(streams, ENDING)
        with stopped(self._worker):
            for backend in asking:
                backend.sendall(self._answer)
        if len(client.receive(streams)) != streams * len(self._feature.content):
            raise RunError("the balancer changed the length of an answer")

    def close(self) -> None:
        for sock in self._sockets:
            sock.close()
