"""Seeded random sequences of `etcdctl` commands, each for an empty store.

They avoid the cases of docs/reference/etcd-differences.yaml, which the comparison of the JSON API proves. `$0`, `$1`,
... stand for the leases in the order of their grants.
"""

import shlex
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

KEYS = ("a", "a/1", "b", "b/1", "b/é", "c")  # fewer than seven: see order-of-ties
VALUES = ("1", "2", "10", "two words", "", "grüße", "x" * 70_000)  # the last one exceeds a window of HTTP/2
MARKED = "b"
"""All watches include this key."""
UNKNOWN_LEASE = "1234abcd"
_WATCHED = (["b"], ["b", "--prefix"], ["a/", "b/2"], ["", "--prefix"])
# No two begin with the same key: see changed-permissions.
_PERMITTED = (["a"], ["a/", "--prefix"], ["b", "b/2"], ["b/", "--from-key"], ["c", "--prefix"])
_USERS, _ROLES = ("ann", "bob"), ("dev", "ops")


@dataclass(frozen=True, slots=True)
class Command:
    """A command that ends by itself."""

    words: tuple[str, ...]
    stdin: str = ""

    def __str__(self) -> str:
        return shlex.join(word[:20] for word in self.words) + (f" <<< {self.stdin!r}" if self.stdin else "")


@dataclass(frozen=True, slots=True)
class Watch:
    """A command that runs beside the later ones."""

    words: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AwaitWatches:
    """Wait until each watch has printed `mark` or has ended."""

    mark: str


type Step = Command | Watch | AwaitWatches


class KeySequence:
    """Keys, transactions, leases, locks, compactions and watches."""

    LENGTH = 20

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._steps: list[Step] = []
        self._revision = 1  # the store has at least this one
        self._compacted = 0
        self._leases = 0
        self._watching = False

    def steps(self) -> list[Step]:
        """Draw the sequence."""
        for key in self._random.sample(KEYS, 3):
            self._add("put", key, self._random.choice(VALUES[:4]))
            self._revision += 1
        self._draw({
            self._put: 6, self._get: 7, self._delete: 2, self._transaction: 3, self._lease: 4,
            self._compact: 1, self._watch: 2, self._lock: 0.5, self._maintain: 0.5,
        })  # fmt: skip
        self._mark()
        self._add("get", "", "--prefix", "-w", "json")
        return self._steps

    def _draw(self, weights: dict[Callable[[], None], float]) -> None:
        for add in self._random.choices(list(weights), list(weights.values()), k=self.LENGTH):
            add()

    def _add(self, *words: str, stdin: str = "") -> None:
        self._steps.append(Command(words, stdin))

    def _some(self, chance: float, *options: str) -> list[str]:
        return [option for option in options if self._random.random() < chance]

    def _format(self) -> list[str]:
        return self._random.choice(([], [], ["-w", "json"], ["-w", "fields"], ["--hex"]))

    def _range(self) -> list[str]:
        first, last = sorted(self._random.sample(KEYS, 2))
        return self._random.choice(
            ([first], [first, last], [first, "--prefix"], [last, "--from-key"], ["", "--prefix"])
        )

    def _some_lease(self) -> str:
        return f"${self._random.randrange(self._leases)}" if self._leases and self._some(0.9, "") else UNKNOWN_LEASE

    def _put(self) -> None:
        key, value = self._random.choice(KEYS), self._random.choice(VALUES[:4] * 3 + VALUES)
        lease = f"--lease={self._some_lease()}"
        words = self._random.choice(
            ([value], [value], [value], [value, lease], [value, lease], [value, "--ignore-lease"], ["--ignore-value"])
        )
        self._revision += words == [value]
        self._add("put", key, *words, *self._some(0.3, "--prev-kv"), *self._format())

    def _get(self) -> None:
        choice = self._random.choice
        options = self._some(
            0.25,
            f"--limit={choice((1, 2, 4))}",
            f"--rev={self._random.randint(1, self._revision + 3)}",
            f"--sort-by={choice(('CREATE', 'KEY', 'MODIFY', 'VALUE', 'VERSION'))}",
            f"--order={choice(('ASCEND', 'DESCEND'))}",
            choice(("--keys-only", "--print-value-only")),
            "--consistency=s",
        )
        self._add("get", *self._range(), *options, *self._format())

    def _delete(self) -> None:
        self._add("del", *self._range(), *self._some(0.5, "--prev-kv"), *self._format())

    def _transaction(self) -> None:
        self._add("txn", *self._format(), stdin=self._transaction_text())

    def _transaction_text(self) -> str:
        choice, count = self._random.choice, self._random.randint
        compares = [
            f'{choice(("create", "mod", "version", "value"))}("{choice(KEYS)}") {choice(("=", "!=", "<", ">"))} '
            f'"{choice((0, 1, 2, self._revision))}"\n'
            for _ in range(count(0, 2))
        ]
        success, failure = ([self._operation() for _ in range(count(0, 3))] for _ in range(2))
        return "".join((*compares, "\n", *success, "\n", *failure, "\n"))

    def _operation(self) -> str:
        key, range_ = self._random.choice(KEYS), " ".join(word or '""' for word in self._range())
        return self._random.choice((f"put {key} {self._random.randint(1, 3)}\n", f"get {range_}\n", f"del {range_}\n"))

    def _lease(self) -> None:
        lease = self._some_lease()
        if not self._leases or self._some(0.2, ""):
            self._leases += 1
            self._add("lease", "grant", str(self._random.choice((600, 3600, 9_000_000_000))))
            return
        words = (["timetolive", lease], ["timetolive", lease, "--keys"], ["keep-alive", "--once", lease], ["list"])
        self._add("lease", *self._random.choice((*words, ["revoke", lease], ["grant", "9000000001"])))

    def _compact(self) -> None:
        self._mark()  # a watch that lags would end or not, by chance
        revision = self._random.choice((self._random.randint(1, self._revision),) * 4 + (1000,))
        if revision <= self._revision:
            self._compacted = max(self._compacted, revision)
        self._add("compaction", str(revision), *self._some(0.5, "--physical"))

    def _watch(self) -> None:
        start = self._random.randint(1, self._revision)
        start += start == self._compacted  # see deletions-at-the-compacted-revision
        words = ("watch", *self._random.choice(_WATCHED), f"--rev={start}", *self._some(0.5, "--prev-kv"))
        self._steps.append(Watch(words))
        self._watching = True
        self._mark()

    def _mark(self) -> None:
        if self._watching:
            mark = f"mark-{len(self._steps)}."
            self._add("put", MARKED, mark)
            self._revision += 1
            self._steps.append(AwaitWatches(mark))

    def _lock(self) -> None:
        self._add("lock", "--ttl=600", "lock", "printenv", "ETCD_LOCK_KEY", "ETCD_LOCK_REV")
        self._revision += 2

    def _maintain(self) -> None:
        self._add(*self._random.choice((["alarm", "list"], ["alarm", "disarm"], ["endpoint", "health"], ["defrag"])))


