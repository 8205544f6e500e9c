"""`balancer drain` and `undrain`: stop sending new work to a backend without interrupting its requests."""

import shlex
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence

import click
import msgspec

from balancer import lazy_imports
from balancer.cli.decision_options import message_option, scope_options
from balancer.cli.other_balancers import note_unaffected
from balancer.cli.running_daemon import (
    RefusedError,
    RunningDaemon,
    daemon_options,
    print_notes,
    with_daemon,
)
from balancer.clock import monotonic

_LOOK_EVERY = 0.5
NOT_EMPTY = 1  # the exit status of `--wait` if work is still in flight when the time limit is reached

all_pools_option = click.option(
    "--all-pools",
    "server",
    metavar="SERVER",
    help="Instead of POOL BACKEND: this server (name, address or host) in every pool that has it.",
)


class _Backend(msgspec.Struct):
    name: str
    address: str
    addresses: list[str] = []
    in_flight: int = 0
    in_flight_elsewhere: dict[str, int | None] = {}
    drained: bool = False
    drained_addresses: dict[str, int] = {}
    keeps_sessions: bool = False


class _Pool(msgspec.Struct):
    name: str
    backends: list[_Backend] = []


class _Pools(msgspec.Struct):
    pools: list[_Pool]
    removed: dict[str, list[_Backend]] = {}

    def with_removed(self) -> list[_Pool]:
        """Return the pools, and then the removed backends whose names no other backend has taken."""
        taken = {(pool.name, each.name) for pool in self.pools for each in pool.backends}
        return self.pools + [
            _Pool(name, [each for each in backends if (name, each.name) not in taken])
            for name, backends in self.removed.items()
        ]


@click.command("drain")
@click.argument("pool", required=False)
@click.argument("backend", required=False)
@all_pools_option
@click.option(
    "--keep-sessions",
    is_flag=True,
    help="Let clients with a sticky session at the backend stay there until their sessions end.",
)
@click.option(
    "--end-tunnels",
    is_flag=True,
    help="Close this balancer's tunnels (WebSockets) and streams (events, gRPC) to the backend now.",
)
@click.option("--wait", is_flag=True, help="Wait until no requests and no tunnels are in flight at the backend.")
@click.option(
    "--timeout", type=click.FloatRange(min=0), metavar="SECONDS", help="With --wait: the longest time to wait."
)
@scope_options
@message_option
@with_daemon
def command(
    daemon: RunningDaemon,
    pool: str | None,
    backend: str | None,
    server: str | None,
    *,
    everywhere: bool | None,
    message: str,
    keep_sessions: bool,
    end_tunnels: bool,
    wait: bool,
    timeout: float | None,
) -> None:
    """Send no new work to BACKEND of POOL. Work in flight finishes. Clients with a sticky session there move to other
    backends with their next request, unless --keep-sessions lets them stay.

    BACKEND can also be one address of a host name, as IP:PORT.

    For a pool from a shared configuration, or with a cluster-wide deployment, the command acts on the whole cluster.
    Other pools, and backends on loopback or a Unix socket, change at this balancer alone.

    The backend stays drained after reloads, until `undrain`, until it leaves the configuration file, or
    until it has been absent from its source for an hour.

    Exit status: 0 done, 1 refused or, with --wait, not empty in time, 2 no daemon reached.
    """
    if timeout is not None and not wait:
        raise click.UsageError("--timeout needs --wait")
    if wait:
        lazy_imports.finish()
    selected = _selected(daemon, pool, backend, server, also_removed=not (everywhere or keep_sessions))
    change = {"state": "drain"} | ({"tunnels": "end"} if end_tunnels else {})
    change |= {"sessions": "keep"} if keep_sessions else {}
    work = (
        "no new clients, and existing sessions continue"
        if keep_sessions
        else "no new work, and work in flight finishes"
    )
    cluster_wide = _change_all(daemon, selected, change, f"drains{{where}}: it gets {work}", everywhere, message)
    is_everywhere = cluster_wide.issuperset(selected)
    if cluster_wide and end_tunnels:
        print_notes(["--end-tunnels closes only the tunnels of this balancer; repeat the command at the others"])
    unaffected = note_unaffected(daemon, everywhere=is_everywhere)
    if wait:
        remaining = RemainingWork(daemon, selected, cluster_wide)
        sessions = " or sessions that have not ended" if keep_sessions else ""
        try:
            end = f"not empty after {timeout:g} s" if wait_until_empty(remaining.count, timeout) else ""
        except KeyboardInterrupt:
            end = "\nnot empty yet"
        if end:
            click.echo(f"{end}: {remaining.words()}{sessions}", err=True)
            click.echo(_still_drained(pool, backend, server, everywhere=is_everywhere or everywhere), err=True)
            sys.exit(NOT_EMPTY)
        if remaining.lost:
            lost = ", ".join(sorted(remaining.lost))
            click.echo(f"left the cluster before its requests there had ended: balancer {lost}", err=True)
            sys.exit(NOT_EMPTY)
        click.echo("all sessions have ended" if keep_sessions else "nothing is in flight any more")
        if unaffected:
            advice = "with --local" if is_everywhere else "or use --cluster --wait"
            print_notes(
                [f"{unaffected} may still use the backend; before you stop the server, also drain it there, {advice}"]
            )


