"""The work under each lock. It records when `held` was true, and suffers the mishap that the test has ordered."""

import asyncio
import json
import os
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

from balancer_client import Leadership, blocking, put

LONG_JOB = 1_000_000  # the progress of a job that outlasts the TTL


def settle(balance: int, grant: blocking.Grant) -> int:
    _work("django", grant)
    return balance + 1


def export_orders(position: int, grant: blocking.Grant) -> int:
    _work("celery", grant)
    return position + 1


def read_index(grant: blocking.Grant) -> None:
    _work("reader", grant)


def index_pages(grant: blocking.Grant) -> Iterator[int]:
    """The numbers rise, also from one holder to the next."""
    holder = uuid.uuid4().hex
    for page in range(3):
        _record("writer", holder, grant)
        yield 3 * grant.token + page
    _record("writer", holder, grant)


def resize_image(grant: blocking.Grant) -> None:
    _work("semaphore", grant, seconds=0.8)


async def send_reminders(leadership: Leadership) -> None:
    _record("scheduler", f"{os.getpid()}-{id(leadership)}", leadership)
    if _is_long("scheduler"):
        await asyncio.sleep(leadership.lease.ttl + 2)
        await leadership.write(put("scheduler-position", str(LONG_JOB)))


def run_due_jobs(position: int, leadership: blocking.Leadership) -> int:
    _record("jobs", str(os.getpid()), leadership)
    if _is_long("jobs"):
        time.sleep(leadership.lease.ttl + 2)
        return position + LONG_JOB
    return position + 1


def build_report(grant: blocking.Grant) -> None:
    if _is_long("report"):
        time.sleep(grant.lease.ttl + 2)
        grant.write(put("report-position", str(LONG_JOB)))


def _is_long(lock: str) -> bool:
    if _take_order(f"{lock}.raise"):
        raise ConnectionError("the database is down")
    return _take_order(f"{lock}.overrun")


def _work(lock: str, grant: blocking.Grant, seconds: float = 0.05) -> None:
    holder = uuid.uuid4().hex
    _record(lock, holder, grant)
    if _take_order(f"{lock}.kill"):
        os.kill(os.getpid(), signal.SIGKILL)
    if _take_order(f"{lock}.pause"):
        os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(grant.lease.ttl + 2 if _take_order(f"{lock}.overrun") else seconds)
    _record(lock, holder, grant)


def _take_order(name: str) -> bool:
    try:
        Path(name).rename(f"{name}.{os.getpid()}")
    except FileNotFoundError:
        return False
    return True


def _record(lock: str, holder: str, grant: blocking.Grant | Leadership) -> None:
    now = time.monotonic()  # read first: if `held` is true afterwards, it was true then
    sample = {"time": now, "held": grant.held, "token": grant.token, "holder": holder, "pid": os.getpid()}
    with open(f"{lock}.samples", "a") as file:
        file.write(json.dumps(sample) + "\n")
