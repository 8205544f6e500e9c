"""Routes and their actions, as plain structures."""

from typing import Literal

from balancer.config.model.access import BasicAuth
from balancer.config.model.access_log import AccessLog
from balancer.config.model.base import Struct
from balancer.config.model.cache import Cache
from balancer.config.model.compression import Compression
from balancer.config.model.cors import Cors
from balancer.config.model.errors import ErrorPages
from balancer.config.model.files import FilesAction
from balancer.config.model.forward_auth import ForwardAuth
from balancer.config.model.functions import Function
from balancer.config.model.headers import RouteHeaders
from balancer.config.model.match import Match
from balancer.config.model.rate_limits import RateLimit
from balancer.config.model.tokens import Jwt, Oidc

PRIORITY_MAX = 9  # priorities go from -9 to 9; each of them needs cells in the shared memory
SHARES_MAX = 20  # pools in one split; a request with `by` computes a hash for each


class PoolAction(Struct, frozen=True, kw_only=True, tag="pool"):
    pool: str


class SplitAction(Struct, frozen=True, kw_only=True, tag="split"):
    """Send safe methods (GET, HEAD, OPTIONS) to the pool `read`, and all others to `write`."""

    read: str
    write: str


class SharesAction(Struct, frozen=True, kw_only=True, tag="shares"):
    """Divide requests among pools by weight. Requests with the same text `by` get the same pool."""

    weights: dict[str, float]
    by: str | None = None

    @property
    def serving(self) -> list[str]:
        """The pools with a weight above 0, the heaviest first."""
        return sorted(filter(self.weights.get, self.weights), key=lambda name: (-self.weights[name], name))

    @property
    def text(self) -> str:
        whole = sum(self.weights.values())
        return ", ".join(f"pool {name} {100 * weight / whole:.4g} %" for name, weight in self.weights.items())


class RedirectAction(Struct, frozen=True, kw_only=True, tag="redirect"):
    """Answer with a redirect. `to` may contain values of the request, such as {host}, {path} and {query}."""

    to: str
    status: int = 308


class RespondAction(Struct, frozen=True, kw_only=True, tag="respond"):
    status: int = 200
    body: str = ""
    content_type: str = "text/plain; charset=utf-8"
    headers: dict[str, str] = {}
    internal: bool = False  # its files may still be sent for other paths, for example as an index


Action = PoolAction | SplitAction | SharesAction | RedirectAction | RespondAction | FilesAction


class Rewrite(Struct, frozen=True, kw_only=True):
    """Replace the prefix `strip_prefix` of the path by `replace_prefix`. Only whole segments are replaced.

    Then, if `regex` matches the whole path, replace the path by `to`, which can contain its groups. With `must_match`,
    `regex` is the pattern of the route, and a path that it does not match is refused.
    """

    strip_prefix: str = ""
    replace_prefix: str = ""
    regex: str | None = None
    to: str | None = None
    must_match: bool = False


class Mirror(Struct, frozen=True, kw_only=True):
    """A pool that gets copies of requests. `share` is from 0.0 to 1.0."""

    pool: str
    share: float = 1.0
    unsafe_methods: bool = False
    body: bool = True
    max_body: int = 1 << 20
    max_in_flight: int = 100
    timeout: float = 10.0


class Route(Struct, frozen=True, kw_only=True):
    name: str
    match: Match = Match()
    action: Action
    timeout: float | None = None
    timeouts: dict[str, float | None] = {}  # timeouts that replace the timeouts of the pool
    priority: str = "0"  # a number, or a text with values of the request
    max_body: int | None = None
    fallback: str | None = None  # the pool to use if no backend of the action's pool is usable
    python: Function | None = None
    mirror: tuple[Mirror, ...] = ()
    cache: Cache | None = None  # None means off
    internal_files: dict[str, str] = {}  # maps internal paths to folders for X-Accel-Redirect
    internal_deny: tuple[str, ...] = ()  # patterns of internal paths that get 403
    # Whether requests with methods such as POST may be repeated (RFC 9110 section 9.2.2).
    retry_non_idempotent: bool = False
    upgrades: tuple[str, ...] = ()  # protocols besides WebSocket, in lower case
    hedge: Literal["auto", "off"] = "auto"  # auto means that the pool decides
    headers: RouteHeaders = RouteHeaders()
    rewrite: Rewrite | None = None
    rewrite_responses: Literal["auto", "on", "off", "https"] = (
        "auto"  # whether URLs in responses of backends are translated
    )
    # If one of the following settings is None or empty, the setting of the listener applies. The listener's `allow`,
    # `deny`, `rate_limits` and `forward_auth` apply in addition to those of the route.
    lifted: tuple[Literal["allow", "deny", "forward_auth"], ...] = ()  # these settings of the listener do not apply
    unlimited: bool = False  # not even the rate limits of the listener apply
    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    rate_limits: tuple[RateLimit, ...] = ()
    basic_auth: BasicAuth | None = None
    forward_auth: ForwardAuth | None = None
    jwt: Jwt | None = None
    oidc: Oidc | None = None
    satisfy: Literal["all", "any"] | None = None
    guarded_paths: Literal["refuse"] | None = None  # 403 for the paths that other routes guard at its pools
    bypasses: tuple[str, ...] = ()  # the routes whose guarded paths it may deliver
    cors: Cors | None = None
    compress: Compression | None = None
    error_pages: ErrorPages | None = None
    access_log: AccessLog | None = None

    @property
    def answering_pools(self) -> list[str]:
        action = self.action
        names: list[str | None] = [self.fallback]
        if isinstance(action, PoolAction):
            names.append(action.pool)
        elif isinstance(action, SplitAction):
            names += action.read, action.write
        elif isinstance(action, SharesAction):
            names += action.weights
        elif isinstance(action, FilesAction):
            names += action.php, action.otherwise
        if self.python is not None:
            names += self.python.pools
        return [name for name in names if name is not None]
