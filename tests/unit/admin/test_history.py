"""The history has one point for each period of the last hour, and a successor continues it."""

import msgspec

from balancer.admin.history import POINTS, Curves, History, Piece
from balancer.admin.traffic import Tallies, no_tallies
from balancer.telemetry.metrics import BOUNDS


def traffic(**requests: int) -> Tallies:
    """Requests of 8 ms for pools. A tenth of them are errors."""
    tallies = no_tallies()
    for pool, count in requests.items():
        durations = [count * (bound == 0.01) for bound in BOUNDS] + [0, count * 0.008]
        tallies["pool"][pool].add(count, count / 10, durations)
    return tallies


def history_of(*points: Tallies) -> History:
    history = History()
    for time, tallies in enumerate(points):
        list(history.add(time, 10, tallies))
    return history


def test_periods_without_traffic_have_no_requests_and_no_latency() -> None:
    history = history_of(traffic(), traffic(web=100), traffic(api=10), traffic(web=50), traffic())
    assert list(history.times) == [0, 1, 2, 3, 4]
    latencies = [None, 8.0, None, 8.0, None]
    assert history.of("pool", "web") == Curves([0, 10, 0, 5, 0], [0, 1, 0, 0.5, 0], latencies, latencies)
    assert history.of("route", "web").per_second == [0] * 5


def test_points_and_names_are_forgotten_after_an_hour() -> None:
    history = history_of(traffic(old=10), *(traffic(web=10 * number) for number in range(1, POINTS + 1)))
    assert list(history.times) == list(range(1, POINTS + 1))
    assert history.of("pool", "web").per_second == list(range(1, POINTS + 1))
    assert [name for piece in history.pieces() for _, name, _ in piece.curves] == ["web"]


def test_a_new_point_appears_only_when_it_was_added_to_all_curves() -> None:
    names = [f"p{number}" for number in range(500)]
    history = history_of(*[traffic(p0=10)] * POINTS)
    steps = 0
    for _ in history.add(POINTS, 10, traffic(**dict.fromkeys(names, 20))):
        steps += 1
        assert history.of("pool", "p0").per_second == [1] * POINTS
        assert history.of("pool", "p1").per_second == [0] * POINTS
    assert steps > 1
    assert history.of("pool", "p0").per_second == [1] * (POINTS - 1) + [2]


def test_the_next_supervisor_continues_the_history() -> None:
    names = [f"p{number}" for number in range(250)]
    old = history_of(traffic(), traffic(**dict.fromkeys(names, 10)), traffic(p0=20))
    new = history_of(traffic(early=10))
    for piece in old.pieces():
        new.continue_from(msgspec.msgpack.decode(msgspec.msgpack.encode(piece), type=Piece))
    list(new.add(3, 10, traffic(p249=30)))
    curves = [new.of("pool", name).per_second for name in ("p0", "p249", "early")]
    assert (list(new.times), curves) == ([0, 1, 2, 3], [[0, 1, 2, 0], [0, 1, 0, 3], [0, 0, 0, 0]])


def test_all_traffic_is_the_sum_of_the_listeners_also_after_an_upgrade() -> None:
    tallies = no_tallies()
    tallies["listener"].update(traffic(http=10, https=100)["pool"])
    history = history_of(no_tallies(), tallies)
    expected = Curves([0, 11], [0, 1.1], [None, 8.0], [None, 8.0])
    assert history.of("listener", "*") == expected
    [piece] = history.pieces()
    successor = History()
    successor.continue_from(piece)
    assert successor.of("listener", "*") == expected
