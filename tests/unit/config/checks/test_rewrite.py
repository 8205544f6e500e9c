"""Mistakes in `rewrite`, and what `balancer check` says about them."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError


@pytest.mark.parametrize(
    ("rewrite", "words"),
    [
        ("{}", "strip_prefix: /api, or write the new path"),
        ("{regex: '/(.*)'}", "is missing: new path"),
        ("{regex: '/(.*', to: /a}", "is not a regular expression"),
        ("{regex: '/(.*)', to: '/a/{2}'}", "{2} is no group of the pattern; its groups are {1}"),
        ("{to: '/a/{host}'}", "{host} is no group of the pattern; write a group"),
        ("{regex: '/(.*)', to: '/a/$1'}", "write {1}"),
        ("{to: 'https://a.example/'}", "use `redirect`"),
        ("{to: /a/../b}", "contains . or .."),
        ("{to: '/a?b c'}", "write it with escapes"),
        ("{strip_prefix: /a, to: /b}", "remove strip_prefix"),
    ],
)
def test_a_mistake_gets_one_message_with_advice(rewrite: str, words: str) -> None:
    text = (
        "listeners: {web: {bind: '127.0.0.1:80'}}\npools: {app: {backends: ['a:1']}}\n"
        f"routes: [{{name: all, pool: app, rewrite: {rewrite}}}]"
    )
    with pytest.raises(ConfigError) as raised:
        load(text.encode(), "f.yaml", {})
    [problem] = raised.value.problems
    assert words in problem.message
