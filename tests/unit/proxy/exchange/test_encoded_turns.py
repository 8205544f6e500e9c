"""How the event loop and threads share the compression."""

import asyncio
import threading
from collections.abc import Callable

from balancer.proxy.exchange.encoded_turns import THREADS, TURN_BYTES, EncodingTurns
from tests.support.running.polling import until

PATIENCE = 30.0


class FakePiece:
    """Notes in which thread it was encoded, and what was reported to it."""

    def __init__(self, name: str, order: list[str], work: Callable[[], bytes] = lambda: b"out") -> None:
        self.name = name
        self.order = order
        self.work = work
        self.wanted = True
        self.thread: threading.Thread | None = None
        self.is_spoiled = False

    def encode(self) -> bytes:
        self.thread = threading.current_thread()
        return self.work()

    def encoded(self, out: bytes) -> None:
        assert out == b"out"
        self.order.append(self.name)

    def spoiled(self) -> None:
        self.is_spoiled = True
        self.order.append(self.name)


async def turn() -> None:
    """Let the event loop make one turn."""
    await asyncio.sleep(0)


async def test_one_loop_iteration_compresses_a_limited_number_of_bytes() -> None:
    turns = EncodingTurns(asyncio.get_running_loop())
    assert turns.take(TURN_BYTES - 10)
    assert not turns.take(11)
    assert turns.take(10)
    await turn()
    await turn()
    assert turns.take(TURN_BYTES)


async def test_small_pieces_wait_in_order_for_later_loop_iterations() -> None:
    turns = EncodingTurns(asyncio.get_running_loop())
    order: list[str] = []
    pieces = [FakePiece(name, order) for name in "abcdef"]
    assert turns.take(TURN_BYTES)
    for piece in pieces:
        turns.later(piece, TURN_BYTES // 2)
    assert not turns.take(1)  # waiting pieces come first
    pieces[3].wanted = False
    steps = []
    while len(order) < 5:
        before = len(order)
        await turn()
        steps.append(len(order) - before)
    assert order == ["a", "b", "c", "e", "f"]
    assert max(steps) == 2
    assert all(piece.thread is threading.main_thread() for piece in pieces if piece.wanted)


async def test_large_pieces_are_compressed_by_threads() -> None:
    turns = EncodingTurns(asyncio.get_running_loop())
    order: list[str] = []
    gate = threading.Event()

    def work() -> bytes:
        assert gate.wait(PATIENCE)
        return b"out"

    pieces = [FakePiece(str(number), order, work) for number in range(THREADS + 2)]
    for piece in pieces:
        turns.later(piece, TURN_BYTES + 1)
    await until(lambda: sum(piece.thread is not None for piece in pieces) == THREADS)
    assert turns.take(TURN_BYTES)
    pieces[0].wanted = pieces[-1].wanted = False  # the compression of the first has begun, that of the last has not
    gate.set()
    await until(lambda: len(order) == THREADS)
    assert sorted(order) == [piece.name for piece in pieces[1:-1]]
    assert pieces[-1].thread is None
    assert all(piece.thread is not threading.main_thread() for piece in pieces)


async def test_an_exception_affects_only_its_own_piece() -> None:
    loop = asyncio.get_running_loop()
    turns = EncodingTurns(loop)
    order: list[str] = []
    errors: list[object] = []
    loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))

    def work() -> bytes:
        raise MemoryError

    bad = [FakePiece("small", order, work), FakePiece("large", order, work)]
    turns.later(bad[0], 1)
    turns.later(FakePiece("next", order), 1)
    turns.later(bad[1], TURN_BYTES + 1)
    await until(lambda: len(order) == 3)
    assert order.index("small") < order.index("next")  # the large piece is in a thread, and can end at any time
    assert all(piece.is_spoiled for piece in bad)
    assert errors == [MemoryError, MemoryError]
