import threading

import pytest

from balancer.telemetry import log_probe
from balancer.telemetry.log_probe import probe
from tests.support.daemons.daemon import wait_until


def test_a_path_on_a_hung_disk_has_no_answer_and_only_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_probe, "PROBE_SECONDS", 0.05)
    disk, asked = threading.Event(), []

    def check(path: str) -> bool:
        asked.append(path)
        return disk.wait(60)

    assert [probe("/hung/access.log", check) for _ in range(3)] == [None] * 3
    assert wait_until(lambda: len(asked) == 1, 60)
    disk.set()
    assert wait_until(lambda: probe("/hung/access.log", check), 60)
