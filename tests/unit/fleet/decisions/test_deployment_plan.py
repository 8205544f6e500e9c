"""Which pools can have a deployment, and what a deployment saves."""

import json

import pytest
from msgspec.structs import asdict, replace

from balancer.admin.changes import RefusedChangeError
from balancer.config.model import Backend, HealthCheck, Pool
from balancer.config.model.containers import SUFFIX
from balancer.config.model.pools import BackendsFrom, KubernetesService
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.saved_decisions import from_bytes, to_bytes
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions.carrying import carried_to
from balancer.fleet.decisions.deployment_plan import planned
from balancer.fleet.decisions.record import DecisionRecord

BLUE, GREEN = (Backend(name=name, host=name, port=80) for name in ("blue", "green"))
POOL = Pool(name="app", backends=(BLUE,))
FILE = {"app": POOL}
DEPLOYMENT = planned(DecisionRecord(), POOL, [GREEN], "me")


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
        planned(DecisionRecord(), pool, [GREEN], "me")


def test_only_addresses_are_saved_and_only_once() -> None:
    pool = Pool(name="app", backends=(replace(BLUE, weight=3, max_connections=7),))
    finished = DecisionRecord().with_result_of(planned(DecisionRecord(), pool, [GREEN], "me"))
    saved = json.loads(to_bytes(carried_to(finished, {"app": pool})[0]))
    (decision,) = saved["decisions"]
    assert decision["deployed"]["backends"] == [{"name": "green", "host": "green", "port": 80}]


@pytest.mark.parametrize(("new", "check_port"), [(GREEN, 9000), (replace(BLUE, name="next", port=81), None)])
def test_the_check_port_follows_to_another_host_but_not_to_another_port(new: Backend, check_port: int | None) -> None:
    pool = Pool(name="app", backends=(replace(BLUE, check_port=9000),))
    assert planned(DecisionRecord(), pool, [new], "me").new == (replace(new, check_port=check_port),)


def test_a_deployment_does_not_return_when_a_pool_loses_its_source() -> None:
    registered = {"app": replace(POOL, backends_from=BackendsFrom(prefix="app/"))}
    live, _ = carried_to(DecisionRecord().with_result_of(DEPLOYMENT), registered)
    assert carried_to(live, FILE)[0].pool_in_use(POOL).backends == (BLUE,)


def test_the_result_of_an_older_release_gets_a_record() -> None:
    saved = {
        "version": 1,
        "changes": [{"pool": "app", "entry": asdict(BLUE), "drained": True, "replaced": True}],
        "added": [{"pool": "app", "entry": asdict(GREEN), "deployed": True}],
    }
    live, ended = carried_to(old_formats.decisions(json.dumps(saved).encode(), [POOL]), FILE)
    assert (live.pool_in_use(POOL).backends, live.deployed["app"].former, ended) == ((GREEN,), (BLUE,), [])


def test_a_damaged_record_is_unreadable() -> None:
    saved = to_bytes(DecisionRecord().with_deployment("app", DEPLOYMENT))
    with pytest.raises(UnreadableJsonError):
        from_bytes(saved.replace(b'"green":1', b'"red":1'))
