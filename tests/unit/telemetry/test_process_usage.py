"""The CPU time and memory of other processes."""

import os
import subprocess
import sys

from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import WORKER_CPU, WORKER_RESIDENT
from balancer.telemetry.process_usage import ProcessUsage

WORKER = ("0",)


def test_the_counter_goes_on_when_its_process_is_replaced() -> None:
    counted = Aggregate()
    usage = ProcessUsage(counted, WORKER_CPU, WORKER_RESIDENT)
    before = sum(os.times()[:2])
    for _ in range(2):
        usage.update({WORKER: os.getpid()})
    [first] = counted.values(WORKER_CPU, WORKER)
    assert before <= first < 2 * before
    with subprocess.Popen([sys.executable, "-c", "print(flush=True); input()"], stdin=-1, stdout=-1) as successor:
        assert successor.stdout is not None
        successor.stdout.readline()
        usage.update({WORKER: successor.pid})
        successor.communicate(b"\n")
    assert counted.values(WORKER_CPU, WORKER)[0] > first
    assert counted.values(WORKER_RESIDENT, WORKER)[0] > 1_000_000
    usage.update({WORKER: successor.pid})  # it has ended
    usage.update({})
    assert counted.find(WORKER_RESIDENT, WORKER) is None
