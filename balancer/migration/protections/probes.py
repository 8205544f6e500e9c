"""Conditions of an original, and the search for requests that meet them.

A probe is the request of a stranger: it has no login, no cookie and no other field than Host. Conditions have three
values. None means that the result depends on something that a probe does not describe.
"""

import re
import warnings
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from itertools import islice, pairwise, product
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration.plan import Place

STRANGER: Final = "203.0.113.7"  # reserved for documentation (RFC 5737), so no list of an original has it
ANY_HOST: Final = "any.invalid"
_VALUES_MAX: Final = 8  # of a long list of hosts, paths or networks, only the first ones are tried
_ATOM: Final = re.compile(r"(\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|.)(?:([*?])|\+|\{(\d{1,2})(?:,\d*)?\})?\??")
_PLAIN_HOST: Final = re.compile(r"\^((?:\w|\\[.-])+)\$", re.ASCII)  # a regex that names one host
_GROUP: Final = re.compile(r"(?<!\\)\((\?<?[=!]|\?[a-z]*:?(?![P<])|\?P?<\w+>)?((?:\\.|[^()\\])*)\)([*?+]?)")


class Probe(Struct, frozen=True):
    """`bind` is an address of the listener, such as 0.0.0.0:80. A part is "" while it is not chosen yet."""

    listener: str
    bind: str
    scheme: str
    host: str = ""
    path: str = ""
    method: str = ""
    client: str = ""


type Subject = Literal["listener", "bind", "scheme", "host", "path", "method"]


class Pattern(Struct, frozen=True):
    subject: Subject
    regex: re.Pattern[str]


class Not(Struct, frozen=True):
    inner: Condition


class AllOf(Struct, frozen=True):
    parts: list[Condition]


class AnyOf(Struct, frozen=True):
    parts: list[Condition]


type Condition = Pattern | IPv4Network | IPv6Network | Not | AllOf | AnyOf | bool | None


class Protection(Struct, frozen=True):
    """A line that refuses the requests for `site` that meet `refuses`.

    `rivals` covers at least the requests that another line may take first. `untestable` is the reason why the new file
    cannot show the result, or "". `indexes` are the index files whose folders the line protects, too.
    """

    place: Place
    site: Condition
    refuses: Condition
    rivals: Condition = False
    untestable: str = ""
    indexes: tuple[str, ...] = ()


class Destination(Struct, frozen=True):
    """A line that sends requests to a folder or to backends. `names` has the folder, or each `backend_name`.

    `requests` describes them as if the line refused them. A note on a line in `way` can explain why they are lost.
    """

    place: Place
    names: list[str]
    requests: Protection
    way: tuple[Place, ...]


def backend_name(address: str) -> str:
    """Return the path of a socket, or the host with the port if `address` has one. It may be a URL."""
    address = re.sub(r"^(?:\w+://|ipv[46]@)", "", address)
    if socket := re.match(r"(?:unix(?:\+h2c)?[:@/])?/*(/[^:]*)", address):
        return socket[1]
    name = re.sub(r"[\[\]]|/.*", "", address.lower())
    if address.startswith(":"):
        return f"127.0.0.1{name}"
    return re.sub(r"^localhost(?=:|$)", "127.0.0.1", name)


def is_reached(requests: Protection) -> bool:
    """Whether a request certainly meets these conditions, at one of the addresses that they name."""
    tests = list(leaves(requests.site))
    starts = product([*examples(tests, "listener"), "any"], examples(tests, "bind") or ["any"], ("http", "https"))
    return any(any(probes(requests, Probe(*start))) for start in starts)


def index_probes(protection: Protection, probe: Probe) -> Iterator[Probe]:
    """Yield the requests for index files beside the path of `probe` that the protection certainly refuses."""
    refused = AllOf([protection.site, protection.refuses, Not(protection.rivals)])
    folder = probe.path.rpartition("/")[0]
    for name in protection.indexes:
        candidate = replace(probe, path=f"{folder}/{name}")
        if _narrowed(refused, candidate) is True:
            yield candidate


def pattern(subject: Subject, regex: str, *, ignore_case: bool = False) -> Condition:
    """Return the condition that `regex` is found in `subject`, or None if Python may read it in another way."""
    regex = re.sub(r"\(\?<(?=\w)", "(?P<", regex)
    try:
        with warnings.catch_warnings(action="error"):  # such as for [[:alpha:]]
            return Pattern(subject, re.compile(regex, re.IGNORECASE if ignore_case or subject == "host" else 0))
    except re.error, Warning, OverflowError:
        return None


def one_of(subject: Subject, texts: Iterable[str], *, ignore_case: bool = False) -> Condition:
    """Return the condition that `subject` is one of `texts`, in which `*` stands for any text."""
    regexes = [re.escape(text).replace(r"\*", ".*") for text in texts]
    return AnyOf([pattern(subject, f"^{each}$", ignore_case=ignore_case) for each in regexes])


def prefix(path: str) -> Condition:
    return pattern("path", f"^{re.escape(path)}")


def clients(networks: Iterable[str]) -> Condition:
    try:
        return AnyOf([ip_network(each.strip(), strict=False) for each in networks])
    except ValueError:  # such as a host name
        return None


