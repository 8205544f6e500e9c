"""One seeded sequence. After each step, the balancers come to rest, and the oracle judges them.

In half of the sequences, the pools come from a shared configuration. In the others, each machine has its own file, and
an edit reaches one after the other.
"""

import json
import re
from collections import Counter
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from random import Random
from typing import Any, get_args

from balancer.admin.authors import Author
from balancer.admin.changes import NewBackend, OutOfReachError, RefusedChangeError
from balancer.admin.deployments import Order
from tests.simulation.decisions.durations import Durations
from tests.simulation.decisions.files import Editor, Entry, File, Place, Pool, address
from tests.simulation.decisions.machine import Fleet, Machine
from tests.simulation.decisions.oracle import Fact, Oracle, Release, View
from tests.support.virtual.fleet import Restore

NAMES = ("n1", "n2", "n3")
STEPS = 16
_CLIENT = "192.0.2.7"
_YEAR = 365 * 86_400
_CLOCK_ERRORS = (0, 0, 0, 180, -180, 7200, -7200, 20 * _YEAR, -20 * _YEAR)
_WAS_LINE = re.compile(r'`was: ("[^"]+")` to (pool|backend) ([\w:.]*\w)')
_NEW_POOL = re.compile(r"is now backend \S+ of pool (\w+)")


