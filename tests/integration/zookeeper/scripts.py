"""Sequences of ZooKeeper's operations for cases that random ones rarely reach. They run in order on a new server."""

import struct
from collections.abc import Callable, Sequence

from tests.integration.zookeeper.transcript import SUPERUSER, Step, Transcript, step
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.zookeeper import Op, Request

ANN = zk.digest("ann:one")
CONTAINERS = ("/box/inner", "/box")


def scripted_transcript(addresses: Sequence[str]) -> list[str]:
    lines = []
    for script in SCRIPTS:
        with Transcript(addresses, CONTAINERS) as transcript:
            transcript.open("A")
            transcript.open("B")
            script(transcript)
            lines += [f"# {script.__name__}", *transcript.lines()]
    return lines


def a_new_tree(t: Transcript) -> None:
    t.do("A", zk.get_children, "/")
    t.do("A", zk.get_acl, "/")
    t.do("A", zk.get_children, "/zookeeper")
    t.do("A", zk.get_acl, "/zookeeper/config")
    t.do("A", zk.count_descendants, "/")
    t.do("A", zk.set_data, "/zookeeper/config", b"1")
    for path in "/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota":
        t.do("A", zk.delete, path)
        t.do("A", zk.create, path)
    t.do("B", zk.get_children, "/", True)
    t.do("A", zk.create, "/", b"", zk.SEQUENTIAL)
    t.do("A", zk.set_data, "/", b"root")


def counters(t: Transcript) -> None:
    t.do("A", zk.create, "/n", None, op=Op.CREATE2)
    t.do("A", zk.create, "/n/s-", b"", zk.SEQUENTIAL)
    t.do("A", zk.create, "/n/plain")
    t.do("A", zk.delete, "/n/plain", 1)
    t.do("A", zk.delete, "/n/plain", 0)
    t.do("B", zk.create, "/n/", b"", zk.SEQUENTIAL | zk.EPHEMERAL, op=Op.CREATE2)
    t.do("B", zk.create, "/n/0000000002/child")
    t.do("B", zk.get_ephemerals, "/n/00")
    t.do("A", zk.set_data, "/n/s-0000000000", b"data", 0)
    t.do("A", zk.get_data, "/n")
    t.do("A", zk.delete, "/n")
    t.do("A", zk.create, "/n/s-0000000004")
    t.do("A", zk.create, "/n/s-", b"", zk.SEQUENTIAL)
    for name in "AB":
        t.do(name, zk.get_children, "/n", True)
    t.close("B")
    t.do("A", zk.get_children, "/n", stat=True)


def bad_arguments(t: Transcript) -> None:
    t.do("A", zk.create, "/p")
    for path in "p", "/p/", "/p//q", "/p/..", "/p/\0", "/p/\x1f", "/p/\U0001f600", "/missing/\x01":
        t.do("A", zk.create, path)
        t.do("A", zk.set_data, path, b"")
        t.do("A", zk.delete, path)
        t.do("A", zk.exists, path)
        t.do("A", zk.get_data, path)
    t.do("A", zk.create, "/p/..", b"", zk.SEQUENTIAL)
    t.do("A", zk.create, "/p/.é. ")
    for flags in 5, 7, -1:
        t.do("A", zk.create, "/p/flags", b"", flags)
    with_ttl = zk.create("/p/ttl", b"", 5).body + struct.pack(">q", 1000)
    t.play("A", Step(Request(Op.CREATE_TTL, with_ttl), "a creation with a TTL"))
    t.do("A", zk.sync, "/missing")
    t.fatal("A", Step(Request(77), "an unknown operation"))
    t.resume("A")


def multi(t: Transcript) -> None:
    t.do("B", zk.add_watch, "/m", recursive=True)
    t.do("A", zk.multi)
    sequential = step(zk.create, "/m/", b"", zk.SEQUENTIAL | zk.EPHEMERAL)
    t.do("A", zk.multi, step(zk.create, "/m"), sequential, step(zk.set_data, "/m", b"1"), step(zk.check, "/m", 1))
    t.do("A", zk.multi, sequential, step(zk.delete, "/m/0000000000"), step(zk.check, "/m", 0), step(zk.delete, "/x"))
    t.do("A", zk.multi, sequential, step(zk.delete, "/m/0000000001"), step(zk.create, "/m/0000000001"))
    t.do("A", zk.multi, step(zk.check, "/m", -1))
    t.do("A", zk.multi, step(zk.get_data, "/x"), step(zk.get_children, "/m"), step(zk.get_data, "/m"), op=Op.MULTI_READ)
    t.close("A")
    t.do("B", zk.get_children, "/m", stat=True)