def _still_drained(pool: str | None, backend: str | None, server: str | None, *, everywhere: bool | None) -> str:
    """Return the message for a wait that has ended early, with the command that ends the drain."""
    words = ["balancer", "undrain", *(["--all-pools", server] if server is not None else [pool or "", backend or ""])]
    if everywhere is not None:
        words.append("--cluster" if everywhere else "--local")
    words += daemon_options()
    return f"it stays drained, and gets no new work; to end this: {shlex.join(words)}"


@click.command("undrain")
@click.argument("pool", required=False)
@click.argument("backend", required=False)
@all_pools_option
@scope_options
@message_option
@with_daemon
def undrain(
    daemon: RunningDaemon,
    pool: str | None,
    backend: str | None,
    server: str | None,
    everywhere: bool | None,
    message: str,
) -> None:
    """Send new work to BACKEND of POOL again.

    It acts on the same balancers as `drain`. Exit status: 0 done, 1 refused, 2 no daemon reached.
    """
    selected = _selected(daemon, pool, backend, server)
    cluster_wide = _change_all(daemon, selected, {"state": "active"}, "gets new work again{where}", everywhere, message)
    note_unaffected(daemon, everywhere=cluster_wide.issuperset(selected))


def _change_all(
    daemon: RunningDaemon,
    backends: Sequence[tuple[str, str]],
    change: Mapping[str, str],
    report: str,
    everywhere: bool | None,
    message: str,
) -> set[tuple[str, str]]:
    """Print `report` for each backend, with its scope in place of {where}. Returns the cluster-wide ones."""
    cluster_wide = set()
    for pool, name in backends:
        changed = daemon.change_backend(pool, name, change, everywhere=everywhere, message=message)
        if changed.everywhere:
            cluster_wide.add((pool, name))
        where = " in the whole cluster" if changed.everywhere else ""
        click.echo(f"pool {pool}: backend {name} {report.format(where=where)}")
        print_notes(changed.notes)
    return cluster_wide


def _selected(
    daemon: RunningDaemon, pool: str | None, backend: str | None, server: str | None, *, also_removed: bool = False
) -> Sequence[tuple[str, str]]:
    if server is not None:
        if pool is not None:
            raise click.UsageError(f"give POOL BACKEND or --all-pools {server}, not both")
        known = _pools_of(daemon)
        return in_all_pools(known.with_removed() if also_removed else known.pools, server)
    if pool is None or backend is None:
        raise click.UsageError("give POOL BACKEND, or --all-pools SERVER")
    return [(pool, backend)]


def in_all_pools(pools: Sequence[_Pool], server: str) -> Sequence[tuple[str, str]]:
    """Return pool and name of every backend that `server` selects.

    If `server` is the address or the name of a backend, the result has all backends that share this backend's address.
    Otherwise, `server` may be a host, or an IP address that a DNS lookup has returned. Then the result has all backends
    at this host or IP address, with any port. If a host name has further addresses, the result has IP:PORT in place of
    its name. These come last, because the daemon refuses some options for them.

    Raises RefusedError if there is no such backend, or if `server` is the name of several backends with different
    addresses.
    """
    every = [(pool.name, each) for pool in pools for each in pool.backends]
    addresses = {each.address: name for name, each in every if server in (each.name, each.address)}
    if server in addresses:
        addresses = {server: addresses[server]}
    single = list(dict.fromkeys((name, one) for name, each in every for one in _single_addresses(each, server)))
    whole = [(name, each.name) for name, each in every if _is_at(each, server) and not _single_addresses(each, server)]
    if not addresses and (whole or single):
        return whole + single
    if not addresses:
        raise RefusedError(f"no pool has a backend {server}; `balancer status` shows all backends")
    if len(addresses) > 1:
        several = ", ".join(f"{address} in pool {name}" for address, name in addresses.items())
        raise RefusedError(f"{server} is {several}; give the address")
    return [(name, each.name) for name, each in every if each.address in addresses] + single


