"""The faults that the recipes must survive. Each ends before its method returns."""

import os
import signal
import time
from collections.abc import Sequence
from random import Random

from balancer.client import blocking
from tests.integration.coordination.recipes.deployment import GUNICORNS, WRITERS, Deployment
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.daemons.pausing import resume

_LOCKS = ("django", "celery")
_SHARING = ("reader", "writer", "semaphore")
_SILENCE = 2.5  # seconds; a running scheduler records a sample each second


class Faults:
    def __init__(self, shop: Deployment, cluster: Own | Etcd, client: blocking.Coordination) -> None:
        self._shop = shop
        self._cluster = cluster
        self._client = client
        self._rng = Random(1)

    def kill_leader(self) -> None:
        leader = self._leader()
        self._cluster.kill(leader)
        self._await_writes()
        self._cluster.restart(leader)

    def pause_leader(self) -> None:
        leader = self._leader()
        self._cluster.pause(leader)
        self._await_writes()
        self._cluster.resume(leader)

    def outage(self) -> None:
        """Pause a majority until the scheduler has given up."""
        majority = self._rng.sample(range(3), 2)
        for member in majority:
            self._cluster.pause(member)
        self._shop.until(self._scheduler_is_silent, "the scheduler goes on without a cluster")
        for member in majority:
            self._cluster.resume(member)

    def reload_gunicorns(self) -> None:
        for name in GUNICORNS:
            self._shop.servers[name].send_signal(signal.SIGHUP)

    def kill_holders(self) -> None:
        for lock in _LOCKS:
            self._shop.order(lock, "kill")

    def pause_holders(self) -> None:
        """Pause holders between their read and their write, until others have written."""
        pids = [self._shop.order(lock, "pause") for lock in _LOCKS]
        # A paused worker can hold all visitors of its gunicorn, which then writes nothing until it kills that worker.
        masters = {os.getpgid(pid) for pid in pids}
        others = [name for name in GUNICORNS if self._shop.servers[name].pid not in masters]
        self._await_writes([*others, "celery"])
        for pid in pids:
            resume(pid)

    def work_beyond_ttl(self) -> None:
        for lock in _LOCKS:
            self._shop.order(lock, "overrun")

    def kill_scheduler(self) -> None:
        os.kill(self._shop.samples("scheduler")[-1].pid, signal.SIGKILL)

    def stop_scheduler(self) -> None:
        os.kill(self._shop.samples("scheduler")[-1].pid, signal.SIGTERM)

    def await_recovery(self) -> None:
        before = len(self._shop.samples("scheduler"))
        began = time.monotonic()

        def all_have_shared() -> bool:
            return all(any(sample.time > began for sample in self._shop.samples(kind)) for kind in _SHARING)

        def has_one_scheduler() -> bool:
            latest = self._shop.samples("scheduler")[before:][-3:]
            return len(latest) == 3 and all(sample.held and sample.holder == latest[0].holder for sample in latest)

        self._await_writes()
        self._shop.until(all_have_shared, "a reader, the writer or the semaphore is stuck")
        self._shop.until(has_one_scheduler, "there is not exactly one scheduler")
        self._shop.until(lambda: self._client.get_prefix("scheduler/").count == 2, "a worker does not campaign")
        self._shop.until(lambda: self._client.get_prefix("/services/shop/").count == 1, "the API is not registered")

    def _await_writes(self, writers: Sequence[str] = WRITERS) -> None:
        before = {writer: len(self._shop.confirmed(writer)) for writer in writers}

        def all_have_written() -> bool:
            # The first confirmation may belong to a write before the fault.
            return all(len(self._shop.confirmed(writer)) > count + 1 for writer, count in before.items())

        self._shop.until(all_have_written, f"a server confirms no more writes after {before}")

    def _scheduler_is_silent(self) -> bool:
        return time.monotonic() - self._shop.samples("scheduler")[-1].time > _SILENCE

    def _leader(self) -> int:
        for server in self._client.status():
            if server.status is not None and server.status.leader == server.status.header.member_id:
                return self._cluster.urls.index(server.url)
        return 0  # during an election, any member will do
