"""Random sequences of ZooKeeper's operations. The seed and the server's answers decide the steps.

They avoid three faults of ZooKeeper 3.8.0, where our members behave like later releases:

- A session's watch replaces its watch of another mode on the same path. So a session has one mode for each path here.
- checkWatches also finds the watches of other sessions.
- In a multi, create2 returns no Stat.
"""

from collections.abc import Sequence
from random import Random
from typing import Any

from tests.integration.zookeeper.transcript import SUPERUSER, Step, Transcript, step
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.zookeeper import Op, Reply

STEPS = 80
_NAMES = ("a", "b", "ab", "é")
_LOGINS = ("ann:one", "bob:two", "ann:wrong")
_BAD_ENDS = ("/", "//a", "/.", "/..", "/./a", "/a\0", "/a\x01", "/a\x7f", "/\uf000", "/\ufff0")
_BAD_ACLS: Sequence[zk.Acl] = (
    [],
    [(zk.ALL, "world", "someone")],
    [(zk.ALL, "digest", "no colon")],
    [(zk.ALL, "ip", "127.0.0.256")],
    [(zk.ALL, "nothing", "a")],
)
_IDS = (
    *[("world", "anyone")] * 3,
    *(("digest", zk.digest(login)) for login in _LOGINS[:2]),
    ("auth", ""),
    *(("ip", network) for network in ("127.0.0.1", "127.0.0.0/8", "192.0.2.0/24")),
)
_ONCE, _PERSISTENT, _RECURSIVE = range(3)


def random_transcript(addresses: Sequence[str], seed: int) -> list[str]:
    """The lines of one sequence, which stays below the new node /sSEED."""
    root = f"/s{seed}"
    # Only one of these two can be empty. Several would be deleted in any order.
    containers = [f"{root}/box/box", f"{root}/box"]
    with Transcript(addresses, containers) as transcript:
        _Sequence(transcript, Random(seed), root, containers).play()
        return transcript.lines()


