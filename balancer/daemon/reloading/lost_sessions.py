"""Warns of a reload or a command that costs users their sticky sessions, and names the way that keeps them. No I/O."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from balancer.admin.overrides import command
from balancer.config.model import Config, Pool, Sticky
from balancer.config.model.sticky import SHARED_SECRET, secrets_in
from balancer.config.renames import Address, Renames, Server
from balancer.config.session_labels import identity_of
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.reloading.emptied_pools import pool_users
from balancer.daemon.reloading.plan import Target

type _Files = Mapping[str, bytes]
_NAMES_MAX = 5  # backends in one warning


def warnings(old: Prepare, target: Target, renames: Renames, files: _Files, slots: Collection[int]) -> list[str]:
    """`files` are those of `target`. Only the backends in `slots` can have sessions now. O(backends)."""
    if not slots:
        return []
    return list(_Comparison(old, target, renames, files, slots).warnings())


def at_other_balancers(config: Config, renames: Renames) -> Iterator[str]:
    """Codes sign names. A balancer with the old file lacks the new names, and one without a past the old ones."""
    renamed = {pool for pool, _ in renames.backends.values()}
    for pool in config.pools:
        sticky = pool.sticky
        if sticky is None or not sticky.has_codes or (sticky.secret_file is None and config.coordination is None):
            continue
        if pool.name in renamed:
            yield (
                f"pool {pool.name}: sessions that begin under the new names can be lost at balancers with the old "
                "file, so reload all at once"
            )
        passed = [entry.name for entry in pool.backends if (pool.name, entry.name) in renames.backends]
        if passed:
            yield (
                f"pool {pool.name}: the name {passed[0]} goes to another server. If you add a balancer within a day, "
                "users who switch between it and this one lose their sessions. To avoid this, choose unused names"
            )


def share_sessions(pool: Pool, other: Pool | None) -> bool:
    if other is None or pool.sticky is None or other.sticky is None:
        return False
    return pool.sticky.group_of(pool.name) == other.sticky.group_of(other.name)


def in_other_pools(in_use: Prepare, pool: Pool, name: str) -> list[str]:
    """A shared session that leaves a backend in one pool leaves it in all. O(pools + backends)."""
    if pool.sticky is None or pool.sticky.by != "cookie":
        return []
    partners = {each.name for each in in_use.config.pools if share_sessions(pool, each)}
    addresses = {one.address for one in in_use.backends if (one.pool, one.name) == (pool.name, name)}
    others = {one.pool for one in in_use.backends if one.pool in partners and one.address in addresses} - {pool.name}
    return [
        f"its users also lose their sessions in pool {other}, which shares them"
        for other in sorted(others)[:_NAMES_MAX]
    ]


class _Comparison:
    def __init__(self, old: Prepare, target: Target, renames: Renames, files: _Files, slots: Collection[int]) -> None:
        self._old = old
        self._target = target
        self._files = files
        self._pools = {pool.name: pool for pool in target.config.pools}
        self._before = {(one.pool, one.name, one.address): one for one in old.backends}
        self._after = {
            (pool.name, entry.name, address): entry
            for pool in target.config.pools
            for entry in pool.backends
            for address in target.resolution.addresses[pool.name, entry.name]
        }
        self._heirs = renames.heirs
        added = self._after.keys() - self._heirs.values()
        self._grown = {each[0] for each in added if self._after[each].weight and not self._after[each].backup}
        self._homes: dict[str, list[Server]] = {}  # by old pool
        for server, backend in self._before.items():
            if backend.slot in slots:
                self._homes.setdefault(backend.pool, []).append(server)

    def warnings(self) -> Iterator[str]:
        moves = self._moved_routes()
        parts = self._new_pools()
        for pool in self._old.config.pools:
            homes = self._homes.get(pool.name)
            if pool.sticky is None or not homes:
                continue
            name = next((self._heirs[each][0] for each in homes if each in self._heirs), pool.name)
            texts: list[str] = []
            if name in self._pools:
                texts += self._of_pool(pool.sticky, self._pools[name], homes)
            for route, other in moves.get(pool.name, ()):
                if other.name != name and not self._is_shared(self._pools.get(name, pool), other, homes):
                    texts.append(
                        f"users of {route} lose their sessions, because it moves to pool {other.name}. "
                        "To keep them, give both pools the same servers and `sticky.cookie`, or use `balancer deploy`"
                    )
            sharing = {other for _, _, address in homes for other in parts.get(address, ())}
            for part in sorted(sharing - {other.name for _, other in moves.get(pool.name, ())})[:_NAMES_MAX]:
                if not self._is_shared(self._pools.get(name, pool), self._pools[part], homes):
                    texts.append(
                        f"users who reach the new pool {part} lose their sessions there. "
                        "To keep them, give both pools the same servers and `sticky.cookie`"
                    )
            yield from (f"pool {pool.name}: {text}" for text in texts)

    def _new_pools(self) -> dict[Address, set[str]]:
        """Return by address the pools that get their first route or listener, as in the split of a pool."""
        known = {pool for _, pool in pool_users(self._old.config)}
        known |= {heir[0] for server, heir in self._heirs.items() if server[0] in known}
        new = {pool for _, pool in pool_users(self._target.config)} - known
        pools: dict[Address, set[str]] = {}
        for pool, _, address in self._after:
            if pool in new:
                pools.setdefault(address, set()).add(pool)
        return pools

    def _moved_routes(self) -> dict[str, list[tuple[str, Pool]]]:
        """Return by old pool the routes and listeners that have left it, each with its new pool."""
        before = dict.fromkeys(pool_users(self._old.config))
        after = dict.fromkeys(pool_users(self._target.config))
        new = {route: pool for route, pool in after if pool and (route, pool) not in before}
        moves: dict[str, list[tuple[str, Pool]]] = {}
        for route, pool in before:
            if pool and (route, pool) not in after and new.get(route) in self._pools:
                moves.setdefault(pool, []).append((route, self._pools[new[route]]))
        return moves

    def _is_shared(self, pool: Pool, other: Pool, homes: Sequence[Server]) -> bool:
        if pool.sticky is None or other.sticky is None or pool.sticky.by != other.sticky.by:
            return False
        if not pool.sticky.has_codes:
            return [replace(one, was="") for one in pool.backends] == [replace(one, was="") for one in other.backends]
        resolved = self._target.resolution.addresses
        addresses = {address for entry in other.backends for address in resolved[other.name, entry.name]}
        has_servers = all(address in addresses for _, _, address in homes)
        return has_servers and share_sessions(pool, other)

    def _of_pool(self, before: Sticky, pool: Pool, homes: Sequence[Server]) -> Iterator[str]:
        after = pool.sticky
        if after is None or _kind(before) != _kind(after):
            yield "users lose their sessions, because `sticky` changes. To keep them, leave it as it is"
            return
        leaving = [each for each in homes if each not in self._heirs]
        if leaving:
            text = _of_leaving(leaving, ", because their backend is removed", has_codes=before.has_codes)
            yield text + self._of_reused_name(leaving[0], pool)
        moving = [each for each in homes if each in self._heirs and self._heirs[each][2] != each[2]]
        if moving:
            yield _of_leaving(moving, " if the new address is another server", has_codes=before.has_codes)
        if not before.has_codes:
            yield from self._of_hash(pool, [each for each in homes if each not in leaving])
        elif not self._keeps_secret(before, after):
            origin = "" if before.secret_file else " (from `session-secret` in the state folder)"
            yield (
                "users lose their sessions, because the secret changes. "
                f"To keep them, write the old secret{origin} into the second line of `sticky.secret_file`"
            )

    def _of_reused_name(self, server: Server, pool: Pool) -> str:
        _, name, address = server
        addresses = self._target.resolution.addresses.get((pool.name, name))
        return f". After the edit, {name} is another server" if addresses and address not in addresses else ""

    def _keeps_secret(self, before: Sticky, after: Sticky) -> bool:
        """A dry run has no shared secret of its own."""
        path = after.secret_file or SHARED_SECRET
        accepted = secrets_in(self._files.get(path) or self._old.files.get(path, b""))
        signing = secrets_in(self._old.files.get(before.secret_file or SHARED_SECRET, b""))[:1]
        return set(signing) <= set(accepted)

    def _of_hash(self, pool: Pool, staying: Sequence[Server]) -> Iterator[str]:
        if pool.name in self._grown or any(map(self._moves_in_hash, staying)):
            yield (
                "some users lose their sessions, because `sticky: address` places them by the backends' names, host "
                "names and weights. To keep them, leave these as they are; `sticky: cookie` allows such edits"
            )

    def _moves_in_hash(self, server: Server) -> bool:
        old = self._before[server]
        heir = self._heirs[server]
        new = self._after[heir]
        identity = identity_of(new.name, new.host.removesuffix("."), heir[2])
        return new.weight != old.weight or identity != identity_of(old.name, old.host, old.address)


def _kind(sticky: Sticky) -> tuple[str, str]:
    return sticky.by, (sticky.header or "").lower()


def _of_leaving(servers: Sequence[Server], cause: str, *, has_codes: bool) -> str:
    names = list(dict.fromkeys(name for _, name, _ in servers))
    listed = ", ".join(names[:_NAMES_MAX])
    if len(names) > _NAMES_MAX:
        listed += f" and {len(names) - _NAMES_MAX:,} more"
    text = f"users of {listed} lose their sessions{cause}"
    if not has_codes:
        return f"{text}. Only `sticky: cookie` can let them finish"
    drain = command("drain", servers[0][0], names[0], "--keep-sessions", "--wait")
    others = ", also for the others" if len(names) > 1 else ""
    return f"{text}. To keep them, run {drain} before this edit{others}"
