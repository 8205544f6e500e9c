"""The tags of clients: which requests are counted together."""

import msgspec

from balancer.config.model.rate_limits import RateLimit
from balancer.routing.rate_limits.client_tags import identity_of, tag_of
from balancer.routing.rate_limits.shared_counts import number_of

LIMIT = RateLimit(name="a", count=10, period=1.0, burst=10)


def test_a_limit_keeps_its_client_tags_unless_its_name_or_rate_or_key_changes() -> None:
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
