"""The known addresses of backends' host names, for the present configuration and for the next one.

Invariant: the addresses of a name change only if `known_name.after` accepts a DNS answer. Each change puts the pools
that use the name into `outdated`, until they use the new addresses.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.config.model import SERVICE, Backend, Config, Dns
from balancer.daemon.sources.names.address_groups import Groups, GroupsInUse, Server, family, group
from balancer.daemon.sources.names.connection_test import first_accepting
from balancer.daemon.sources.names.known_name import Answer, KnownName, after
from balancer.daemon.sources.names.look_up import Questions, Resolver
from balancer.daemon.sources.names.saved_names import SavedNames
from balancer.daemon.sources.names.service import expanded
from balancer.daemon.workers.backend_slots import Address, Resolution, is_name
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.background import Background

log = get_logger()

TIMEOUT = 6.0
"""A start or a reload waits at most this many seconds for DNS. A later answer is used as soon as it arrives.

This is longer than 5 s, because resolvers ask the second DNS server after 5 s (resolv.conf(5)).
"""
PER_TURN = 1000  # the number of backends that are handled before the event loop does other work
TRIES_MAX = 50  # the number of servers that are tested at the same time

type LookUp = Callable[[Questions], Awaitable[dict[str, Answer]]]
"""Looks up names. The first name is always answered. The other names are skipped if the lookups take long."""
type FirstAccepting = Callable[[Groups, int], Awaitable[str | None]]
type Place = tuple[str, str]  # the pool and the name of a backend


@dataclass
class Prefetched:
    """The answers that a reload collects before it stops other changes. `version` is that of their beginning."""

    version: int
    answers: dict[str, Answer] = field(default_factory=dict)
    is_complete: bool = False


class BackendNames:
    """The names of the present configuration and of the next one. `look_up` asks the DNS servers."""

    def __init__(
        self,
        look_up: LookUp | None = None,
        first_accepting: FirstAccepting = first_accepting,
        saved: SavedNames | None = None,
    ) -> None:
        self._ask = look_up or Resolver()
        self._first_accepting = first_accepting
        self._this_machine = socket.gethostname()
        self._saved = saved
        self._known = {} if saved is None else {name: KnownName(means) for name, means in saved.load().items()}
        self._names_of: dict[str, Collection[str]] = {}  # the names in use, by pool
        # For each name in use: its pools, each with a flag for SRV records. The DNS servers that the configuration
        # lists are asked for SRV names, and for the servers in their records.
        self._pools_of: dict[str, dict[str, bool]] = {}
        self._unused: set[str] = set()  # looked up for a configuration that is not in use
        self._changed_at: dict[str, int] = {}  # the `version` of each name's last change
        self._touched: dict[str, None] = {}
        self._groups = GroupsInUse()
        # The names that the log has already reported as having no address.
        self._without_address: set[str] = set()
        # For each backend with too many addresses for the shared memory: how many were left out. The log has already
        # reported these numbers.
        self._left_out: Mapping[Place, int] = {}
        self._tasks = Background()
        self.settings = Dns()
        """The DNS settings of the present configuration."""
        self._servers_of: dict[str, set[Server]] = {}  # the keys of `servers`, by pool
        self.servers: dict[Server, list[Place]] = {}
        """Maps each server in use that has several groups of addresses to its backends."""
        self._records_changed = 0  # the number of changes of SRV records
        self._expanded_at = 0  # the value of `_records_changed` when a configuration was last expanded
        self.version = 0
        """The number of changes of addresses so far."""
        self.outdated: set[str] = set()
        """The pools that do not use the present addresses of their names."""
        self.news = asyncio.Event()
        """Set when addresses or the names in use change. `NameRefresh` then checks the names again."""

    # ---- for a new configuration

    async def prefetch(self, config: Config, extend: Callable[[Config], Config]) -> Prefetched:
        """Do the waiting of `expand` and `resolve` in advance. `extend` adds backends between the two."""
        fetched = Prefetched(self.version)
        with_servers = await self.expand(config, keep=False, fetched=fetched)
        await self._find_names(extend(with_servers), again=True, keep=False, timeout=TIMEOUT, fetched=fetched)
        fetched.is_complete = True
        return fetched

    async def expand(
        self,
        config: Config,
        *,
        again: bool = True,
        keep: bool = True,
        timeout: float = TIMEOUT,
        fetched: Prefetched | None = None,
    ) -> Config:
        """Return `config` with each `srv:NAME` replaced by the servers in its SRV records. Call `resolve` next.

        If `again` is true, all SRV names are looked up. Otherwise, only new names are looked up. The results are
        remembered only if `keep` is true. They then replace the results for any earlier configuration that never came
        into use.
        """
        if keep:
            self._drop_unused(self._unused)
        names = {backend.looked_up for pool in config.pools for backend in pool.backends if backend.service}
        if not names:
            return config
        servers = dict.fromkeys(names, config.dns.servers)
        known = await self._look_up_all(servers, again=again, keep=keep, timeout=timeout, fetched=fetched)
        if keep:
            self._expanded_at = self._records_changed
        return expanded(config, {name: known[name].means for name in names})

    def expanded(self, config: Config) -> Config:
        """Return `config` as `expand` does, but only with known SRV records."""
        return expanded(config, {name: known.means for name, known in self._known.items()})

    async def resolve(
        self,
        config: Config,
        *,
        again: bool = True,
        keep: bool = True,
        timeout: float = TIMEOUT,
        fetched: Prefetched | None = None,
    ) -> Resolution:
        """Return all addresses for `config` within about `timeout` seconds. `again` and `keep` are as for `expand`."""
        names, groups = await self._find_names(config, again=again, keep=keep, timeout=timeout, fetched=fetched)
        addresses: dict[Place, tuple[Address, ...]] = {}
        backends = ((pool.name, backend) for pool in config.pools for backend in pool.backends)
        for number, (place, backend) in enumerate(backends, start=1):
            addresses[place, backend.name] = self._addresses(backend, groups)
            if number % PER_TURN == 0:
                await asyncio.sleep(0)
        return replace(names, addresses=addresses)

    async def _find_names(
        self, config: Config, *, again: bool, keep: bool, timeout: float, fetched: Prefetched | None
    ) -> tuple[Resolution, Mapping[str, Groups]]:
        """Return the result of `resolve` without `addresses`, and the addresses of each host name."""
        hosts: dict[str, Sequence[str]] = {}
        services: dict[str, str] = {}
        pools: dict[str, dict[str, bool]] = {}
        for pool in config.pools:
            for backend in pool.backends:
                if is_name(backend):
                    hosts[backend.host] = config.dns.servers if backend.service else ()
                    pools.setdefault(pool.name, {}).setdefault(backend.host, False)
                    pools[pool.name][backend.host] |= bool(backend.service)
                if backend.service:
                    known_service = self._known.get(SERVICE + backend.service, KnownName())
                    services[SERVICE + backend.service] = "" if backend.host else known_service.error
                    pools.setdefault(pool.name, {})[SERVICE + backend.service] = True
        known = await self._look_up_all(hosts, again=again, keep=keep, timeout=timeout, fetched=fetched)
        groups = {host: group(host, known[host].means, self._this_machine) for host in hosts}
        is_tested = fetched is not None and fetched.is_complete
        if not is_tested and any(len(found) > 1 for found in groups.values()):
            new = (each for each in _servers(config, groups) if again or each not in self.servers)
            await self._try((each for each in new if not self._groups.is_settled(each, groups[each[0]])), groups)
        version = self.version if self._expanded_at == self._records_changed or not services else -1
        errors = {host: "" if known[host].means else known[host].error for host in hosts}
        return Resolution({}, services | errors, version, pools=pools), groups

    def use(self, config: Config, resolution: Resolution) -> None:
        """Record that `config` is in use, with the addresses in `resolution`. O(backends)."""
        self.settings = config.dns
        self._replace(set(self._names_of), config, resolution)
        self._drop_unused(self._known)
        self._groups.keep(self.servers)

    def update_pools(self, part: Config, resolution: Resolution) -> None:
        """Like `use`, but the other pools stay as they are."""
        self._replace({pool.name for pool in part.pools}, part, resolution)

    def _replace(self, pools: set[str], config: Config, resolution: Resolution) -> None:
        former = [(pool, name) for pool in pools for name in self._names_of.pop(pool, ())]
        for pool, name in former:
            del self._pools_of[name][pool]
        self.outdated -= pools
        for pool, names in resolution.pools.items():
            self._names_of[pool] = names
            for name, of_service in names.items():
                self._pools_of.setdefault(name, {})[pool] = of_service
                self._touched[name] = None
                if self._changed_at.get(name, 0) > resolution.version:
                    self.outdated.add(pool)
        self._drop_unused(name for _, name in former)
        self._replace_servers(pools, config, resolution.names)
        self._log_without_address(config, resolution.names)
        for (pool, backend), count in resolution.left_out.items() - self._left_out.items():
            log.warning(events.ADDRESSES_LEFT_OUT, pool=pool, backend=backend, count=count)
        others = {place: count for place, count in self._left_out.items() if place[0] not in pools}
        self._left_out = {**others, **resolution.left_out}
        self.news.set()

    def _replace_servers(self, pools: set[str], config: Config, names: Iterable[str]) -> None:
        former = {server for pool in pools for server in self._servers_of.pop(pool, ())}
        for server in former:
            self.servers[server] = [place for place in self.servers[server] if place[0] not in pools]
        hosts = (name for name in names if name in self._known and not name.startswith(SERVICE))
        groups = {host: self.groups(host) for host in hosts if len(self._known[host].means) > 1}
        for server, places in _servers(config, groups).items() if groups else ():
            self.servers.setdefault(server, []).extend(places)
            for pool, _ in places:
                self._servers_of.setdefault(pool, set()).add(server)
        for server in former:
            if not self.servers[server]:
                del self.servers[server]
                self._groups.forget(server)

    def _drop_unused(self, names: Iterable[str]) -> None:
        for name in list(names):
            self._unused.discard(name)
            if not self._pools_of.get(name):
                for by_name in (self._known, self._pools_of, self._changed_at):
                    by_name.pop(name, None)
                self._without_address.discard(name)
                self._touched[name] = None

    def take_touched(self) -> Collection[str]:
        """Return the names that have come into use again, or have left it, since the last call."""
        touched, self._touched = self._touched, {}
        return touched

    @property
    def is_complete(self) -> bool:
        """Whether the shared memory had room for all addresses."""
        return not self._left_out

    async def _look_up_all(
        self, names: Mapping[str, Sequence[str]], *, again: bool, keep: bool, timeout: float, fetched: Prefetched | None
    ) -> dict[str, KnownName]:
        """Return what is known about `names`. Without `again`, only unknown names are looked up."""
        answers: dict[str, Answer] = {}
        waited_for = {name for name in names if again or name not in self._known}
        if fetched is not None and fetched.is_complete:
            current = (name for name in names if self._changed_at.get(name, 0) <= fetched.version)
            answers = {name: fetched.answers[name] for name in current if name in fetched.answers}
            waited_for.update(answers)

        async def one(name: str) -> None:
            answer = (await self._ask({name: names[name]}))[name]
            if name in waited_for:
                answers[name] = answer
            else:
                self.answered(name, answer)

        tasks = [asyncio.create_task(one(name)) for name in waited_for if name not in answers]
        if tasks:
            done, late = await asyncio.wait(tasks, timeout=timeout)
            for task in done:
                task.result()
            for task in late:
                if keep:
                    self._tasks.keep(task)
                else:
                    task.cancel()
        now = monotonic()
        none = Answer(error=f"no answer within {timeout:g} s", failed=True)
        found = {name: self._after(name, answers.get(name, none), now) for name in waited_for}
        if fetched is not None:
            fetched.answers |= dict.fromkeys(waited_for, none) | answers
        waited_for.clear()
        if keep:
            for name, known in found.items():
                self._set(name, known)
        return {name: found.get(name) or self._known[name] for name in names}

    def _addresses(self, backend: Backend, groups: Mapping[str, Groups]) -> tuple[Address, ...]:
        if backend.path:
            return (("", 0, backend.path),)
        if not backend.host:
            return ()  # the servers in the SRV records of this backend are not known
        if backend.host not in groups:
            return ((backend.host, backend.port, ""),)
        used = self._groups.addresses((backend.host, backend.port), groups[backend.host])
        return tuple((address, backend.port, "") for address in used)

    def forget(self) -> None:
        """Stop all lookups, because no configuration is in use any more."""
        self._names_of, self._pools_of, self._servers_of, self.servers = {}, {}, {}, {}
        self._drop_unused(self._known)
        self.outdated.clear()
        self.news.set()

    # ---- while names are in use

    def known(self) -> Mapping[str, KnownName]:
        """Return the names in use with their addresses. The returned mapping shows later changes, too."""
        return self._known

    async def look_up(self, names: Iterable[str]) -> Collection[str]:
        """Repeat the lookups of `names`, which are in use.

        Returns the names that were looked up. After a slow lookup, the remaining names are skipped.
        """
        servers = self.settings.servers
        answers = await self._ask(
            {name: servers if any(self._pools_of.get(name, {}).values()) else () for name in names}
        )
        for name, answer in answers.items():
            self.answered(name, answer)
        return answers.keys()

    def why_unresolved(self, host: str) -> str:
        """Return the reason why a host in use has no address, and what happens next."""
        known = self._known.get(host)
        return "" if known is None or known.means else f"{known.error}; it is looked up every second"

    def save(self) -> None:
        """Save the addresses for the next daemon. Call this again and again while the daemon runs."""
        if self._saved is not None:
            self._saved.save(self._known)

    def answered(self, name: str, answer: Answer) -> None:
        """Process the answer to a lookup of `name`. Names that are not in use are ignored."""
        if name in self._known:
            self._set(name, self._after(name, answer, monotonic()))

    def groups(self, host: str) -> Groups:
        return group(host, self._known[host].means, self._this_machine)

    def is_settled(self, server: Server) -> bool:
        """Whether the group of addresses for this server has been chosen."""
        return self._groups.is_settled(server, self.groups(server[0]))

    async def try_again(self, servers: Iterable[Server]) -> None:
        """Test which addresses of these servers accept connections.

        If all connections to a server fail, the server keeps its present addresses.
        """
        wanted = [server for server in servers if server[0] in self._known]
        await self._try(wanted, {host: self.groups(host) for host, _ in wanted})

    async def _try(self, servers: Iterable[Server], groups: Mapping[str, Groups]) -> None:
        """For each of the first TRIES_MAX servers, select the first group of addresses that accepts a connection."""
        wanted = list(islice(servers, TRIES_MAX))
        found = await asyncio.gather(*(self._first_accepting(groups[server[0]], server[1]) for server in wanted))
        for server, name in zip(wanted, found, strict=True):
            if name is not None and self._groups.accepted(server, name):
                self._changed(server[0])

    def _after(self, name: str, answer: Answer, now: float) -> KnownName:
        return after(self._known.get(name, KnownName()), answer, now, grace=self.settings.grace, family=family)

    def _set(self, name: str, known: KnownName) -> None:
        before = self._known.get(name)
        self._known[name] = known
        if before is None:
            self._unused.add(name)
        if before is None or before.means != known.means:
            self._records_changed += name.startswith(SERVICE)
            self._changed(name)

    def _changed(self, name: str) -> None:
        self.version += 1
        if name in self._known:
            self._changed_at[name] = self.version
        self.outdated.update(self._pools_of.get(name, ()))
        self.news.set()

    def _log_without_address(self, config: Config, names: Mapping[str, str]) -> None:
        """Log each backend whose name has no address. Each name is logged only once."""
        without = frozenset(name for name, why in names.items() if why)
        new = without - self._without_address
        for pool in config.pools if new else ():
            for backend in pool.backends:
                if backend.looked_up in new:
                    about = log.bind(pool=pool.name, backend=backend.name, host=backend.looked_up)
                    about.warning(events.NAME_FAILED, error=names[backend.looked_up])
        self._without_address.difference_update(names)
        self._without_address |= without


def _servers(config: Config, groups: Mapping[str, Groups]) -> dict[Server, list[Place]]:
    """Return the servers of `config` that have several groups of addresses, each with its backends. O(backends)."""
    found: dict[Server, list[Place]] = {}
    for pool in config.pools:
        for backend in pool.backends:
            if len(groups.get(backend.host, ())) > 1:
                found.setdefault((backend.host, backend.port), []).append((pool.name, backend.name))
    return found
