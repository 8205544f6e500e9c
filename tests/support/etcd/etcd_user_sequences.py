"""Random sequences with users, roles and tokens: who may do what, and what becomes of it when the rights change.

`enabled` always agrees with the server: only the keeper of `etcd_users` ends the need for tokens, and there is a root
whenever it begins. So calls without a token are made on purpose only, and never where etcd lets strangers change
something.

Where our members check more than etcd, a change would be made in one store only. So such changes are left to the
planned sequences (`etcd_planned_users`).
"""

from base64 import b64decode, b64encode
from dataclasses import replace
from typing import Any

from tests.support.etcd.etcd_sequences import ENDS, Sequence
from tests.support.etcd.etcd_steps import Call, Login, Step, Watch
from tests.support.etcd.etcd_users import KEEPER, KEEPER_PASSWORD, ROOT

USERS = [ROOT, "ann", "bob", "eve"]
ROLES = [ROOT, "reader", "writer", "ops"]
PASSWORDS = ["one", "two", "three"]
RIGHTS = ["READ", "WRITE", "READWRITE"]
PREFIXES = [(b"a", b"b"), (b"a/", b"a0"), (b"b", b"c"), (b"\x00", b"\x00"), (b"locks/", b"locks0")]

_RIGHTS_MAX = 5  # rights of one role that a sequence grants: etcd lists more than six in an order of its own


