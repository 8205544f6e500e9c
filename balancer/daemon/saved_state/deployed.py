"""The result of a pool's last deployment. No I/O.

A pool uses the addresses of its last deployment, until the file names other addresses than it did then, and all of
them answer. If no deployed server answers, one is enough. The record stays after that, because a later file may name
stopped servers.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from balancer.admin.status import address_text
from balancer.config.model import Backend, Pool
from balancer.config.renames import Address, address_of

ABSENT_MAX = 100  # records of pools that have left the file; the newest wait for their return


class Deployed(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    pool: str
    backends: tuple[Backend, ...]
    file: tuple[Address, ...]  # what the file named at the deployment, or when it took over
    former: tuple[Backend, ...] = ()  # they served before the deployment
    twins: tuple[str, ...] = ()  # other pools had the same addresses, so they are not this pool under a new name
    version: str = ""
    in_use: bool = True
    silent: tuple[Address, ...] = ()  # the servers of a newer file that did not answer

    def is_current(self, pool: Pool) -> bool:
        return named_by(pool) == self.file

    def recognises(self, pool: Pool) -> bool:
        named = named_by(pool)
        return bool(named) and (named == self.file or any(address in named for address in self.silent))

    def reviewed(self, pool: Pool, answering: Collection[Address]) -> "Deployed":
        """Decide between this deployment and `pool`, which was just read from the file."""
        if self.is_current(pool):
            return replace(self, silent=())
        named = named_by(pool)
        deployed = addresses_of(self.backends)
        silent = tuple(address for address in named if address not in answering)
        only_file_answers = silent != named and not any(address in answering for address in deployed)
        if self.in_use and silent and named != deployed and not only_file_answers:
            return replace(self, silent=silent)
        if silent and silent == named and all(address in answering for address in deployed):
            return replace(self, in_use=True, file=deployed, silent=silent)
        return replace(self, in_use=False, file=named, silent=silent)

    def warning(self) -> str:
        silent = f"the file names {listed(self.silent)}, where no server answered"
        return (
            f"{silent}, so the pool keeps the deployed {listed(addresses_of(self.backends))}" if self.in_use else silent
        )

    def missing_in(self, pool: Pool) -> Iterator[Backend]:
        """Yield the deployed backends that the file lacks."""
        addresses = addresses_of(regular(pool.backends))
        names = {entry.name for entry in pool.backends}
        for entry in self.backends:
            if address_of(entry) not in addresses:
                name = f"{entry.name}-deployed" if entry.name in names else entry.name
                yield replace(entry, name=name, weight=entry.weight or 1)


def follow_pools(
    records: Mapping[str, Deployed], pools: Mapping[str, Pool], renamed: Mapping[str, str]
) -> list[Deployed]:
    """Give each record the present name of its pool. After a restart, only its addresses show a renamed pool."""
    moved = {name: record for name, record in records.items() if name not in renamed}
    moved |= {renamed[name]: record for name, record in records.items() if name in renamed}
    for name in [name for name in moved if name not in pools]:
        record = moved[name]
        unknown = (pool for pool in pools.values() if pool.name not in moved and pool.name not in record.twins)
        heirs = [pool.name for pool in unknown if record.recognises(pool)]
        if heirs:
            moved |= dict.fromkeys(heirs, moved.pop(name))
    forgotten = [name for name in moved if name not in pools][:-ABSENT_MAX]
    return [replace(record, pool=name) for name, record in moved.items() if name not in forgotten]


def regular(entries: Iterable[Backend]) -> tuple[Backend, ...]:
    return tuple(entry for entry in entries if not entry.backup)


def named_by(pool: Pool) -> tuple[Address, ...]:
    return addresses_of(entry for entry in regular(pool.backends) if entry.weight)


def addresses_of(entries: Iterable[Backend]) -> tuple[Address, ...]:
    return tuple(sorted(set(map(address_of, entries))))


def listed(addresses: Iterable[Address]) -> str:
    return ", ".join(address_text(*address) for address in addresses)
