"""The servers for tests with blocking clients: our gateway, and real etcds, which show that the tests are correct."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from balancer.cluster.api import service
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.etcd.etcd_thread import ThreadedEtcd
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd
from tests.support.running.tiers import others_in_ci


class Etcds:
    """Real etcds by version. Each of them is started when a test first needs it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._stack = ExitStack()
        self._urls: dict[str, str] = {}

    def __getitem__(self, version: str) -> str:
        """The URL of an etcd of that version."""
        if version not in self._urls:
            place = self._folder / version
            place.mkdir()
            etcd = self._stack.enter_context(Etcd(place, program=require_etcd(version)))
            self._urls[version] = etcd.urls[0]
        return self._urls[version]

    def close(self) -> None:
        """Stop all etcds."""
        self._stack.close()


@pytest.fixture(scope="session")
def etcds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcds]:
    """Real etcds for all tests. Because they are shared, each test must use its own keys."""
    etcds = Etcds(tmp_path_factory.mktemp("etcds"))
    yield etcds
    etcds.close()


@pytest.fixture(params=others_in_ci(reversed(VERSIONS)))
def real_etcd(request: pytest.FixtureRequest, etcds: Etcds) -> str:
    """The URL of a real etcd. The test runs once for each version."""
    return etcds[request.param]


@pytest.fixture
def our_etcd(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of our gateway, with an empty store."""
    # Regular progress reports would make the answers depend on the speed of the machine.
    monkeypatch.setattr(service, "PROGRESS_EVERY", service.UNCHANGED_EVERY)
    with ThreadedEtcd() as etcd:
        yield etcd.url
