"""Only a difference in backends can be applied without a reload."""

from msgspec.structs import replace

from balancer.config.model import Backend, Config, Pool, PoolAction, Route
from balancer.config.model.pool_table import PoolTable

A, B = Pool(name="a"), Pool(name="b")
GROWN = replace(A, backends=(Backend(name="x"),))
CONFIG = Config(listeners=(), routes=(), pools=(A, B))


def test_a_pool_with_other_backends_is_found_and_keeps_its_place() -> None:
    table, other = PoolTable(CONFIG), replace(CONFIG, pools=(GROWN, B))
    assert table.with_other_backends(other) == [GROWN]
    table.update([GROWN])
    assert (table.config, table.with_other_backends(other)) == (other, [])


def test_other_differences_need_a_reload() -> None:
    others = [replace(CONFIG, pools=pools) for pools in ((A,), (B, A), (replace(GROWN, host="backend"), B))]
    others.append(replace(CONFIG, routes=(Route(name="r", action=PoolAction(pool="a")),)))
    assert [PoolTable(CONFIG).with_other_backends(other) for other in others] == [None] * 4
