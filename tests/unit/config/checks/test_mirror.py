"""Mistakes in `mirror`, and what `balancer check` says about them."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError


@pytest.mark.parametrize(
    ("mirror", "words"),
    [
        ("app", "name another pool"),
        ("nxet", "did you mean next?"),
        ("off", "remove the key"),
        ("[next, php]", "speaks FastCGI"),
        ("{share: 10%}", "is missing"),
        ("{pool: next, share: 200%}", "100%"),
    ],
)
def test_a_mistake_gets_one_error_with_advice(mirror: str, words: str) -> None:
    text = (
        "listeners: {web: {bind: '127.0.0.1:80'}}\n"
        "pools: {app: {backends: ['a:1']}, next: {backends: ['b:1']}, php: {backends: ['c:1'], fastcgi: /srv}}\n"
        f"routes: [{{name: all, pool: app, mirror: {mirror}}}]"
    )
    with pytest.raises(ConfigError) as raised:
        load(text.encode(), "f.yaml", {})
    [problem] = [problem for problem in raised.value.problems if not problem.warning]
    assert words in problem.message
