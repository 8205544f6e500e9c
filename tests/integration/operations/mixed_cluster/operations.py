"""What an operator does on purpose. None of it may end a session, or touch the witness."""

import signal
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from random import Random
from urllib.parse import quote

from tests.integration.faults import mixed
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, Balancer
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.servers import Fleet, Server
from tests.support.daemons.daemon import wait_until

_STEPS = ("--steps", "25,100", "--step-time", "2", "--step-timeout", "8")
_DEPLOYED = 0
_ATTEMPTS = 12


def upgrade(site: Site, balancer: Balancer) -> None:
    old = balancer.pids("supervisor")
    site.order(balancer, "POST", "upgrade")
    assert wait_until(lambda: balancer.processes().keys().isdisjoint(old), PATIENCE), "the old supervisor stays"
    site.wait_for_cluster()
    site.journal.count("upgrades")


def include_shared(site: Site, balancer: Balancer) -> None:
    balancer.includes_shared = True
    site.reload(balancer)


def edit_shop(site: Site, rng: Random) -> None:
    with site.renaming:
        site.shop = site.shop.edited(rng)
        site.journal.note(f"  {site.shop}")
        site.reload()


def edit_search(site: Site, rng: Random) -> None:
    site.search = site.search.edited(rng)
    site.journal.note(f"  {site.search}")
    site.reload()


def remove_and_return_backend(site: Site, rng: Random) -> None:
    site.search = replace(site.search, absent_port=rng.choice(site.search_fleet.listed).port)
    site.reload()
    time.sleep(rng.uniform(0, 5))
    site.search = replace(site.search, absent_port=0)
    site.reload()


def change_workers(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.victims)
    site.workers[balancer.name] = rng.randint(1, 3)
    site.journal.note(f"  {site.workers}")
    site.reload(balancer)


def reload_bad_file(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    mistake = rng.choice(["no_yaml", "no_mapping", "unknown_key", "unknown_strategy", "twice", "bytes"])
    with site.writing:
        text = site.text(balancer)
        balancer.write(mixed.spoiled(text, mistake))
        balancer.daemon.process.send_signal(signal.SIGHUP)
        time.sleep(3)
        balancer.write(text.encode())
    site.reload(balancer)


def rotate_log(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    with site.writing:
        (balancer.folder / "access.log").rename(balancer.folder / f"access.log.{time.time():.0f}")
        balancer.daemon.process.send_signal(signal.SIGUSR1)


def look_around(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    for command in ("status", "why", "cluster status", "status --cluster", "config show"):
        site.command(balancer, *command.split())


def drain_shop_backend(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    backend = (site.shop.name, _any_backend(site, balancer, site.shop.name, rng), *rng.choice([[], ["--cluster"]]))
    site.command(balancer, "drain", *backend, "--keep-sessions")
    time.sleep(rng.uniform(2, 15))
    for _ in range(_ATTEMPTS):
        if site.command(balancer, "undrain", *backend) == 0:
            return
        time.sleep(5)
    raise AssertionError("the drain does not end")


def weigh_search_backend(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    backend = quote(_any_backend(site, balancer, site.search.name, rng), safe="")
    site.order(balancer, "PATCH", f"pools/{site.search.name}/backends/{backend}", {"weight": rng.randint(1, 4)})


def _any_backend(site: Site, balancer: Balancer, pool: str, rng: Random) -> str:
    return rng.choice(site.insist(lambda: balancer.pool(pool))["backends"])["name"]


def deploy_shop(site: Site, rng: Random) -> None:
    """The file stays as it is, so the deployment must last through all later edits and restarts."""
    # With this option, the command waits for the last session, and moves none.
    _replace_server(site, site.shop.name, site.shop_fleet, rng, "--drain-timeout", "8m")


def deploy_search(site: Site, rng: Random) -> None:
    """The next edit of the file has the new addresses."""
    _replace_server(site, site.search.name, site.search_fleet, rng)


def deploy_search_in_steps(site: Site, rng: Random) -> None:
    _replace_server(site, site.search.name, site.search_fleet, rng, *_STEPS)
    site.reload()


def deploy_bad_search(site: Site, rng: Random) -> None:
    fleet = site.search_fleet
    with fleet.changing:
        good = fleet.running()
        bad = fleet.spare()
        bad.start(fails=0.6)
        deploy = ("deploy", site.search.name, "--cluster")
        if site.command(rng.choice(site.balancers), *deploy, bad.address, *_STEPS) == _DEPLOYED:
            site.command(site.spared, *deploy, "--back")
        with site.journal.step():  # later deployments need the spare server
            _deploy(site, site.search.name, good, ())
        bad.kill()


def deploy_on_baseline(site: Site, rng: Random) -> Server:
    """Store a deployment of each pool. Returns the replaced server of the search, which still runs."""
    deploy_shop(site, rng)
    fleet = site.search_fleet
    old = rng.choice(fleet.running())
    fleet.spare().start()
    _deploy(site, site.search.name, [server for server in fleet.running() if server is not old], ())
    return old


def go_back_at_both_releases(site: Site, old: Server) -> None:
    """`spared` has been upgraded since `deploy_on_baseline`, and the others have not."""
    fleet, pool = site.search_fleet, site.search.name
    deployed = [server for server in fleet.running() if server is not old]
    assert_serving(site, pool, deployed)
    for balancer, servers in ((site.spared, fleet.listed), (site.victims[0], deployed)):
        assert site.command(balancer, "deploy", pool, "--back", "--cluster") == _DEPLOYED
        assert_serving(site, pool, servers)
    old.kill()
    fleet.listed = deployed


def assert_serving(site: Site, pool: str, servers: Collection[Server]) -> None:
    for balancer in site.balancers:
        assert _by_port(site, balancer, pool).keys() == {server.port for server in servers}, balancer.name


def _by_port(site: Site, balancer: Balancer, pool: str) -> dict[int, str]:
    backends = site.insist(lambda: balancer.pool(pool))["backends"]
    return {int(backend["address"].rpartition(":")[2]): backend["address"] for backend in backends}


def _replace_server(site: Site, pool: str, fleet: Fleet, rng: Random, *options: str) -> None:
    with fleet.changing:
        old = rng.choice(fleet.running())
        fleet.spare().start()
        old.is_retiring = True
        with site.journal.step():
            _deploy(site, pool, [server for server in fleet.running() if server is not old], options)
        old.kill()
        if fleet is site.search_fleet:
            fleet.listed = fleet.running()


def _deploy(site: Site, pool: str, servers: Collection[Server], options: Sequence[str]) -> None:
    """Repeat the command until it succeeds. A kill or an overload may interrupt it."""
    deploy = ("deploy", pool, "--cluster")
    for _ in range(_ATTEMPTS):
        if site.command(site.spared, *deploy, *_addresses(site, pool, servers), *options) == _DEPLOYED:
            return
        time.sleep(10)
        site.command(site.spared, *deploy, "--finish", "--drain-timeout", "8m")
    raise AssertionError(f"the deployment of {pool} does not succeed")


def _addresses(site: Site, pool: str, servers: Collection[Server]) -> list[str]:
    """`deploy` keeps a backend only under the address that the pool has for it, which may be a host name."""
    by_port = _by_port(site, site.spared, pool)
    return [by_port.get(server.port, server.address) for server in servers]
