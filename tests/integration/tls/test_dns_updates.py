"""The records of challenges at a real DNS server, by signed updates (RFC 2136)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.daemon.acme.messages import Authority, DnsAccess, Failed, Order
from balancer.daemon.acme.ordering import orders
from balancer.daemon.acme.ordering.dns_records import Record, RecordError
from tests.support.real_parts.knot import KEY, KEY_NAME, Knot
from tests.support.real_parts.pebble import Pebble

pytestmark = [pytest.mark.ci, pytest.mark.real_part("knotd")]

RECORDS = """
_acme-challenge.shared TXT "other"
_acme-challenge.shop CNAME shop.challenges
*.home CNAME home.dynamic.test.
"""


@pytest.fixture(scope="module")
def knot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Knot]:
    with Knot(tmp_path_factory.mktemp("knot"), RECORDS) as knot:
        yield knot


def access(knot: Knot, **changed: str) -> DnsAccess:
    settings = {"server": knot.address, "key_name": KEY_NAME, "key": KEY, **changed}
    return DnsAccess("rfc2136", settings, (knot.address,), (knot.address,), 0)


def record(knot: Knot, host: str, **changed: str) -> Record:
    return Record(access(knot, **changed), f"_acme-challenge.{host}.site.test.", "-value")


@pytest.mark.parametrize(
    ("host", "place", "others"),
    [
        ("shared", "_acme-challenge.shared", ["other"]),
        ("shop", "shop.challenges", []),
        ("home", "_acme-challenge.home", []),
    ],
)
def test_the_record_is_where_the_authority_looks_and_is_removed_alone(
    knot: Knot, host: str, place: str, others: list[str]
) -> None:
    made = record(knot, host)
    made.create()
    assert knot.texts(f"{place}.site.test") == ["-value", *others]
    made.remove()
    assert [text for text in knot.texts(f"{place}.site.test") if not text.endswith(".")] == others


@pytest.mark.parametrize("changed", [{"key": "d3Jvbmc="}, {"key_name": "other"}, {"key_algorithm": "hmac-sha512"}])
def test_a_refused_update_is_a_failure(knot: Knot, changed: dict[str, str]) -> None:
    made = record(knot, "refused", **changed)
    with pytest.raises(RecordError, match=r"rfc2136 did not create _acme-challenge\.refused\.site\.test\. in "):
        made.create()
    made.remove()
    assert knot.texts("_acme-challenge.refused.site.test") == []


@pytest.mark.real_part("pebble")
def test_the_record_is_removed_after_a_failed_check(knot: Knot, tmp_path: Path) -> None:
    with Pebble(tmp_path) as pebble:  # it asks another server, which lacks the record
        authority = Authority(pebble.directory, Path(pebble.trusted).read_text())
        order = Order("*.failing.site.test", authority, None, None, None, "ecdsa", "dns", dns=access(knot))
        answer = orders.order(order, pytest.fail)  # type: ignore[arg-type]
    assert isinstance(answer, Failed)
    assert (answer.reason.partition(":")[0], answer.left) == ("the authority could not check the name", "")
    assert knot.texts("_acme-challenge.failing.site.test") == []
