"""The servers in SRV records replace the entry that names these records."""

from typing import Any

import pytest

from balancer.config.model import Backend, Config, Pool
from balancer.daemon.sources.names.service import NAME_MAX, TARGETS_MAX, expanded, target

WEB = Backend(name="srv:web", service="web")


def backends(records: list[str], *others: Backend, entry: Backend = WEB) -> list[Backend]:
    config = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=(entry, *others)), Pool(name="q")))
    return list(expanded(config, {"srv:web": records}).pools[0].backends)


def of(name: str, **more: Any) -> Backend:
    host, port = name.split(":")
    return Backend(name=name, host=f"{host}.", port=int(port), service="web", **more)


def test_each_record_is_a_backend_with_its_port_and_weight() -> None:
    assert backends(["0 3 8080 a.test.", "0 1 8081 b.test."]) == [of("b.test:8081"), of("a.test:8080", weight=3)]


def test_records_with_the_lowest_priority_number_serve_and_the_rest_are_backups() -> None:
    found = backends(["20 1 80 c.test.", "10 1 80 a.test.", "10 1 80 b.test.", "30 1 80 d.test."])
    assert [(one.name, one.backup) for one in found] == [
        ("a.test:80", False),
        ("b.test:80", False),
        ("c.test:80", True),
        ("d.test:80", True),
    ]


def test_a_name_without_service_records_is_not_changed() -> None:
    assert backends([]) == [WEB]
    config = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=(Backend(name="a", host="a", port=1),)),))
    assert expanded(config, {}) is config


def test_the_settings_of_an_entry_apply_to_all_its_servers() -> None:
    entry = Backend(name="web", service="web", weight=2, max_connections=7, backup=True)
    assert backends(["0 3 80 a.test."], entry=entry) == [of("a.test:80", weight=6, max_connections=7, backup=True)]
    assert backends(["0 0 80 a.test."]) == [of("a.test:80", weight=1)], "seldom, which is not never"
    assert backends(["0 3 80 a.test."], entry=Backend(name="w", service="web", weight=0)) == [of("a.test:80", weight=0)]
    assert backends(["0 65535 80 a.test."], entry=entry)[0].weight == 65535


def test_a_server_that_is_also_in_the_file_appears_once() -> None:
    own = Backend(name="a.test:80", host="a.test", port=80, weight=9)
    assert backends(["0 1 80 a.test.", "0 1 80 b.test."], own) == [of("b.test:80"), own]
    again = Backend(name="srv:web-2", service="web")
    assert backends(["0 1 80 a.test."], again) == [of("a.test:80")]


def test_names_are_unique_and_limited_in_length_and_number() -> None:
    found = backends([f"0 1 80 {'x' * 60}.{'y' * 60}.{'z' * 60}.n{number}.test." for number in range(TARGETS_MAX + 9)])
    assert len({one.name for one in found}) == len(found) == TARGETS_MAX
    assert max(len(one.name) for one in found) == NAME_MAX


@pytest.mark.parametrize("record", ["0 1 80 .", "0 1 0 a.test.", "0 1 80 a\\032b.test.", "0 1 80 10.0.0.1."])
def test_records_that_name_no_server_are_refused(record: str) -> None:
    with pytest.raises(ValueError):
        target(record)
