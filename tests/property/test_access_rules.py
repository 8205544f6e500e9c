"""Translated access rules: nginx uses the first rule that matches, and our lists use the most specific network."""

from ipaddress import ip_address, ip_network

from hypothesis import given
from hypothesis import strategies as st

from balancer.migration.access_lists import by_client
from balancer.migration.plan import Match
from balancer.routing.networks import AccessList
from tests.support.running.tiers import examples

ADDRESSES = st.integers(0, 15).map(lambda low: str(ip_address(0x0A000000 + low)))
NETWORKS = st.builds(
    lambda address, bits: str(ip_network((address, bits), strict=False)), ADDRESSES, st.integers(28, 32)
)
RULES = st.lists(st.tuples(st.booleans(), NETWORKS | st.just("all")), max_size=8)


def first_match(rules: list[tuple[bool, str]], client: str) -> bool:
    """Return the decision of nginx: the first rule that matches decides. Without such a rule, the client is allowed."""
    for allowed, who in rules:
        if who == "all" or ip_address(client) in ip_network(who):
            return allowed
    return True


@given(RULES, ADDRESSES | st.just("192.0.2.1"))
@examples(400, small=100)
def test_translated_access_rules_allow_the_same_clients(rules: list[tuple[bool, str]], client: str) -> None:
    lists = by_client([[(allowed, who == "all" or Match(client=[who])) for allowed, who in rules]])
    clients = AccessList(lists.get("allow", ()), lists.get("deny", ()))
    assert clients.admits(client) == first_match(rules, client)
