"""Connections with many requests take turns."""

import asyncio

import pytest

from balancer.protocols.http2.session import CLOSED, DATA, REQUEST
from balancer.proxy.downstream.request_turns import AT_ONCE, PER_TURN, Event, RequestTurns, put_off
from tests.support.running.polling import until


def test_only_a_few_requests_begin_at_once_and_the_others_wait_in_order() -> None:
    requests: list[Event] = [(REQUEST, number, b"") for number in range(1, 2 * AT_ONCE + 7, 2)]
    later: dict[int, Event] = {}
    first, third = requests[AT_ONCE][1], requests[AT_ONCE + 2][1]
    assert put_off([(DATA, 0, None), *requests], later, AT_ONCE) == [(DATA, 0, None), *requests[:AT_ONCE]]
    assert list(later.values()) == requests[AT_ONCE:]
    assert put_off([(CLOSED, 1, 8), (CLOSED, first, 8), (REQUEST, 99, b""), (DATA, third, None)], later, AT_ONCE) == [
        (CLOSED, 1, 8)
    ]
    assert list(later) == [requests[AT_ONCE + 1][1], third, 99]


class Connection:
    """A connection with this number of waiting requests. `log` gets its name for each request that begins."""

    def __init__(self, name: str, waiting: int, log: list[str], *, behind: bool = False) -> None:
        self.name = name
        self.behind = behind
        self.waiting = waiting
        self.log = log

    def serve_next(self) -> bool:
        if self.waiting:
            self.waiting -= 1
            self.log.append(self.name)
            if self.name == "broken":
                raise ValueError(self.name)
        return self.waiting > 0


def test_connections_take_turns_and_the_loop_runs_in_between() -> None:
    async def main() -> list[str]:
        log: list[str] = []
        turns = RequestTurns(asyncio.get_running_loop())
        turns.enter(Connection("a", 2 * PER_TURN, log))
        turns.enter(Connection("b", 2, log))
        while log.count("a") < 2 * PER_TURN:
            before = len(log)
            await asyncio.sleep(0)
            assert len(log) - before <= PER_TURN
        return log

    log = asyncio.run(main())
    assert "".join(log) == "abab" + "a" * (2 * PER_TURN - 2)


def test_an_error_of_one_connection_does_not_stop_other_connections() -> None:
    async def main() -> list[str]:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda loop, context: None)
        log: list[str] = []
        turns = RequestTurns(loop)
        turns.enter(Connection("broken", 2, log))
        turns.enter(Connection("b", 2, log))
        for _ in range(10):
            await asyncio.sleep(0)
        return log

    log = asyncio.run(main())
    assert sorted(log) == ["b", "b", "broken"]


@pytest.mark.parametrize("gone", [0, 1])
def test_a_connection_without_requests_leaves_the_queue(gone: int) -> None:
    async def main() -> None:
        log: list[str] = []
        turns = RequestTurns(asyncio.get_running_loop())
        for _ in range(3):  # it can come back later
            turns.enter(Connection("a", gone, log))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        assert len(log) == 3 * gone

    asyncio.run(main())


def test_requests_of_slow_clients_begin_after_those_of_other_clients() -> None:
    async def main() -> str:
        log: list[str] = []
        turns = RequestTurns(asyncio.get_running_loop())
        turns.enter(Connection("behind", 3, log, behind=True))
        turns.enter(Connection("a", 10 * PER_TURN, log))
        await until(lambda: not turns.busy, 30, pause=0)
        return " ".join(log)

    log = asyncio.run(main())
    assert log.startswith("a a ")
    assert log.count("behind") == 3
