"""Finds the conditions of a route that a request does not meet, and describes them in words.

A `match` is split into matches with one condition each. `routing.match` compiles and tests them, so this module decides
nothing itself.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from balancer.config.model import Match
from balancer.config.schema.scalars import shown
from balancer.diagnosis.explaining.secrecy import HIDDEN, Secrecy
from balancer.routing.match import compile_match
from balancer.routing.named_parts import cookie_values, query_values
from balancer.routing.values import RequestValues, compared_text

LISTED_MAX: Final = 4  # a reason lists at most this number of hosts, paths, networks or alternatives
TEXT_MAX: Final = 500  # characters of such a list; with nested alternatives, it could otherwise fill many screens

# People look at the host and the path first. `any` comes next, because a list of paths is stored as a group in `any`.
_FIRST: Final = ("hosts", "path", "path_prefix", "path_regex", "any")
_KEYS: Final = (*_FIRST, *(key for key in Match.__struct_fields__ if key not in _FIRST))
_SUBJECTS: Final = {
    "hosts": "host",
    "path": "path",
    "methods": "method",
    "client": "client",
    "headers": "field ",
    "query": "query parameter ",
    "cookies": "cookie ",
    "values": "",
}
"""What a condition tests, by the first word of its key. The name of the tested part follows, if there is one."""


class Condition(NamedTuple):
    """One condition: a key of Match with its value. If the value is a mapping or a list in `any` or `none`, it has only
    one item.
    """

    key: str
    value: Any

    def holds(self, request: RequestValues) -> bool:
        return compile_match(Match(**{self.key: self.value}))(request, request.view.address)

    def plain(self) -> tuple[str, str, Sequence[str]]:
        """Return the key in the file, the name of the tested part (or ""), and the accepted values."""
        key, value = self
        if key == "any":
            inner = [list(conditions_of(member)) for member in value[0]]
            keys = {tuple(condition.key for condition in conditions) for conditions in inner}
            if keys in ({("path",)}, {("path_prefix",)}):
                return inner[0][0].key, "", [conditions[0].value for conditions in inner]
            return key, "", ()
        if key == "none":
            return "not", "", ()
        if isinstance(value, dict):
            ((name, wanted),) = value.items()
            return key, name, (wanted,)
        return key, "", (value,) if isinstance(value, str) else value


def conditions_of(match: Match) -> Iterator[Condition]:
    for key in _KEYS:
        value = getattr(match, key)
        if not value:
            continue
        if isinstance(value, dict):
            yield from (Condition(key, {name: wanted}) for name, wanted in value.items())
        elif key in ("any", "none"):
            yield from (Condition(key, (item,)) for item in value)
        else:
            yield Condition(key, value)


def failures(match: Match, request: RequestValues) -> Iterator[Condition]:
    """Yield the conditions that the request does not meet. If the host differs, no other condition is tested."""
    for condition in conditions_of(match):
        if not condition.holds(request):
            yield condition
            if condition.key == "hosts":
                return


def meets(match: Match, request: RequestValues) -> bool:
    return next(failures(match, request), None) is None


def first_failure(match: Match, request: RequestValues) -> Condition:
    """Return the first condition that the request does not meet. `match` must have one."""
    (first,) = islice(failures(match, request), 1)
    return first


def distance(condition: Condition, request: RequestValues) -> float:
    """Rate how badly a request misses a condition: from 1 for a near miss up to 3.

    A path scores lower the longer its common prefix with the condition is. A different host scores high, because the
    routes of other sites are rarely of interest. But a host that differs in only one or two characters is a near miss,
    because it may be a typo.
    """
    key, _, wanted = condition.plain()
    if key == "hosts":
        host = request.host.decode("latin-1")
        differing = (max(len(host), len(one)) - _common(host, one) - _common(host[::-1], one[::-1]) for one in wanted)
        return min(1.5 + max(min(differing), 0) / 6, 3)
    if key.startswith("path"):
        return 1 + 1 / max(1, *(_common(request.path.decode("latin-1"), one) for one in wanted))
    return 1


def _common(one: str, other: str) -> int:
    """Return the length of the common prefix of both texts."""
    differs = (place for place, (left, right) in enumerate(zip(one, other, strict=False)) if left != right)
    return next(differs, min(len(one), len(other)))


class Reasons:
    """Describes conditions for one request."""

    def __init__(self, request: RequestValues, secrecy: Secrecy) -> None:
        self._request = request
        self._secrecy = secrecy

    def actual(self, condition: Condition) -> str | None:
        """Return the value of the request that a condition tests, or None if it is missing or hidden."""
        key, name, _ = condition.plain()
        found = self._values(key, name)
        hidden = key.startswith("values") and not self._secrecy.shows_result(name)
        return None if hidden or not found else b", ".join(found).decode("utf-8", "backslashreplace")

    def failure(self, condition: Condition) -> str:
        """Return why the request does not meet a condition."""
        key, name, wanted = condition.plain()
        if key == "any":
            members = condition.value[0]
            texts = [self.failure(first_failure(member, self._request)) for member in members[:LISTED_MAX]]
            return texts[0] if len(members) == 1 else "no alternative fits: " + _joined(texts, len(members), "; ")
        if key == "not":
            return "`not` excludes the request" + self._facts(condition.value[0], ": ")
        fact = self._fact(condition)
        if name and (not self._values(key, name) or (wanted[0] == "*" and not key.endswith("_regex"))):
            return fact
        visible = [shown(each) for each in wanted[:LISTED_MAX]]
        if name and not self._secrecy.shows_wanted(key, name, wanted[0]):
            visible = [f"the {'pattern' if key.endswith('_regex') else 'value'} in the file {HIDDEN}"]
        listed = _joined(visible, len(wanted), " or ")
        if key.endswith("_regex"):
            return f"{fact}, which does not match {listed}"
        relation = {"path_prefix": "not below", "client": "not in"}.get(key, "not")
        return f"{fact}, {relation} {listed}"

    def _facts(self, match: Match, before: str = "") -> str:
        """Return the values of the request that make `match` true."""
        facts: list[str] = []
        for condition in conditions_of(match):
            if condition.plain()[0] == "any":
                met = (member for member in condition.value[0] if meets(member, self._request))
                facts += map(self._facts, islice(met, 1))
            elif condition.key == "none":
                facts.append(self.failure(first_failure(condition.value[0], self._request)))
            else:
                facts.append(self._fact(condition))
        facts = [fact for fact in dict.fromkeys(facts) if fact]
        return before + _joined(facts[:LISTED_MAX], len(facts), " and ") if facts else ""

    def _fact(self, condition: Condition) -> str:
        key, name, _ = condition.plain()
        subject = _SUBJECTS[key.partition("_")[0]] + (shown(name) if name else "")
        found = self._values(key, name)
        if not found:
            return f"{subject} is missing"
        if not any(found):
            return f"{subject} is empty"
        actual = self.actual(condition)
        return f"{subject} is {HIDDEN if actual is None else shown(actual)}"

    def _values(self, key: str, name: str) -> Sequence[bytes]:
        request, encoded = self._request, name.encode("utf-8")
        match key.partition("_")[0]:
            case "hosts":
                return (request.host,)
            case "path":
                return (request.path_with_parameters,)
            case "methods":
                return (request.method,)
            case "client":
                return ((request.view.address or "unix").encode("ascii"),)
            case "headers":
                return request.field(encoded)
            case "query":
                return query_values(request.query).get(encoded, ())
            case "cookies":
                return cookie_values(tuple(request.field(b"cookie"))).get(encoded, ())
            case "values":
                return (compared_text(name).fill(request),)
            case _:
                return ()


def _joined(texts: Sequence[str], total: int, between: str) -> str:
    """Join the first `texts` of a list that has `total` items."""
    text = between.join([*texts, f"{total - len(texts):,} more"] if total > len(texts) else texts)
    return text if len(text) <= TEXT_MAX else text[:TEXT_MAX] + "..."
