"""The conditions: how the backends of a pool behave, and which settings this needs. Other settings have defaults."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

PAGES = (
    *("/", "/cart", "/news", "/help", "/search", "/login", "/terms", "/about", "/jobs", "/shop", "/blog"),
    *("/press", "/prices", "/contact", "/profile"),
)
"""15 pages. Their names have no digits, because the balancer treats /orders/17 and /orders/18 as one page."""

STRATEGIES: dict[str, dict[str, object]] = {
    **{
        name: {"strategy": name}
        for name in (*("round_robin", "random", "weighted", "weighted_random", "least_connections", "consistent_hash"),)
    },
    "sticky_cookie": {"sticky": "cookie"},
    # Sessions are retried elsewhere only if the file says so, as nginx's `proxy_next_upstream` does here.
    "sticky_address": {"sticky": "address", "retry": {"when": ["connect_failure", "reset", "timeout", 502, 503]}},
}
"""The settings of a pool for each strategy, and for both kinds of sticky sessions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Behaviour:
    """What a backend does with requests. A health check gets 503 if `status` is not 200."""

    status: int = 200
    fault: str = ""  # refuse: no connection; close, hang: no answer; reset: in the middle of the body
    page: str = ""  # "": every page; otherwise, all other pages are answered well
    failures: int = 0  # 0: for ever; otherwise, the backend works after so many failures
    closes_after: int = 0  # requests on one connection; 0: the connection stays open


GOOD = Behaviour()
ANSWERS_503 = Behaviour(status=503)
ANSWERS_500 = Behaviour(status=500)
CLOSES = Behaviour(fault="close")
HANGS = Behaviour(fault="hang")
REFUSES = Behaviour(fault="refuse")
RESETS = Behaviour(fault="reset")


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """One backend. `added`: a reload adds it after a third of the requests."""

    does: Behaviour = GOOD
    weight: int = 1
    max_connections: int | None = None
    backup: bool = False
    fallback: bool = False  # the only backend of the route's fallback pool
    drained: bool = False
    added: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """`settings` are those of the pool, and `nginx` has the same settings for nginx.

    `most`: the highest number of errors that is allowed, even if clients get more behind nginx. `seconds`: the load is
    spread over this time. 0: each client sends its next request at once. `returns`: this backend must get requests
    again after its failures.
    """

    what: str
    servers: Mapping[str, Server]
    method: str = "GET"
    pages: tuple[str, ...] = PAGES
    settings: Mapping[str, Any] = field(default_factory=dict)
    nginx: str = ""
    most: int | None = None
    seconds: float = 0.0
    returns: str = ""

    @property
    def checked(self) -> bool:
        """The backends have health checks. They all work until the first checks have passed."""
        return "health_check" in self.settings


SHORT_TIMEOUT: dict[str, Any] = {
    "settings": {"timeouts": {"first_byte": "200ms"}},
    "nginx": "proxy_read_timeout 200ms;",
}
"""A hanging backend would otherwise cost 60 s, here and behind nginx."""


def _mains(
    a: Server | Behaviour = GOOD, b: Server | Behaviour = GOOD, c: Server | Behaviour = GOOD
) -> dict[str, Server]:
    """Three main backends."""
    given = {"a": a, "b": b, "c": c}
    return {name: one if isinstance(one, Server) else Server(does=one) for name, one in given.items()}


def _two_with(does: Behaviour, other: Server) -> dict[str, Server]:
    """Two main backends with the same behaviour, and another server."""
    return {"a": Server(does=does), "b": Server(does=does), "c": other}


