"""Configuration files and their edits. Each pool and server has an identity, which the product never sees."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import count
from random import Random
from typing import NamedTuple

from msgspec import structs

from balancer.config import model

HOST = "10.0.0.1"
# There are few names, so that they are often used again.
POOL_NAMES = ("web", "shop", "api", "app")
BACKEND_NAMES = "abcdefg"


def address(port: int) -> str:
    return f"{HOST}:{port}"


class Entry(NamedTuple):
    server: int
    name: str
    port: int
    was: str = ""
    weight: int = 1

    def __repr__(self) -> str:
        return f"#{self.server} {self.name}@{self.port}{self.was and f' was {self.was}'} w{self.weight}"


class Pool(NamedTuple):
    identity: int
    name: str
    entries: tuple[Entry, ...]
    was: str = ""

    def __repr__(self) -> str:
        return f"#{self.identity} {self.name}{self.was and f' was {self.was}'} {list(self.entries)}"


class Place(NamedTuple):
    pool: Pool
    entry: Entry

    @property
    def names(self) -> tuple[str, str]:
        return self.pool.name, self.entry.name


@dataclass(frozen=True)
class File:
    pools: tuple[Pool, ...]

    @cached_property
    def places(self) -> dict[int, Place]:
        return {entry.server: Place(pool, entry) for pool in self.pools for entry in pool.entries}

    def pool(self, identity: int) -> Pool | None:
        return next((pool for pool in self.pools if pool.identity == identity), None)

    def pools_like(self, template: model.Pool) -> tuple[model.Pool, ...]:
        def backend(entry: Entry) -> model.Backend:
            return model.Backend(name=entry.name, was=entry.was, host=HOST, port=entry.port, weight=entry.weight)

        return tuple(
            structs.replace(template, name=one.name, was=one.was, backends=tuple(map(backend, one.entries)))
            for one in self.pools
        )

    def with_pool(self, pool: Pool) -> File:
        return File(tuple(pool if each.identity == pool.identity else each for each in self.pools))

    def with_entry(self, pool: Pool, entry: Entry) -> File:
        entries = {each.server: each for each in pool.entries} | {entry.server: entry}
        return self.with_pool(pool._replace(entries=tuple(entries.values())))

    def without(self, place: Place) -> File:
        left = tuple(each for each in place.pool.entries if each != place.entry)
        return self.with_pool(place.pool._replace(entries=left))

    @property
    def is_valid(self) -> bool:
        """As the check of the configuration demands: no pool is empty, and each name and `was` stands once."""
        for group in (self.pools, *(pool.entries for pool in self.pools)):
            names = [name for each in group for name in (each.name, each.was) if name]
            if not names or len(names) != len(set(names)):
                return False
        return True


class Editor:
    """Each edit gets one backend of the file, and may return a file that is not valid."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._numbers = count(1)

    def number(self) -> int:
        return next(self._numbers)

    def new_entry(self, name: str = "") -> Entry:
        server = self.number()
        return Entry(server, name or address(server), server)

    def first_file(self) -> File:
        def pool(name: str, *backends: str) -> Pool:
            return Pool(self.number(), name, tuple(map(self.new_entry, backends)))

        return File((pool("web", "a", "b", ""), pool("api", "a", "")))

    def edited(self, file: File, favourite: int) -> File:
        """Most edits concern the server `favourite`, because a bug often needs several edits of one."""
        edits = tuple(self._edits())
        while True:
            place = file.places.get(favourite) if self._rng.random() < 0.6 else None
            place = place or self._rng.choice(list(file.places.values()))
            edited = self._rng.choice(edits)(file, place)
            if edited != file and edited.is_valid:
                return edited

    def _edits(self) -> Iterator[Callable[[File, Place], File]]:
        yield from [self._rename_backend] * 4
        yield from (self._rename_pool, self._drop_was, self._add_backend, self._remove_backend, self._readdress) * 2
        yield from (self._swap_names, self._reweigh, self._add_pool, self._remove_pool, self._move)

    def _former(self, name: str) -> str:
        return name if self._rng.random() < 0.7 else ""

    def _rename_backend(self, file: File, place: Place) -> File:
        entry = place.entry
        name = self._rng.choice([*BACKEND_NAMES, address(entry.port), entry.was or "a"])
        return file.with_entry(place.pool, entry._replace(name=name, was=self._former(entry.name)))

    def _rename_pool(self, file: File, place: Place) -> File:
        pool = place.pool
        return file.with_pool(pool._replace(name=self._rng.choice(POOL_NAMES), was=self._former(pool.name)))

    def _drop_was(self, file: File, place: Place) -> File:
        entries = tuple(entry._replace(was="") for entry in place.pool.entries)
        return file.with_pool(place.pool._replace(was="", entries=entries))

    def _add_backend(self, file: File, place: Place) -> File:
        return file.with_entry(place.pool, self.new_entry(self._rng.choice([*BACKEND_NAMES, ""])))

    def _remove_backend(self, file: File, place: Place) -> File:
        return file.without(place)

    def _readdress(self, file: File, place: Place) -> File:
        if place.entry.name == address(place.entry.port):
            return file
        return file.with_entry(place.pool, place.entry._replace(port=self.number()))

    def _swap_names(self, file: File, place: Place) -> File:
        one, other = place.entry, self._rng.choice(place.pool.entries)
        if ":" in one.name + other.name:
            return file
        names = {one: other.name, other: one.name}
        entries = tuple(each._replace(name=names.get(each, each.name)) for each in place.pool.entries)
        return file.with_pool(place.pool._replace(entries=entries))

    def _reweigh(self, file: File, place: Place) -> File:
        return file.with_entry(place.pool, place.entry._replace(weight=place.entry.weight + 1))

    def _add_pool(self, file: File, _: Place) -> File:
        pool = Pool(self.number(), self._rng.choice(POOL_NAMES), (self.new_entry("a"), self.new_entry()))
        return replace(file, pools=(*file.pools, pool))

    def _remove_pool(self, file: File, place: Place) -> File:
        return File(tuple(pool for pool in file.pools if pool != place.pool))

    def _move(self, file: File, place: Place) -> File:
        """In the other pool, the address is another backend."""
        other = self._rng.choice(file.pools)
        if other == place.pool:
            return file
        return file.without(place).with_entry(other, place.entry._replace(server=self.number(), was=""))
