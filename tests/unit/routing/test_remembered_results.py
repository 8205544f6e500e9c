"""Results that functions remember have a limited number, so that requests and reloads cannot use up the memory."""

from typing import Any

import pytest

from balancer.routing import match
from balancer.routing.networks import access_list, client_identity, ip_number
from balancer.routing.rewrite import normal_prefixes


@pytest.mark.parametrize(
    ("remembers", "text", "most"),
    [
        (client_identity, "10.0.{}.{}", 1024),
        (ip_number, "10.0.{}.{}", 1024),
        (lambda text: normal_prefixes(text, ""), "/{}/{}", 1024),
        (lambda text: match._networks((text,)), "10.0.{}.{}/32", 64),
        (lambda text: access_list((text,), ()), "10.0.{}.{}/32", 16),
    ],
    ids=["clients", "addresses", "prefixes", "networks", "access lists"],
)
def test_the_number_of_remembered_results_is_limited(remembers: Any, text: str, most: int) -> None:
    caches = (client_identity, ip_number, normal_prefixes, match._networks, access_list)
    for cache in caches:
        cache.cache_clear()
    for number in range(most + 10):
        remembers(text.format(*divmod(number, 256)))
    assert max(cache.cache_info().currsize for cache in caches) == most
