"""The fingerprint of a route depends on the pool whose responses it stores."""

import pytest

from balancer.cache.rules.fingerprint import cached_pool
from balancer.config.model import Action, Cache, FilesAction, PoolAction, RedirectAction, Route, SplitAction


@pytest.mark.parametrize(
    ("action", "pool"),
    [
        (PoolAction(pool="app"), "app"),
        (SplitAction(read="replicas", write="primary"), "replicas"),
        (FilesAction(root="/srv", php="php", otherwise="app"), "php"),
        (FilesAction(root="/srv", otherwise="app"), "app"),
        (FilesAction(root="/srv"), None),
        (RedirectAction(to="/new"), None),
    ],
)
def test_a_route_stores_the_responses_of_the_pool_that_answers_its_reads(action: Action, pool: str | None) -> None:
    assert cached_pool(Route(name="a", action=action, cache=Cache())) == pool
    assert cached_pool(Route(name="a", action=action)) is None
