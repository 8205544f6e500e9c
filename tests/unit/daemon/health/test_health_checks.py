"""Which backends are probed."""

import asyncio
from random import Random

from balancer.config.model import Backend, Bind, Config, HealthCheck, Listener, Pool, PoolTls, ResolvedBackend
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.telemetry.aggregate import Aggregate


def pool_of(name: str, check: HealthCheck | None) -> Pool:
    backends = tuple(Backend(name=each, host="10.0.0.1", port=ord(each)) for each in "abc")
    return Pool(name=name, backends=backends, health_check=check)


def test_only_backends_of_pools_with_health_checks_are_probed() -> None:
    pools = (pool_of("web", HealthCheck()), pool_of("plain", None))
    config = Config(listeners=(Listener(name="web", bind=(Bind(host="127.0.0.1"),)),), routes=(), pools=pools)
    backends = [
        ResolvedBackend(
            pool=pool.name,
            name=one.name,
            host=one.host,
            address=(one.host, one.port, ""),
            slot=100 * number + one.port,
        )
        for number, pool in enumerate(pools)
        for one in pool.backends
    ]
    states = Standings(send=lambda *_: None, workers=list, counted=Aggregate(), rng=Random(1), now=lambda: 0.0)
    watch = HealthChecks(states, Random(1))
    asyncio.run(watch.make_ready(config, {}))
    states.configure(config, backends, starting=True)
    watch.configure(config, backends, {})
    assert set(watch._schedule._entries) == {ord(each) for each in "abc"}


def test_a_backend_can_have_its_own_port_for_checks() -> None:
    check = HealthCheck(port=8008, role="primary")
    own = Backend(name="b", host="10.0.0.1", port=5433, check_port=8009)
    pool = Pool(name="db", backends=(Backend(name="a", host="10.0.0.1", port=5432), own), health_check=check)
    config = Config(listeners=(Listener(name="web", bind=(Bind(host="127.0.0.1"),)),), routes=(), pools=(pool,))
    backends = [
        ResolvedBackend(pool="db", name=one.name, host=one.host, address=(one.host, one.port, ""), slot=one.port)
        for one in pool.backends
    ]
    states = Standings(send=lambda *_: None, workers=list, counted=Aggregate(), rng=Random(1), now=lambda: 0.0)
    watch = HealthChecks(states, Random(1))
    states.configure(config, backends, starting=True)
    watch.configure(config, backends, {})
    ports = {slot: entry.check.health_check.port for slot, entry in watch._schedule._entries.items()}
    assert ports == {5432: 8008, 5433: 8009}


def test_other_tls_of_a_check_is_another_question() -> None:
    """Otherwise, a backend would keep a role that another server has reported."""
    assert HealthCheck().question != HealthCheck(tls=None).question != HealthCheck(tls=PoolTls()).question


def test_another_service_or_protocol_is_another_question() -> None:
    assert HealthCheck(service="a").question != HealthCheck().question != HealthCheck(protocol="http2").question


def test_only_an_http_check_announces_http_in_its_own_handshake() -> None:
    assert pool_of("a", HealthCheck(tls=PoolTls())).check_tls == PoolTls(http=True)
    assert pool_of("a", HealthCheck(type="tcp", tls=PoolTls())).check_tls == PoolTls(http=False)