class _Sequence:
    def __init__(self, transcript: Transcript, rng: Random, root: str, containers: list[str]) -> None:
        self._transcript = transcript
        self._rng = rng
        self._root = root
        self._containers = containers
        self._paths = [root]  # most of them exist
        self._modes: dict[str, dict[str, int]] = {}  # session -> path -> mode of its watches
        self._guarded = rng.choice((0.0, 0.1, 0.4))  # share of nodes with an ACL

    def play(self) -> None:
        transcript, rng = self._transcript, self._rng
        for _ in range(3):
            self._open()
        transcript.do("A", zk.create, self._root)
        actions = {self._write: 36, self._multi: 10, self._read: 28, self._watch: 12, self._burst: 3}
        actions |= {self._login: 4, self._reconnect: 5, self._close: 2}
        for action in rng.choices(list(actions), list(actions.values()), k=STEPS):
            action(rng.choice(list(transcript.connected)))
        for name in list(transcript.dropped):
            self._resume(name)
        last = self._open()
        transcript.do(last, zk.auth, SUPERUSER)
        self._walk(last, self._root)
        for name in list(transcript.connected)[:-1]:
            transcript.close(name)
        self._walk(last, self._root)

    def _walk(self, name: str, path: str) -> None:
        for child in sorted(self._transcript.do(name, zk.get_children, path, stat=True).body[0]):
            self._walk(name, f"{path}/{child}")

    def _open(self) -> str:
        name = chr(ord("A") + len(self._modes))
        self._modes[name] = {}
        self._transcript.open(name)
        return name

    def _close(self, name: str) -> None:
        self._transcript.close(name)
        self._open()

    def _login(self, name: str) -> None:
        self._transcript.do(name, zk.auth, self._rng.choices((*_LOGINS, SUPERUSER), (4, 4, 1, 1))[0])

    def _reconnect(self, name: str) -> None:
        if self._transcript.dropped:
            self._resume(next(iter(self._transcript.dropped)))
        else:
            self._transcript.drop(name)

    def _resume(self, name: str) -> None:
        lists: list[list[str]] = [[] for _ in range(5)]
        for path, mode in self._modes[name].items():
            for index in self._rng.choice(((0,), (1,), (2,), (0, 2))) if mode == _ONCE else (2 + mode,):
                lists[index].append(path)
        self._transcript.resume(name, *(lists if lists[3] or lists[4] else lists[:3]))

    def _write(self, name: str) -> None:
        if self._rng.random() < 0.05 + self._guarded / 4:
            self._play(name, step(zk.set_acl, self._path(), self._acl(), self._version()))
        else:
            self._play(name, self._change())

    def _multi(self, name: str) -> None:
        steps = []
        for _ in range(self._rng.choice((0, 1, 2, 2, 3, 3, 5))):
            check = step(zk.check, self._path(), self._version())
            steps.append(check if self._rng.random() < 0.2 else self._change([Op.CREATE]))
        self._play(name, step(zk.multi, *steps))

    def _burst(self, name: str) -> None:
        """Requests that do not wait for each other. The deletion of a container would race with them."""
        steps = [self._rng.choice((self._change, self._query))() for _ in range(6)]
        self._play(name, *(each for each in steps if "box" not in each.text), step(zk.sync, self._root + "/sync"))

    def _read(self, name: str) -> None:
        rng, path = self._rng, self._path(new=0.25)
        watch = rng.random() < 0.7 and self._mode(name, path) == _ONCE
        reads = (
            step(zk.exists, path, watch),
            step(zk.get_data, path, watch),
            step(zk.get_children, path, watch, stat=rng.random() < 0.5),
        )
        self._play(name, rng.choice(reads) if rng.random() < 0.75 else self._query())

    def _watch(self, name: str) -> None:
        rng, watched = self._rng, self._modes[name]
        path = rng.choice(list(watched)) if watched and rng.random() < 0.35 else self._path(new=0.2, bad=0)
        removes = path in watched and rng.random() < 0.7
        mode = watched.setdefault(path, rng.choice((_PERSISTENT, _RECURSIVE)))
        if mode == _ONCE:
            self._play(name, step(zk.remove_watches, path, rng.choice((zk.CHILD_WATCH, zk.DATA_WATCH, zk.ANY_WATCH))))
        elif removes:
            self._play(name, step(zk.remove_watches, path))
        else:
            self._play(name, step(zk.add_watch, path, recursive=mode == _RECURSIVE))

    def _mode(self, name: str, path: str) -> int:
        return self._modes[name].setdefault(path, _ONCE)

    def _play(self, name: str, *steps: Step) -> None:
        for each, reply in zip(steps, self._transcript.play(name, *steps), strict=True):
            self._learn(each, reply)

    def _learn(self, played: Step, reply: Reply) -> None:
        results: list[tuple[int, Any]] = [] if reply.error else [(played.request.op, reply.body)]
        if results and played.request.op == Op.MULTI:
            results = reply.body
        for op, result in results:
            if op in {Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER}:
                self._paths.append(result if op == Op.CREATE else result[0])
        if played.request.op == Op.DELETE and not reply.error:
            self._paths[1:] = [path for path in self._paths[1:] if ascii(path) not in played.text]

    def _query(self) -> Step:
        """A read that sets no watch."""
        path = self._path()
        return self._rng.choice(
            (
                step(zk.get_acl, path),
                step(zk.get_acl, path),
                step(zk.get_data, path),
                step(zk.count_descendants, path),
                step(zk.get_ephemerals, path),
                step(zk.multi, step(zk.get_data, path), step(zk.get_children, self._path()), op=Op.MULTI_READ),
            )
        )

    def _change(self, creations: Sequence[int] = (Op.CREATE, Op.CREATE2)) -> Step:
        rng = self._rng
        data = rng.choice((None, b"", b"1", b"\0\xff", b"three"))
        kind = rng.random()
        if kind < 0.22:
            return step(zk.set_data, self._path(), data, self._version())
        if kind < 0.47:
            path = self._path()
            return step(zk.delete, f"{path}/a" if path == self._root else path, self._version())
        acl = [self._acl()] if rng.random() < self._guarded else []
        if kind < 0.53:
            return step(zk.create, self._containers[self._containers[1] not in self._paths], data, zk.CONTAINER, *acl)
        flags = rng.choice((zk.PERSISTENT, zk.PERSISTENT, zk.EPHEMERAL, zk.SEQUENTIAL, zk.EPHEMERAL | zk.SEQUENTIAL))
        path = self._path(new=0.95)
        if path in (self._root, *self._containers):
            path += "/"
        return step(zk.create, path, data, flags, *acl, op=rng.choice(creations))

    def _path(self, new: float = 0.08, bad: float = 0.04) -> str:
        rng = self._rng
        path = rng.choice(self._paths)
        if rng.random() < bad:
            return rng.choice((path[1:], *(path + end for end in _BAD_ENDS)))
        if rng.random() < new:
            return f"{rng.choice((path, path, self._root))}/{rng.choice(_NAMES)}"
        return path

    def _version(self) -> int:
        return self._rng.choice((-1, -1, -1, -1, 0, 0, 1, -2))

    def _acl(self) -> zk.Acl:
        rng = self._rng
        if rng.random() < 0.1:
            return rng.choice(_BAD_ACLS)
        return [(rng.choice((zk.ALL, rng.randrange(32))), *rng.choice(_IDS)) for _ in range(rng.randint(1, 3))]