class UserSequence(Sequence):
    """Calls of several users, while others change users, roles and rights.

    `logins` are the names of log-ins by user, the last of which has a token that is probably good. `passwords` are
    those that the users probably have.
    """

    def __init__(self, seed: int, length: int = 40) -> None:
        super().__init__(seed, length)
        self.enabled = False
        self.passwords: dict[str, str] = {}
        self.logins: dict[str, list[str]] = {}
        self.ranges: dict[str, set[tuple[bytes, bytes]]] = {}  # that a role ever had a right for
        self.watched = False

    def steps(self) -> list[Step]:
        return [*self.founded(), *(step for _ in range(self.length) for step in self.some())]

    def some(self) -> list[Step]:
        """One event, and what follows from it."""
        moves = [self.call, self.users_change, self.rights_change, self.look, self.log_in, self.stranger]
        moves += [self.watch, self.lock, self.switch]
        return self.rng.choices(moves, [52, 8, 10, 6, 8, 4, 5, 6, 3])[0]()

    # ---- the beginning

    def founded(self) -> list[Step]:
        """Users with roles, and roles with rights; mostly the need for tokens."""
        rng = self.rng
        steps: list[Step] = []
        for user in USERS:
            if rng.random() < (0.97 if user == ROOT else 0.9):
                steps.append(self.add_user(user))
        for role in ROLES[1:]:
            steps.append(Call("/v3/auth/role/add", {"name": role}))
            steps += [self.grant(role) for _ in range(rng.randint(1, 3))]
        steps += [Call("/v3/kv/put", self.put_body()) for _ in range(4)]
        for user in USERS[1:]:
            roles = rng.sample(ROLES[1:], rng.randint(1, 2))
            steps += [Call("/v3/auth/user/grant", {"user": user, "role": role}) for role in roles]
        # A sequence without any log-in would be taken for one without users.
        return steps + (self.enable() if rng.random() < 0.9 else [Login("refused", ROOT, "one")])

    def add_user(self, user: str) -> Step:
        body: dict[str, Any] = {"name": user, "password": self.rng.choice(PASSWORDS)}
        if self.rng.random() < 0.04:
            body["options"] = {"no_password": True}
        self.passwords.setdefault(user, body["password"])
        return Call("/v3/auth/user/add", body, self.administrator())

    # ---- callers

    def login(self) -> str:
        """The log-in of some user, mostly the last one; "" where no tokens are needed."""
        if not self.enabled:
            return ""
        known = [user for user in self.logins if user != KEEPER] or [KEEPER]
        logins = self.logins[self.rng.choice(known)]
        return logins[-1] if self.rng.random() < 0.93 else self.rng.choice(logins)

    def administrator(self) -> str:
        """A log-in that may mostly change users and roles."""
        if not self.enabled:
            return ""
        if self.rng.random() < 0.12:
            return self.login()
        return self.logins[KEEPER if ROOT not in self.logins or self.rng.random() < 0.5 else ROOT][-1]

    def logged_in(self, user: str, password: str) -> Step:
        name = f"{user} {next(self.numbers)}"
        self.logins.setdefault(user, []).append(name)
        return Login(name, user, password)

    def log_in(self) -> list[Step]:
        """Right and wrong passwords, users that there are and others."""
        user = self.rng.choice(USERS)
        password = self.passwords.get(user, "one")
        if self.rng.random() < 0.3:
            user = self.rng.choice([user, "nobody", ""])
            return [Login("refused", user, self.rng.choice([*PASSWORDS, "", "wrong"]))]
        return [self.logged_in(user, password)]

    # ---- calls with keys

    def call(self) -> list[Step]:
        make = self.rng.choices(
            [self.put, self.range, self.delete, self.txn, self.compaction, self.lease], [24, 26, 10, 24, 2, 14]
        )[0]
        step = make()
        assert isinstance(step, Call)
        return [replace(step, body=_forward(step.body), login=self.login())]

    def operation(self, depth: int) -> dict[str, Any]:
        """Operations whose rights etcd checks: none of nested transactions, of leases, and of previous values."""
        body = super().operation(0)
        for name in ("request_put", "requestPut"):
            for field in ("lease", "prev_kv", "prevKv"):
                body.get(name, {}).pop(field, None)
        return body

    def compaction(self) -> Step:
        return self.put() if self.watched else super().compaction()

    def stranger(self) -> list[Step]:
        """A call without a token, or with one that no server gave."""
        if not self.enabled:
            return self.call()
        step = self.rng.choice([self.put, self.range, self.delete, self.txn])()
        assert isinstance(step, Call)
        return [replace(step, body=_forward(step.body), login=self.rng.choice(["", "a log-in that never was"]))]

    def watch(self) -> list[Step]:
        self.watched = True
        requests = []
        for _ in range(self.rng.randint(1, 3)):
            body: dict[str, Any] = {"key": self.key()}
            if self.rng.random() < 0.7:
                ends = [end for end in ENDS if end > b64decode(body["key"])]  # etcd checks no range without an end
                body["range_end"] = self.data(self.rng.choice(ends or [b""]))
            if self.rng.random() < 0.3:
                body["prev_kv"] = True
            requests.append({"create_request": body})
        return [Watch(f"stream {next(self.numbers)}", tuple(requests), len(requests), self.login())]

    def lock(self) -> list[Step]:
        """A lock or an election that is free, with a lease of its own, so that its fate is the caller's right."""
        number = next(self.numbers)
        name = self.rng.choice([b"a", b"locks/x", b"b"]) + b"/%d" % number
        login, lease = self.login(), 300 + number
        grant = Call("/v3/lease/grant", {"TTL": 600, "ID": lease}, login)
        self.revision += 1
        if self.rng.random() < 0.6:
            key = self.data(name + b"/%x" % lease)
            return [
                grant,
                Call("/v3/lock/lock", {"name": self.data(name), "lease": lease}, login),
                Call("/v3/lock/unlock", {"key": key}, self.login()),
            ]
        return [
            grant,
            Call("/v3/election/campaign", {"name": self.data(name), "lease": lease, "value": "dg=="}, login),
            Call("/v3/election/leader", {"name": self.data(name)}, self.login()),
        ]

    # ---- users, roles and rights

    def users_change(self) -> list[Step]:
        """A user comes, goes, or gets another password; mostly it logs in again."""
        rng = self.rng
        user = rng.choice(USERS)
        match rng.choice(["add", "delete", "changepw", "changepw"]):
            case "add":
                step = self.add_user(user)
            case "delete":
                step = Call("/v3/auth/user/delete", {"name": user}, self.administrator())
            case _:
                password = self.passwords[user] = rng.choice(PASSWORDS)
                step = Call("/v3/auth/user/changepw", {"name": user, "password": password}, self.administrator())
        if not self.enabled or rng.random() < 0.3:
            return [step]
        return [step, self.logged_in(user, self.passwords.get(user, "one"))]

    def rights_change(self) -> list[Step]:
        rng = self.rng
        user, role = rng.choice(USERS), rng.choice(ROLES)
        match rng.choice(["grant", "revoke", "permission", "permission", "permission", "no permission", "role"]):
            case "grant":
                return [Call("/v3/auth/user/grant", {"user": user, "role": role}, self.administrator())]
            case "revoke":
                return [Call("/v3/auth/user/revoke", {"name": user, "role": role}, self.administrator())]
            case "permission":
                return [self.grant(role)]
            case "no permission":
                key, end = self.some_range()
                body = {"role": role, "key": self.data(key), "range_end": self.data(end)}
                return [Call("/v3/auth/role/revoke", body, self.administrator())]
            case _:
                path = rng.choice(["/v3/auth/role/add", "/v3/auth/role/delete"])
                return [Call(path, {"name" if path.endswith("add") else "role": role}, self.administrator())]

    def grant(self, role: str) -> Step:
        """A right of a role. Ranges touch, overlap, have no end, or are single keys.

        etcd changes the right for a range only if it is the first with this key; else the role has two for it.
        """
        key, end = self.some_range()
        known = self.ranges.setdefault(role, set())
        again = (key, end) in known
        if (again and sum(first == key for first, _ in known) > 1) or (not again and len(known) >= _RIGHTS_MAX):
            return Call("/v3/auth/role/get", {"role": role}, self.administrator())
        known.add((key, end))
        right = {self.name("permType"): self.enum(RIGHTS), "key": self.data(key), "range_end": self.data(end)}
        return Call("/v3/auth/role/grant", {"name": role, "perm": right}, self.administrator())

    def some_range(self) -> tuple[bytes, bytes]:
        if self.rng.random() < 0.6:
            return self.rng.choice(PREFIXES)
        key = self.rng.choice([b"a", b"a/1", b"b", b"c"])
        return key, self.rng.choice([end for end in ENDS if end > key or end in (b"", b"\x00")])

    def look(self) -> list[Step]:
        rng = self.rng
        path, body = rng.choice(
            [
                ("user/get", {"name": rng.choice([*USERS, "nobody", ""])}),
                ("role/get", {"role": rng.choice([*ROLES, "nothing", ""])}),
                ("user/list", {}),
                ("role/list", {}),
                ("status", {}),
            ]
        )
        return [Call(f"/v3/auth/{path}", body, self.login() if rng.random() < 0.5 else self.administrator())]

    # ---- the need for tokens

    def switch(self) -> list[Step]:
        return self.disable() if self.enabled else self.enable()

    def enable(self) -> list[Step]:
        """Every call needs a token from now on."""
        self.enabled = True
        self.passwords.setdefault(ROOT, "one")
        users = [(user, self.passwords[user]) for user in USERS if user in self.passwords]
        logins = [self.logged_in(user, password) for user, password in [(KEEPER, KEEPER_PASSWORD), *users]]
        return [
            Call("/v3/auth/user/add", {"name": ROOT, "password": "one"}),
            Call("/v3/auth/user/grant", {"user": ROOT, "role": ROOT}),
            Call("/v3/auth/enable", {}),
            *logins,
        ]

    def disable(self) -> list[Step]:
        """The keeper logs in first, so it is certain that no call needs a token afterwards."""
        login = self.logged_in(KEEPER, KEEPER_PASSWORD)
        assert isinstance(login, Login)
        self.enabled = False
        self.logins.clear()
        return [login, Call("/v3/auth/disable", {}, login.name)]


def _forward(body: Any) -> Any:
    """A body whose ranges do not end before they begin: etcd may refuse them or not."""
    if isinstance(body, list):
        return [_forward(part) for part in body]
    if not isinstance(body, dict):
        return body
    found = {name: _forward(part) for name, part in body.items()}
    for name in ("range_end", "rangeEnd"):
        if name in found and b"\0" < b64decode(found[name]) <= b64decode(found["key"]):
            found[name] = b64encode(b"\0").decode()
    return found
