"""Example requests for the conditions of routes, and a test of conditions that needs no real request.

Hosts, paths and methods are real values. Any other condition is a *fact*, which a probe has or lacks.
"""

from collections.abc import Iterator
from functools import lru_cache
from itertools import islice, product
from operator import attrgetter
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from msgspec.structs import replace

from balancer.config.guarded_paths.pattern_examples import examples_of
from balancer.config.model import Match
from balancer.config.model.tokens import covers_host
from balancer.config.schema.path_pattern import common_beginning, matcher_of

UNNAMED: Final = "unnamed-7q"  # a host, label or segment that no route names
_BRANCHES_MAX: Final = 256  # of one condition, because groups of alternatives multiply
_ANY_CLIENT: Final = frozenset(("0.0.0.0/0", "::/0"))
_FACT_KEYS: Final = tuple(f"{key}{end}" for key in ("headers", "query", "cookies", "values") for end in ("", "_regex"))
_VERIFY: Final = "{tls.verify}"
_WITH_CERTIFICATE: Final = Match(client=(_VERIFY,))
_fact_values: Final = attrgetter(*_FACT_KEYS)

type Fact = tuple[str, str, str]  # such as ("headers", "x-debug", "1")


class Probe(NamedTuple):
    """`networks` are entries of `match.client` that contain the client. A stranger has none."""

    host: str
    path: str
    method: str = "GET"
    facts: frozenset[Fact] = frozenset()
    networks: frozenset[str] = frozenset()


class Branch(NamedTuple):
    """One way to meet a condition. An empty tuple means that any value does."""

    hosts: tuple[str, ...]
    paths: tuple[str, ...]  # examples
    methods: tuple[str, ...]
    facts: frozenset[Fact]
    networks: frozenset[str]


def accepts(match: Match, probe: Probe) -> bool:
    if not may_accept(match, probe.path):
        return False
    if match.hosts and not any(covers_host(host, probe.host) for host in match.hosts):
        return False
    if match.methods and probe.method not in match.methods and not (probe.method == "HEAD" and "GET" in match.methods):
        return False
    if is_for_some_clients(match) and probe.networks.isdisjoint(match.client):
        return False
    if any(_fact_values(match)) and not all(_is_true(fact, probe) for fact in _facts(match)):
        return False
    if match.any and not all(any(accepts(part, probe) for part in group) for group in match.any):
        return False
    return not match.none or not any(accepts(part, probe) for part in match.none)


def may_accept(match: Match, path: str) -> bool:
    """Test only the paths of `match` itself, without its parts."""
    if match.path is not None and path != normal(match.path):
        return False
    if match.path_prefix is not None and not below_prefix(normal(match.path_prefix), path):
        return False
    return match.path_regex is None or matcher_of(match.path_regex).matches(path.encode())


def below_prefix(prefix: str, path: str) -> bool:
    """Whether the key `path_prefix` with the value `prefix` matches `path`. `/a` matches itself and all paths below it.
    `/a/` matches only the paths below it. `/a*` matches all paths that begin with `/a`.
    """
    if prefix.endswith("*"):
        return path.startswith(prefix[:-1])
    return prefix == "/" or path.startswith(prefix if prefix.endswith("/") else prefix + "/") or path == prefix


@lru_cache(maxsize=4096)
def normal(path: str) -> str:
    """Return one spelling for `/%40a` and `/@a`."""
    return quote(unquote(path), safe="/!$&'()*+,;=:@")


def _facts(match: Match) -> list[Fact]:
    return [(key, name, text) for key in _FACT_KEYS for name, text in getattr(match, key).items()]


def _is_true(fact: Fact, probe: Probe) -> bool:
    return fact in probe.facts or (fact[2] == "*" and any(each[:2] == fact[:2] for each in probe.facts))


def is_for_some_clients(match: Match) -> bool:
    """Whether `match.client` itself leaves out strangers. Its parts are not tested."""
    return bool(match.client) and _ANY_CLIENT.isdisjoint(match.client)


