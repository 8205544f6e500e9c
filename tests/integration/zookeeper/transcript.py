"""Plays steps of named sessions against ZooKeeper or our members, and writes down all that the sessions receive.

Two servers that behave alike give the same lines. So the lines have names for session ids, no times, and ranks for
zxids: `z3` is the third oldest zxid in any Stat of the transcript. A reply's own zxid is written as the latest of these
that it has reached, because failed writes use up zxids only in ZooKeeper.
"""

import bisect
import itertools
import re
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple, Self

from tests.support.cluster import zookeeper as zk
from tests.support.cluster.zookeeper import Client, ClosedError, Error, Op, Reply, Request, Stat

SUPERUSER = "super:test"
_WRITES = {Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.DELETE, Op.SET_DATA, Op.SET_ACL, Op.MULTI, Op.CLOSE}
_EVENTS = {zk.CREATED: "created", zk.DELETED: "deleted", zk.DATA_CHANGED: "data", zk.CHILDREN_CHANGED: "children"}
_ZXID = re.compile(r"<zxid (-?\d+)>")
_CONNECTED = 3
_POLL = 0.005
_RENEW_EVERY = 5.0


class Step(NamedTuple):
    request: Request
    text: str

    def __repr__(self) -> str:
        return self.text


def step(build: Callable[..., Request], *arguments: object, **options: object) -> Step:
    """The request `build(*arguments, **options)`, and this call as text. Arguments may be steps, for a multi."""
    request = build(*(each.request if isinstance(each, Step) else each for each in arguments), **options)
    shown = [*map(ascii, arguments), *(f"{name}={value}" for name, value in options.items())]
    return Step(request, f"{build.__name__}({', '.join(shown)})")


