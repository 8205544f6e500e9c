"""Checks that clients and backends get the same from the working tree as from the baseline."""

import pytest

from tests.fuzz.versions.comparison import running
from tests.fuzz.versions.site import ROUTES
from tests.support.daemons.installation import require_commit
from tests.support.daemons.releases import BASELINE
from tests.support.running.tiers import scaled

SEED = 20261226
# These paths depend on several draws, so a change of the generators can lose them unnoticed.
RARE_PATHS = (
    *("backend: drops a reused connection", "cache: stale after an error", "cache: HEAD", "log: attempts 3"),
    *("log: cache hit", "log: cache revalidated", "log: cache collapsed", "log: reason connection_login"),
    *("hedge: a 4xx beside a failure", "forward auth: long body", "request: sticky cookie", "reply: tunnel"),
    *("response: compressed", "response: error page", "response: range of cached", "response: range of files"),
    *("FastCGI: script of a files route", "fallback: once_scripts_to_second", "fallback: once_to_buffered"),
    "cache: invalidation beside a read",
)


@pytest.mark.full
@pytest.mark.timeout(0)
def test_clients_and_backends_get_the_same_as_from_the_baseline() -> None:
    require_commit(BASELINE)
    with running(BASELINE) as pair:
        result = pair.compare(SEED, scaled(30_000))
    assert not result.differences, "\n\n".join(result.differences)
    assert not [label for label in (*RARE_PATHS, *(f"route: {name}" for name in ROUTES)) if not result.counts[label]]
