"""Which pools can have a deployment, and what a deployment saves."""

import json

import pytest

from balancer.admin.changes import RefusedChangeError
from balancer.config.model import Backend, Config, HealthCheck, Pool
from balancer.config.model.containers import SUFFIX
from balancer.config.model.pools import BackendsFrom, KubernetesService
from balancer.daemon.saved_state.deployment_plan import planned
from balancer.daemon.saved_state.live_changes import LiveChanges
from balancer.daemon.saved_state.saved_json import UnreadableJsonError

BLUE, GREEN = (Backend(name=name, host=name, port=80) for name in ("blue", "green"))
FILE = Config(listeners=(), routes=(), pools=(Pool(name="app", backends=(BLUE,)),))
DEPLOYMENT = planned(LiveChanges(), Pool(name="app", backends=(BLUE,)), [GREEN], "me")


@pytest.mark.parametrize(
    ("pool", "reason"),
    [
        (Pool(name=f"app{SUFFIX}"), "labels"),
        (Pool(name="app", backends_from=BackendsFrom(prefix="app/")), "register"),
        (Pool(name="app", backends_from=BackendsFrom(kubernetes=KubernetesService(service="app"))), "Kubernetes"),
        (Pool(name="app", backends=(Backend(name="a", service="_http._tcp.app"),)), "SRV"),
        (Pool(name="app", health_check=HealthCheck(role="primary")), "role"),
    ],
)
def test_a_pool_that_follows_something_else_is_refused(pool: Pool, reason: str) -> None:
    with pytest.raises(RefusedChangeError, match=reason):
        planned(LiveChanges(), pool, [GREEN], "me")


def test_older_releases_read_the_result_as_a_drain_and_an_added_backend() -> None:
    saved = json.loads(LiveChanges().with_result_of(DEPLOYMENT).carried_to(FILE)[0].to_bytes())
    assert saved["version"] == 1
    assert [(each["entry"]["name"], each["drained"]) for each in saved["changes"]] == [("blue", True)]
    assert [each["entry"]["name"] for each in saved["added"]] == ["green"]


def test_the_result_of_an_older_release_gets_a_record() -> None:
    saved = json.loads(LiveChanges().with_result_of(DEPLOYMENT).carried_to(FILE)[0].to_bytes())
    del saved["deployed"]
    live, ended = LiveChanges.from_bytes(json.dumps(saved).encode()).carried_to(FILE)
    assert (live.backends_of(FILE.pools[0]), live.deployed["app"].former, ended) == ((GREEN,), (BLUE,), [])


def test_a_damaged_record_is_unreadable() -> None:
    saved = LiveChanges().with_deployment("app", DEPLOYMENT).to_bytes()
    with pytest.raises(UnreadableJsonError):
        LiveChanges.from_bytes(saved.replace(b'"green":1', b'"red":1'))