def leaves(condition: Condition) -> Iterator[Condition]:
    if isinstance(condition, Not):
        yield from leaves(condition.inner)
    elif isinstance(condition, AllOf | AnyOf):
        for part in condition.parts:
            yield from leaves(part)
    else:
        yield condition


def overlaps(sites: Sequence[Condition]) -> Iterator[list[int]]:
    """Yield for each site the places of the others that may get the same request. Sites with other hosts do not."""
    hosts = [*map(_only_hosts, sites)]
    places: dict[str | None, list[int]] = defaultdict(list)
    for place, names in enumerate(hosts):
        for name in names or [None]:
            places[name].append(place)
    for place, names in enumerate(hosts):
        others = {other for name in (*names, None) for other in places[name]} if names else range(len(sites))
        yield sorted(other for other in others if other != place)


def _only_hosts(condition: Condition) -> set[str]:
    """Return hosts of which a request needs one to meet `condition`. Empty if these are not known."""
    if isinstance(condition, Pattern) and condition.subject == "host":
        plain = _PLAIN_HOST.fullmatch(condition.regex.pattern)
        return {plain[1].replace("\\", "").lower()} if plain else set()
    if isinstance(condition, AllOf):
        return next(filter(None, map(_only_hosts, condition.parts)), set())
    if isinstance(condition, AnyOf):
        alternatives = [*map(_only_hosts, condition.parts)]
        return set().union(*alternatives) if all(alternatives) else set()
    return set()


def probes(protection: Protection, start: Probe) -> Iterator[Probe]:
    """Yield requests to the listener of `start` that the protection certainly refuses."""
    applies = AllOf([protection.site, protection.refuses])
    wanted = AllOf([applies, Not(protection.rivals)])
    if _narrowed(applies, start) is False:
        return
    tests = list(leaves(applies))
    hosts = [*examples(tests, "host"), ANY_HOST]
    methods = dict.fromkeys(["GET", *examples(tests, "method"), "POST", "DELETE"])
    addresses = [str(each[0]) for each in tests if isinstance(each, IPv4Network | IPv6Network)]
    paths = _paths(examples(tests, "path"))
    senders = list(product([STRANGER, *addresses[:_VALUES_MAX]], methods))
    for host in hosts:
        rest = _narrowed(wanted, replace(start, host=host))
        for path in paths:
            place = replace(start, host=host, path=path)
            last = _narrowed(rest, place)
            candidates = (replace(place, client=client, method=method) for client, method in senders)
            yield from islice((each for each in candidates if _narrowed(last, each) is True), 1)


def _narrowed(condition: Condition, probe: Probe) -> Condition:
    """Return `condition` without the parts that `probe` decides. Most parts of a large file concern other hosts."""
    if isinstance(condition, Not):
        inner = _narrowed(condition.inner, probe)
        return not inner if isinstance(inner, bool) else Not(inner)
    if isinstance(condition, Pattern) and (text := getattr(probe, condition.subject)):
        return condition.regex.search(text) is not None
    if isinstance(condition, IPv4Network | IPv6Network) and probe.client:
        return ip_address(probe.client) in condition
    if not isinstance(condition, AllOf | AnyOf):
        return condition
    decisive = isinstance(condition, AnyOf)
    undecided: list[Condition] = []
    for part in condition.parts:
        result = _narrowed(part, probe)
        if result is decisive:
            return decisive
        if not isinstance(result, bool):
            undecided.append(result)
    return type(condition)(undecided) if undecided else not decisive


def _paths(texts: list[str]) -> list[str]:
    """Return the examples as paths, with paths below them. Two examples are also joined, for nested blocks."""
    paths = [each if each.startswith("/") else f"/x{each}" for each in texts]
    below = [f"{path.rstrip('/')}/x" for path in paths]
    joined = [outer.rstrip("/") + inner for outer, inner in pairwise(paths)]
    candidates = dict.fromkeys([*paths, *below, *joined, "/", "/x"])
    # Products normalise other paths, each in its own way.
    return [path for path in candidates if not re.search(r"//|/\.\.?(/|$)|[^!-~]|[%?#\\]", path)]


def examples(tests: list[Condition], subject: Subject) -> list[str]:
    regexes = [each.regex.pattern for each in tests if isinstance(each, Pattern) and each.subject == subject]
    return [_example(regex) for regex in list(dict.fromkeys(regexes))[:_VALUES_MAX]]


def _example(regex: str) -> str:
    """Guess a text that `regex` matches. A wrong guess does no harm, because each probe is tested."""
    count = 1
    while count:
        regex, count = _GROUP.subn(_first_alternative, regex)
    text = ""
    for atom, optional, repeats in _ATOM.findall(regex.partition("|")[0]):
        if atom not in ("^", "$", r"\b") and (not optional or atom == "."):
            text += _character(atom) * int(repeats or 1)
    return f"{text}x" if text.endswith(".") else text


def _first_alternative(group: re.Match[str]) -> str:
    is_lookaround = (group[1] or "").endswith(("=", "!"))
    alternatives = [each for each in group[2].split("|") if each != "^"]
    return "" if is_lookaround or group[3] in ("*", "?") else "".join(alternatives[:1])


@lru_cache(maxsize=256)
def _character(atom: str) -> str:
    test = pattern("path", atom)
    fitting = (each for each in f"x1{atom}" if isinstance(test, Pattern) and test.regex.fullmatch(each))
    return next(fitting, "")
