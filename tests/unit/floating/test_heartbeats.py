"""Which heartbeats a machine accepts."""

import pytest

from balancer.floating.heartbeats import PEERS_MAX, Heartbeats
from balancer.floating.rules import State

OLD, NEW = b"o" * 32, b"n" * 32
A, B = State("a", holds=True, term=3), State("b")


def machine(epoch: int, keys: tuple[bytes, ...] = (OLD,), address: str = "192.0.2.100") -> Heartbeats:
    heartbeats = Heartbeats(address, 1.0, epoch << 50)
    heartbeats.use_keys(keys)
    return heartbeats


def meet(a: Heartbeats, b: Heartbeats, now: float = 5.0) -> State | None:
    """Return what `b` learns from the reply to its first heartbeat."""
    first = a.receive(b.pack(B, now), A, now)
    assert first.state is None
    return b.receive(first.reply, B, now).state


def test_machines_meet_in_one_round_trip_whatever_their_clocks_show() -> None:
    a, b = machine(1), machine(2)
    reply = a.receive(b.pack(B, 900_000.0), A, 5.0).reply
    assert b.receive(reply, B, 900_000.0).state == A
    assert a.receive(b.pack(B, 900_000.1), A, 5.1).state == B


@pytest.mark.parametrize("later", [0.0, 0.5, 1.0, 1.5, 1000.0])
def test_a_heartbeat_counts_once(later: float) -> None:
    a, b = machine(1), machine(2)
    meet(a, b)
    datagram = b.pack(B, 5.0)
    assert a.receive(datagram, A, 5.0).state == B
    assert a.receive(datagram, A, 5.0 + later).state is None


def test_an_overtaken_heartbeat_and_one_for_an_earlier_boot_do_not_count() -> None:
    a, b = machine(1), machine(2)
    meet(a, b)
    first, second = b.pack(B, 5.1), b.pack(B, 5.1)
    assert [a.receive(each, A, 5.2).state for each in (second, first)] == [B, None]
    assert machine(3).receive(second, A, 5.2).state is None


def test_a_late_reply_gets_no_reply() -> None:
    a, b = machine(1), machine(2)
    assert b.receive(a.receive(b.pack(B, 5.0), A, 5.0).reply, B, 7.0) == (None, b"")


@pytest.mark.parametrize(("ours", "theirs"), [((OLD,), (NEW, OLD)), ((OLD, NEW), (NEW, OLD)), ((OLD, NEW), (NEW,))])
def test_one_common_token_is_enough(ours: tuple[bytes, ...], theirs: tuple[bytes, ...]) -> None:
    assert meet(machine(1, ours), machine(2, theirs)) == A


def test_another_token_another_address_and_changed_bytes_get_no_reply() -> None:
    signed = machine(2).pack(B, 5.0)
    foreign = [machine(2, (NEW,)).pack(B, 5.0), machine(2, address="192.0.2.101").pack(B, 5.0)]
    changed = [signed[:-1] + bytes([signed[-1] ^ 1]), *(signed[:length] for length in range(len(signed)))]
    for datagram in foreign + changed:
        assert machine(1).receive(datagram, A, 5.0) == (None, b"")


def test_the_number_of_peers_has_a_bound() -> None:
    a = machine(1)

    def is_accepted(name: str) -> bool:
        other, state = machine(2), State(name)
        other.receive(a.receive(other.pack(state, 5.0), A, 5.0).reply, state, 5.0)
        return a.receive(other.pack(state, 5.0), A, 5.0).state == state

    assert [is_accepted(f"b{number}") for number in range(PEERS_MAX + 1)] == [True] * PEERS_MAX + [False]
