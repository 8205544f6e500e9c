"""The schema of routes."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import model_validator

from balancer.config.model.routes import PRIORITY_MAX, SHARES_MAX
from balancer.config.model.value_names import PLACEHOLDER, named
from balancer.config.schema import addresses
from balancer.config.schema.access import OFF, BasicAuth, RouteClients
from balancer.config.schema.access_log import AccessLog
from balancer.config.schema.base import DERIVED, Base, OneOrMany, OrOff, key
from balancer.config.schema.cache import Cache
from balancer.config.schema.compression import Compression
from balancer.config.schema.cors import Cors
from balancer.config.schema.errors import ErrorPages
from balancer.config.schema.fields import (
    Body,
    Boolean,
    FilePath,
    HeaderName,
    HeaderValue,
    Name,
    Reference,
    Text,
    UrlPath,
    choice,
    duration,
    duration_or_off,
    integer,
    of,
    one_status,
    share,
    size,
)
from balancer.config.schema.forward_auth import Services
from balancer.config.schema.functions import Function
from balancer.config.schema.headers import RouteHeaders
from balancer.config.schema.match import Match
from balancer.config.schema.scalars import is_off, shown
from balancer.config.schema.tokens import Issuers, Oidc

_WEIGHT = re.compile(r"[0-9]{1,6}(\.[0-9]{1,6})? ?%?")
_Share = Annotated[float, share("0%", "100%")]
_PROTOCOL = re.compile(r"[a-z0-9][a-z0-9._+-]*(?:/[a-z0-9._+-]+)?")
_CARRIES_HTTP = re.compile(r"(?:h2c?(?:-\d+)?|http|tls)(?:/.*)?")


def _upgrade(text: str) -> str:
    protocol = text.lower()
    if _CARRIES_HTTP.fullmatch(protocol):
        raise ValueError(
            f"{shown(text)} is never passed on, because the requests in its tunnel would bypass all routes and "
            "logins; write protocol: http2 or tls in the pool"
        )
    if not _PROTOCOL.fullmatch(protocol) or protocol in ("on", "off", "true", "false", "all", "any"):
        raise ValueError(f"{shown(text)} is not the name of a protocol; list each one, such as [DERP, SPDY/3.1]")
    return protocol


def _prefix_or_nothing(text: str) -> str:
    return addresses.url_path(text) if text else ""


def _new_target(text: str) -> str:
    if found := re.search(r"\$\{?(\d)\}?|\\(\d)", text):
        raise ValueError(f"{shown(found[0])} is no group here; write {{{found[1] or found[2]}}}")
    if "://" in text.partition("?")[0]:
        raise ValueError(f"{shown(text)} is a URL; write only a path, or use `redirect` to send clients there")
    path, _, query = PLACEHOLDER.sub("x", text).partition("?")
    addresses.url_path(f"/{path}" if PLACEHOLDER.match(text) else path)
    if re.search(r"[^!-~]|#", path + query):
        raise ValueError(f"{shown(text)} has a character that no URL has; write it with escapes, such as %20")
    return text


def _priority(text: str) -> str:
    if any(named(text)):
        return text
    if text.removeprefix("+") in map(str, range(-PRIORITY_MAX, PRIORITY_MAX + 1)):
        return str(int(text))
    raise ValueError(
        f"{shown(text)} is not a priority; write a whole number from -{PRIORITY_MAX} (last) to {PRIORITY_MAX} (first), "
        'or a value of the request, such as "{map.plan}". It sets the place in a queue; the first matching route wins'
    )


def _weight(text: str) -> float:
    if _WEIGHT.fullmatch(text) is None:
        raise ValueError(f"{shown(text)} is not a weight; write a number from 0 to 999999, such as 95 or 0.5")
    return float(text.rstrip("% "))


class Split(Base):
    """Several pools for one route: either `read` and `write`, or `weights`."""

    read: Reference | None = key(
        None,
        description="Pool for safe methods: GET, HEAD and OPTIONS. Unset: none.",
        example="replicas",
    )
    write: Reference | None = key(None, description="Pool for all other methods. Unset: none.", example="primary")
    weights: dict[Reference, Annotated[float, of("number", _weight)]] = key(
        dict,
        description=f"Up to {SHARES_MAX} pools, each with its part of the requests. A pool without a usable backend "
        "passes its part to the others, but one with the weight 0 never gets a request. Empty: the split has `read` "
        "and `write`.",
        example="{stable: 95, canary: 5}",
    )
    by: Text | None = key(
        None,
        description="Text with values of the request, such as {client} or {cookie.user}. With `weights`, requests "
        "with the same text get the same pool, at all workers and balancers. A sticky session comes first. Unset: "
        "each request is assigned alone; {client} if a pool has `sticky: address`.",
    )

    @model_validator(mode="before")
    @classmethod
    def _needs_weights_key(cls, value: Any) -> Any:
        is_foreign = isinstance(value, dict) and value and not value.keys() & {"read", "write", "weights"}
        if is_foreign and any(_WEIGHT.fullmatch(str(each)) for each in value.values()):
            raise ValueError("the pools belong below `weights`; write it like {weights: {stable: 95, canary: 5}}")
        return value

    @property
    def pools(self) -> list[str]:
        return [*filter(None, (self.read, self.write)), *self.weights]


class Redirect(Base):
    """Answer with a redirect. A single value is its target."""

    short: ClassVar[str] = "to"

    to: Text = key(
        description="Target of the redirect: a path or URL. It can contain values of the request, such as {host}, "
        "{path} and {query} (see docs/how-to/routing.md). {query} includes the question mark.",
        example="https://{host}{path}",
    )
    status: Annotated[int, one_status(301, 302, 303, 307, 308)] = key(
        308, description="Status of the response. 308: permanent, and clients keep the method."
    )


class Respond(Base):
    """Answer with a fixed response."""

    status: Annotated[int, integer(200, 599)] = key(200, description="Status of the response. 200: a normal response.")
    body: Body = key("", description="Body of the response, at most 64 KiB because it stays in memory. Empty: no body.")
    content_type: HeaderValue = key(
        "text/plain; charset=utf-8",
        description="Content-Type of the body. Plain text: browsers show it and never execute it.",
    )
    headers: dict[HeaderName, HeaderValue] = key(dict, description="More headers. Empty: none.")
    internal: Boolean = key(
        False,
        description="true: a refusal applies only to requests that name these paths, like `internal` of nginx. false: "
        "it also applies if `files` finds such a file for another path, for example as the index of a directory.",
    )


class Listing(Base):
    """List the files of directories that have no index."""

    format: Annotated[str, choice("auto", "html", "json")] = key(
        "auto",
        description="Format of the listing. auto: JSON for clients that prefer application/json, and otherwise HTML.",
    )
    hide: Annotated[list[Text], OneOrMany()] = key(
        list,
        description="Names that listings leave out, with * for any text and ? for any character, such as '*.log'. "
        "Clients that know such a name still get the file. Empty: none.",
    )


class Files(Base):
    """Answer with files. A single value is the directory."""

    short: ClassVar[str] = "root"

    root: FilePath = key(description="Directory with the files.", example="./public")
    index: Annotated[list[Text], OneOrMany()] = key(
        "index.html",
        description="Files that answer requests for a directory; the first one that exists is used. index.html: the "
        "usual name.",
    )
    default_extension: Text | None = key(
        None,
        description="Extension that paths may leave out. With .html, /about is answered with about.html. Unset: none.",
        example=".html",
    )
    fallback_root: FilePath | None = key(
        None,
        description="Second directory, for files that `root` lacks. It comes before `fallback_file` and the `pool`, "
        "and has no index files and no scripts. Unset: none.",
    )
    fallback_file: UrlPath | None = key(
        None,
        description="Path of the file that answers requests for which there is no file, such as /index.html of a "
        "single-page application. Unset: the route's `pool`, or 404.",
    )
    listing: Annotated[Listing | None, OrOff()] = key(
        "off",
        description="Answer requests for a directory without an index with the list of its files: on or a mapping. "
        "off: clients must know the names.",
    )
    links: Annotated[str, choice("inside", "owner")] = key(
        "inside",
        description="Symbolic links that are followed: inside (those that stay in the directory) or owner (also those "
        "that lead out of it, if they belong to root or to the owner of their target). inside: a link could publish "
        "any file of the machine.",
    )
    php: Reference | None = key(
        None,
        description="Pool with `fastcgi` that runs the PHP scripts in the directory. Unset: scripts count as missing, "
        "which hides their source.",
    )
    sendfile: Boolean = key(
        False,
        description="Send files above 1 MiB without copying them, on HTTP/1 without TLS. It saves CPU time, for files "
        "that are only ever replaced by a rename. false: truncating a file could change bytes that are on their way.",
    )


class Rewrite(Base):
    """Change the path before the request is sent to a backend."""

    strip_prefix: UrlPath | None = key(
        None,
        description="Prefix to remove, on a segment boundary. Paths without it are not changed. Unset: only `to` "
        "changes the path.",
        example="/api",
    )
    replace_prefix: Annotated[str, of("URL path", _prefix_or_nothing)] = key(
        "", description="Text to insert instead of the prefix. Empty: nothing."
    )
    regex: Text | None = key(
        None,
        description="Regular expression (RE2 syntax) for the whole path, after `strip_prefix`. `to` replaces only the "
        "paths that it matches. Unset: `to` replaces every path, and has the groups of the route's `path_regex`.",
    )
    to: Annotated[str, of("path", _new_target)] | None = key(
        None,
        description="New path, with groups such as {1} and {name}, and values of the route's function such as "
        "{python.name}. If it has a query, the client's query follows, unless it ends with a question mark. "
        "Unset: only the prefix changes.",
        example="/users/{1}/profile",
    )


class Mirror(Base):
    """Send copies of requests to another pool, and drop its responses. A single value is the pool."""

    short: ClassVar[str] = "pool"

    pool: Reference = key(description="Pool that gets the copies.", example="staging")
    share: _Share = key(
        "100%",
        description="Share of the requests that are copied, chosen at random. 100%: the same load as the original.",
    )
    unsafe_methods: Boolean = key(
        False,
        description="Also copy POST and all other methods besides GET, HEAD and OPTIONS. false: a copy could repeat "
        "an order.",
    )
    body: Boolean = key(True, description="Whether copies have the body of the request. true: they equal the original.")
    max_body: Annotated[int, size("1B", "16MiB")] = key(
        "1MiB", description="Requests with a larger body are not copied. 1MiB: a copy keeps its whole body in memory."
    )
    max_in_flight: Annotated[int, integer(1, 1000)] = key(
        100,
        description="No request is copied while a worker has this number of copies for the pool. 100: a hung pool "
        "must not use up the connections.",
    )
    timeout: Annotated[float, duration("1ms", "10m")] = key(
        "10s",
        description="Time for a copy and its response, and also for the client's body before that. 10s: slow copies "
        "soon make room for new ones.",
    )


class RouteTimeouts(Base):
    """Time limits for backends on this route. Keys that are unset have the value of the pool."""

    connect: Annotated[float, duration("1ms", "10m")] | None = key(
        None,
        description="Time for the TCP connection. Unset: the pool's.",
    )
    first_byte: Annotated[float | None, duration_or_off("1ms", "24h")] | None = key(
        None,
        description="Time from the end of the request to the first byte of the response. Unset: the pool's.",
    )
    body_idle: Annotated[float | None, duration_or_off("1ms", "24h")] | None = key(
        None, description="Time without data inside a response body. Unset: the pool's."
    )
    attempt: Annotated[float | None, duration_or_off("1ms", "24h")] | None = key(
        None,
        description="Time for one attempt, up to the head of the response. Unset: the pool's.",
    )


class Route(Base):
    """Conditions and an action, which is exactly one of pool, split, redirect, respond and files. Only files can be
    combined with pool, which then gets the requests without a file.
    """

    name: Annotated[Name, DERIVED] = key(
        description="Unique name for metrics, logs and the lists of listeners. Unset: made from `match` or `pool`, "
        "such as shop.example-api.",
        example="api",
    )
    enabled: Boolean = key(
        True,
        description="false: the route takes no requests, and later routes get them. It is still checked, and "
        "listeners may name it. true: the usual case.",
    )
    match: Match = key(Match, description="Conditions for requests. Without it, the route takes all requests.")
    pool: Reference | None = key(None, description="Action: send requests to this pool. Unset: none.")
    split: Split | None = key(
        None,
        description="Action: divide the requests among pools by weights, or send reads to one pool and writes to "
        "another. Unset: none.",
    )
    redirect: Redirect | None = key(None, description="Action: answer with a redirect. Unset: none.")
    respond: Respond | None = key(None, description="Action: answer with a fixed response. Unset: none.")
    files: Files | None = key(None, description="Action: answer with the files of a directory. Unset: none.")
    timeout: Annotated[float | None, duration_or_off("1ms", "24h")] = key(
        "off",
        description="Time for the whole request, including waiting and retries. Each attempt also has the limits of "
        "`timeouts`. off: this depends on the application.",
    )
    timeouts: RouteTimeouts = key(
        RouteTimeouts, description="Time limits for backends on this route. They replace the `timeouts` of the pool."
    )
    priority: Annotated[str, of(f"-{PRIORITY_MAX} to {PRIORITY_MAX}, or text", _priority)] = key(
        "0",
        description="If requests wait for a pool, those with a higher number go first. A text with values of the "
        "request, such as {map.plan}, counts as 0 if its result is no number (see docs/concepts/balancing.md). 0: "
        "other routes can be above or below.",
    )
    max_body: Annotated[int, size("1B", "1024TiB")] | None = key(
        None, description="Size of the request body on this route. Unset: the listener's."
    )
    allow: Annotated[list[RouteClients], OneOrMany()] = key(
        list,
        description="IP allowlist: networks whose clients are allowed; `all` means every client, and `unix` those of "
        "Unix sockets. The most specific network in `allow` and `deny` that contains the client decides. Other "
        "clients get 403, unless `allow` is empty. Clients must pass the lists of the listener too. `all` or `off` "
        "lifts its `allow`, but not its `deny`: [off, 192.0.2.0/24] admits this network instead. Empty: the "
        "listener's.",
    )
    deny: Annotated[list[RouteClients], OneOrMany()] = key(
        list,
        description="IP denylist: networks whose clients get 403, as in `allow`. They add to the `deny` of the "
        "listener. `off` lifts that list, and so does [] beside `allow`. Empty: the listener's.",
    )
    rate_limits: Annotated[list[Reference], OneOrMany()] = key(
        list,
        description="Names of limits in `rate_limits` of the file. They apply in addition to those of the listener. "
        "off lifts those too. Empty: the listener's.",
    )
    basic_auth: BasicAuth | None = key(
        None,
        description="Basic authentication, or off. Unset: the listener's.",
    )
    forward_auth: Services = key(
        list,
        description="Let other services authenticate requests. Those of the listener are asked first, unless `off` "
        "lifts them: [off, POOL] asks only this service. Empty: the listener's.",
    )
    jwt: Issuers = key(
        list,
        description="Accept only valid tokens, or off. A mapping replaces both `jwt` and `oidc` of the listener. "
        "Empty: the listener's.",
    )
    oidc: Oidc | None = key(
        None,
        description="Single sign-on with OpenID Connect, or off. A mapping replaces both `jwt` and `oidc` of the "
        "listener. Unset: the listener's.",
    )
    satisfy: Annotated[str, choice("all", "any")] | None = key(
        None,
        description="Like `satisfy` of a listener. Unset: the listener's, which lifts no rule of this route.",
    )
    guarded_paths: Annotated[str, choice("refuse")] | None = key(
        None,
        description="refuse: answer 403 instead of delivering a path that another route guards at the same pool (see "
        "docs/reference/guards.md). Unset: such a file is refused, unless the listener has this key.",
    )
    bypasses: Annotated[list[Reference], OneOrMany()] = key(
        list, description="Routes whose guarded paths this route may deliver without their guards. Empty: none."
    )
    python: Function | None = key(
        None,
        description="Python function that decides about each request after authentication and rate limits: "
        "FILE.py:NAME, or a mapping (see docs/how-to/python-rules.md). Unset: none.",
    )
    fallback: Reference | None = key(
        None,
        description="Pool to use if no backend of the route's own pool is usable, or if all of them failed for a "
        "request. Unset: such requests get 503 or 502.",
    )
    mirror: Annotated[list[Mirror], OneOrMany()] = key(
        list,
        description="Pools that get copies of the requests, for example to try a new version. Clients never wait for "
        "them. Empty: no copies.",
    )
    cache: Annotated[Cache | None, OrOff()] = key(
        "off",
        description="Store responses of the backends, and answer later requests with them: on, a time or a mapping. "
        "off: each request reaches a backend.",
    )
    internal_files: dict[UrlPath, FilePath] = key(
        dict,
        description="Directories whose files backends may let the balancer send, by internal path. With `/private: "
        "/srv/files`, the response header `X-Accel-Redirect: /private/a.pdf` sends /srv/files/a.pdf, and so does "
        "`X-Sendfile: /srv/files/a.pdf`. Clients cannot request internal paths. Empty: these headers are removed.",
    )
    internal_deny: Annotated[list[Text], OneOrMany()] = key(
        list,
        description="Regular expressions (RE2 syntax) for whole internal paths. If a backend names such a file, the "
        "client gets 403. Empty: none.",
    )
    retry_non_idempotent: Boolean = key(
        False,
        description="Retry all methods like GET: also POST, and also a PUT or DELETE that timed out. false: a backend "
        "that failed may still have processed the request.",
    )
    upgrades: Annotated[list[Annotated[str, of("protocol", _upgrade)]], OneOrMany()] = key(
        list,
        description="Further protocols to which a request may switch with `Upgrade`, such as DERP, SPDY/3.1 or tcp. "
        "They become tunnels, also after a POST. h2c is not possible. Empty: only WebSocket passes, because no rule "
        "applies to what a client sends in a tunnel.",
    )
    hedge: Annotated[str, choice("auto", "off")] = key(
        "auto",
        description="Whether late requests are hedged. auto: `hedge` of the pool decides. off: never; use it for URLs "
        "that work only once, such as the callback of a login.",
    )
    headers: RouteHeaders = key(
        RouteHeaders,
        description="Changes to headers, after those of the listener.",
    )
    rewrite: Rewrite | None = key(
        None, description="Changes of the path before the request is sent to a backend. Unset: none."
    )
    rewrite_responses: Annotated[str, choice("auto", "on", "off", "https")] = key(
        "auto",
        description="Whether redirects, cookies and WebDAV's `Destination` are translated if `rewrite` or the pool's "
        "`host` changed the request (see docs/how-to/sites.md). auto: a path gets the removed prefix back, unless "
        "another route serves it or it is a cookie's path /. on: every path gets it, and redirects to a backend's "
        "address are translated on every route. https: as auto, and redirects to the client's host use https.",
    )
    cors: Cors | None = key(
        None, description="Origins whose pages may read responses (CORS), or off. Unset: the listener's."
    )
    compress: Compression | None = key(
        None, description="Compress responses: on, off or a mapping. Unset: the listener's."
    )
    error_pages: ErrorPages | None = key(None, description="Pages for errors. Unset: the listener's.")
    access_log: AccessLog | None = key(None, description="Where and how requests are logged. Unset: the listener's.")

    @property
    def function_pools(self) -> list[str]:
        return [] if self.python is None else self.python.pools

    @property
    def lifted(self) -> tuple[str, ...]:
        """The keys of the listener that would add to those of this route, but do not apply."""
        has_empty_deny = "deny" in self.model_fields_set and not self.deny
        by_key = {
            "allow": OFF in self.allow or "all" in self.allow,
            "deny": OFF in self.deny or (has_empty_deny and bool(self.allow)),
            "forward_auth": any(service.pool is None for service in self.forward_auth),
        }
        return tuple(name for name, is_lifted in by_key.items() if is_lifted)

    @property
    def exempt(self) -> bool:
        """Whether no rate limits apply to the route, not even those of its listeners."""
        return len(self.rate_limits) == 1 and is_off(self.rate_limits[0])


ACTIONS = ("pool", "split", "redirect", "respond", "files")
