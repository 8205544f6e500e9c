"""A run: the clients begin, the balancers are upgraded one by one, and then several lanes of actions play at once.

If all begin with the baseline, they first store deployments, and go back while only one of them is upgraded.
Each balancer includes the shared configuration after its upgrade.
The seed determines the actions of each lane, but not how the lanes meet.
"""

import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests.integration.operations.mixed_cluster import agreement, operations, pushes, temporary_files
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, Balancer
from tests.integration.operations.mixed_cluster.clients import Locker, Resource, Searcher, User, Witness
from tests.integration.operations.mixed_cluster.cluster_site import Site, Size
from tests.integration.operations.mixed_cluster.journal import Journal
from tests.integration.operations.mixed_cluster.monitor import Monitor
from tests.support.daemons.daemon import wait_until
from tests.support.monitoring.prometheus import Prometheus

type Action = Callable[[Site, Random], None]


@dataclass(frozen=True)
class Lane:
    """Actions that happen one after another, about `pause` seconds apart."""

    actions: Sequence[Action]
    pause: float = 0.0


@dataclass(frozen=True, kw_only=True)
class Plan:
    seed: int
    lanes: Sequence[Lane]
    seconds: float = 0.0  # no action begins later; with 0, each action happens once, in the written order
    size: Size
    users: int
    client_pause: float
    scrape_interval: int = 15
    released: Path | None = None


class Run:
    """All that it starts ends with `stack`."""

    def __init__(self, stack: ExitStack, plan: Plan, folder: Path) -> None:
        self.journal = Journal(folder)
        self.site = Site(stack, self.journal, plan.size)
        self.users: list[User] = []
        self.lockers: list[Locker] = []
        self._stack = stack
        self._plan = plan
        self._rng = Random(plan.seed)
        self._deadline = time.monotonic() + plan.seconds
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self.site.start(plan.released)
        targets = ",".join(f"127.0.0.1:{balancer.admin_port}" for balancer in self.site.balancers)
        token_file = self.site.folder / "token"
        prometheus = stack.enter_context(Prometheus(self.site.folder, targets, token_file, plan.scrape_interval))
        self.monitor = Monitor(self.site, prometheus)

    def play(self, planted: str = "") -> None:
        """The clients go on afterwards. `planted` is code for the supervisors of the new version."""
        self._start_clients()
        self._wait_for_clients()
        time.sleep(self._plan.seconds / 30)  # the old version gets a past
        self._upgrade_all(planted)
        with ThreadPoolExecutor(len(self._plan.lanes)) as threads:
            lanes = [threads.submit(self._play_lane, lane, self._new_rng()) for lane in self._plan.lanes]
            try:
                for lane in lanes:
                    lane.result()
            finally:
                self._deadline = 0.0  # after Ctrl-C, no further action begins
        self._wait_for_clients()
        with self.journal.step():
            agreement.check(self.site, agreement.stored_edition(self.site))
            temporary_files.check(self.site)
        self.monitor.step()

    def _new_rng(self) -> Random:
        return Random(self._rng.random())

    def _start_clients(self) -> None:
        site = self.site
        pause = self._plan.client_pause
        resource = Resource(self.journal)
        self.users += [User(site, self._new_rng()) for _ in range(self._plan.users)]
        # A locker that knows only one member loses its lock when this member is gone for long.
        for members in (site.balancers, *([victim] for victim in site.victims)):
            self.lockers.append(Locker(self.journal, members, resource, self._new_rng()))
        paced = [(client, 1.5) for client in (*self.users, *self.lockers)]
        for balancer in site.balancers:
            paced += [(Witness(site, balancer, self._new_rng(), http2=http2), pause) for http2 in (False, True)]
            paced.append((Searcher(site, self._new_rng()), 2 * pause))
        for client, _ in paced:
            self._stack.enter_context(closing(client))
        self._stack.callback(self.stop_clients)
        for client, seconds in (*paced, (self.monitor, 15.0)):
            thread = threading.Thread(target=self._repeat, args=(client.step, seconds))
            thread.start()
            self._threads.append(thread)

    def _repeat(self, step: Callable[[], None], pause: float) -> None:
        while not self._stopping.is_set():
            with self.journal.step():
                step()
            self._stopping.wait(pause)

    def stop_clients(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _wait_for_clients(self) -> None:
        """No verdict may pass only because its clients are stuck."""
        counts = self.journal.counts
        more = {"witness: served": 12, "shop: status 200": len(self.users), "locks: grants": 2}
        goals = {what: counts[what] + number for what, number in more.items()}
        assert wait_until(lambda: all(counts[what] >= goals[what] for what in goals), PATIENCE), self.journal.summary()

    def _upgrade_all(self, planted: str) -> None:
        site = self.site
        is_all_old = site.old_balancers == site.balancers
        replaced = operations.deploy_on_baseline(site, self._new_rng()) if is_all_old else None
        for balancer in site.balancers:
            if balancer in site.old_balancers:
                self._upgrade(balancer, planted)
            if balancer is site.spared:
                if replaced is not None:
                    operations.go_back_at_both_releases(site, replaced)
                pushes.push_first_version(site)
            operations.include_shared(site, balancer)
            operations.assert_serving(site, site.shop.name, site.shop_fleet.running())

    def _upgrade(self, balancer: Balancer, planted: str) -> None:
        # A member imports gRPC some seconds after its start, and the package must not be half replaced then.
        with socket.create_connection(("127.0.0.1", balancer.client_port), PATIENCE) as connection:
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            assert connection.recv(1)
        balancer.installation.put("99.0", broken=planted)
        self.journal.note(f"upgrade of {balancer.name}")
        operations.upgrade(self.site, balancer)

    def _play_lane(self, lane: Lane, rng: Random) -> None:
        for action in self._draw(lane, rng) if self._plan.seconds else lane.actions:
            self.journal.note(action.__name__)
            with self.journal.step():
                action(self.site, Random(rng.random()))
                self.journal.count(f"action: {action.__name__}")
            self.journal.note(f"  end of {action.__name__}")

    def _draw(self, lane: Lane, rng: Random) -> Iterator[Action]:
        """Each action comes once, in random order, before one is repeated."""
        while True:
            for action in rng.sample(lane.actions, len(lane.actions)):
                due = time.monotonic() + lane.pause * rng.uniform(0.2, 1.8)
                while time.monotonic() < min(due, self._deadline):
                    time.sleep(0.5)
                if time.monotonic() >= self._deadline:
                    return
                yield action
