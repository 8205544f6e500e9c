"""The tags of clients: which requests are counted together."""

from collections import Counter
from ipaddress import IPv4Address

import msgspec
import pytest

from balancer.config.model.rate_limits import RateLimit
from balancer.routing.rate_limits.client_tags import TAGS_KEPT, AddressTags, identity_of, tag_of
from balancer.routing.rate_limits.shared_counts import number_of

LIMIT = RateLimit(name="a", count=10, period=1.0, burst=10)


def test_a_limit_keeps_its_identity_unless_its_name_or_rate_or_key_changes() -> None:
    same = msgspec.structs.replace(LIMIT, wait=1.0, observe=True, shared=True)
    assert identity_of(same) == identity_of(LIMIT)
    others = [{"name": "b"}, {"count": 11}, {"period": 2.0}, {"burst": 5}, {"by": "{user}"}, {"of_connections": True}]
    identities = {identity_of(msgspec.structs.replace(LIMIT, **change)) for change in others}
    assert len(identities | {identity_of(LIMIT)}) == len(others) + 1


def test_tags_fit_into_a_cell_and_are_never_0() -> None:
    tags = {number_of(tag_of(identity_of(LIMIT), b"%d" % number)) for number in range(1000)}
    assert len(tags) == 1000
    assert all(0 < tag < 2**63 for tag in tags)


def test_tags_use_all_63_bits_so_that_clients_hardly_ever_share_one() -> None:
    numbers = [number_of(tag_of(identity_of(LIMIT), b"client %d" % client)) for client in range(64)]
    assert max(numbers).bit_length() == 63


@pytest.mark.parametrize("step", [1, 1 << 8, 1 << 16])
def test_addresses_of_any_range_have_their_own_tags_and_spread_over_the_table(step: int) -> None:
    tags = AddressTags(LIMIT)
    numbers = {number_of(tags.of(str(IPv4Address(each * step)))) for each in range(TAGS_KEPT + 240)}
    assert len(numbers) == TAGS_KEPT + 240
    assert all(0 < number < 2**63 for number in numbers)
    assert max(Counter(number % 1024 for number in numbers).values()) < 28


def test_an_address_has_one_tag_for_each_limit() -> None:
    tags = AddressTags(LIMIT)
    assert tags.of("192.0.2.1") == tags.of("::ffff:192.0.2.1") == tags.of("192.0.2.1")
    assert tags.of("192.0.2.1") != AddressTags(msgspec.structs.replace(LIMIT, name="b")).of("192.0.2.1")
    assert tags.of("2001:db8::1") == tags.of("2001:db8::2") != tags.of("2001:db9::1")
    assert tags.of("unknown") == b""


def test_a_shared_limit_has_the_tags_of_released_versions() -> None:
    tags = AddressTags(msgspec.structs.replace(LIMIT, shared=True))
    assert tags.of("192.0.2.1") == tag_of(identity_of(LIMIT), b"192.0.2.1")