def _single_addresses(backend: _Backend, server: str) -> list[str]:
    """Return the addresses of a host name that `server` selects, unless it selects the whole backend."""
    host = server.removeprefix("[").removesuffix("]")
    if len(backend.addresses) < 2 and not backend.drained_addresses:
        return []
    return [one for one in backend.addresses if server == one or host == _host(one)]


def _is_at(backend: _Backend, server: str) -> bool:
    """Whether `server` is the host of a backend, or the only IP address of that host. `server` may include a port."""
    host = server.removeprefix("[").removesuffix("]")
    return _host(backend.address) == host or (
        bool(backend.addresses) and all(host == _host(one) or server == one for one in backend.addresses)
    )


def _host(address: str) -> str:
    return address.rpartition(":")[0].removeprefix("[").removesuffix("]")


class RemainingWork:
    """The requests and tunnels that are still in flight at some backends.

    For those in `cluster_wide`, the work of all other balancers counts too. `lost` has the names of balancers that
    left the cluster before they had reported that their work was done.
    """

    def __init__(
        self, daemon: RunningDaemon, backends: Sequence[tuple[str, str]], cluster_wide: Collection[tuple[str, str]] = ()
    ) -> None:
        self._daemon = daemon
        self._backends = set(backends)
        self._cluster_wide = cluster_wide
        self._here = 0
        self._elsewhere: dict[str, int | None] = {}
        self.lost: set[str] = set()

    def count(self) -> int:
        """Count the work again. Add 1 for each backend that keeps sessions, and 1 for each balancer without a
        report.
        """
        now = _pools_of(self._daemon)
        found = [each for pool in now.pools for each in pool.backends if (pool.name, each.name) in self._backends]
        removed = [
            each
            for pool, some in now.removed.items()
            for each in some
            if (pool, each.name) in self._backends or (pool, each.address) in self._backends
        ]
        self._here = sum(each.in_flight + each.keeps_sessions for each in found + removed)
        self._here += sum(
            in_flight
            for pool in now.pools
            for each in pool.backends
            for address, in_flight in each.drained_addresses.items()
            if (pool.name, address) in self._backends
        )
        shared = [each for pool in now.pools for each in pool.backends if (pool.name, each.name) in self._cluster_wide]
        if not all(each.drained for each in shared):
            raise RefusedError("another command has ended the drain")
        before, self._elsewhere = self._elsewhere, {}
        for each in shared:
            for balancer, work in each.in_flight_elsewhere.items():
                known = self._elsewhere.get(balancer, 0)
                self._elsewhere[balancer] = None if work is None or known is None else known + work
        # A balancer stays in `lost` even if it rejoins, because its new process may not know the old process's
        # requests.
        self.lost |= {name for name, work in before.items() if work != 0 and name not in self._elsewhere}
        return self._here + sum(1 if work is None else work for work in self._elsewhere.values())

    def words(self) -> str:
        known = {name: work for name, work in self._elsewhere.items() if work}
        words = [f"{self._here + sum(known.values())} in flight"]
        words += [f"{work} of them at balancer {name}" for name, work in known.items()]
        silent = [name for name, work in self._elsewhere.items() if work is None]
        return ", ".join(words + [f"balancer {name} has not reported its requests" for name in silent])


def wait_until_empty(count: Callable[[], int], timeout: float | None) -> int:
    """Wait until `count()` is 0, but at most `timeout` seconds. Returns the last count."""
    until = None if timeout is None else monotonic() + timeout
    while left := count():
        if until is not None and monotonic() >= until:
            return left
        time.sleep(_LOOK_EVERY)
    return 0


def _pools_of(daemon: RunningDaemon) -> _Pools:
    return daemon.decoded(daemon.ask("/api/v1/pools"), _Pools)