_ONE = {
    "one_refuses": Condition(what="one of three refuses connections", servers=_mains(REFUSES)),
    "one_503": Condition(what="one of three answers 503", servers=_mains(ANSWERS_503)),
    "one_503_post": Condition(what="one of three answers 503, to POST", servers=_mains(ANSWERS_503), method="POST"),
    "one_500": Condition(what="one of three answers 500", servers=_mains(ANSWERS_500)),
    "one_500_page": Condition(
        what="one of three answers 500 on one of 15 pages", servers=_mains(Behaviour(status=500, page=PAGES[1]))
    ),
    "one_closes": Condition(what="one of three closes the connection without an answer", servers=_mains(CLOSES)),
    "one_closes_post": Condition(
        what="one of three closes the connection without an answer, to POST", servers=_mains(CLOSES), method="POST"
    ),
    "one_hangs": Condition(what="one of three does not answer", servers=_mains(HANGS), **SHORT_TIMEOUT),
    "one_hangs_post": Condition(
        what="one of three does not answer, to POST", servers=_mains(HANGS), method="POST", **SHORT_TIMEOUT
    ),
    "one_resets": Condition(
        what="one of three resets the connection in the middle of the body", servers=_mains(RESETS)
    ),
    "one_ends_connections": Condition(
        what="one of three closes each connection after 3 requests", servers=_mains(Behaviour(closes_after=3))
    ),
}

_TWO = {
    "two_503": Condition(what="two of three answer 503", servers=_mains(ANSWERS_503, ANSWERS_503)),
    "two_close": Condition(what="two of three close the connection without an answer", servers=_mains(CLOSES, CLOSES)),
    "two_hang": Condition(what="two of three do not answer", servers=_mains(HANGS, HANGS), **SHORT_TIMEOUT),
    "two_refuse": Condition(what="two of three refuse connections", servers=_mains(REFUSES, REFUSES)),
}

_BOTH: dict[str, tuple[str, Behaviour, dict[str, Any]]] = {
    "503": ("answer 503", ANSWERS_503, {}),
    "500": ("answer 500 on all of 15 pages", ANSWERS_500, {}),
    "500_only_page": ("answer 500 on the only page", ANSWERS_500, {"pages": PAGES[:1]}),
    "close": ("close the connection without an answer", CLOSES, {}),
    "hang": ("do not answer", HANGS, SHORT_TIMEOUT),
    "refuse": ("refuse connections", REFUSES, {}),
}
_SPARE = {
    "backup": ("a backup is healthy", Server(backup=True)),
    "fallback": ("the fallback pool is healthy", Server(fallback=True)),
}

_OTHERS = {
    "healthy": Condition(what="all three are healthy", servers=_mains()),
    "panic": Condition(
        what="two of three answer 503 and fail their health checks, and a backup is healthy too",
        servers={**_mains(ANSWERS_503, ANSWERS_503), "d": Server(backup=True)},
        settings={
            "health_check": {"path": "/healthz", "interval": "1s", "fast_interval": "100ms"},
            "panic_threshold": "50%",
        },
    ),
    "drained": Condition(what="one of three is drained", servers=_mains(Server(drained=True))),
    "drained_backup": Condition(
        what="both are drained, and a backup is healthy",
        servers={"a": Server(drained=True), "b": Server(drained=True), "c": Server(backup=True)},
    ),
    "full": Condition(
        what="all three have `max_connections: 1`, so that requests wait",
        servers=dict.fromkeys("abc", Server(max_connections=1)),
        most=0,
    ),
    "weights": Condition(what="the weights are 5:1:1", servers=_mains(Server(weight=5))),
    "added": Condition(what="a reload adds the third backend", servers=_mains(c=Server(added=True))),
    "returns": Condition(
        what="one of three answers 503 to five requests, is ejected, and works afterwards",
        servers=_mains(Behaviour(status=503, failures=5)),
        settings={"outlier_detection": {"base_ejection": "500ms"}},
        seconds=2.0,
        returns="a",
    ),
}

CONDITIONS: dict[str, Condition] = {
    **_OTHERS,
    **_ONE,
    **_TWO,
    **{
        f"{spare}_{name}": Condition(what=f"both {words}, and {other}", servers=_two_with(does, server), **more)
        for spare, (other, server) in _SPARE.items()
        for name, (words, does, more) in _BOTH.items()
    },
}
"""Every condition by its name, which the command line takes."""
