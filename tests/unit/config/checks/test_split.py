"""Mistakes in `split`."""

import pytest

from balancer.config import model
from balancer.config.load import load
from balancer.errors import ConfigError

FILE = """
listeners: {web: {bind: 127.0.0.1:8080}}
routes: [{name: all, cache: on, split: %s}]
pools:
  a: {backends: [10.0.0.1:80]}
  b: {backends: [10.0.0.2:80]}
  sticky: {backends: [10.0.0.4:80], sticky: cookie}
  php: {backends: [10.0.0.3:9000], fastcgi: {root: /srv, params: {WHO: "{header.X-User}"}}}
"""


def test_weights_may_have_fractions_and_percent_signs() -> None:
    config = load((FILE % '{weights: {a: 99.5%, b: 0.5}, by: "{client}"}').encode(), "balancer.yaml", {}).config
    assert config.routes[0].action == model.SharesAction(weights={"a": 99.5, "b": 0.5}, by="{client}")


@pytest.mark.parametrize(
    ("split", "message"),
    [
        ("{a: 95, b: 5}", "the pools belong below `weights`"),
        ("{}", "split.weights: is missing"),
        ("{read: a}", "split.write: is missing"),
        ("{weights: {a: 1}, read: a}", "does not go together with weights"),
        ('{read: a, write: b, by: "{client}"}', "has no effect without weights"),
        ("{weights: {}}", "no pool has a weight above 0"),
        ("{weights: {a: 0, b: 0}}", "no pool has a weight above 0"),
        ("{weights: {a: -1, b: 1}}", "is not a weight"),
        ("{weights: {a: nan, b: 1}}", "is not a weight"),
        ("{weights: {a: 1, c: 1}}", "no pool"),
        ("{weights: {a: 1, b: 1}, by: client}", "is the same for all clients"),
        ("{weights: {a: 1, b: 1}, by: $remote_addr}", "write {client}"),
        ('{weights: {a: 1, b: 1}, by: "{clinet}"}', "{client}"),
        ("{weights: {a: 1, php: 1}}", "the keys of the cache would lack"),
        (str({"weights": {f"p{number}": 1 for number in range(21)}}), "write at most 20"),
    ],
)
def test_a_mistake_gets_advice(split: str, message: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load((FILE % split).encode(), "balancer.yaml", {})
    assert message in "\n".join(map(str, refused.value.problems))


@pytest.mark.parametrize(("sticky", "by"), [("cookie", None), ("address", "{client}")])
def test_sticky_pools_need_no_by(sticky: str, by: str | None) -> None:
    text = FILE.replace("sticky: cookie", f"sticky: {sticky}") % "{weights: {a: 5, sticky: 95}}"
    assert load(text.encode(), "balancer.yaml", {}).config.routes[0].action.by == by
