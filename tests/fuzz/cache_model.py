"""A small model of a shared cache after RFC 9111, 9213 and 5861. It uses no code of the balancer, and parses no text.

`Copy.allows` decides what the RFCs permit. `Copy.is_kept` decides what must be stored according to
docs/how-to/cache.md.
"""

from dataclasses import dataclass, replace

type Directives = dict[str, int | None]


@dataclass(frozen=True)
class Route:
    """The settings of a route in seconds. `time` applies to the status 200."""

    time: int | None
    while_revalidate: int
    if_error: int


@dataclass(frozen=True)
class Request:
    """`known` is the body that the client names in If-None-Match. `part` means that it asks for the bytes 1 and 2."""

    method: str
    url: str
    language: str | None = None
    cookie: bool = False
    login: bool = False
    no_store: bool = False
    known: int | None = None
    part: bool = False

    @property
    def group(self) -> tuple[str, str]:
        return self.url, "credential" if self.login or self.cookie else "anonymous"


@dataclass(frozen=True)
class Response:
    """`expires` and `date` are seconds on the clock of the backend. `body` is a number, and also the entity tag."""

    status: int
    body: int
    date: int
    tagged: bool = False
    general: Directives | None = None
    targeted: Directives | None = None
    expires: int | None = None
    age: int = 0
    vary: str = ""
    sets_cookie: bool = False

    def updated_by(self, new: Response) -> Response:
        """Return this response after the 304 `new` (section 3.2)."""
        kept = {name: getattr(self, name) for name in ("general", "targeted", "expires") if getattr(new, name) is None}
        return replace(new, status=self.status, body=self.body, tagged=True, vary=new.vary or self.vary, **kept)


@dataclass(frozen=True)
class Copy:
    """A response of the backend with its request. `order` counts the events of a history, up to this request."""

    route: Route
    request: Request
    response: Response
    order: int
    request_time: float
    response_time: float

    @property
    def directives(self) -> Directives:
        return self.response.targeted or self.response.general or {}

    @property
    def explicit_lifetime(self) -> float | None:
        """Section 4.2.1. CDN-Cache-Control also replaces Expires."""
        if "no-cache" in self.directives:
            return 0
        for name in ("s-maxage", "max-age"):
            if name in self.directives:
                return self.directives[name]
        expires = None if self.response.targeted else self.response.expires
        return None if expires is None else max(expires - self.response.date, 0)

    def age(self, now: float) -> float:
        """Section 4.2.3."""
        return self.response.age + (self.response_time - self.request_time) + (now - self.response_time)

    def staleness(self, now: float) -> float:
        """Return the seconds since the response has expired. They are negative while it is fresh."""
        lifetime = self.explicit_lifetime
        return now - self.response_time - (self.route.time or 0) if lifetime is None else self.age(now) - lifetime

    def stale_time(self, directive: str) -> float:
        """Section 4.2.4."""
        if {"no-cache", "must-revalidate", "proxy-revalidate"} & self.directives.keys():
            return 0
        if directive in self.directives:
            return self.directives[directive] or 0
        if "s-maxage" in self.directives or self.explicit_lifetime == 0 or self.response.status >= 500:
            return 0
        return self.route.if_error if directive == "stale-if-error" else self.route.while_revalidate

    @property
    def is_storable(self) -> bool:
        """Section 3, without responses that set a cookie. The time of a route is only for anonymous requests."""
        request, response, names = self.request, self.response, self.directives.keys()
        if request.method != "GET" or request.no_store or response.status in (206, 304) or response.vary == "*":
            return False
        if {"no-store", "private"} & names or response.sets_cookie:
            return False
        general = response.general or {}
        if "private" in general or ("no-store" in general and request.group[1] != "anonymous"):
            return False  # the manual is stricter than RFC 9213, where CDN-Cache-Control overrides both
        if request.group[1] == "credential" and not {"public", "s-maxage"} & names:
            return False
        has_route_time = self.route.time is not None and response.status == 200 and request.group[1] == "anonymous"
        return self.explicit_lifetime is not None or has_route_time

    @property
    def is_kept(self) -> bool:
        """Whether the cache must store this response. It may drop responses that are of little use."""
        if not self.is_storable or (self.response.targeted and self.explicit_lifetime is None):
            return False
        can_be_validated = self.response.tagged and self.response.status == 200 and self.request.group[1] == "anonymous"
        return can_be_validated or self.staleness(self.request_time) < 0

    def fits(self, request: Request) -> bool:
        """Sections 4 and 4.1."""
        same_variant = not self.response.vary or request.language == self.request.language
        return request.method in ("GET", "HEAD") and request.group == self.request.group and same_variant

    def allows(self, now: float, *, failed: bool = False) -> bool:
        """Whether the response may be used without a validation. `failed` means that the backend has failed."""
        stale = max(self.stale_time("stale-while-revalidate"), self.stale_time("stale-if-error") if failed else 0)
        return self.is_storable and self.staleness(now) < stale
