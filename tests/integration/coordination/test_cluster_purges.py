"""Purges of the cache in a cluster of three real balancers."""

import http.client
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from tests.support.cluster.three_balancers import PATIENCE, Three
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import Origin, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.origins.cached_site import FRESH, Page

pytestmark = pytest.mark.ci

SITE = "http://example.com"


@pytest.fixture(scope="module")
def running(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Three]:
    cached = {
        "workers": 1,
        "routes": [{"name": "all", "pool": "web", "cache": "on"}],
        "pools": {"web": {"backends": [f"127.0.0.1:{origin.port}"]}},
    }
    folder: Path = tmp_path_factory.mktemp("three")
    with Three(folder, extra=lambda _: cached) as made:
        assert made.serving(), made.said()
        yield made
        assert "Traceback" not in made.said()


@pytest.fixture
def three(running: Three) -> Three:
    """Three balancers with empty caches, which all follow the purges."""
    purge_until_confirmed(running.daemons["n1"], "--all")
    return running


def purge(daemon: Daemon, *words: str) -> Result:
    return CliRunner().invoke(
        main, ["cache", "purge", *words, "--cluster", "--admin", daemon.admin], catch_exceptions=False
    )


def purge_until_confirmed(daemon: Daemon, *words: str) -> None:
    """On a busy machine, balancers lose their leases for a moment. The command then does not wait for them."""
    confirmed = "at this balancer\nconfirmed by n1, n2, n3\n"
    assert wait_until(lambda: purge(daemon, *words).output.endswith(confirmed), PATIENCE), daemon.stderr


def body(daemon: Daemon, page: Page) -> bytes:
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as connection:
        connection.request("GET", page.path, headers={"Host": "example.com"})
        return connection.getresponse().read()


def outdated_everywhere(three: Three, origin: Origin) -> Page:
    """Return a page whose cached body is "old" at each balancer, while the backend now sends "new"."""
    page = Page(origin, ok(b"old", FRESH))
    assert {body(daemon, page) for daemon in three.daemons.values()} == {b"old"}
    page.answers = [ok(b"new", FRESH)]
    return page


def test_no_balancer_serves_a_purged_response_after_the_command_has_returned(three: Three, origin: Origin) -> None:
    purged, kept = outdated_everywhere(three, origin), outdated_everywhere(three, origin)
    purge_until_confirmed(three.daemons["n2"], SITE + purged.path)
    assert {(body(each, purged), body(each, kept)) for each in three.daemons.values()} == {(b"new", b"old")}
    assert three.daemons["n3"].events("cache.purged")[-1]["by"] == "n2"


def test_an_upgrade_neither_repeats_nor_loses_purges(three: Three, origin: Origin) -> None:
    purged, kept = outdated_everywhere(three, origin), outdated_everywhere(three, origin)
    upgraded = three.daemons["n3"]
    assert upgrade(upgraded)[0] == 200
    purge_until_confirmed(three.daemons["n1"], SITE + purged.path)
    assert body(upgraded, purged) == b"new"
    assert body(upgraded, kept) == b"old"
