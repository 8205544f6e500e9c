"""The result of a pool's last deployment. No I/O.

A deployment replaces addresses, and nothing else. It ends when the file names other addresses than it did then. One
guard delays this: a deployed server answers, and one of the file does not.

Invariant: a record that is out of use never comes into use again. It stays for `--back` and for the cache's key.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from balancer.admin.overrides import DISCARD_ALL, Override, command
from balancer.admin.status import address_text
from balancer.config.model import Backend, Pool
from balancer.config.renames import Address, address_of

ABSENT_MAX = 100  # records of pools that have left the file; the newest wait for their return


class Deployed(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    pool: str
    backends: tuple[Backend, ...]  # only names and addresses count, and weight 0 for a standby of the file
    file: tuple[Address, ...]  # what the file named at the deployment, or at the last load after its end
    former: tuple[Backend, ...] = ()  # they served before the deployment
    twins: tuple[str, ...] = ()  # other pools had the same addresses, so they are not this pool under a new name
    version: str = ""
    in_use: bool = True
    is_absent: bool = False  # its pool has left the file, and so was not renamed
    silent: tuple[Address, ...] = ()  # the servers of a newer file that did not answer

    @property
    def holds_back_file(self) -> bool:
        return self.in_use and bool(self.silent)

    def is_contested(self, pool: Pool) -> bool:
        """Whether `reviewed` must know which servers answer."""
        return self.in_use and named_by(pool) != self.file

    def recognises(self, pool: Pool) -> bool:
        named = named_by(pool)
        return bool(named) and (named == self.file or any(address in named for address in self.silent))

    def reviewed(self, pool: Pool, answering: Collection[Address]) -> "Deployed":
        """Decide between this deployment and `pool`, which was just read from the file."""
        named = named_by(pool)
        if not self.is_contested(pool):
            return replace(self, file=named, silent=())
        deployed = addresses_of(self.backends)
        silent = tuple(address for address in named if address not in answering)
        deployed_answer = any(address in answering for address in deployed)
        if silent and deployed_answer and named != deployed:
            return replace(self, silent=silent)
        ended = replace(self, in_use=False, file=named, silent=silent)
        if named == deployed:
            return ended
        # The file brings another version, which must not get the cached pages of this one.
        return replace(ended, former=self.backends, version=f"{self.version}+")

    def warning(self) -> str:
        silent = f"the file names {listed(self.silent)}, where no server answered"
        deployed = listed(addresses_of(self.backends))
        if self.in_use:
            return f"{silent}, so the pool keeps the deployed {deployed}"
        if self.former == self.backends:
            return f"{silent}; {command('deploy', self.pool, '--back')} returns to {deployed}"
        return silent

    def serving_in(self, pool: Pool) -> set[Address]:
        """Leave out the deployed addresses that the file has since made backups or given weight 0, unless all are."""
        deployed = set(addresses_of(self.backends))
        standbys = addresses_of(entry for entry in self.backends if not entry.weight)
        resting = set(addresses_of(pool.backends)).difference(named_by(pool), standbys)
        return deployed - resting or deployed

    def override_of(self, pool: Pool) -> Override:
        named = named_by(pool)
        text = f"deployed to {listed(addresses_of(self.backends))}, but the file names {listed(named) or 'no server'}"
        if not named:
            return Override(pool.name, text, DISCARD_ALL)
        deploy = command("deploy", pool.name, *(address_text(*address) for address in named))
        return Override(pool.name, text, f"{deploy}, or {DISCARD_ALL}")

    def missing_in(self, pool: Pool) -> Iterator[Backend]:
        """Yield the deployed backends that the file lacks."""
        missing = self.serving_in(pool).difference(addresses_of(regular(pool.backends)))
        names = {entry.name for entry in pool.backends}
        for entry in self.backends:
            if address_of(entry) in missing:
                name = f"{entry.name}-deployed" if entry.name in names else entry.name
                yield with_settings_of(pool, replace(entry, name=name))


def without_settings(entry: Backend) -> Backend:
    return Backend(name=entry.name, host=entry.host, port=entry.port, path=entry.path)


def with_settings_of(pool: Pool, entry: Backend) -> Backend:
    """Give an address that the file lacks the settings of the entries that it replaces."""
    written = [each for each in regular(pool.backends) if each.weight]
    # Two versions at one host have different ports, so the old `check_port` would reach the old version.
    check_ports = {each.check_port for each in written if each.port == entry.port}
    return replace(
        without_settings(entry),
        weight=max((each.weight for each in written), default=1),
        max_connections=min((each.max_connections for each in written if each.max_connections), default=None),
        check_port=check_ports.pop() if entry.port and len(check_ports) == 1 else None,
    )


def follow_pools(
    records: Mapping[str, Deployed], pools: Mapping[str, Pool], renamed: Mapping[str, str]
) -> list[Deployed]:
    """Give each record the present name of its pool. After a restart, only its addresses show a renamed pool."""
    moved = {name: record for name, record in records.items() if name not in renamed}
    moved |= {renamed[name]: record for name, record in records.items() if name in renamed}
    for name in [name for name in moved if name not in pools and not moved[name].is_absent]:
        record = moved[name]
        unknown = (pool for pool in pools.values() if pool.name not in moved and pool.name not in record.twins)
        heirs = [pool.name for pool in unknown if record.recognises(pool)]
        if heirs:
            moved |= dict.fromkeys(heirs, moved.pop(name))
    forgotten = [name for name in moved if name not in pools][:-ABSENT_MAX]
    return [
        replace(record, pool=name, is_absent=name not in pools)
        for name, record in moved.items()
        if name not in forgotten
    ]


def regular(entries: Iterable[Backend]) -> tuple[Backend, ...]:
    return tuple(entry for entry in entries if not entry.backup)


def named_by(pool: Pool) -> tuple[Address, ...]:
    return addresses_of(entry for entry in regular(pool.backends) if entry.weight)


def addresses_of(entries: Iterable[Backend]) -> tuple[Address, ...]:
    return tuple(sorted(set(map(address_of, entries))))


def listed(addresses: Iterable[Address]) -> str:
    return ", ".join(address_text(*address) for address in addresses)
