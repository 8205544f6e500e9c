"""Detection of routes that get no requests, because an earlier route matches all of them.

The search compares each route with one earlier route at a time. So it misses a route if only several earlier routes
together take all its requests. The search stops after COMPARISONS_MAX comparisons.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

import msgspec

from balancer.config.guarded_paths.probes import below_prefix
from balancer.config.model import Match
from balancer.config.model.network_lists import is_file
from balancer.config.reading.source import Source
from balancer.config.schema.file import File
from balancer.config.schema.match import plain_match
from balancer.config.schema.path_pattern import has_alternatives
from balancer.config.schema.routes import Route

# The search stops after this number of comparisons, which takes about a second. A file needs more only if it has
# thousands of routes that differ only in their header fields.
COMPARISONS_MAX = 200_000
_OTHER_PAIRS = ("cookies", "values", "headers_regex", "query_regex", "cookies_regex", "values_regex")
_PATTERN_WITH_PREFIX = re.compile(r"\^?(?P<start>(?:/[\w/-]*)?)(?![*+?{])(?P<rest>.*?)\$?", re.ASCII)
_EVERYTHING = Match()
_ALL_PATHS = ("/", "/*")  # these prefixes match every path
_ANY = ""  # means "any host" or "any path" in the (host, path) keys of `first_covers`


def valid_matches(file: File, source: Source) -> list[tuple[str, Match]]:
    """Return the name and the conditions of each enabled route whose conditions have no error."""
    return [
        (route.name, comparable_match(route, file))
        for index, route in enumerate(file.routes)
        if route.enabled
        and not source.damaged(("routes", index, "match"))
        and set(source.names(("routes", index))) <= Route.model_fields.keys()  # an unknown key may be a condition
        and all(name in file.conditions and not source.damaged(("conditions", name)) for name in route.match.conditions)
    ]


def comparable_match(route: Route, file: File) -> Match:
    """Return the conditions of `route` as `covers` needs them."""
    return _with_prefix(plain_match(route.match, file.plain_conditions))


def _with_prefix(match: Match) -> Match:
    """Add the prefix that a simple pattern implies, and drop a pattern that is no more than that, such as `/api/.*`."""
    found = _PATTERN_WITH_PREFIX.fullmatch(match.path_regex or "")
    if found is None or match.path_prefix is not None or has_alternatives(found[0]):
        return match
    start, rest = found["start"], found["rest"]
    if rest == "(/.*)?" and start and not start.endswith("/"):
        return msgspec.structs.replace(match, path_prefix=start, path_regex=None)
    if rest in (".*", "(.*)"):
        return msgspec.structs.replace(match, path_prefix=f"{start or '/'}*", path_regex=None)
    return msgspec.structs.replace(match, path_prefix=f"{start}*") if len(start) > 1 else match


def first_covers(routes: Sequence[tuple[str, Match]], unsearched: list[str] | None = None) -> dict[str, str]:
    """Map the name of each unreachable route to the first reachable route that matches all its requests.

    `routes` are in order of priority. If the search stops early, `unsearched` gets the names of the rest.
    O(routes x (labels x segments + earlier routes with the same host and path)).
    """
    seen: dict[tuple[str, str], list[int]] = {}
    found: dict[str, str] = {}
    sizes = [_size(match) for _, match in routes]
    compared = 0
    for index, (name, match) in enumerate(routes):
        candidates = sorted({place for key in _keys_above(match) for place in seen.get(key, ())})
        compared += sum(sizes[place] for place in candidates) * sizes[index]
        if compared > COMPARISONS_MAX:
            if unsearched is not None:
                unsearched += [later for later, _ in routes[index:]]
            break
        cover = next((routes[place][0] for place in candidates if covers(routes[place][1], match)), None)
        if cover is not None:
            found[name] = cover
        else:
            for host in match.hosts or (_ANY,):
                for path in _path_keys(match):
                    seen.setdefault((host, path), []).append(index)
    return found


def _size(match: Match) -> int:
    """Return the number of mappings in `match`: itself, and those inside its `any` and `not`."""
    inner = (*(part for group in match.any for part in group), *match.none)
    return 1 + sum(map(_size, inner)) if inner else 1


def covers(above: Match, below: Match) -> bool:
    """Whether each request that matches `below` also matches `above`. Returns False if this cannot be decided."""
    if not (above.any or above.none or below.any):
        return _covers_simple(above, below)
    return (
        all(_in_one_of((part,), below) for part in _single_conditions(above))
        and all(group in below.any or _in_one_of(group, below) for group in above.any)
        and all(any(covers(excluded, part) for excluded in below.none) for part in above.none)
    )


def _in_one_of(group: Sequence[Match], below: Match) -> bool:
    """Whether each request that matches `below` also matches a member of `group`."""
    return any(covers(one, below) if one.any or one.none else _covers_simple(one, below) for one in group) or any(
        all(_in_one_of(group, member) for member in inner) for inner in below.any
    )


def _single_conditions(match: Match) -> Iterator[Match]:
    for field in match.__struct_fields__:
        if field not in ("any", "none") and (value := getattr(match, field)):
            yield msgspec.structs.replace(_EVERYTHING, **{field: value})


def _covers_simple(above: Match, below: Match) -> bool:
    """Whether `above` matches all requests of `below`. The keys `any` and `not` are ignored in both."""
    return (
        (not above.hosts or (bool(below.hosts) and all(_host_in(host, above.hosts) for host in below.hosts)))
        and _path_covers(above, below)
        and (not above.methods or (bool(below.methods) and _methods(below) <= _methods(above)))
        and _pairs_cover(above.headers, below.headers)
        and _pairs_cover(above.query, below.query)
        and (not above.client or (bool(below.client) and all(_network_in(net, above.client) for net in below.client)))
        and all(_pairs_cover(getattr(above, key), getattr(below, key)) for key in _OTHER_PAIRS)
    )


def _keys_above(match: Match) -> Iterator[tuple[str, str]]:
    """Yield the hosts and paths at which `first_covers` searches for routes that could cover `match`."""
    hosts, paths = {_ANY}, {_ANY}
    for part in (match, *(group[0] for group in match.any)):
        if part.hosts:
            hosts.update((part.hosts[0], *_wildcards(part.hosts[0])))
        paths.update(_prefixes(part.path or part.path_prefix or ""))
        if part.path is not None:
            paths.add(f"={part.path}")
        if part.path_regex is not None:
            paths.add(f"~{part.path_regex}")
    return ((host, path) for host in hosts for path in paths)


def _path_keys(match: Match) -> Iterable[str]:
    """Return the paths under which `first_covers` indexes a route.

    If this route covers a later route, `_keys_above` of the later route yields at least one of these paths.
    """
    own = _path_key(match)
    if own != _ANY:
        return (own,)
    listed = ({_path_key(part) for part in group} for group in match.any)
    return next((keys for keys in listed if _ANY not in keys), (_ANY,))


def _path_key(match: Match) -> str:
    if match.path is not None:
        return f"={match.path}"
    if match.path_prefix in _ALL_PATHS:
        return _ANY
    if match.path_prefix is not None:
        return f"^{match.path_prefix}"
    return _ANY if match.path_regex is None else f"~{match.path_regex}"


def _prefixes(path: str) -> Iterator[str]:
    if path:
        yield f"^{path}"
    for place in range(1, len(path)):
        yield f"^{path[:place]}*"
        if path[place] == "/":
            yield f"^{path[:place]}"
            yield f"^{path[: place + 1]}"


def _wildcards(host: str) -> Iterator[str]:
    rest = host.removeprefix("*.")
    while "." in rest:
        rest = rest.partition(".")[2]
        yield f"*.{rest}"


def _host_in(host: str, patterns: Iterable[str]) -> bool:
    return any(pattern == host or (pattern.startswith("*.") and host.endswith(pattern[1:])) for pattern in patterns)


def _path_covers(above: Match, below: Match) -> bool:
    if above.path is not None and above.path != below.path:
        return False
    if above.path_prefix is not None and above.path_prefix not in _ALL_PATHS:
        inner = below.path if below.path is not None else below.path_prefix
        if inner is None or not below_prefix(above.path_prefix, inner):
            return False
    return above.path_regex is None or above.path_regex == below.path_regex


def _methods(match: Match) -> set[str]:
    return {*match.methods, "HEAD"} if "GET" in match.methods else set(match.methods)


def _pairs_cover(above: dict[str, str], below: dict[str, str]) -> bool:
    return all(name in below and value in ("*", below[name]) for name, value in above.items())


def _network_in(inner: str, networks: Iterable[str]) -> bool:
    if is_file(inner):
        return inner in networks
    version, low, high = _span(inner)
    spans = (_span(each) for each in networks if not is_file(each))
    return any(version == other and first <= low and high <= last for other, first, last in spans)


@lru_cache(maxsize=10_000)  # each network is compared with many others
def _span(text: str) -> tuple[int, int, int]:
    network = ipaddress.ip_network(text)
    return network.version, int(network.network_address), int(network.broadcast_address)