class UserSequence(KeySequence):
    """Users and roles, and what they may do with keys."""

    def steps(self) -> list[Step]:
        self._add("put", "a", "1")
        self._add("auth", "enable")  # too early
        self._add("user", "add", "root:root")
        self._add("user", "grant-role", "root", "root")
        for user, role in zip(_USERS, _ROLES, strict=True):
            self._add("user", "add", f"{user}:{user}")
            self._add("role", "add", role)
            self._add("user", "grant-role", user, role)
            for keys in (self._random.choice(_PERMITTED[:3]), self._random.choice(_PERMITTED[3:])):
                self._add("role", "grant-permission", role, "readwrite", *keys)
        self._add("auth", "enable")
        self._draw({self._use: 6, self._manage: 4})
        self._add("--user=root:root", "auth", "disable")
        self._add("get", "", "--prefix", "-w", "json")
        return self._steps

    def _login(self, *likely: str) -> list[str]:
        login = self._random.choice((*likely * 6, "ann:ann", "bob:new", "eve:eve", ""))
        return [f"--user={login}"] if login else []

    def _use(self) -> None:
        key, previous = self._random.choice(KEYS), self._some(0.3, "--prev-kv")
        commands = (["get", key], ["get", *self._range()], ["put", key, "2", *previous], ["del", key, *previous])
        login = self._login("ann:ann", "bob:bob")
        if login and self._some(0.15, ""):
            self._add(*login, "txn", stdin=self._transaction_text())
        else:
            self._add(*login, *self._random.choice(commands))

    def _manage(self) -> None:
        choice = self._random.choice
        user, role = choice((*_USERS * 3, "eve")), choice((*_ROLES * 3, "new"))
        grant = ["role", "grant-permission", role, choice(("read", "write", "readwrite")), *choice(_PERMITTED)]
        commands = (
            *(grant, grant, grant, ["role", "revoke-permission", role, *choice(_PERMITTED)]),
            *(["role", verb, role] for verb in ("add", "get", "get", "delete")),
            *(["user", verb, user, role] for verb in ("grant-role", "revoke-role")),
            *(["user", "add", f"{user}:{user}"], ["user", "passwd", user, "--interactive=false"]),
            *(["user", "get", user], ["user", "get", user, "--detail"], ["user", "delete", choice((user, "root"))]),
            *(["user", "list"], ["role", "list"], ["auth", "status"]),
        )
        words = choice(commands)
        self._add(*self._login("root:root", "root:root"), *words, stdin="new\n" if "passwd" in words else "")
