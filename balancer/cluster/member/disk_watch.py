"""Notices that the disk of this member is slow or hangs, and reports it. A leader whose disk hangs hands over.

Heartbeats, reads and applying do not wait for the disk. So such a member looks well, although it is no part of any
majority for writes.

Invariant: a leader hands over only when the other members have shown that they can commit without it. If all disks
hang, no successor could save its vote, and the cluster would lose its reads and leases as well.
"""

from collections.abc import Awaitable, Callable

from balancer.cluster.member.driver import Driver
from balancer.cluster.storage.errors import HUNG
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

LOOK = 0.5


async def watch_disk(driver: Driver, name: str, write_failure: Callable[[], Awaitable[str]]) -> None:
    """Watch until the task is cancelled. `write_failure` tries a write, and returns "" if it was committed."""
    waited = 0.0  # the duration of the present hang at the last look
    was_slow = False
    while True:
        await sleep_about(LOOK)
        slow_sync = driver.slow_sync
        if slow_sync and not was_slow:
            log.warning(events.DISK_SLOW, name=name, sync_ms=round(slow_sync * 1000))
        was_slow = bool(slow_sync)
        now = driver.disk_wait
        if now < HUNG:
            if waited:
                log.info(events.DISK_RECOVERED, name=name, waited_ms=round(waited * 1000))
            waited = 0.0
            continue
        if not waited:
            log.error(events.DISK_HANGS, name=name, waited_ms=round(now * 1000))
        waited = now
        replica = driver.replica
        # A congested leader refuses the write. But it became congested only because the others have committed.
        if replica.leads and (replica.congested or not await write_failure()) and driver.disk_wait >= HUNG:
            await driver.hand_over()
