"""Reload plan: everything that a change of the configuration does, computed before anything changes.

A dry run only shows the plan. Any other change applies it. `decide` makes the plans.

Invariant: a plan contains only values and opens nothing, so a plan that is not applied can simply be dropped.
"""

from collections.abc import Container, Iterator

import msgspec

from balancer.config.diff import difference
from balancer.config.model import Backend, Config, Pool
from balancer.config.model.login_files import login_files
from balancer.config.model.network_lists import FILE, is_file
from balancer.config.model.pool_table import PoolTable
from balancer.config.model.pool_tls import SYSTEM_AUTHORITIES
from balancer.config.model.sticky import SHARED_SECRET
from balancer.config.renames import Inventory, Renames, find_renames, former_names_of, purposes_of, renames_in_file
from balancer.daemon.loading.loader_messages import GoodConfig
from balancer.daemon.loading.tls_files import named_files, tls_files
from balancer.daemon.loading.worker_files import error_pages, passwords, session_secrets
from balancer.daemon.messages.worker import Prepare
from balancer.daemon.part import NotUsableError
from balancer.daemon.saved_state.applied_decisions import DecisionsPlan
from balancer.daemon.workers.backend_slots import Address, Resolution, is_name
from balancer.daemon.workers.listening_sockets import SocketPlan

FEW = 0.1  # up to this share of the pools, replacing their backends is much cheaper than a whole generation


class Target(msgspec.Struct, frozen=True):
    """The configuration to use, or a part of it, with the addresses of its backends."""

    as_read: Config
    """The configuration of the file."""
    extended: Config
    """`as_read` with the routes and pools of containers."""
    decisions: DecisionsPlan
    """Which decisions stay in effect, and which end."""
    config: Config
    """The configuration to use: `extended` plus the backends of SRV records, sources and operators. If the
    shared memory has no room for all of these added backends, some are left out.
    """
    resolution: Resolution
    """The addresses of the backends in `config`. This is empty if no names were looked up for the plan."""

    @property
    def incomplete(self) -> set[str]:
        """The pools in which backends are left out."""
        pairs = zip(self.decisions.config.pools, self.config.pools, strict=True)
        return {used.name for wanted, used in pairs if len(used.backends) < len(wanted.backends)}


class ReloadPlan(msgspec.Struct, frozen=True):
    """A change from the configuration in use to `target`."""

    target: Target
    files: dict[str, bytes]
    """The contents of the files that workers need, by path."""
    worker_slots: tuple[int, ...]
    """The worker slots that should have a worker after the change."""
    sockets: SocketPlan
    """The listening addresses to open and to close."""
    renames: Renames
    """The pools and backends that continue under other names."""
    changes: tuple[str, ...]
    """Texts that describe the differences from the configuration in use.

    If the tuple is empty, the workers keep their configuration.
    """
    warnings: tuple[str, ...] = ()
    """Texts with the warnings about the file."""
    lost_sessions: tuple[str, ...] = ()
    """Those of the warnings that are also logged, because a reload by signal has no other output."""
    only_pools: tuple[str, ...] = ()
    """If only the backends of a few pools change, their names. The workers then keep all their plans."""

    @property
    def words(self) -> list[str]:
        return [*self.changes, *self.target.decisions.ended]


def renames_of(old: Prepare, target: Target) -> Renames:
    """Find the pools and backends of the generation `old` that have other names in `target`. O(backends)."""
    config, addresses = target.config, target.resolution.addresses
    if not addresses:
        return renames_in_file(old.config, config)
    # A pool with the same addresses is its own heir, which matters only to its sessions.
    known = {pool.name: pool for pool in old.config.pools if pool.sticky is None}
    same = {pool.name for pool in config.pools if known.get(pool.name) == pool} - target.resolution.pools.keys()
    was, now = _without(same, old.config), _without(same, config)
    places = ((pool.name, backend.name) for pool in now.pools for backend in pool.backends)
    before = [(one.pool, one.name, one.address) for one in old.backends if one.pool not in same]
    after = [(*place, address) for place in places for address in addresses[place]]
    edited = Inventory(after, purposes_of(now), former_names_of(now))
    return find_renames(Inventory(before, purposes_of(was)), edited)


def _without(pools: Container[str], config: Config) -> Config:
    return msgspec.structs.replace(config, pools=tuple(pool for pool in config.pools if pool.name not in pools))


