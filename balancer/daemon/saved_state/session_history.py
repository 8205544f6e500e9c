"""Remembers the former labels and cookie names of the backends of sticky pools, so that an edit logs nobody out.

The present backends are saved too, because the file may be edited while the daemon is stopped.

A stop adds the servers that have no backlog (`health.backlogs`). The first save of the next daemon removes them, so a
start after a crash finds none.

Invariant: a lost history costs only the sessions from before an edit, and a longer wait at a frozen backend.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set

import msgspec
from msgspec.structs import replace

from balancer.clock import wall
from balancer.config.model import Config, ResolvedBackend
from balancer.config.model.sticky import SessionPast
from balancer.config.renames import Address, Inventory, Server, find_renames
from balancer.config.session_labels import NO_PAST, RESERVED_FOR, Labelled, signed_labels
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

VERSION = 1
PAST_MAX = 64  # labels or cookie names of one backend; a rename adds up to four, and each costs the workers an HMAC
STOP_VALID_FOR = 60.0  # seconds; other balancers can give a server a backlog meanwhile


class _Member(msgspec.Struct, frozen=True):
    backend: Labelled
    cookie: str
    group: str

    @property
    def server(self) -> Server:
        return self.backend.pool, self.backend.name, self.backend.address


class _Stop(msgspec.Struct, frozen=True):
    at: float
    without_backlog: frozenset[Address]


class _Saved(msgspec.Struct, frozen=True, omit_defaults=True):
    version: int
    pools: dict[str, list[_Member]]
    stop: _Stop | None = None


class SessionHistory:
    """With `is_part`, a configuration has only some pools, whose backends have changed without an edit."""

    def __init__(self, file: SavedFile) -> None:
        self._file = file
        saved = self._read()
        self._pools = saved.pools
        self._last_stop = saved.stop

    def servers_without_backlog(self) -> frozenset[Address]:
        """Return what the last daemon knew, if it has stopped just now."""
        stop = self._last_stop
        if stop is None or abs(wall() - stop.at) > STOP_VALID_FOR:
            return frozenset()
        return stop.without_backlog

    def save_stop(self, without_backlog: Set[Address]) -> None:
        if self._pools and without_backlog:
            stop = _Stop(wall(), frozenset(without_backlog))
            self._file.save(msgspec.json.encode(_Saved(VERSION, self._pools, stop)))

    def with_pasts(
        self, config: Config, backends: tuple[ResolvedBackend, ...], *, is_part: bool = False
    ) -> tuple[ResolvedBackend, ...]:
        """Give the backends of the next generation their pasts. This method changes nothing."""
        names = [pool.name for pool in config.pools] if is_part else list(self._pools)
        old = [self._pools[name] for name in names if name in self._pools]
        if not old:
            return backends
        pasts = dict(_pasts(old, list(_members(config, backends)), wall(), is_edit=not is_part))
        return tuple(replace(one, session_past=pasts.get((one.pool, one.name, one.address))) for one in backends)

    def use(self, config: Config, backends: Iterable[ResolvedBackend], *, is_part: bool = False) -> None:
        """Remember the result of `with_pasts`, because it is in use."""
        sticky = [pool for pool in config.pools if pool.sticky is not None and pool.sticky.has_codes]
        pools: dict[str, list[_Member]] = {pool.name: [] for pool in sticky}
        for member in _members(config, backends):
            pools[member.backend.pool].append(member)
        for pool in sticky:
            unresolved = {entry.name for entry in pool.backends} - {each.backend.name for each in pools[pool.name]}
            pools[pool.name] += [each for each in self._pools.get(pool.name, ()) if each.backend.name in unresolved]
        # A save waits for the disk, which is too slow for each pod that comes or goes.
        is_due = not is_part or self._has_new_past(pools)
        self._pools = self._pools | pools if is_part else pools
        if is_due:
            self._file.save(msgspec.json.encode(_Saved(VERSION, self._pools)) if self._pools else None)

    def _has_new_past(self, pools: Mapping[str, Sequence[_Member]]) -> bool:
        known = {NO_PAST, *(each.backend.past for name in pools for each in self._pools.get(name, ()))}
        return any(each.backend.past not in known for members in pools.values() for each in members)

    def _read(self) -> _Saved:
        if self._file.content is None:
            return _Saved(VERSION, {})
        try:
            return decode(self._file.content, _Saved, VERSION)
        except UnreadableJsonError as error:
            log.warning(events.SESSION_HISTORY_LOST, path=str(self._file.path), error=str(error))
            return _Saved(VERSION, {})


def _members(config: Config, backends: Iterable[ResolvedBackend]) -> Iterator[_Member]:
    names = {
        pool.name: (pool.sticky.cookie_of(pool.name), pool.sticky.group_of(pool.name))
        for pool in config.pools
        if pool.sticky is not None and pool.sticky.has_codes
    }
    for one in backends:
        if one.pool in names:
            backend = Labelled(one.pool, one.name, one.host, one.address, one.session_past or NO_PAST)
            yield _Member(backend, *names[one.pool])


def _pasts(
    old_pools: Iterable[Sequence[_Member]], new: Sequence[_Member], now: float, *, is_edit: bool
) -> Iterator[tuple[Server, SessionPast]]:
    """A member inherits from its predecessor, and from the pools with which it no longer shares its server."""
    signed: dict[_Member, str] = {}
    for pool in old_pools:
        signed.update(zip(pool, signed_labels([each.backend for each in pool], now), strict=True))
    groups = {each.server: each.group for each in new}
    successors = find_renames(Inventory([each.server for each in signed]), Inventory([*groups]), is_edit=is_edit).heirs
    predecessors = {successors[each.server]: each for each in signed if each.server in successors}
    sharing: dict[tuple[str, Address], dict[str, list[_Member]]] = {}  # by old group and address, then by new group
    for each in signed if is_edit else ():
        new_group = groups[successors[each.server]] if each.server in successors else ""
        sharing.setdefault((each.group, each.backend.address), {}).setdefault(new_group, []).append(each)
    for member in new:
        predecessor = predecessors.get(member.server)
        before = predecessor or member
        parts = sharing.get((before.group, before.backend.address), {})
        ancestors = [each for group, part in parts.items() if group != member.group for each in part][:PAST_MAX]
        if predecessor is not None:
            ancestors.append(predecessor)
        past = _past_of(member, {each: signed[each] for each in ancestors}, now)
        if past != NO_PAST:
            yield member.server, past


def _past_of(member: _Member, ancestors: Mapping[_Member, str], now: float) -> SessionPast:
    """`ancestors` has the label that each has signed."""
    heir = member.backend
    labels: dict[str, float] = {}
    cookies: list[str] = []
    for ancestor, signed in ancestors.items():
        old = ancestor.backend
        own = dict(old.past.labels)
        if (old.label, old.host, old.address) != (heir.label, heir.host, heir.address):
            lost = sorted(set(old.implied_labels()).difference(heir.implied_labels(), own))
            own |= dict.fromkeys(lost, 0.0)
            own.pop(signed, None)
            own[signed] = now + RESERVED_FOR
        if old.address != heir.address:  # another server may get that address at once
            own = {label: 0.0 if label == old.address_label else until for label, until in own.items()}
        labels |= own
        cookies += [*old.past.cookies, ancestor.cookie]
    labels.pop(heir.label, None)
    former_cookies = [name for name in dict.fromkeys(cookies) if name not in ("", member.cookie)]
    return SessionPast(tuple(labels.items())[-PAST_MAX:], tuple(former_cookies[-PAST_MAX:]))
