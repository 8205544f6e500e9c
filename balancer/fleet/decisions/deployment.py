"""A deployment under way: the backends that come, go and stay in a pool, and their weights at the present step.

Invariant: a deployment overlays the other live changes, and edits none of them before it finishes. So deleting the
record undoes it, and a release that does not know the record serves as before the deployment.
"""

from collections.abc import Collection, Iterator, Sequence
from math import gcd

import msgspec

from balancer.admin.changes import WEIGHT_MAX
from balancer.admin.deployments import scope_words, ways_to_end
from balancer.config.model import Backend, Pool
from balancer.config.model.pools import Rollout
from balancer.config.renames import Address, address_of
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.deployed import (
    Deployed,
    addresses_of,
    heirs_of,
    named_by,
    regular,
    shares_address,
    with_settings_of,
    without_settings,
)


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    pool: str
    was: str = ""  # the former name of the pool, to which a rollback of the file returns
    owner: str
    written: tuple[Backend, ...]  # the pool's backends in the file, without `joined`
    old: tuple[Backend, ...]
    new: tuple[Backend, ...]
    kept: tuple[Backend, ...]  # they served before, and belong to the deployed addresses too
    weights: dict[str, int]  # by name, before shares apply; 0 for an old backend that was out of use
    percent: int = 0  # the share of the new backends
    move_sessions: bool = False
    version: str = ""
    is_final: bool = False  # the last verdict has passed
    lends: bool = True
    everywhere: bool | None = None  # as in `Deployed`
    joined: tuple[Address, ...] = ()  # the file has got them since the beginning, so they are not replaced
    restored: tuple[LiveChange, ...] = ()  # by `--back`; a drained backend is not in `new`, and returns at the end

    def __post_init__(self) -> None:
        if self.weights.keys() != set(names_of(self.old + self.new + self.kept)):  # a damaged file
            raise ValueError("the weights of a deployment do not match its backends")

    def __str__(self) -> str:
        return f"a deployment of {', '.join(names_of(self.new + self.kept))} is at {self.percent} %"

    def ways_to_end(self) -> str:
        return ways_to_end(self.pool, scope_words(self.everywhere))

    def applied_to(self, pool: Pool) -> Pool:
        """Shares are weights. Workers lift the `share` of a standing in an overload, and it is too coarse for 1 %."""
        present = set(names_of(pool.backends))
        further = tuple(entry for entry in self.new + self.kept if entry.name not in present)
        return msgspec.structs.replace(pool, backends=pool.backends + further, rollout=self._rollout())

    def following(self, pool: Pool, added: Collection[Backend]) -> Deployment | None:
        """Follow an edit of the file, or return None if it takes a server away. `added` have their own settings."""
        if pool.name == self.pool and pool.backends == self.written and not self.joined:
            return self
        every = self.old + self.new + self.kept
        heirs = heirs_of(regular(self.written) + every, regular(pool.backends))
        if not heirs.keys() >= set(regular(self.written)):
            return None
        if any(bool(entry.weight) != bool(heirs[entry].weight) for entry in regular(self.written)):
            return None
        known = {heirs[entry] for entry in self.written + self.old if entry in heirs}
        joined = [entry for entry in regular(pool.backends) if entry not in known]
        written = tuple(entry for entry in pool.backends if entry not in joined)
        template = msgspec.structs.replace(pool, backends=written)
        unwritten = [entry for entry in every if entry not in heirs]
        heirs |= {entry: entry if entry in added else with_settings_of(template, entry) for entry in unwritten}
        weights = {heirs[entry].name: self._weight_after(entry, heirs[entry], pool) for entry in every}
        if len(weights) < len(every) or set(names_of(unwritten)) & set(names_of(pool.backends)):
            return None  # two of its backends would have one name
        old, new, kept = (tuple(heirs[entry] for entry in side) for side in (self.old, self.new, self.kept))
        restored = tuple(change.at(heirs[change.entry]) for change in self.restored if change.entry in heirs)
        return msgspec.structs.replace(
            self,
            pool=pool.name,
            was=self.was if pool.name == self.pool else self.pool,
            written=written,
            joined=addresses_of(joined),
            old=old,
            new=new,
            kept=kept,
            weights=weights,
            restored=restored,
        )

    def _weight_after(self, before: Backend, after: Backend, pool: Pool) -> int:
        """A live weight or drain stays."""
        weight = self.weights[before.name]
        return after.weight if after.weight and weight == before.weight and pool.uses_weights else weight

    def _rollout(self) -> Rollout | None:
        if not self.new:
            return None
        serving = tuple(name for name, weight in self.weights.items() if weight)
        # In the end, the kept backends share the traffic with the new ones.
        new = names_of(self.new + self.kept if self.percent == 100 else self.new)
        lenders = serving if self.lends and self.percent else ()
        return Rollout(
            version=self.version, new=tuple(new), percent=self.percent, lenders=lenders, is_final=self.is_final
        )

    def result(
        self, earlier: Deployed | None, file: Sequence[Pool] = (), ending: tuple[LiveChange, ...] = ()
    ) -> Deployed:
        """`file` has the pools that are on disk now. `ending` has the changes of the old backends."""
        loaded = Pool(name=self.pool, backends=self.written)
        on_disk = next((pool for pool in file if pool.name == self.pool), loaded)
        named = named_by(on_disk)
        standbys = addresses_of(entry for entry in self.written + on_disk.backends if not entry.weight)
        backends = tuple(
            msgspec.structs.replace(without_settings(entry), weight=0 if address_of(entry) in standbys else 1)
            for entry in self._staying()
        )
        written = self._covered(on_disk, earlier)
        result = Deployed(backends=backends, file=named, written=written)
        is_needed = any(result.applied_to(pool).backends != pool.backends for pool in (loaded, on_disk))
        number = (0 if earlier is None else earlier.number) + bool(self.everywhere)
        result = msgspec.structs.replace(result, in_use=is_needed, everywhere=self.everywhere, number=number)
        replaced = tuple(entry for entry in self.old if self.weights[entry.name])
        if replaced or self.new:
            former = tuple(map(without_settings, replaced + self.kept))
            return msgspec.structs.replace(result, former=former, former_changes=ending, version=self.version)
        if earlier is None:
            return result
        return msgspec.structs.replace(
            result, former=earlier.former, former_changes=earlier.former_changes, version=earlier.version
        )

    def _staying(self) -> tuple[Backend, ...]:
        out_of_use = tuple(change.entry for change in self.restored if change.stops_work)
        return self.kept + self.new + out_of_use

    def _covered(self, on_disk: Pool, earlier: Deployed | None) -> tuple[Backend, ...]:
        """Return `Deployed.written`."""
        left_behind = tuple(entry for entry in self.written if not shares_address([entry], self._staying()))
        replaced_before = () if earlier is None else addresses_of(earlier.originals)
        joined = set(self.joined).difference(replaced_before)
        entries = [entry for entry in regular(left_behind + on_disk.backends) if address_of(entry) not in joined]
        weights = dict.fromkeys(replaced_before + addresses_of(entry for entry in entries if entry.weight), 1)
        covered = (
            msgspec.structs.replace(without_settings(each), weight=weights.get(address_of(each), 0)) for each in entries
        )
        return tuple(dict.fromkeys(covered))

    def settings(self) -> Iterator[tuple[Backend, int, bool]]:
        """Yield each backend that the deployment controls, its weight, and whether it is drained."""
        weights = self._shared_weights() if 0 < self.percent < 100 else self.weights
        for entries, drained in ((self.new, self.percent == 0), (self.kept, False), (self.old, self.percent == 100)):
            for entry in entries:
                if self.weights[entry.name]:
                    yield entry, weights[entry.name], drained

    def _shared_weights(self) -> dict[str, int]:
        """Give the new backends `percent` of the whole weight, and keep the proportions on each side."""
        new = {name: self.weights[name] for name in names_of(self.new)}
        others = {name: self.weights[name] for name in names_of(self.old + self.kept)}
        new_factor = self.percent * sum(others.values())
        other_factor = (100 - self.percent) * sum(new.values())
        exact = {name: weight * new_factor for name, weight in new.items()}
        exact |= {name: weight * other_factor for name, weight in others.items()}
        divisor = max(gcd(*exact.values()), max(exact.values()) / WEIGHT_MAX, 1)
        return {name: max(round(weight / divisor), 1) for name, weight in exact.items()}


def names_of(entries: Sequence[Backend]) -> list[str]:
    return [entry.name for entry in entries]
