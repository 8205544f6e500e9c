"""What each balancer must serve. The oracle follows the hidden identities, and imports no rule of the product.

Names matter only for what a balancer cannot know. If it has missed a `was` line, a decision may wait: the server is
then *doubtful*, but still gets no decision of another one. If another server has taken its name while its address has
left the pool, that is "a new address under its name": both are then *blurred*, and no longer judged.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from tests.simulation.decisions.files import Entry, File, Place, Pool

type Subject = tuple[str, int]
type Served = dict[tuple[str, int], tuple[int, bool]]  # weight and drain, by the name of the pool and the port


@dataclass(frozen=True, eq=False)
class Fact:
    """One decision. The `value` 0 ends the earlier one."""

    kind: str
    server: int  # or the number of a network
    value: int
    is_shared: bool
    author: str = ""  # "" if a deployment has made it

    @property
    def subject(self) -> Subject:
        return self.kind, self.server


@dataclass(frozen=True, kw_only=True)
class Release:
    """A finished deployment. Its servers are known by their ports."""

    number: int
    pool: Pool  # as the file had it
    backends: tuple[Entry, ...]
    written: frozenset[int]
    former: tuple[Entry, ...] = ()  # the target of `--back`, if the oracle knows it
    former_facts: tuple[tuple[Fact, Entry], ...] = ()
    is_shared: bool
    in_use: bool = True

    @property
    def ports(self) -> set[int]:
        return {entry.port for entry in self.backends}

    def entries_in(self, pool: Pool) -> list[Entry]:
        if not self.in_use:
            return list(pool.entries)
        listed = {entry.port for entry in pool.entries}
        staying = [entry for entry in pool.entries if entry.port not in self.written - self.ports]
        return staying + [entry._replace(was="") for entry in self.backends if entry.port not in listed]

    def after_edit(self, pool: Pool) -> Release:
        listed = {entry.port for entry in pool.entries}
        lasts = not listed.isdisjoint(self.written - self.ports or self.written)
        removed = (self.written & self.ports) - listed
        left = tuple(entry for entry in self.backends if entry.port not in removed) or self.backends
        release = replace(self, pool=pool, backends=left, written=self.written - removed)
        differs = {entry.port for entry in release.entries_in(pool)} != listed
        if self.in_use and not (lasts and differs):
            return replace(release, in_use=False, former=())
        return release


@dataclass
class View:
    """What the oracle knows of one balancer."""

    file: File
    record: list[Fact] = field(default_factory=list)
    anchors: dict[Fact, Place] = field(default_factory=dict)  # under which names the balancer knows a decision
    holding: dict[Fact, Place] = field(default_factory=dict)  # those that have applied to a file of this run
    applied: dict[Fact, Place] = field(default_factory=dict)  # those that apply to the present file
    releases: dict[int, Release] = field(default_factory=dict)  # by pool
    before_trial: dict[int, Release] | None = None
    taken: set[int] = field(default_factory=set)  # the numbers of the cluster's releases
    taken_before_trial: set[int] = field(default_factory=set)
    own_servers: set[int] = field(default_factory=set)  # it has had local decisions about these
    own_pools: set[int] = field(default_factory=set)

    @property
    def is_on_trial(self) -> bool:
        return self.before_trial is not None

    def last(self) -> dict[Subject, Fact]:
        return {fact.subject: fact for fact in self.record}

    def append(self, fact: Fact) -> None:
        self.record = [each for each in self.record if each.is_shared or each.subject != fact.subject] + [fact]


def _continues(old: Pool | Entry, new: Pool | Entry) -> bool:
    return old.name in (new.name, new.was) or old.was == new.name


def is_told(old: Place, new: Place) -> bool:
    """The way back to a former name counts only at the same address."""
    is_forward = old.pool.name in (new.pool.name, new.pool.was) and old.entry.name in (new.entry.name, new.entry.was)
    is_continued = _continues(old.pool, new.pool) and _continues(old.entry, new.entry)
    return is_forward or (is_continued and old.entry.port == new.entry.port)


class Oracle:
    def __init__(self) -> None:
        self.views: dict[str, View] = {}
        self.cluster: dict[Subject, Fact] = {}
        self.anchors: dict[Fact, Place] = {}  # under which names the cluster knows a decision
        self.releases: dict[int, Release] = {}
        self.replaced: dict[int, set[int]] = defaultdict(set)  # by the cluster's releases of each pool
        self.values: dict[Subject, set[int]] = defaultdict(set)  # all that were ever decided
        self.doubtful: set[int] = set()
        self.blurred: set[int] = set()  # servers and pools
        self._left: dict[Fact, dict[str, bool]] = defaultdict(dict)  # by balancer: whether a reload has removed it
        self._names: dict[int, set[str]] = defaultdict(set)  # all that a pool or server has had

    # ---- what happens

    def decide(self, view: View, fact: Fact, place: Place | None) -> None:
        self.values[fact.subject].add(fact.value)
        if fact.is_shared:
            self.cluster.pop(fact.subject, None)
            self.cluster[fact.subject] = fact
        else:
            view.append(fact)
            view.own_servers.add(fact.server)
        if place is not None:
            self._names[fact.server].add(place.entry.name)
            (self.anchors if fact.is_shared else view.anchors)[fact] = place

    def use_file(self, view: View, file: File, *, is_checked: bool, is_start: bool = False) -> None:
        """`is_checked`: the balancer could have refused the file."""
        for identity in self.releases:
            old, new = view.file.pool(identity), file.pool(identity)
            if old and new and identity not in view.releases and not _continues(old, new):
                self.blurred.add(identity)  # for this balancer it is a new pool, which has missed the deployment
        for pool in file.pools:
            for each, identity in ((pool, pool.identity), *((entry, entry.server) for entry in pool.entries)):
                self._names[identity] |= {each.name, each.was}
        for identity, release in list(view.releases.items()):
            pool = file.pool(identity)
            self._doubt_release(release, file, is_checked=is_checked)
            if pool is not None:
                after = view.releases[identity] = release.after_edit(pool)
                servers = [entry.server for entry in after.entries_in(pool)]
                if len(servers) != len(set(servers)):  # the last deployed server stays also at its former address
                    self.blurred.add(identity)
            elif is_checked or (not is_start and view.file.pool(identity)):
                del view.releases[identity]
                if identity in self.releases:  # if the pool returns, so does what the cluster still has
                    view.taken.discard(self.releases[identity].number)
        view.file = file
        if is_checked:
            places = self.places(view)
            for fact, before in view.applied.items():
                now = self._place_of(view, fact, places)
                if now is not None and not is_told(before, now) and now.entry.port != before.entry.port:
                    self.doubtful.add(fact.server)  # with another name and address, it is another backend

    def _doubt_release(self, release: Release, file: File, *, is_checked: bool) -> None:
        identity = release.pool.identity
        pool = file.pool(identity)
        names = self._names[identity]
        for other in file.pools:
            is_heir = other != pool and not names.isdisjoint({other.name, other.was} - {""})
            if is_heir and (pool is None or not is_checked or not release.in_use):
                self.blurred |= {identity, other.identity}
        if pool is None:
            return
        if not _continues(release.pool, pool) and not (is_checked and release.after_edit(pool).in_use):
            self.blurred.add(identity)
        if any(entry.weight != 1 for entry in release.pool.entries + pool.entries):
            # Deployed servers inherit weights from the file, and a change of these ends a local weight.
            self.doubtful |= {entry.server for entry in release.backends if self.values["weight", entry.server]}
        ports = {entry.server: entry.port for entry in (*release.pool.entries, *release.backends, *release.former)}
        if any(entry.was and ports.get(entry.server, entry.port) != entry.port for entry in pool.entries):
            self.blurred.add(identity)  # with `was`, a new address is another spelling

    def synchronize(self, view: View) -> None:
        """Let a connected balancer read the cluster."""
        shared = self.cluster.values()
        view.record = [fact for fact in view.record if not fact.is_shared or fact in shared]
        for fact in shared:
            if fact not in view.record:
                view.append(fact)
            if fact in self.anchors:
                view.anchors[fact] = self.anchors[fact]

    def take_releases(self, view: View, ended: set[int]) -> None:
        for identity, release in self.releases.items():
            pool = view.file.pool(identity)
            if release.number in view.taken:
                continue
            self._doubt_release(release, view.file, is_checked=False)
            if pool is None:  # the balancer will never serve the replaced servers, so it cannot remove them
                self.doubtful |= {entry.server for entry in release.pool.entries}
                continue
            view.taken.add(release.number)
            if identity in ended:
                view.own_pools.add(identity)
                continue
            own = view.releases.get(identity)
            listed = {entry.port for entry in pool.entries}
            outdated = listed & (self.replaced[identity] | (own.written if own and own.in_use else set()))
            if not release.after_edit(pool).in_use and outdated - release.ports:
                release = replace(release, written=frozenset(outdated))
            view.releases[identity] = replace(release, former_facts=()).after_edit(pool)
            if view.before_trial is not None:
                self.blurred.add(identity)
            self.end_with_deployment(
                view, identity, {each.server for each in release.backends if each not in release.former}
            )

    def end_with_deployment(self, view: View, pool: int, servers: set[int]) -> None:
        """Local drains and weights of these servers end, and so do the backends that were added here."""

        def ends(fact: Fact) -> bool:
            is_added = fact.kind == "backend" and view.anchors[fact].pool.identity == pool
            return not fact.is_shared and bool(fact.value) and (is_added or fact.server in servers)

        view.record = [fact for fact in view.record if not ends(fact)]

    def end_added(self, pool: int, views: list[View]) -> None:
        for fact in list(self.cluster.values()):
            is_applied = any(fact in view.applied for view in views)
            if fact.kind == "backend" and is_applied and self.anchors[fact].pool.identity == pool:
                del self.cluster[fact.subject]

    # ---- what follows from it

    def places(self, view: View) -> dict[int, Place]:
        """Return the servers that the balancer has."""
        places = {}
        for pool in view.file.pools:
            release = view.releases.get(pool.identity)
            for entry in pool.entries if release is None else release.entries_in(pool):
                places[entry.server] = Place(pool, entry)
        for fact in view.last().values():
            if fact.kind == "backend" and fact.value and (place := self._place_of(view, fact, places)):
                places[fact.server] = place
        return places

    def _place_of(self, view: View, fact: Fact, places: dict[int, Place]) -> Place | None:
        """Return None if the decision does not apply to this file."""
        anchor = view.anchors.get(fact)
        if anchor is None:
            return None
        if fact.kind == "backend":
            pool = view.file.pool(anchor.pool.identity)
            return None if pool is None or fact.server in view.file.places else Place(pool, anchor.entry)
        place = places.get(fact.server)
        is_local_weight = fact.kind == "weight" and not fact.is_shared
        return None if place and is_local_weight and place.entry.weight != anchor.entry.weight else place

    def review(self, view: View, *, is_checked: bool = False) -> list[Place]:
        """Apply the rules for a balancer's present file. Returns where a decision has ceased to apply."""
        places = self.places(view)
        before, view.applied = view.applied, {}
        lost = []
        for fact in list(view.record):
            anchor = view.anchors.get(fact)
            if anchor is None:
                continue
            place = self._place_of(view, fact, places)
            self._doubt(fact, anchor, place, places, was_checked=is_checked and fact in before and bool(fact.value))
            if place is not None:
                view.applied[fact] = view.holding[fact] = place
                if not fact.is_shared and not view.is_on_trial:
                    view.anchors[fact] = place
                continue
            if fact in before and fact.value and self.is_certain(before[fact]):
                lost.append(before[fact])
            is_reweighed = fact.server in places
            if not fact.is_shared and not view.is_on_trial and (fact in view.holding or is_reweighed):
                view.record.remove(fact)
        return lost

    def _doubt(
        self, fact: Fact, anchor: Place, place: Place | None, places: dict[int, Place], *, was_checked: bool
    ) -> None:
        if place is not None and not is_told(anchor, place) and not (was_checked and not fact.is_shared):
            self.doubtful.add(fact.server)
        if place is not None and place.names == anchor.names and place.entry.port == anchor.entry.port:
            return
        pool_names, names = self._names[anchor.pool.identity] - {""}, self._names[fact.server] - {""}
        for other in places.values():
            if other.entry.server == fact.server or pool_names.isdisjoint((other.pool.name, other.pool.was)):
                continue
            is_own_one_there = place is not None and place.pool == other.pool and place.entry.port == anchor.entry.port
            is_heir = fact.kind == "backend" or not names.isdisjoint((other.entry.name, other.entry.was))
            if fact.kind == "backend" and other.pool.identity != anchor.pool.identity:
                self.blurred |= {fact.server, anchor.pool.identity, other.pool.identity}
            elif is_heir and not is_own_one_there and fact.kind != "backend" and not (was_checked and place):
                self.blurred |= {fact.server, other.entry.server}

    def is_certain(self, place: Place) -> bool:
        return place.entry.server not in self.doubtful and not self.is_blurred(place)

    def is_blurred(self, place: Place) -> bool:
        return place.entry.server in self.blurred or place.pool.identity in self.blurred

    def report(self, name: str, *, is_latest: bool) -> None:
        """A connected balancer tells the cluster what its file has."""
        view = self.views[name]
        for fact in self.cluster.values():
            if fact in view.applied:
                self._left[fact].pop(name, None)
                if is_latest:
                    self.anchors[fact] = view.applied[fact]
            elif fact in self.anchors:
                self._left[fact][name] = self._left[fact].get(name) or fact in view.holding

    def check_cluster(self, stored: bytes, over: set[Fact]) -> None:
        """A decision leaves the store when all have removed its server, and not earlier."""
        for fact in list(self.cluster.values()):
            left, anchor = self._left[fact], self.anchors.get(fact)
            is_left = sum(left.values()) == len(self.views)
            is_stored = f'"{fact.author}"'.encode() in stored if fact.author else not is_left
            is_certain = anchor is None or self.is_certain(anchor)
            if not is_stored:
                assert len(left) == len(self.views) or not is_certain or fact in over, f"the cluster has lost {fact}"
                del self.cluster[fact.subject]
            elif is_certain:
                assert not is_left, f"all have removed the server of {fact}, but it stays"

    def may_refuse(self, view: View, file: File) -> bool:
        """Whether the edit would part a decision or a deployment from its server."""
        if any(self._is_parted(view, fact, file) for fact in view.record if fact.value and fact in view.anchors):
            return True
        for identity, release in view.releases.items():
            others = [pool for pool in file.pools if pool.identity != identity or not _continues(release.pool, pool)]
            if release.in_use and any(entry.port in release.written for pool in others for entry in pool.entries):
                return True
        return not all(map(self.is_certain, view.file.places.values()))

    def _is_parted(self, view: View, fact: Fact, file: File) -> bool:
        anchor = view.anchors[fact]
        if not self.is_certain(anchor):
            return True
        before = view.applied.get(fact)
        if before is None:
            return False
        pool = file.pool(before.pool.identity)
        if pool is not None and not (_continues(anchor.pool, pool) and _continues(before.pool, pool)):
            return True
        if pool is not None and fact.kind == "backend" and before.pool.name not in (pool.name, pool.was):
            return True  # it may have been added while the file had no `was`
        for place in file.places.values():
            if place.entry.server == fact.server:
                is_reweighed = place.names != before.names and place.entry.weight != before.entry.weight
                if is_reweighed or not (is_told(anchor, place) and is_told(before, place)):
                    return True
            elif place.entry.port == before.entry.port or (place.names == before.names and place.pool == pool):
                return True
        return False

    def differences(self, view: View, served: Served) -> Iterator[str]:
        places, last = self.places(view), view.last()
        judged = {pool.name for pool in view.file.pools if pool.identity not in self.blurred}
        unexpected = {key for key in served if key[0] in judged and key[1] not in self.doubtful | self.blurred}
        self._doubt_inherited_drains(view, places, served)
        for server, place in places.items():
            key = (place.pool.name, place.entry.port)
            unexpected.discard(key)
            if self.is_blurred(place) or (server in self.doubtful and key not in served):
                continue
            if key not in served:
                yield f"{place.entry} is missing"
                continue
            weight, drained = served[key]
            is_written = server in view.file.places
            if server in self.doubtful:
                is_other_weight = weight > 100 and weight not in self.values["weight", server]
                if is_other_weight or (drained and 1 not in self.values["drain", server]):
                    yield f"{place.entry} has the decision of another server: {served[key]}"
                continue
            wanted_weight, wanted_drain = (self._value(view, kind, server) for kind in ("weight", "drain"))
            is_weight_right = weight == wanted_weight if wanted_weight else weight < 100
            if not is_weight_right or (is_written and not wanted_weight and weight != place.entry.weight):
                yield f"{place.entry} has weight {weight}, after {last.get(('weight', server))}"
            if drained != bool(wanted_drain):
                yield f"{place.entry} is {'' if drained else 'not '}drained, after {last.get(('drain', server))}"
        yield from (f"{key} should not be served" for key in unexpected)

    @staticmethod
    def _value(view: View, kind: str, server: int) -> int:
        facts = [fact for fact in view.applied if fact.subject == (kind, server)]
        return facts[-1].value if facts else 0

    def _doubt_inherited_drains(self, view: View, places: dict[int, Place], served: Served) -> None:
        """A local drain at a new address ends if nothing else can serve."""
        for fact, place in view.applied.items():
            if fact.kind == "drain" and fact.value and not fact.is_shared and place.entry.port != fact.server:
                others = (key for key in served if key[0] == place.pool.name and key[1] != place.entry.port)
                ports = {each.entry.port for each in places.values() if each.entry.port != each.entry.server}
                if all(served[key][1] or key[1] in ports for key in others):
                    self.doubtful.add(fact.server)
