"""Watches behave as in ZooKeeper 3.9 where that corrects 3.8, with which the other cases are compared."""

import pytest

from balancer.cluster.api.zookeeper.reads import Reads
from balancer.cluster.api.zookeeper.watches import Watches
from balancer.cluster.api.zookeeper.wire import Reader
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree.commands import TreeError
from balancer.cluster.store.tree.tree import Event, EventType, Tree
from tests.support.cluster import zookeeper as zk


def ask(watches: Watches[str], watcher: str, request: zk.Request) -> None:
    Reads(Tree(), watches, watcher, 1, ()).answer(request.op, Reader(request.body))


def told(watches: Watches[str], kind: EventType, path: str) -> set[str]:
    return watches.fire(Event(kind, path, acls.OPEN))


def test_a_one_time_watch_does_not_replace_a_persistent_one() -> None:
    watches: Watches[str] = Watches()
    ask(watches, "a", zk.add_watch("/", recursive=True))
    ask(watches, "a", zk.get_data("/", True))
    ask(watches, "b", zk.get_data("/", True))
    assert told(watches, EventType.DATA, "/") == {"a", "b"}
    assert told(watches, EventType.DATA, "/") == told(watches, EventType.CREATED, "/x/y") == {"a"}
    watches.remove_all("a")
    assert (watches.count, watches.size) == (0, 0)


def test_a_connection_finds_only_its_own_watches() -> None:
    watches: Watches[str] = Watches()
    ask(watches, "a", zk.exists("/", True))
    ask(watches, "a", zk.remove_watches("/", only_check=True))
    for only_check in True, False:
        with pytest.raises(TreeError, match="NO_WATCHER"):
            ask(watches, "b", zk.remove_watches("/", only_check=only_check))
    assert told(watches, EventType.DATA, "/") == {"a"}
