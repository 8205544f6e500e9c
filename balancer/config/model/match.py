"""The conditions for requests, as plain structures."""

from balancer.config.model.base import Struct


class Match(Struct, frozen=True, kw_only=True):
    """The conditions of a route. A request must meet all conditions that are set.

    Named conditions are already inserted here. Keys that end with `_regex` have patterns (RE2) that must match the
    whole value.
    """

    # Names in lower case, without port and trailing dot. "*.example.com" matches all names below example.com.
    hosts: tuple[str, ...] = ()
    path: str | None = None
    path_prefix: str | None = None  # matches whole segments, unless it ends with a star
    path_regex: str | None = None  # must match the whole normalised path
    methods: tuple[str, ...] = ()
    headers: dict[str, str] = {}  # lower-case name and exact value; "*" means that the field is present
    headers_regex: dict[str, str] = {}
    query: dict[str, str] = {}  # name and exact value; "*" means that the parameter is present
    query_regex: dict[str, str] = {}
    cookies: dict[str, str] = {}  # name and exact value; "*" means that the cookie is present
    cookies_regex: dict[str, str] = {}
    client: tuple[str, ...] = ()  # CIDRs
    # Maps a text with placeholders to the result that the text must have. "*" means any text that is not empty.
    values: dict[str, str] = {}
    values_regex: dict[str, str] = {}
    any: tuple[tuple[Match, ...], ...] = ()  # groups of alternatives; each group needs at least one match
    none: tuple[Match, ...] = ()  # none of these conditions may match

    @property
    def takes_whole_hosts(self) -> bool:
        return self == Match(hosts=self.hosts)
