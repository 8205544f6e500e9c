"""The servers for several test modules of the client."""

from collections.abc import Iterator

import pytest

from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.etcd.etcd_thread import ThreadedEtcd
from tests.support.running.tiers import others_in_ci


@pytest.fixture(
    scope="module", params=[*others_in_ci(["ours", "etcd"]), pytest.param("member", marks=pytest.mark.full)]
)
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of our gateway without consensus, of a real etcd, or of a whole member with its engine."""
    if request.param == "ours":
        with ThreadedEtcd() as ours:
            yield ours.url
    elif request.param == "member":
        with Own(tmp_path_factory.mktemp("member")) as own:
            yield own.urls[0]
    else:
        with Etcd(tmp_path_factory.mktemp("etcd")) as etcd:
            yield etcd.urls[0]
