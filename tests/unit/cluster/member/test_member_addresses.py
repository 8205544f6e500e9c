"""The addresses for clients in the membership: other data stay there, and only usable addresses are published."""

import pytest

from balancer.cluster.member.bootstrap_rules import decode_members, encode_members
from balancer.cluster.member.member_addresses import PublishedMember, advertised, decode_published, moved, with_client
from balancer.cluster.peers.frames import Member

ONE = Member(1, "n1", "10.0.0.1:7001", b"1" * 16)
TWO = Member(2, "n2", "10.0.0.2:7001", b"2" * 16)
THREE = Member(3, "n3", "10.0.0.3:7001", b"3" * 16)
URL = "http://10.0.0.2:2379"


def test_a_membership_of_an_older_release_has_no_addresses() -> None:
    assert [(each.name, each.client) for each in decode_published(encode_members([TWO, ONE]))] == [
        ("n1", ""),
        ("n2", ""),
    ]
    assert decode_published(b"") == ()


def test_setting_the_address_of_one_member_keeps_the_addresses_of_the_others() -> None:
    context = encode_members(with_client(decode_published(encode_members([ONE, TWO])), 2, URL))
    assert [(each.name, each.client) for each in decode_published(context)] == [("n1", ""), ("n2", URL)]
    again = encode_members(with_client(decode_published(context), 1, "http://10.0.0.1:2379"))
    assert [each.client for each in decode_published(again)] == ["http://10.0.0.1:2379", URL]


def test_published_addresses_do_not_change_the_decoded_members() -> None:
    """If a decoded `Member` were different, the links between the members would be restarted."""
    context = encode_members(with_client(decode_published(encode_members([ONE, TWO])), 2, URL))
    assert decode_members(context) == (ONE, TWO)
    assert {type(member) for member in decode_members(context)} == {Member}


def test_a_new_member_appears_among_the_published_members() -> None:
    published = PublishedMember(1, "n1", "10.0.0.1:7001", b"1" * 16, "http://10.0.0.1:2379")
    assert [each.client for each in decode_published(encode_members([TWO, published]))] == ["http://10.0.0.1:2379", ""]


@pytest.mark.parametrize(
    ("url", "peer", "told"),
    [
        ("http://10.0.0.1:2379", "10.0.0.1:7001", "http://10.0.0.1:2379"),
        ("http://10.9.9.9:2379", "10.0.0.1:7001", "http://10.9.9.9:2379"),
        ("http://0.0.0.0:2379", "10.0.0.1:7001", "http://10.0.0.1:2379"),
        ("http://0.0.0.0:2379", "n1.example:7001", "http://n1.example:2379"),
        ("http://[::]:2379", "[fd00::1]:7001", "http://[fd00::1]:2379"),
        ("http://0.0.0.0:2379", "no address", ""),
        ("http://127.0.0.1:2379", "10.0.0.1:7001", ""),
        ("http://127.0.0.1:2379", "n1.example:7001", ""),
        ("http://[::1]:2379", "10.0.0.1:7001", ""),
        ("http://127.0.0.1:2379", "127.0.0.1:7001", "http://127.0.0.1:2379"),
        ("http://127.0.0.1:2379", "localhost:7001", "http://127.0.0.1:2379"),
        ("http://[::1]:2379", "[::1]:7001", "http://[::1]:2379"),
        ("http://0.0.0.0:2379", "127.0.0.1:7001", "http://127.0.0.1:2379"),
        (f"http://{'a' * 300}:1", "10.0.0.1:7001", ""),
    ],
)
def test_the_published_address_can_be_reached_by_other_members(url: str, peer: str, told: str) -> None:
    assert advertised(url, peer) == told


def test_the_operator_gets_advice_if_the_configured_address_has_changed() -> None:
    assert moved([ONE, TWO], 2, {"n2": TWO.address}, (1, 2)) == moved([], 2, {"n2": "10.0.0.9:7001"}, ()) == ""
    told = moved([ONE, TWO, THREE], 2, {"n2": "10.0.0.9:7001"}, (1, 2, 3))
    assert "Put 10.0.0.2:7001 back into `members`" in told
    assert "`balancer cluster members remove n2`" in told
    assert "`balancer cluster members add http://10.0.0.9:7001`" in told
    assert "`balancer cluster members promote n2`" in told


@pytest.mark.parametrize(("voters", "changed"), [((2,), ["n2"]), ((1, 2), ["n2"]), ((1, 2, 3), ["n2", "n3"])])
def test_without_a_majority_at_the_old_addresses_the_advice_is_a_restore(voters, changed) -> None:
    told = moved([ONE, TWO, THREE], 2, {name: f"{name}.example:7001" for name in changed}, voters)
    assert "snapshot restore" in told
    assert "members remove" not in told
