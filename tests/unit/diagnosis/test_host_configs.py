"""The part of a configuration for one host serves that host as the whole does."""

import pytest

from balancer.config.load import load
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain
from balancer.diagnosis.host_configs import HostConfigs

TEXT = b"""
listeners:
  web: {bind: "127.0.0.1:8080"}
  few: {bind: "127.0.0.1:8081", routes: [other, rest]}
routes:
  - {name: early, match: {path: /early}, respond: {status: 204}}
  - {name: shop, match: {hosts: [Shop.example, www.shop.example], path: /a}, respond: {status: 403}}
  - {name: below, match: {hosts: ["*.example"]}, respond: {status: 201}}
  - {name: other, match: {hosts: [other.test]}, respond: {status: 202}}
  - {name: address, match: {hosts: ["[::1]"]}, respond: {status: 203}}
  - {name: rest, respond: {status: 200}}
"""
CONFIGS = HostConfigs(load(TEXT, "balancer.yaml", {}).config)


@pytest.mark.parametrize(
    "host", ["SHOP.example.:80", "www.shop.example", "a.b.example", "example", "other.test", "[0::1]"]
)
def test_each_request_gets_the_same_route(host: str) -> None:
    for listener in ("web", "few"):
        for path in ("/early", "/a", "/A", "/b"):
            asked = checked(Question(url=f"http://{host}{path}", listener=listener))
            part, whole = explain(CONFIGS.of(asked), asked), explain(CONFIGS.whole, asked)
            assert (part.route, part.action) == (whole.route, whole.action)


def test_the_routes_of_other_hosts_are_left_out() -> None:
    part = CONFIGS.of(checked(Question(url="http://shop.example/")))
    assert [route.name for route in part.routes] == ["early", "shop", "below", "rest"]
    assert [listener.routes for listener in part.listeners] == [("early", "shop", "below", "rest"), ("rest",)]