class Transcript:
    """Connections go to `addresses` in turn. The servers must have `SUPERUSER`.

    `containers` are paths, children first, at which steps create containers and no other nodes. The next step waits
    until the server has deleted the empty ones.
    """

    def __init__(self, addresses: Sequence[str], containers: Sequence[str] = ()) -> None:
        self.connected: dict[str, Client] = {}
        self.dropped: dict[str, Client] = {}
        self._addresses = itertools.cycle(addresses)
        self._container_paths = containers
        self._containers: set[str] = set()
        self._names = {0: "-"}
        self._lines: list[str] = []
        self._zxids = {0}
        self._renewed = time.monotonic()
        self._started = time.time()
        self._observer = Client(addresses[0])
        self._observer.call(zk.auth(SUPERUSER))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in (*self.connected.values(), self._observer):
            with client, suppress(ConnectionError):
                client.call(zk.CLOSE)

    def lines(self) -> list[str]:
        zxids = sorted(self._zxids)
        return [_ZXID.sub(lambda found: f"z{bisect.bisect(zxids, int(found[1])) - 1}", line) for line in self._lines]

    def open(self, name: str, timeout_ms: int = 40_000) -> None:
        client = self.connected[name] = Client(next(self._addresses), timeout_ms=timeout_ms)
        client.call(zk.sync())
        self._names[client.session.id] = name
        self._lines.append(f"{name} opens -> timeout {client.session.timeout_ms}")

    def drop(self, name: str) -> None:
        self.dropped[name] = self.connected.pop(name)
        self.dropped[name].drop()
        self._lines.append(f"{name} drops its connection")

    def resume(self, name: str, *watches: Sequence[str]) -> None:
        """Connect again, and restore `watches` as Java's client does, see `set_watches`."""
        old = self.dropped.pop(name)
        until = time.monotonic() + zk.ANSWER_SECONDS
        while name not in self.connected:
            try:
                self.connected[name] = Client(next(self._addresses), session=old.session, zxid=old.zxid)
            except ClosedError:  # this member is behind the client
                assert time.monotonic() < until, "no member takes the session"
        client = self.connected[name]
        self._lines.append(f"{name} resumes -> {'the same' if client.session == old.session else client.session}")
        client.call(zk.sync())
        if watches:
            self.play(name, Step(zk.set_watches(old.zxid, *watches), f"set_watches{watches!a}"))

    def close(self, name: str) -> None:
        with self.connected.pop(name) as client:
            reply = client.call(zk.CLOSE)
            client.wait_closed()
        self._lines.append(f"{name} closes -> {self._answer(reply)}")
        # ZooKeeper deletes a session's nodes in the order of a hash table.
        if not self._await_empty_containers():  # their events race with the end of the connection
            self._note_events(name, sorted(client.events))
        for other, events in self._events():
            self._note_events(other, sorted(events))

    def do(self, name: str, build: Callable[..., Request], *arguments: object, **options: object) -> Reply:
        return self.play(name, step(build, *arguments, **options))[0]

    def play(self, name: str, *steps: Step) -> list[Reply]:
        """Send the steps at once. Events that precede the reply to a single step stand before its line."""
        self._renew_dropped()
        client = self.connected[name]
        client.send(*(each.request for each in steps))
        replies = [client.reply() for _ in steps]
        writes = any(each.request.op in _WRITES for each in steps)
        deleted = writes and self._await_empty_containers(steps)
        # A later write may be applied before the reply to an earlier one is sent.
        exact = len(steps) == 1 and not deleted
        if exact:
            self._note_events(name, client.events)
            client.events.clear()
        for each, reply in zip(steps, replies, strict=True):
            reached = f" at <zxid {reply.zxid}>" if exact else ""
            self._lines.append(f"{name} {each.text} -> {self._answer(reply)}{reached}")
        if writes:
            for other, events in self._events():
                self._note_events(other, events)
        return replies

    def fatal(self, name: str, last: Step) -> None:
        """A step after which the server closes the connection, with or without a reply."""
        client = self.dropped[name] = self.connected.pop(name)
        with client:
            try:
                answer = self._answer(client.call(last.request))
                client.wait_closed()
            except ClosedError:
                answer = "no reply"
        self._lines.append(f"{name} {last.text} -> {answer}, closed")

    def _renew_dropped(self) -> None:
        """On a busy machine, the steps until a session is resumed can take longer than its timeout."""
        if time.monotonic() > self._renewed + _RENEW_EVERY:
            self._renewed = time.monotonic()
            for client in self.dropped.values():
                Client(next(self._addresses), session=client.session).drop()

    def _await_empty_containers(self, steps: Sequence[Step] = ()) -> bool:
        """True if a container that existed, or that one of `steps` names, is absent then."""
        for each in steps:
            self._containers.update(path for path in self._container_paths if ascii(path) in each.text)
        before = len(self._containers)
        until = time.monotonic() + zk.ANSWER_SECONDS
        for path in self._container_paths:
            while path in self._containers:
                self._observer.call(zk.sync())
                stat = self._observer.call(zk.exists(path)).body
                if stat is None:
                    self._containers.remove(path)
                elif stat.children or not stat.cversion:
                    break
                else:
                    assert time.monotonic() < until, f"the empty container {path} stays"
                    time.sleep(_POLL)
        return len(self._containers) < before

    def _events(self) -> Iterable[tuple[str, list[zk.Event]]]:
        """All events that are due. Afterwards, each session reads all earlier writes."""
        for client in (*self.connected.values(), self._observer):
            client.send(zk.sync())
        self._observer.reply()
        for name, client in self.connected.items():
            client.reply()
            events, client.events = client.events, []
            yield name, events

    def _note_events(self, name: str, events: list[zk.Event]) -> None:
        assert all(each.state == _CONNECTED for each in events), events
        self._lines += [f"  {name} is told {_EVENTS[each.kind]} {each.path!a}" for each in events]

    def _answer(self, reply: Reply) -> str:
        if reply.error:
            return Error(reply.error).name
        return "OK" if reply.body is None else self._show(reply.body)

    def _show(self, value: object) -> str:
        match value:
            case Stat():
                return self._stat(value)
            case [str() | (int(), str(), str()), *_] if isinstance(value, list):
                return ascii(sorted(value))  # ZooKeeper has children, and the logins for an ACL, in hash tables
            case list():
                return f"[{', '.join(map(self._show, value))}]"
            case tuple():
                return f"({', '.join(map(self._show, value))})"
        return ascii(value)

    def _stat(self, stat: Stat) -> str:
        self._zxids |= {stat.czxid, stat.mzxid, stat.pzxid}
        for zxid, moment in (stat.czxid, stat.ctime), (stat.mzxid, stat.mtime):
            assert abs(moment / 1000 - self._started) < 3600 if zxid else moment == 0, f"wrong times in {stat}"
        return (
            f"{{<zxid {stat.czxid}> <zxid {stat.mzxid}> <zxid {stat.pzxid}>"
            f" v{stat.version} c{stat.cversion} a{stat.aversion}"
            f" owner {self._names[stat.owner]} length {stat.length} children {stat.children}}}"
        )
