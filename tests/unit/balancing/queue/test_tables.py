"""The tables through which workers share the turns of clients and the rests of backends."""

from balancer.balancing.queue.board import _LEVEL_COUNT, _LEVEL_TURN_AT
from balancer.balancing.queue.tables import BOARD_CELLS, WINDOW_CELLS, QueueTables, size_of
from tests.support.samples.backends import make_backends


def two_workers(seed: int = 0) -> tuple[QueueTables, QueueTables]:
    memory = memoryview(bytearray(size_of(2, 2)))
    memory[0] = seed
    first, second = (QueueTables(memory, rows=2, columns=2, own=own) for own in range(2))
    first.use(range(2))
    second.use(range(2))
    return first, second


def test_the_shared_queue_board_has_room_for_all_priority_levels() -> None:
    assert _LEVEL_TURN_AT + _LEVEL_COUNT <= BOARD_CELLS - WINDOW_CELLS == len(two_workers()[0].board(1, 1))


def test_the_cell_of_a_client_depends_on_pool_and_secret_but_not_on_the_worker() -> None:
    first, second = two_workers()
    cell = first.client("web", b"alice")
    assert cell == second.client("web", b"alice")
    assert cell not in (first.client("api", b"alice"), two_workers(seed=1)[0].client("web", b"alice"))
    first.note_turn(cell, 7.0)
    assert second.last_turn(cell) == 7.0


def test_a_backend_that_reuses_a_slot_does_not_inherit_the_retry_after_pause() -> None:
    first, second = two_workers()
    [backend], [successor] = make_backends([1]), make_backends([1])
    successor.name = "another"
    first.note_backoff(backend, 9.0)
    assert (second.backoff_end(backend), second.backoff_end(successor)) == (9.0, 0.0)