def names_methods(match: Match) -> bool:
    return bool(match.methods) or any(map(names_methods, _parts(match)))


def _parts(match: Match) -> tuple[Match, ...]:
    return (*(part for group in match.any for part in group), *match.none) if match.any else match.none


def networks_in(match: Match) -> set[str]:
    """Return the entries of `client` in all parts of a condition."""
    return set(match.client if is_for_some_clients(match) else ()).union(*map(networks_in, _parts(match)))


def with_certificate_as_network(match: Match) -> Match:
    """A test of `{tls.verify}` tells strangers from other visitors, as `client` does."""
    if not (match.values or match.any or match.none):
        return match
    values = dict(match.values)
    groups = [tuple(map(with_certificate_as_network, group)) for group in match.any]
    none = list(map(with_certificate_as_network, match.none))
    if values.get(_VERIFY) == "SUCCESS":
        groups.append((_WITH_CERTIFICATE,))
        del values[_VERIFY]
    elif values.get(_VERIFY) == "NONE":
        none.append(_WITH_CERTIFICATE)
        del values[_VERIFY]
    return replace(match, values=values, any=tuple(groups), none=tuple(none))


def for_any_client(match: Match) -> Match:
    """Return a condition without `client` that accepts at least what `match` accepts."""
    return replace(
        match,
        client=(),
        any=tuple(tuple(map(for_any_client, group)) for group in match.any),
        none=tuple(part for part in match.none if not networks_in(part)),
    )


def branches(match: Match) -> list[Branch]:
    """`not` is left out, so callers must test each probe that they make of a branch."""
    networks = frozenset(match.client if is_for_some_clients(match) else ())
    own = Branch(match.hosts, tuple(_example_paths(match)), match.methods, frozenset(_facts(match)), networks)
    groups = [[each for part in group for each in branches(part)] for group in match.any]
    if not groups:
        return [own]
    if len(groups) == 1:
        return [_joined((own, each)) for each in groups[0]]
    return [_joined((own, *chosen)) for chosen in islice(product(*groups), _BRANCHES_MAX)]


def _joined(parts: tuple[Branch, ...]) -> Branch:
    return Branch(
        tuple(host for part in parts for host in part.hosts),
        tuple(path for part in parts for path in part.paths),
        tuple(method for part in parts for method in part.methods),
        frozenset().union(*(part.facts for part in parts)),
        frozenset().union(*(part.networks for part in parts)),
    )


def _example_paths(match: Match) -> Iterator[str]:
    if match.path is not None:
        yield normal(match.path)
    if match.path_prefix is not None:
        prefix = normal(match.path_prefix).removesuffix("*")
        yield prefix
        yield f"{prefix.removesuffix('/')}/{UNNAMED}"
    if match.path_regex is not None:
        yield from examples_of(match.path_regex)


def beginnings_of(match: Match) -> set[str]:
    """Each path that `match` accepts begins with one of the results."""
    if (literal := match.path or match.path_prefix) is not None:
        return {normal(literal).removesuffix("*")}
    if match.path_regex is not None:
        return {common_beginning(match.path_regex).decode("latin-1")}
    groups = (set[str]().union(*map(beginnings_of, group)) for group in match.any)
    return next((group for group in groups if "" not in group), {""})


def hosts_of(match: Match) -> tuple[str, ...]:
    """Return the hosts to which a condition is limited, or () if it accepts unnamed ones."""
    if match.hosts:
        return match.hosts
    groups = ([hosts_of(part) for part in group] for group in match.any)
    return next((tuple(host for hosts in group for host in hosts) for group in groups if all(group)), ())


def for_any_host(match: Match) -> Match:
    """Return a condition without `hosts` that accepts at least what `match` accepts."""
    groups = tuple(tuple(map(for_any_host, group)) for group in match.any)
    return replace(match, hosts=(), any=groups, none=tuple(part for part in match.none if not hosts_of(part)))
