"""A name is dead while all addresses that it has in a pool are unreachable."""

from collections.abc import Collection

from balancer.config.model import Backend, Config, Pool, ResolvedBackend
from balancer.daemon.sources.names.dead_names import QUIET, DeadNames

SRV = "srv:_app._tcp.test"
ENTRIES = (
    Backend(name="app", host="app", port=80),
    Backend(name="fixed", host="10.0.0.9", port=80),
    Backend(name="h1", host="h1", port=80, service="_app._tcp.test"),
    Backend(name="h2", host="h2", port=80, service="_app._tcp.test"),
    Backend(name="h3", host="h3", port=80, service="_app._tcp.test", backup=True),
)
CONFIG = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=ENTRIES), Pool(name="q", backends=ENTRIES[:1])))


def resolved(network: str = "10.0.0") -> list[ResolvedBackend]:
    places = [("p", "app"), ("p", "app"), ("p", "fixed"), ("p", "h1"), ("p", "h2"), ("p", "h3"), ("q", "app")]
    return [
        ResolvedBackend(pool=pool, name=name, host=name, address=(f"{network}.{slot}", 80, ""), slot=slot)
        for slot, (pool, name) in enumerate(places)
    ]


def configured(drained: Collection[int] = ()) -> DeadNames:
    dead = DeadNames(lambda slot: slot not in drained)
    dead.configure(CONFIG, resolved())
    return dead


def test_a_name_dies_once_with_its_last_address_in_a_pool() -> None:
    dead = configured()
    assert [dead.failed(slot, 1.0) for slot in (2, 0, 0, 1, 0, 1)] == [[], [], [], ["app"], [], []]
    assert dead.since("app") == 1.0


def test_a_service_dies_with_its_regular_servers() -> None:
    dead = configured()
    assert [dead.failed(slot, 1.0) for slot in (3, 4)] == [["h1"], ["h2", SRV]]


def test_a_drained_server_does_not_keep_its_service_alive() -> None:
    assert SRV in configured(drained={4}).failed(3, 1.0)


def test_only_a_success_after_the_failure_revives_a_name() -> None:
    dead = configured()
    dead.failed(6, 5.0)
    dead.succeeded(6, 4.9)
    assert dead.since("app") == 5.0
    dead.succeeded(6, 5.1)
    assert dead.since("app") is None
    assert dead.failed(6, 6.0) == ["app"]


def test_a_failure_after_a_quiet_time_begins_a_new_outage() -> None:
    dead = configured()
    dead.failed(6, 0.0)
    assert dead.failed(6, QUIET) == ["app"]


def test_a_name_stays_dead_until_it_has_other_addresses() -> None:
    dead = configured()
    dead.failed(6, 1.0)
    dead.configure(CONFIG, resolved())
    assert dead.since("app") == 1.0
    dead.configure(CONFIG, resolved("10.0.1"))
    assert dead.since("app") is None
