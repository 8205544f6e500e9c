"""The content of a finished deployment, and what it makes of a pool of the file. No I/O.

A deployment means "C and D replace A and B". It lasts while the file lists A or B, and other entries serve beside C and
D. A file with neither ends it. So does one that sends the traffic to E, and keeps A or B only as backups or with
weight 0. One guard delays the end: a deployed server answers, and one of the file does not.

A server is its address as written. Another spelling continues it only through `was`.

Invariant: a record that is out of use never comes into use again. It stays for `--back` and for the cache's key.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec
from msgspec.structs import replace

from balancer.admin.deployments import scope_words
from balancer.admin.overrides import DISCARD_ALL, Override, command
from balancer.admin.status import address_text
from balancer.config.model import Backend, Pool
from balancer.config.renames import Address, address_of
from balancer.fleet.decisions.backend_change import LiveChange


class Deployed(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    backends: tuple[Backend, ...]  # only names and addresses count, and weight 0 for a standby of the file
    file: tuple[Address, ...]  # the regular addresses with a weight, in the last file that was not held back
    # The regular entries of the file at the deployment, in all later spellings. Those in `backends` were kept. Weight 0
    # marks a standby, which was not replaced, and so serves when it gets a weight.
    written: tuple[Backend, ...] = ()
    former: tuple[Backend, ...] = ()  # they served before the deployment
    former_changes: tuple[LiveChange, ...] = ()  # the weights and drains of the backends that it has taken out
    replaced: tuple[Address, ...] = ()  # in the cluster: by this deployment or earlier ones; the oldest come first
    version: str = ""
    number: int = 0  # it rises with each cluster-wide deployment, and shows if a client has put an old value back
    everywhere: bool | None = None  # whether it is the cluster's; None if the balancer had no cluster
    in_use: bool = True
    silent: tuple[Address, ...] = ()  # the servers of a newer file that did not answer

    @property
    def holds_back_file(self) -> bool:
        return self.in_use and bool(self.silent)

    @property
    def originals(self) -> list[Backend]:
        """A and B."""
        return [entry for entry in self.written if entry.weight and self.in_use]

    def is_contested(self, pool: Pool) -> bool:
        """Whether `reviewed` must know which servers answer."""
        return self.in_use and not self._is_listed_in(pool)

    def _is_listed_in(self, pool: Pool) -> bool:
        named = named_by(pool)
        names_others = not set(named).issubset(addresses_of(self.backends))
        counting = named if names_others else addresses_of(pool.backends)
        return named == self.file or not self._anchors().isdisjoint(counting)

    def _anchors(self) -> set[Address]:
        """Return the replaced addresses, or the kept ones if the deployment has only added servers."""
        originals = set(addresses_of(self.originals))
        return originals.difference(addresses_of(self.backends)) or originals

    def following(self, pool: Pool) -> Deployed:
        """Take over the names and spellings that the backends have in an edited `pool`."""
        deployed = addresses_of(self.backends)
        # A replaced server stays replaced in its former spelling, to which a rollback of the file may return.
        replaced = (replace(entry, name="") for entry in self.written if address_of(entry) not in deployed)
        written = {address_of(entry): entry for entry in (*replaced, *_respelled_former(self.written, pool))}
        return replace(
            self,
            backends=_respelled(self.backends, pool),
            written=tuple(written.values()),
            former=_respelled_former(self.former, pool),
        )

    def is_left_by(self, own: Deployed | None, pool: Pool) -> bool:
        """Whether a balancer, whose last deployment is `own`, serves other backends from its file than these."""
        deployed = set(addresses_of(self.following(pool).backends))
        return not (own is not None and own.in_use) and not deployed.issubset(addresses_of(regular(pool.backends)))

    def reviewed(self, pool: Pool, answering: Collection[Address]) -> Deployed:
        """Decide between this deployment and `pool`, which was just read from the file."""
        named = named_by(pool)
        if not self.is_contested(pool):
            record = replace(self._without_removed(pool), file=named, silent=())
            if not self.in_use and self._is_other_release(named):
                former = (
                    Backend(name=address_text(*each), host=each[0], port=each[1], path=each[2]) for each in self.file
                )
                record = replace(record, former=tuple(former), former_changes=())
            return replace(record, in_use=record.overrides(pool))
        deployed = addresses_of(self.backends)
        silent = tuple(address for address in named if address not in answering)
        deployed_answer = any(address in answering for address in deployed)
        if silent and deployed_answer and named != deployed:
            return replace(self, silent=silent)
        ended = replace(self, in_use=False, file=named, silent=silent)
        if named == deployed:
            return ended
        # The file brings another version, which must not get the cached pages of this one.
        return replace(ended, former=self.backends, former_changes=(), version=f"{self.version}+")

    def _is_other_release(self, named: Collection[Address]) -> bool:
        """Whether the file has exchanged all its servers. `--back` then returns to those of the file before."""
        return bool(named and self.file) and {*self.file, *addresses_of(self.backends)}.isdisjoint(named)

    def warning(self, pool: str) -> str:
        silent = f"the file names {listed(self.silent)}, where no server answered"
        deployed = listed(addresses_of(self.backends))
        if self.in_use:
            return f"{silent}, so the pool keeps the deployed {deployed}"
        if self.former == self.backends:
            back = command("deploy", pool, "--back", *scope_words(self.everywhere))
            return f"{silent}; {back} returns to {deployed}"
        return silent

    def endings(self, pool: Pool) -> list[str]:
        reason = "the backends of the file take the place of this deployed one"
        return [f"pool {pool.name}: backend {entry.name}: {reason}" for entry in self._missing_in(pool)]

    def _without_removed(self, pool: Pool) -> Deployed:
        """An entry that the deployment has kept leaves the pool when it leaves the file, unless it is the last."""
        kept = set(addresses_of(self.written)).intersection(addresses_of(self.backends))
        removed = kept.difference(addresses_of(pool.backends))
        backends = tuple(entry for entry in self.backends if address_of(entry) not in removed)
        written = tuple(entry for entry in self.written if address_of(entry) not in removed)
        return replace(self, backends=backends or self.backends, written=written)

    def applied_to(self, pool: Pool) -> Pool:
        replaced = set(self.replaced_in(pool))
        entries = {entry.name: entry for entry in pool.backends if entry not in replaced}
        entries |= {entry.name: entry for entry in self.brought_into(pool)}
        return replace(pool, backends=tuple(entries.values()), version=self.version)

    def overrides(self, pool: Pool) -> bool:
        """Whether other servers get the traffic than the file says."""
        return named_by(self.applied_to(pool)) != named_by(pool)

    def replaced_in(self, pool: Pool) -> list[Backend]:
        if not self.in_use:
            return []
        deployed = set(addresses_of(self.backends))
        return [entry for entry in self._covered_in(pool) if address_of(entry) not in deployed]

    def brought_into(self, pool: Pool) -> list[Backend]:
        """Return the deployed backends that the file lacks, or lists with weight 0."""
        if not self.in_use:
            return []
        serving = self._serving_in(pool)
        standbys = [entry for entry in regular(pool.backends) if not entry.weight and address_of(entry) in serving]
        return [*(replace(entry, weight=1) for entry in standbys), *self._missing_in(pool)]

    def _covered_in(self, pool: Pool) -> tuple[Backend, ...]:
        """Return A and B as the file has them now, or all regular entries of a file that is held back."""
        if self.is_contested(pool):
            return regular(pool.backends)
        originals = set(addresses_of(self.originals))
        written = set(addresses_of(self.written))
        return tuple(
            each for each in regular(pool.backends) if address_of(each) in (originals if each.weight else written)
        )

    def _serving_in(self, pool: Pool) -> set[Address]:
        """Leave out the deployed addresses that the file has since made backups or given weight 0, unless all are."""
        deployed = set(addresses_of(self.backends))
        standbys = addresses_of(entry for entry in self.backends if not entry.weight)
        resting = set(addresses_of(pool.backends)).difference(named_by(pool), standbys)
        return deployed - resting or deployed

    def override_of(self, pool: Pool) -> Override:
        named = named_by(pool)
        text = f"deployed to {listed(addresses_of(self.backends))}, but the file names {listed(named) or 'no server'}"
        anchors = sorted(self._anchors().intersection(addresses_of(pool.backends)))
        if anchors and set(anchors).isdisjoint(named) and not self.holds_back_file:
            text += f"; the deployment lasts until you remove {listed(anchors)} from the file"
        if ignored := sorted(self._serving_in(pool).intersection(addresses_of(pool.backends)).difference(named)):
            text += f"; weight 0 or `backup` has no effect for {listed(ignored)}"
        scope = scope_words(self.everywhere)
        if named:
            deploy = command("deploy", pool.name, *(address_text(*address) for address in named), *scope)
            to_file = deploy if self.everywhere else f"{deploy}, or {DISCARD_ALL}"
        else:
            to_file = f"{DISCARD_ALL}, at each balancer" if self.everywhere else DISCARD_ALL
        if not self.former:
            return Override(pool.name, text, to_file, aim="return to the file")
        back = f"{command('deploy', pool.name, '--back', *scope)}, for {listed(addresses_of(self.former))}"
        return Override(pool.name, text, f"{back}. To return to the file: {to_file}")

    def in_words(self, pool: str) -> str:
        return " ".join(["deploy", pool, *(address_text(*address) for address in addresses_of(self.backends))])

    def _missing_in(self, pool: Pool) -> Iterator[Backend]:
        """Yield the deployed backends that the file lacks."""
        missing = self._serving_in(pool).difference(addresses_of(regular(pool.backends)))
        names = {entry.name for entry in pool.backends}
        covered = replace(pool, backends=self._covered_in(pool))
        for entry in self.backends:
            if address_of(entry) in missing:
                name = f"{entry.name}-deployed" if entry.name in names else entry.name
                yield with_settings_of(covered, replace(entry, name=name))


def heirs_of(earlier: Iterable[Backend], entries: Sequence[Backend]) -> dict[Backend, Backend]:
    """Return the one of `entries` that continues each earlier entry, by its address or by `was`."""
    by_both = {(entry.name, address_of(entry)): entry for entry in entries}
    by_was = {entry.was: entry for entry in entries if entry.was}
    by_address = {address_of(entry): entry for entry in reversed(entries)}
    heirs = {}
    for old in earlier:
        address = address_of(old)
        told = by_was.get(old.name) or by_was.get(address_text(*address)) if old.name else None
        if heir := by_both.get((old.name, address)) or told or by_address.get(address):
            heirs[old] = heir
    return heirs


def _respelled(entries: Sequence[Backend], pool: Pool) -> tuple[Backend, ...]:
    heirs = heirs_of(entries, pool.backends)
    respelled = (replace(without_settings(heirs.get(entry, entry)), weight=entry.weight) for entry in entries)
    return tuple(dict.fromkeys(respelled))


def _respelled_former(entries: Sequence[Backend], pool: Pool) -> tuple[Backend, ...]:
    """An entry gives up a name that the file has given to another server, because a later `was` means that one."""
    addresses = {entry.name: address_of(entry) for entry in pool.backends}
    return tuple(
        replace(each, name=address_text(*address_of(each)))
        if addresses.get(each.name) not in (None, address_of(each))
        else each
        for each in _respelled(entries, pool)
    )


def without_settings(entry: Backend) -> Backend:
    return Backend(name=entry.name, host=entry.host, port=entry.port, path=entry.path)


def with_settings_of(pool: Pool, entry: Backend) -> Backend:
    """Give an address that the file lacks the settings of the entries that it replaces."""
    written = [each for each in regular(pool.backends) if each.weight] or regular(pool.backends)
    # Two versions at one host have different ports, so the old `check_port` would reach the old version.
    check_ports = {each.check_port for each in written if each.port == entry.port}
    return replace(
        without_settings(entry),
        weight=max((each.weight for each in written if each.weight), default=1),
        max_connections=min((each.max_connections for each in written if each.max_connections), default=None),
        check_port=check_ports.pop() if entry.port and len(check_ports) == 1 else None,
    )


def shares_address(entries: Iterable[Backend], others: Iterable[Backend]) -> bool:
    return not set(map(address_of, entries)).isdisjoint(map(address_of, others))


def regular(entries: Iterable[Backend]) -> tuple[Backend, ...]:
    return tuple(entry for entry in entries if not entry.backup)


def named_by(pool: Pool) -> tuple[Address, ...]:
    return addresses_of(entry for entry in regular(pool.backends) if entry.weight)


def addresses_of(entries: Iterable[Backend]) -> tuple[Address, ...]:
    return tuple(sorted(set(map(address_of, entries))))


def listed(addresses: Iterable[Address]) -> str:
    return ", ".join(address_text(*address) for address in addresses)
