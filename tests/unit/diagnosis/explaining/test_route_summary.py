"""The rule and the action of a route are short, and show no secret."""

import pytest

from balancer.config.model import FilesAction, Match, PoolAction, RedirectAction, Route
from balancer.diagnosis.explaining.route_summary import RULE_MAX, action_of, rule_of


@pytest.mark.parametrize(
    ("match", "text"),
    [
        (Match(), "any request"),
        (Match(hosts=tuple("abcde"), path_prefix="/api"), "host a or b or c or 2 more, prefix /api"),
        (Match(any=((Match(path="/a"), Match(path="/b")),), methods=("GET",)), "path /a or /b, method GET"),
        (Match(any=((Match(path_regex="/a.*"), Match(hosts=("b",))),)), "any of (path ~ /a.*; host b)"),
        (Match(none=(Match(client=("10.0.0.0/8",)),)), "not (client 10.0.0.0/8)"),
        (Match(headers={"x-canary": "1", "x-key": "SECRET"}), "header x-canary = 1, header x-key = (hidden)"),
        (Match(query_regex={"key": "SECRET.*"}, cookies={"id": "*"}), "query key ~ (hidden), cookie id is set"),
    ],
)
def test_a_rule_is_put_into_words(match: Match, text: str) -> None:
    assert rule_of(match, values=True) == text


def test_without_values_only_kinds_and_pools_remain() -> None:
    match = Match(hosts=("SECRET",), path="/SECRET", none=(Match(values={"SECRET{path}": "1"}),))
    assert rule_of(match, values=False) == "host (hidden), path (hidden), not (value (hidden))"
    actions = (RedirectAction(to="/SECRET"), FilesAction(root="/SECRET", php="php"), PoolAction(pool="app"))
    texts = [action_of(Route(name="a", action=action), values=False) for action in actions]
    assert texts == ["redirect 308", "files, PHP pool php", "pool app"]


def test_conditions_that_double_at_each_level_give_a_short_rule() -> None:
    match = Match(path="/a")
    for _ in range(40):
        match = Match(any=((match, match),), methods=("GET",))
    assert len(rule_of(match, values=True)) == RULE_MAX + len("...")
