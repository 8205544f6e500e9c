"""Finds the pools for which balancers use different servers, as after a rollback at one machine. It also finds the
hosts for which they have different certificates, as after a renewal at one machine.

Left out are pools with a deployment under way or with discovered backends, and backups and backends of one machine.

Invariant: a report has only the digest of this table. The table is written and read only while digests differ, so
balancers that agree cause no work in the cluster.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import msgspec

from balancer.admin.problems.kinds import RELEASES_DIFFER, Problem
from balancer.admin.status import address_text
from balancer.cluster.store.errors import CoordinationError
from balancer.config.model import Config, Pool
from balancer.config.model.containers import SUFFIX
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import SERVERS
from balancer.fleet.presence.incidents import incident_id, is_local
from balancer.fleet.presence.report import Report
from balancer.fleet.presence.reports import Reports
from balancer.fleet.values import Servers
from balancer.transport.scheduling.ticks import sleep_about

LOOK_EVERY: Final = 1.0
SETTLED_AFTER: Final = 3  # looks; one change does not reach all balancers and their reports at the same moment
POOLS_MAX: Final = 5000  # with _TEXT_MAX, the table fits into one value
HOSTS_MAX: Final = 1000
PROBLEMS_MAX: Final = 20
_TEXT_MAX: Final = 80
_PER_TURN: Final = 500  # after this many pools, other tasks can run


class Releases:
    """`problems` has one problem for each pool that differs.

    `certificates` has a line for each difference. These are no problems, because machines may have their own.
    """

    def __init__(self, keys: KeySpace, reports: Reports) -> None:
        self.problems: list[Problem] = []
        self.certificates: list[str] = []
        self._served: dict[str, str] = {}
        self._keys = keys
        self._reports = reports
        self._config: Config | None = None
        self._texts: dict[str, tuple[Pool, str]] = {}
        self._own = Servers()
        self._others: dict[str, Servers] = {}
        self._compared: dict[str, str] = {}  # the digests for which `_differing` was computed, by balancer
        self._differing: list[Problem] = []
        self._looks: dict[str | None, int] = {}  # for how long each pool has differed

    async def digest_of(self, config: Config, served: dict[str, str]) -> str:
        """Return the digest of the servers in `config` and of the certificates `served` by host, or "" for none.

        These are compared from now on.
        """
        if config is not self._config or (served is not self._served and served != self._served):
            texts = {}
            for place, pool in enumerate(config.pools[:POOLS_MAX] if config.listeners else (), start=1):
                known = self._texts.get(pool.name)
                texts[pool.name] = known if known is not None and known[0] is pool else (pool, _servers_of(pool))
                if place % _PER_TURN == 0:
                    await asyncio.sleep(0)
            pools = {name: text for name, (_, text) in texts.items() if text}
            hosts = {host[:_TEXT_MAX]: served[host][:_TEXT_MAX] for host in sorted(served)[:HOSTS_MAX]}
            content = [pools, hosts] if hosts else pools
            digest = incident_id(msgspec.json.encode(content, order="sorted").decode()) if content else ""
            self._config, self._texts, self._served = config, texts, served
            self._own = Servers(digest=digest, pools=pools, certificates=hosts)
        return self._own.digest

    async def run(self) -> None:
        while True:
            await sleep_about(LOOK_EVERY)
            with suppress(CoordinationError):  # `Membership` reports a cluster that does not answer
                await self._look()

    async def _look(self) -> None:
        reports, own = self._reports.of_live(), self._own
        if self._keys.nodes.lease is None or self._keys.name not in reports:
            return
        ours = reports.pop(self._keys.name)
        comparable = {name: each.servers for name, each in reports.items() if _is_comparable(ours, each)}
        unlike = {name: digest for name, digest in comparable.items() if digest != own.digest}
        if unlike and self._keys.published(SERVERS) != own:
            await self._keys.publish(SERVERS, own)
        self._others = {name: await self._table_of(name, digest) for name, digest in unlike.items()}
        tables = {name: self._others.get(name, own) for name in (self._keys.name, *comparable)}
        digests = {name: table.digest for name, table in tables.items()}
        if digests != self._compared:
            self._compared = digests
            self._differing = [*_differences(own, tables)] if unlike else []
            self.certificates = _other_certificates(tables) if unlike else []
        self._looks = {each.pool: self._looks.get(each.pool, 0) + 1 for each in self._differing}
        self.problems = [each for each in self._differing if self._looks[each.pool] > SETTLED_AFTER]

    async def _table_of(self, name: str, digest: str) -> Servers:
        """Return the last known table if the one with `digest` has not been written yet."""
        known = self._others.get(name, Servers())
        if known.digest == digest:
            return known
        table = SERVERS.value_in(await self._keys.link.client.get(SERVERS.at(name), serializable=True))
        return table if table is not None and table.digest == digest else known


def _is_comparable(ours: Report, theirs: Report) -> bool:
    """Different versions of a shared configuration mean a push under way, or the problem `shared_config_behind`."""
    is_pushing = any(theirs.shared.get(name, number) != number for name, number in ours.shared.items())
    return bool(ours.servers and theirs.servers) and not is_pushing


def _servers_of(pool: Pool) -> str:
    is_discovered = pool.backends_from or pool.name.endswith(SUFFIX) or any(each.service for each in pool.backends)
    if pool.rollout is not None or is_discovered:
        return ""
    serving = (each for each in pool.backends if each.weight and not each.backup and not is_local(each))
    text = ", ".join(sorted({address_text(each.host, each.port, "") for each in serving}))
    return text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX].rpartition(', ')[0]} and more ({incident_id(text)})"


def _other_certificates(tables: dict[str, Servers]) -> list[str]:
    users: dict[str, dict[str, list[str]]] = {}  # the balancers, by host and certificate
    for name in sorted(tables):
        for host, text in tables[name].certificates.items():
            users.setdefault(host[:_TEXT_MAX], {}).setdefault(text[:_TEXT_MAX], []).append(name)
    hosts: dict[str, list[str]] = {}
    for host, by_text in sorted(users.items()):
        if len(by_text) > 1:
            uses = "; ".join(f"{text} at {', '.join(names)}" for text, names in by_text.items())
            hosts.setdefault(uses, []).append(host)
    lines = []
    for uses, (first, *others) in list(hosts.items())[:PROBLEMS_MAX]:
        more = f" and {len(others):,} more" if others else ""
        lines.append(f"the certificates for {first}{more} differ: {uses}")
    return lines


def _differences(own: Servers, tables: dict[str, Servers]) -> Iterator[Problem]:
    unlike = [each.pools for each in tables.values() if each is not own]
    pools = {pool for other in unlike for pool, text in own.pools.items() if other.get(pool, text) != text}
    for pool in sorted(pools)[:PROBLEMS_MAX]:
        users: dict[str, list[str]] = {}
        for name in sorted(tables):
            if text := tables[name].pools.get(pool):
                users.setdefault(text, []).append(name)
        uses = "; ".join(f"{text[: 2 * _TEXT_MAX]} at {', '.join(names)}" for text, names in users.items())
        others = tuple(name for text, names in users.items() if text != own.pools[pool] for name in names)
        yield RELEASES_DIFFER.problem(f"the balancers use different servers: {uses}", pool=pool, balancers=others)