def pools_to_replace(old: Prepare, target: Target, renames: Renames) -> tuple[str, ...]:
    """Return the pools whose backends differ in `target`, if they are few and nothing else differs.

    Only whole generations carry renames, sessions and the first backends of a pool through an edit.
    """
    table = PoolTable(old.config)
    changed = table.with_other_backends(target.config)
    if changed is None or renames.servers or renames.pools:
        return ()
    changed += [pool for pool, _ in _moved_backends(old, target.config, target.resolution)]
    if any(pool.sticky or not pool.backends or not table.pools[pool.name].backends for pool in changed):
        return ()
    names = tuple(dict.fromkeys(pool.name for pool in changed))
    return names if len(names) <= FEW * len(table.pools) else ()


def changes_in_words(old: Prepare, target: Target, file: GoodConfig, renames: Renames) -> tuple[str, ...]:
    """Return texts that describe how `target` differs from the generation in use, which is `old`. `file` is the file
    from which `target` was made.

    Raises NotUsableError if the change needs a restart.
    """
    config = target.config
    found = difference(old.config, config, disabled=file.disabled, renames=renames)
    if found.needs_restart:
        raise NotUsableError(*(word for word in found.changes if word.partition(": ")[0] in found.needs_restart))
    pages = [path for path in error_pages(config) if path in old.files and old.files[path] != file.files[path]]
    logins = [path for path in passwords(config) if path in old.files and old.files[path] != file.files[path]]
    lists = [key for key in filter(is_file, file.files) if key in old.files and old.files[key] != file.files[key]]
    secrets = [path for path in (*session_secrets(config), SHARED_SECRET) if path in old.files and path in file.files]
    files = [
        *_other_files(old, config, file.files),
        *_other_functions(old, config, file.files),
        *(f"error page {path} has changed" for path in pages),
        *(f"passwords in {path} have changed" for path in logins),
        *(f"networks in {entry.removeprefix(FILE)} have changed" for entry in lists),
        *(
            f"{key} {path} has changed"
            for path, key in login_files(config).items()
            if path in old.files and old.files[path] != file.files[path]
        ),
    ]
    if any(old.files[path] != file.files[path] for path in secrets):
        is_sticky = any(pool.sticky is not None for pool in config.pools)
        files.append(f"{'sticky sessions' if is_sticky else 'logins'} have another secret")
    authorities = {each[SYSTEM_AUTHORITIES] for each in (old.files, file.files) if SYSTEM_AUTHORITIES in each}
    if len(authorities) > 1:
        files.append("the system's certificate authorities have changed")
    return (*found.changes, *files, *_other_addresses(old, config, target.resolution))


def pool_changes_in_words(old: Prepare, target: Target) -> list[str]:
    """Like `changes_in_words`, for two parts that differ only in backends."""
    return [*difference(old.config, target.config).changes, *_other_addresses(old, target.config, target.resolution)]


def _other_files(old: Prepare, config: Config, files: dict[str, bytes]) -> Iterator[str]:
    """Describe the parts of the configuration whose TLS files have the same paths as before, but new contents."""
    same = [path for path in dict.fromkeys(named_files(config)) if path in old.files]
    other = {path for path in same if old.files[path] != files[path]}
    for user in dict.fromkeys(one.user for one in tls_files(config) if not other.isdisjoint(one.paths)):
        yield f"{user}: its TLS files have changed"


def _other_functions(old: Prepare, config: Config, files: dict[str, bytes]) -> Iterator[str]:
    labels = {route.python.key: route.python.label for route in config.routes if route.python is not None}
    for key, label in labels.items():
        if key in old.files and key in files and old.files[key] != files[key]:
            yield f"function {label}: imported again"


def _other_addresses(old: Prepare, config: Config, resolution: Resolution) -> Iterator[str]:
    """Describe the backends whose names now have other addresses, although their entries in the file did not change."""
    for pool, backend in _moved_backends(old, config, resolution):
        hosts = ", ".join(host for host, _, _ in resolution.addresses[pool.name, backend.name]) or "nothing"
        yield f"pool {pool.name}: {backend.name} now means {hosts}"


def _moved_backends(old: Prepare, config: Config, resolution: Resolution) -> Iterator[tuple[Pool, Backend]]:
    with_names = (pool for pool in config.pools if pool.name in resolution.pools)
    named = [(pool, backend) for pool in with_names for backend in pool.backends if is_name(backend)]
    if not named:
        return
    before: dict[tuple[str, str], set[Address]] = {}
    for one in old.backends:
        before.setdefault((one.pool, one.name), set()).add(one.address)
    entries: dict[tuple[str, str], Backend] = {
        (pool.name, backend.name): backend for pool in old.config.pools for backend in pool.backends
    }
    for pool, backend in named:
        if entries.get((pool.name, backend.name)) == backend:
            now = resolution.addresses[pool.name, backend.name]
            if set(now) != before.get((pool.name, backend.name), set()):
                yield pool, backend
