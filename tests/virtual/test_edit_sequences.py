"""Random edits, restarts, drains and deployments with logged-in users agree with a model that knows only servers."""

from contextlib import ExitStack
from random import Random

import pytest

from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.deploying import Terminal
from tests.support.virtual.logged_in import SERVERS, User, host, ip, run_servers, serving, site

SEEDS = (0, 8, 32)  # 8 ends a deployment beside a drain, and 32 brings back the name of a pool
EVENTS = {"respell": 5, "rename pool": 2, "add": 2, "remove": 2, "write": 1, "drain": 2, "undrain": 1, "deploy": 2}
MOVING_SEEDS = (1, 2)
MOVING_EVENTS = EVENTS | {"move": 5, "check": 2}
CHECKS = ({}, {"health_check": "/healthz"}, {"health_check": "/ready"})


class Model:
    """Names, host names, settings, health checks and restarts do not appear, because they change nothing."""

    def __init__(self):
        self.file = {1, 2, 3}
        self.replaced, self.deployed, self.drained = set(), set(), set()
        self.inherited = set()  # these drains have followed a name to a new address

    @property
    def pool(self):
        return (self.file - self.replaced) | self.deployed

    @property
    def serving(self):
        """A user keeps the session as long as its server is one of these."""
        return self.pool - self.drained

    def load(self, file):
        self.file = file
        if not file & self.replaced:
            self.replaced, self.deployed = set(), set()
        self.drained &= self.pool

    def move(self, old, new):
        self.file = self.file - {old} | {new}
        if old in self.drained:
            self.drained = self.drained - {old} | {new}
            self.inherited.add(new)

    def end_needed_drains(self):
        if not self.serving:
            self.drained -= self.inherited
        self.inherited &= self.drained

    def deploy(self, servers):
        self.replaced, self.deployed, self.drained = set(self.file), servers, set()


class Operator:
    def __init__(self, folder, stack, rng):
        self.pool = "app"
        self.entries = {}
        self.check = {}
        self._names, self._loaded_pool = {}, ""
        self._sticky = rng.choice(["cookie", {"cookie": "SRV"}, {"application_cookie": "sid"}, {"header": "X-Session"}])
        self._folder, self._stack, self._rng = folder, stack, rng

    def respell(self, *, may_swap):
        """A name cannot go to another server while there are decisions."""
        rng = self._rng
        free = [name for name in "abcdefghijklmnopqr" if may_swap or name not in self._names.values()]
        for server, name in zip(self.entries, rng.sample(free, 9), strict=False):
            settings = rng.choice([{}, {"weight": 2}, {"max_connections": 50}])
            address = rng.choice([ip, host])(server)
            self.entries[server] = {"address": address, **rng.choice([{}, {"name": name}]), **settings}

    def _told(self):
        """Return the pool with the `was` of each rename since the last load."""
        names = {server: each.get("name", each["address"]) for server, each in self.entries.items()}
        gone = {server: name for server, name in self._names.items() if name not in names.values()}
        backends = [each | ({"was": gone[server]} if server in gone else {}) for server, each in self.entries.items()]
        was = {} if self._loaded_pool in ("", self.pool) else {"was": self._loaded_pool}
        self._names, self._loaded_pool = names, self.pool
        return {"backends": backends, **was}

    def move(self, old, new):
        self.entries[new] = self.entries.pop(old) | {"address": self._rng.choice([ip, host])(new)}

    def load(self, file, *, restarts):
        """Return whether a reload has warned of lost sessions."""
        self.entries = {server: self.entries.get(server, {"address": ip(server)}) for server in sorted(file)}
        text = site(**{self.pool: {"sticky": self._sticky, **self._told(), **self.check}})
        print(restarts, text)
        if not restarts:
            self.virtual.write(text)
            return "lose their sessions" in str(self.virtual.admin("/api/v1/reload", "POST"))
        self._stack.close()
        self.virtual = self._stack.enter_context(virtual_daemon(self._folder))
        run_servers(self.virtual)
        self.virtual.start(text)
        return False

    def set_state(self, server, state):
        [pool] = self.virtual.admin("/api/v1/pools")["pools"]
        [name] = [each["name"] for each in pool["backends"] if each["address"] in (ip(server), host(server))]
        self.virtual.admin(f"/api/v1/pools/{self.pool}/backends/{name}", "PATCH", {"state": state})