def one_time_watches(t: Transcript) -> None:
    t.do("B", zk.get_data, "/w", True)
    t.do("A", zk.exists, "/w", True)
    t.do("A", zk.create, "/w")
    t.do("A", zk.create, "/w/x")
    for build in zk.exists, zk.get_data, zk.get_children:
        t.do("B", build, "/w/x", True)
    t.do("B", zk.get_children, "/w", True)
    t.do("A", zk.delete, "/w/x")
    t.play("A", step(zk.get_data, "/w", True), step(zk.set_data, "/w", b"1"), step(zk.get_data, "/w", True))
    for kind in zk.CHILD_WATCH, zk.DATA_WATCH:
        t.do("A", zk.remove_watches, "/w", kind, only_check=True)
        t.do("A", zk.remove_watches, "/w", kind)
    t.do("A", zk.remove_watches, "/w")
    t.do("A", zk.set_data, "/w", b"2")


def persistent_watches(t: Transcript) -> None:
    t.do("A", zk.add_watch, "/r")
    t.do("B", zk.add_watch, "/", recursive=True)
    t.do("B", zk.add_watch, "/r/x")
    for path in "/r", "/r/x", "/r/x/y":
        t.do("A", zk.create, path)
    t.do("A", zk.set_acl, "/r/x/y", [(zk.ALL, "digest", ANN)])
    t.do("A", zk.auth, "ann:one")
    t.do("B", zk.exists, "/r/x/y", True)
    t.do("A", zk.set_data, "/r/x/y", b"not for B")
    t.do("A", zk.delete, "/r/x/y")
    t.do("B", zk.remove_watches, "/")
    t.do("A", zk.delete, "/r/x")
    t.do("A", zk.delete, "/r")


def watches_after_a_reconnection(t: Transcript) -> None:
    for path in "/c", "/c/same", "/c/changed", "/c/gone":
        t.do("B", zk.create, path)
    t.drop("B")
    t.do("A", zk.set_data, "/c/changed", b"1")
    t.do("A", zk.delete, "/c/gone")
    t.do("A", zk.create, "/c/new")
    t.resume("B", ["/c/same", "/c/changed", "/c/gone"], ["/c/new", "/c/later"], ["/c", "/c/gone"], ["/c/p"], ["/c/r"])
    for path in "/c/later", "/c/p", "/c/p/x", "/c/r", "/c/r/x":
        t.do("A", zk.create, path)
    t.do("A", zk.set_data, "/c/same", b"1")


def acls(t: Transcript) -> None:
    t.do("A", zk.create, "/g", b"", zk.PERSISTENT, [(zk.ALL, "auth", "")])
    t.do("A", zk.auth, "ann:one")
    t.do("A", zk.create, "/g", b"", zk.PERSISTENT, [(zk.ALL, "auth", ""), *[(zk.READ, "ip", "127.0.0.0/8")] * 2])
    t.do("A", zk.create, "/g/open")
    for name in "AB":
        t.do(name, zk.get_acl, "/g")
        t.do(name, zk.set_data, "/g", b"1")
        t.do(name, zk.create, "/g/open")
        t.do(name, zk.delete, "/g/missing")
        t.do(name, zk.set_acl, "/g", [(zk.ALL, "digest", ANN)], 0)
    for build in zk.exists, zk.get_data, zk.get_children, zk.get_acl, zk.count_descendants:
        t.do("B", build, "/g")
    t.do("B", zk.multi, step(zk.check, "/g", -1))
    t.do("B", zk.set_data, "/g/open", b"1")
    for scheme, name in ("world", "all"), ("digest", "ann"), ("digest", "a:b:c"), ("ip", "1.2.3"), ("ip", "1.2.3.4/33"):
        t.do("A", zk.set_acl, "/g/open", [(zk.ALL, scheme, name)])
    t.do("B", zk.auth, SUPERUSER)
    t.do("B", zk.get_acl, "/g")
    t.drop("A")
    t.resume("A")
    t.do("A", zk.get_data, "/g")
    t.fatal("A", step(zk.auth, "ann:one", "unknown"))
    t.resume("A")


def containers(t: Transcript) -> None:
    t.do("A", zk.create, "/box", b"", zk.CONTAINER)
    t.do("A", zk.create, "/box/inner", b"", zk.CONTAINER)
    t.do("A", zk.add_watch, "/box", recursive=True)
    t.do("B", zk.create, "/box/inner/lock-", b"", zk.SEQUENTIAL | zk.EPHEMERAL)
    t.close("B")
    t.do("A", zk.exists, "/box")


def session_timeouts(t: Transcript) -> None:
    for timeout_ms in 0, 4500, 1_000_000:
        t.open("C", timeout_ms)
        t.close("C")


SCRIPTS: Sequence[Callable[[Transcript], None]] = (
    *(a_new_tree, counters, bad_arguments, multi, one_time_watches, persistent_watches),
    *(watches_after_a_reconnection, acls, containers, session_timeouts),
)