class Sequence:
    """`seen` counts what has happened, and `log` tells it."""

    def __init__(self, seed: int, seen: Counter[str], fleet: Fleet) -> None:
        self.log: list[str] = []
        self._seen = seen
        self._rng = Random(seed)
        self._editor = Editor(self._rng)
        self._is_shared = self._rng.random() < 0.5
        self._versions = [self._editor.first_file()]
        self._favourite = self._rng.choice(list(self._latest.places))
        self._fleet = fleet
        self._kind_of_restore: Restore = self._rng.choice(get_args(Restore.__value__))
        self._backups: list[bytes] = []
        self._oracle = Oracle()
        self._durations = Durations(self._oracle.views)
        self._boots: Counter[str] = Counter()
        self._saved_files: dict[str, File] = {}  # the shared text with which a machine starts
        self._machines = fleet.machines  # those that run
        self._connected: set[str] = set()
        self._pushed: File | None = None

    @property
    def _latest(self) -> File:
        return self._versions[-1]

    def play(self) -> None:
        self._note("begin", f"shared={self._is_shared} {self._latest}")
        for name in NAMES:
            self._install(name)
        self._rest()
        self._back_up()
        steps = [*[self._drain_or_weigh] * 7, *[self._edit] * 7, self._restart, self._restart, self._stop]
        steps += [self._cut, self._mend, self._mend, self._replace_machine, self._block, self._discard]
        if self._rng.random() < 0.4:
            steps += [self._add, self._add, self._delete, self._write_down]
        if self._rng.random() < 0.4:
            steps += [*[self._deploy] * 4, self._write_down]
        if self._rng.random() < 0.4:
            steps += [self._back_up, self._back_up, *[self._restore] * 4]
        if self._rng.random() < 0.4:
            steps += [*[self._block] * 5, *[self._set_clock] * 3, *[self._wait] * 3, self._restart]
        for _ in range(STEPS):
            self._rng.choice(steps)()
            self._rest()
        if self._pushed is not None:
            self._end_push()
            self._rest()
        for name in NAMES:
            self._bring_back(name)
        self._rest()
        self._seen["servers"] += len(self._latest.places)
        self._seen["servers judged to the end"] += sum(map(self._oracle.is_certain, self._latest.places.values()))

    def _note(self, kind: str, *details: object) -> None:
        self._seen[kind] += 1
        self.log.append(" ".join([kind, *map(str, details)]))

    def _pick(self) -> tuple[str, Machine, View]:
        name = self._rng.choice(sorted(self._machines))
        return name, self._machines[name], self._oracle.views[name]

    def _scope(self) -> bool:
        return self._rng.random() < 0.6

    # ---- the verdicts

    def _rest(self) -> None:
        self._fleet.come_to_rest()
        oracle = self._oracle
        values = self._fleet.decisions()
        ended = self._ended_releases(values)
        for name in sorted(self._connected):
            view = oracle.views[name]
            oracle.synchronize(view)
            oracle.take_releases(view, ended)
            oracle.review(view)
            if not view.is_on_trial:
                oracle.report(name, is_latest=view.file == self._latest)
        oracle.check_cluster(b"".join(values), self._durations.over(self._fleet.loop.now))
        served = {name: machine.served() for name, machine in self._machines.items()}
        for name in self._machines:
            view = oracle.views[name]
            if name in self._connected:
                oracle.synchronize(view)
            oracle.review(view)
            differences = list(oracle.differences(view, served[name]))
            assert not differences, f"{name}: {differences}"
        self._judge_blocks()
        for one, other in combinations(sorted(self._connected), 2):
            if served[one] != served[other] and oracle.views[one].file == oracle.views[other].file:
                self._explain_difference(one, other)

    def _ended_releases(self, values: list[bytes]) -> set[int]:
        ended = set()
        for identity, release in self._oracle.releases.items():
            mark = f'"deploy {release.number}"'.encode()
            if not any(mark in value for value in values):
                ended.add(identity)
        return ended

    def _judge_blocks(self) -> None:
        self._durations.exchange(self._connected)
        for name, machine in self._machines.items():
            is_blocked = self._durations.is_blocked(name, self._fleet.loop.now)
            self._seen[f"blocked: {is_blocked}"] += 1
            assert is_blocked in (None, machine.blocks(_CLIENT)), f"{name} must {'not ' * (not is_blocked)}block"

    def _explain_difference(self, one: str, other: str) -> None:
        """Only a local decision may make a difference between connected balancers with one file."""
        oracle = self._oracle
        views = [oracle.views[one], oracle.views[other]]
        first, second = self._machines[one].served(), self._machines[other].served()
        pools = {pool.name: pool for pool in views[0].file.pools}
        for (pool_name, port), _ in first.items() ^ second.items():
            pool = pools[pool_name]
            server = next((entry.server for entry in pool.entries if entry.port == port), port)
            is_own = any(server in view.own_servers or pool.identity in view.own_pools for view in views)
            is_unclear = not oracle.blurred.isdisjoint((server, pool.identity))
            assert is_own or is_unclear or pool.identity in oracle.releases, f"{one} and {other} differ in {port}"

    # ---- commands

    def _command(self, name: str, fact: Fact, place: Place | None, call: Coroutine[Any, Any, object]) -> None:
        self._note(fact.kind, "at", name, fact, place and place.entry)
        try:
            self._machines[name].run(call)
        except OutOfReachError:
            assert fact.is_shared
            assert name not in self._connected
            self._note("out of reach")
        else:
            self._oracle.decide(self._oracle.views[name], fact, place)

    def _fact(self, kind: str, server: int, value: int, *, is_shared: bool) -> tuple[Fact, Author]:
        fact = Fact(kind, server, value, is_shared, f"author {self._editor.number()}")
        return fact, Author(by=fact.author)

    def _served_places(self, machine: Machine, view: View) -> dict[int, Place]:
        served, places = machine.served(), self._oracle.places(view)
        return {server: each for server, each in places.items() if (each.pool.name, each.entry.port) in served}

    def _drain_or_weigh(self) -> None:
        name, machine, view = self._pick()
        places = self._served_places(machine, view)
        if not places:
            return
        place = places.get(self._favourite) if self._rng.random() < 0.6 else None
        place = place or self._rng.choice(list(places.values()))
        kind = self._rng.choice(["drain", "drain", "weight"])
        value = 0 if self._rng.random() < 0.25 else {"drain": 1, "weight": 100 + self._editor.number()}[kind]
        fact, author = self._fact(kind, place.entry.server, value, is_shared=self._scope())
        change: dict[str, Any] = {"weight": None, "drained": bool(value)}
        if kind == "weight":
            change = {"weight": value or "file", "drained": None}
        backend = machine.name_of(place.pool.name, place.entry.port)
        call = machine.operator.change(place.pool.name, backend, **change, everywhere=fact.is_shared, author=author)
        self._command(name, fact, place, call)

    def _block(self) -> None:
        name, machine, _ = self._pick()
        fact, author = self._fact("block", 0, self._rng.choice([0, 1, 1]), is_shared=self._scope())
        seconds = self._rng.choice([1500, 4500]) if fact.value else 0
        self._note("for", seconds)
        self._durations.decide(
            fact, self._fleet.loop.now + seconds, name, self._connected if fact.is_shared else {name}
        )
        self._command(name, fact, None, machine.block(_CLIENT, seconds, everywhere=fact.is_shared, author=author))

    def _add(self) -> None:
        name, machine, view = self._pick()
        place = Place(self._rng.choice(view.file.pools), self._editor.new_entry())
        self._favourite = self._rng.choice([self._favourite, place.entry.server])
        fact, author = self._fact("backend", place.entry.server, 1, is_shared=self._scope())
        backend = NewBackend(address=place.entry.name)
        call = machine.operator.add(place.pool.name, backend, everywhere=fact.is_shared, author=author)
        self._command(name, fact, place, call)

    def _delete(self) -> None:
        name, machine, view = self._pick()
        added = [each for each in view.last().values() if each.kind == "backend" and each.value]
        added = [each for each in added if each in view.applied and self._oracle.is_certain(view.applied[each])]
        if added:
            old = self._rng.choice(added)
            place = view.applied[old]
            fact, author = self._fact("backend", old.server, 0, is_shared=old.is_shared and self._scope())
            call = machine.operator.delete(*place.names, everywhere=fact.is_shared, author=author)
            self._command(name, fact, place, call)

    def _discard(self) -> None:
        name, machine, view = self._pick()
        if view.is_on_trial:
            return
        self._note("discard", "at", name)
        assert machine.reload(view.file, discard=True).ok
        view.record = [fact for fact in view.record if fact.is_shared]
        view.own_pools |= view.releases.keys()
        view.releases = {}

    # ---- deployments

    def _deploy(self) -> None:
        name, machine, view = self._pick()
        oracle = self._oracle
        favourite = view.file.places.get(self._favourite)
        pool = self._rng.choice(view.file.pools) if favourite is None else favourite.pool
        everywhere = name in self._connected and self._scope()
        names = [name, *sorted(self._connected - {name})] if everywhere else [name]
        views = [oracle.views[each] for each in names]
        is_unclear = any(not oracle.is_certain(one) for each in views for one in self._places_in(each, pool))
        if (
            is_unclear
            or pool.identity in oracle.blurred
            or any(each.file.pool(pool.identity) != pool for each in views)
        ):
            return
        own, stored = view.releases.get(pool.identity), oracle.releases.get(pool.identity)
        is_current = own is not None and (not everywhere or (stored is not None and stored.number == own.number))
        back = own is not None and is_current and bool(own.former) and self._rng.random() < 0.6
        ports = {entry.server: entry.port for entry in pool.entries}
        if own is not None and any(ports.get(entry.server, entry.port) != entry.port for entry in own.former):
            back = False  # the server would be in the pool twice
        target = own.former if own and back else tuple(self._editor.new_entry() for _ in range(self._rng.randint(1, 2)))
        number = self._editor.number()
        addresses = [address(entry.port) for entry in target]
        self._note("back" if back else "deploy", pool.name, "at", names, target)
        if back and everywhere:
            addresses = machine.former_in_cluster(pool.name)
        owner = f"deploy {number}"
        begin = Order("begin", owner, tuple(addresses) if everywhere or not back else (), back=back)
        if not self._order_deployment(names, pool.name, begin, everywhere=everywhere):
            return
        release = Release(number=number, pool=pool, backends=target, written=frozenset(), is_shared=everywhere)
        for each in views:
            self._finish(each, pool, release, back=back)
        if everywhere:
            release = view.releases[pool.identity]
            if not (is_current or stored is None):
                release = replace(release, former=())
            for each in views:
                each.releases[pool.identity] = replace(
                    each.releases[pool.identity], former=release.former if each is view else ()
                )
            oracle.releases[pool.identity] = replace(release, in_use=True, former=())
            oracle.replaced[pool.identity] |= {entry.port for entry in pool.entries + release.former}
            oracle.end_added(pool.identity, views)

    def _order_deployment(self, names: list[str], pool: str, begin: Order, *, everywhere: bool) -> bool:
        """Return False if a drain of the cluster prevents it."""
        machines = [self._machines[name] for name in names]
        try:
            for order in (begin, Order("commit", begin.owner), Order("finish", begin.owner)):
                for machine in machines:
                    machine.order(pool, order, everywhere=everywhere)
        except RefusedChangeError as error:
            if "in the whole cluster" not in str(error):
                raise
            self._note("deployment refused")
            for machine in machines:
                if pool in machine.live.changes.deployments:
                    machine.order(pool, Order("undo", begin.owner), everywhere=everywhere)
            return False
        return True

    def _places_in(self, view: View, pool: Pool) -> list[Place]:
        return [place for place in self._oracle.places(view).values() if place.pool.identity == pool.identity]

    def _finish(self, view: View, pool: Pool, release: Release, *, back: bool) -> None:
        """Tell the oracle of a finished deployment at one balancer."""
        oracle = self._oracle
        earlier = view.releases.get(pool.identity)
        present = {place.entry.server: place.entry for place in self._places_in(view, pool)}
        listed = {entry.port: entry for entry in pool.entries}
        facts = [
            fact for fact in view.last().values() if fact in view.applied and fact.value and fact.kind != "backend"
        ]
        drained = {fact.server for fact in facts if fact.kind == "drain"}
        serving = [entry for server, entry in present.items() if server not in drained]
        backends = {entry.port: listed.get(entry.port, entry) for entry in release.backends}
        kept = {entry.server for entry in serving if entry.port in backends}
        restored: list[tuple[Fact, Entry]] = []
        if back and earlier is not None:
            for fact, entry in earlier.former_facts:
                is_drained = any(
                    each.kind == "drain" and each.server == fact.server for each, _ in earlier.former_facts
                )
                is_replaced = entry.port in listed and listed[entry.port].server not in present
                if is_replaced if is_drained else entry.port in backends and entry.server not in kept:
                    now = backends[entry.port] = listed.get(entry.port, entry)
                    if fact.kind == "drain" or now.weight == entry.weight:
                        restored.append((fact, now))
        oracle.end_with_deployment(view, pool.identity, {*present, *(each.server for each in backends.values())} - kept)
        for fact, entry in restored:
            oracle.decide(
                view, replace(fact, is_shared=fact.is_shared and release.is_shared, author=""), Place(pool, entry)
            )
        for fact in view.last().values():
            is_added_here = fact.kind == "backend" and fact in view.applied and view.applied[fact].pool == pool
            if is_added_here and fact.is_shared and not release.is_shared:
                oracle.decide(view, Fact("backend", fact.server, 0, is_shared=False), view.applied[fact])
        ending = tuple((fact, present[fact.server]) for fact in facts if fact.server in present.keys() - kept)
        release = replace(release, backends=tuple(backends.values()), written=frozenset(listed))
        release = replace(release, former=tuple(serving), former_facts=ending)
        in_use = {entry.port for entry in release.entries_in(pool)} != listed.keys()
        view.releases[pool.identity] = replace(release, in_use=in_use)
        view.taken.add(release.number)
        if not release.is_shared:
            view.own_pools.add(pool.identity)
        if view.before_trial is not None:
            oracle.blurred.add(pool.identity)

    # ---- edits

    def _reload(self, name: str, file: File, *, is_ordered: bool = False) -> tuple[str, ...]:
        """Return the reasons of a refusal. With `is_ordered`, the cluster has decided on the file."""
        machine, view, oracle = self._machines[name], self._oracle.views[name], self._oracle
        refusals, ended = machine.reload_with_reasons(file, is_ordered=is_ordered)
        if refusals and not is_ordered:
            self._note("refusal", "at", name, refusals)
            assert oracle.may_refuse(view, file), "the refusal has no cause"
            return refusals
        self._note("reload", "at", name, ended)
        oracle.use_file(view, file, is_checked=not is_ordered)
        for place in oracle.review(view, is_checked=not is_ordered):
            is_said = any(f"backend {place.entry.name}" in text for text in ended)
            if any(address(place.entry.port) in text for text in refusals):
                oracle.doubtful.add(place.entry.server)  # its address has moved, so the decision waits
            assert is_said or is_ordered, f"a decision about {place.entry} ends, and the reload does not say so"
        return ()

    def _repaired(self, file: File, refusals: tuple[str, ...]) -> File | None:
        """Add the `was` lines that the refusals print. Returns None if they ask for something else."""
        for text in refusals:
            lines = _WAS_LINE.findall(text)
            if not lines:
                return None
            for was, kind, name in lines:
                pool_name = name if kind == "pool" else _NEW_POOL.findall(text)[0]
                pool = next(each for each in file.pools if each.name == pool_name)
                if kind == "pool":
                    file = file.with_pool(pool._replace(was=json.loads(was)))
                else:
                    entry = next(each for each in pool.entries if each.name == name)
                    file = file.with_entry(pool, entry._replace(was=json.loads(was)))
        assert file.is_valid, "the printed line makes the file invalid"
        return file

    def _is_truthful(self, file: File, repaired: File) -> bool:
        """An operator adds no `was` that names another pool or server."""
        known = [view.file for view in self._oracle.views.values()] + self._versions
        for pool in repaired.pools:
            old = file.pool(pool.identity)
            assert old is not None
            formers = filter(None, (each.pool(pool.identity) for each in known))
            if pool.was != old.was and not any(each.name == pool.was for each in formers):
                return False
        return True

    def _reload_with_advice(self, name: str, file: File) -> File | None:
        """Return the file that the balancer has accepted."""
        refusals = self._reload(name, file)
        if not refusals:
            return file
        repaired = self._repaired(file, refusals)
        if repaired is None or not self._is_truthful(file, repaired):
            return None
        self._note("was added", repaired)
        if self._reload(name, repaired):
            view = self._oracle.views[name]
            is_unclear = any(
                not self._oracle.is_certain(view.anchors[fact]) for fact in view.record if fact in view.anchors
            )
            assert is_unclear, "the printed line does not help"
            return None
        return repaired

    def _next_file(self) -> File:
        if len(self._versions) > 1 and self._rng.random() < 0.2:
            file = self._rng.choice(self._versions[-3:-1])
            self._note("rollback", file)
        else:
            file = self._editor.edited(self._latest, self._favourite)
            self._note("edit", file)
        return file

    def _write_down(self) -> None:
        """Write the deployed and added backends of one pool into the file."""
        _, _, view = self._pick()
        pool = self._rng.choice(self._latest.pools)
        entries = tuple(place.entry for place in self._places_in(view, pool))
        file = self._latest.with_pool(pool._replace(entries=entries))
        if view.file == self._latest != file and file.is_valid and self._pushed is None and not self._behind():
            self._note("written down", file)
            self._bring(file)

    def _behind(self) -> list[str]:
        if self._is_shared:
            return []
        return [name for name in sorted(self._machines) if self._oracle.views[name].file != self._latest]

    def _edit(self) -> None:
        if self._pushed is not None:
            self._end_push()
        elif behind := self._behind():
            self._roll_out(self._rng.choice(behind), self._latest)
        else:
            self._bring(self._next_file())

    def _bring(self, file: File) -> None:
        if self._is_shared:
            self._push(file)
        else:
            self._roll_out(self._pick()[0], file)
        while self._rng.random() < 0.7 and (self._pushed is not None or self._behind()):
            self._rest()
            self._edit()

    def _roll_out(self, name: str, file: File) -> None:
        accepted = self._reload_with_advice(name, file)
        if accepted is None and file == self._latest:  # others have it already, and a start is never refused
            self._start(name, file)
        elif accepted is not None and accepted != self._latest:
            self._versions.append(accepted)

    def _push(self, file: File) -> None:
        names = sorted(self._connected)
        for name in names:
            if refusals := tuple(self._machines[name].refusals_of(file)):
                self._note("refusal", "at", name, refusals)
                assert self._oracle.may_refuse(self._oracle.views[name], file), "the refusal has no cause"
                repaired = self._repaired(file, refusals)
                if repaired is None or not self._is_truthful(file, repaired):
                    return
                file = repaired
                self._note("was added", file)
        self._pushed = file
        for name in names:
            view = self._oracle.views[name]
            self._machines[name].live.begin_trial()
            view.before_trial, view.taken_before_trial = dict(view.releases), set(view.taken)
            if self._reload(name, file):
                self._end_push(may_store=False)
                return

    def _end_push(self, *, may_store: bool = True) -> None:
        file, self._pushed = self._pushed, None
        assert file is not None
        is_stored = may_store and bool(self._connected) and self._rng.random() < 0.7
        self._note("push stored" if is_stored else "push rolled back")
        if is_stored:
            self._versions.append(file)
        for name in sorted(self._machines):
            if name in self._connected and is_stored:
                self._end_trial(name, keeps=self._oracle.views[name].file == file)
            else:
                self._end_trial(name, keeps=False)
            if name in self._connected:
                self._catch_up(name)

    def _end_trial(self, name: str, *, keeps: bool) -> None:
        view = self._oracle.views[name]
        if view.before_trial is None:
            return
        if not keeps:
            view.releases = view.before_trial
            view.taken |= view.taken_before_trial
            self._reload(name, self._saved_files[name], is_ordered=True)
        self._machines[name].end_trial()
        self._saved_files[name] = view.file
        view.before_trial = None
        self._oracle.review(view)

    def _catch_up(self, name: str) -> None:
        view = self._oracle.views[name]
        if self._is_shared and view.file != self._latest and not view.is_on_trial:
            self._reload(name, self._latest, is_ordered=True)
            self._saved_files[name] = self._latest

    # ---- mishaps

    def _install(self, name: str) -> None:
        self._fleet.wipe(name)
        self._durations.install(name, self._rng.choice(_CLOCK_ERRORS))
        self._note("clock", name, self._durations.errors[name])
        self._oracle.views[name] = View(self._latest)
        self._saved_files[name] = self._latest
        self._start(name, self._latest, connects=True)

    def _replace_machine(self) -> None:
        name = self._rng.choice(NAMES)
        self._note("new machine", name)
        self._install(name)

    def _start(self, name: str, file: File, *, connects: bool = False) -> None:
        view = self._oracle.views[name]
        connects = connects or name in self._connected
        self._connected.discard(name)
        self._fleet.start(name, file, clock_error=self._durations.errors[name], boot=str(self._boots[name]))
        if view.before_trial is not None:
            view.releases, view.before_trial = view.before_trial, None
            view.taken |= view.taken_before_trial
        view.holding.clear()
        self._oracle.use_file(view, file, is_checked=False, is_start=True)
        self._oracle.review(view)
        if connects:
            self._connect(name)

    def _connect(self, name: str) -> None:
        """The balancer reads the cluster's decisions before it loads the shared configuration."""
        view, oracle = self._oracle.views[name], self._oracle
        self._connected.add(name)
        self._machines[name].connect()
        if self._is_shared and view.file != self._latest and not view.is_on_trial:
            self._fleet.come_to_rest()
            oracle.synchronize(view)
            oracle.take_releases(view, self._ended_releases(self._fleet.decisions()))
            oracle.review(view)
            oracle.report(name, is_latest=False)
            self._catch_up(name)

    def _restart(self) -> None:
        self._start_again(self._rng.choice(NAMES), connects=self._rng.random() < 0.7)

    def _start_again(self, name: str, *, connects: bool) -> None:
        if not self._is_shared and not self._behind() and self._rng.random() < 0.3:
            self._versions.append(self._next_file())
        if self._rng.random() < 0.5:
            self._durations.reboot(name)
            self._boots[name] += 1
            self._note("reboot", name)
        if self._rng.random() < 0.3:
            self._note("clock", name, error := self._rng.choice(_CLOCK_ERRORS))
            self._durations.errors[name] = error
        self._note("start", name, f"connects={connects}")
        self._connected.discard(name)
        self._start(name, self._saved_files[name] if self._is_shared else self._latest, connects=connects)

    def _stop(self) -> None:
        if len(self._machines) > 1:
            name = self._pick()[0]
            self._note("stop", name)
            self._fleet.stop(name)
            self._connected.discard(name)

    def _set_clock(self) -> None:
        name, machine, _ = self._pick()
        error = self._durations.errors[name] = machine.virtual.processes.clock_error = self._rng.choice(_CLOCK_ERRORS)
        self._note("clock set", name, error)
        machine.virtual.advance(1)

    def _wait(self) -> None:
        """All leases end meanwhile."""
        self._note("wait", seconds := self._rng.choice([1000, 3000]))
        self._fleet.loop.jump(seconds)
        self._reconnect()

    def _back_up(self) -> None:
        self._note("backup", len(self._backups))
        self._backups.append(self._fleet.backup())

    def _restore(self) -> None:
        """The oracle hears nothing of it, because it must change nothing."""
        if self._connected:
            number, kind = self._rng.randrange(len(self._backups)), self._kind_of_restore
            self._note("restore", number, kind)
            self._fleet.restore(self._backups[number], kind)
            self._reconnect()

    def _reconnect(self) -> None:
        self._fleet.loop.settle()
        for name in sorted(self._connected):
            self._machines[name].connect()

    def _cut(self) -> None:
        name, machine, _ = self._pick()
        self._note("cut", name)
        machine.cut()
        self._connected.discard(name)

    def _mend(self) -> None:
        with suppress(IndexError):
            self._bring_back(self._rng.choice(sorted(set(NAMES) - self._connected)))

    def _bring_back(self, name: str) -> None:
        if name not in self._machines:
            self._start_again(name, connects=True)
        elif name not in self._connected:
            self._note("mend", name)
            self._connect(name)
        self._rest()