def seeds(quick):
    return [*quick, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(40) if seed not in quick)]


@pytest.mark.parametrize("seed", seeds(SEEDS))
def test_only_what_was_edited_changes(tmp_path, monkeypatch, seed):
    play(tmp_path, monkeypatch, seed, EVENTS)


@pytest.mark.parametrize("seed", seeds(MOVING_SEEDS))
def test_drains_and_sessions_agree_when_addresses_and_health_checks_change(tmp_path, monkeypatch, seed):
    play(tmp_path, monkeypatch, seed, MOVING_EVENTS)


@pytest.mark.parametrize("restarts", [False, True], ids=["reload", "restart"])
@pytest.mark.parametrize("check", CHECKS[:2], ids=["same check", "other check"])
def test_a_drain_and_a_session_follow_their_names_into_a_renamed_pool(tmp_path, restarts, check):
    with ExitStack() as stack:
        operator = Operator(tmp_path, stack, Random(0))
        operator.entries = {server: {"name": name, "address": ip(server)} for server, name in enumerate("abc", 1)}
        operator.load({1, 2, 3}, restarts=True)
        operator.set_state(1, "drain")
        [user] = [user for user in (User(operator.virtual), User(operator.virtual)) if user.home == 2]
        operator.pool, operator.check = "shop", check
        operator.move(1, 4)
        operator.move(2, 5)
        operator.load({3, 4, 5}, restarts=restarts)
        assert [user.visit(operator.virtual) for _ in range(3)] == [5, 5, 5]
        assert serving(operator.virtual) == {3, 5}


def play(tmp_path, monkeypatch, seed, events):
    rng, model, users = Random(seed), Model(), []
    with ExitStack() as stack:
        operator = Operator(tmp_path, stack, rng)
        operator.load(model.file, restarts=True)
        for event in rng.choices(list(events), list(events.values()), k=30):
            unused = sorted(set(SERVERS) - model.file - model.pool)
            server = rng.choice(sorted(model.pool))
            print(event, server, vars(model))
            if event == "deploy" and len(unused) > 1:
                model.deploy(set(rng.sample(unused, 2)))
                addresses = [ip(each) for each in sorted(model.deployed)]
                assert (
                    Terminal(operator.virtual, monkeypatch).deploy(*addresses, "--move-sessions", pools=operator.pool)
                    == 0
                )
            elif event == "drain":
                model.drained.add(server)
                model.inherited.discard(server)
                operator.set_state(server, "drain")
            elif event == "undrain":
                model.drained.discard(server)
                operator.set_state(server, "active")
            else:
                before = model.serving
                if event == "move" and unused:
                    move_a_backend(model, operator, users, rng.choice(unused), rng)
                model.load(edited(event, model, operator, rng))
                restarts = rng.random() < 0.3
                assert operator.load(model.file, restarts=restarts) == (not restarts and not before <= model.serving)
            model.end_needed_drains()
            if operator.check:
                operator.virtual.advance(1)  # a new address gets no work before its first check
            users = [user for user in users if user.home in model.serving]
            if model.serving:
                assert serving(operator.virtual, 3 * len(model.pool)) == model.serving
                users += [User(operator.virtual), User(operator.virtual)]
            for user in rng.sample(users, len(users) // 2):  # the others sleep through several edits
                assert user.visit(operator.virtual) == user.home


def move_a_backend(model, operator, users, new, rng):
    """Give a named backend a new address. Another one stays, or nothing would show that a renamed pool is the same."""
    named = [old for old in sorted(model.file - model.replaced - model.deployed) if "name" in operator.entries[old]]
    if named and len(model.file) > 1:
        old = rng.choice(named)
        model.move(old, new)
        operator.move(old, new)
        for user in users:
            if user.home == old:
                user.home = new


def edited(event, model, operator, rng):
    """Return the servers of the next file."""
    if event == "add":
        return model.file | {rng.choice(SERVERS)}
    if event == "remove":
        return model.file - {rng.choice(sorted(model.file))} or model.file
    if event == "write":
        return model.pool
    if event in ("rename pool", "move", "check"):
        operator.pool = rng.choice(["app", "shop", "blog"])
    if event in ("move", "check"):
        operator.check = rng.choice(CHECKS)
    if event != "move":  # the name is all that a moved backend keeps
        operator.respell(may_swap=not (model.drained or model.deployed))
    return model.file
