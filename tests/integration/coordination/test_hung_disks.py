"""Three real daemons whose syncs do not return while a file exists."""

import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, ask, put
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import get, metric
from tests.support.daemons.upgrades import upgrade

pytestmark = [pytest.mark.ci, pytest.mark.both_engines, pytest.mark.timeout(400)]

SITE = """
import os, time
def hanging(sync):
    def wait(descriptor):
        folder = os.readlink(f"/proc/self/fd/{descriptor}").partition("/data")[0]
        if os.path.exists(folder + "/slow"):
            time.sleep(1)
        while os.path.exists(folder + "/hangs"):
            time.sleep(0.05)
        return sync(descriptor)
    return wait
os.fdatasync = hanging(os.fdatasync)
"""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Three]:
    (tmp_path / "sitecustomize.py").write_text(SITE)
    path = os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
    with Three(tmp_path, environ={"PYTHONPATH": path}) as three:
        assert three.serving()
        yield three
        for name in NAMES:
            (tmp_path / name / "hangs").unlink(missing_ok=True)


def health(three: Three, name: str) -> str:
    """Return the reason why a member is not healthy, or ""."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{three.clients[name]}/health", timeout=PATIENCE):
            return ""
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)["reason"]


def status(three: Three, name: str) -> tuple[int, str]:
    result = CliRunner().invoke(main, ["cluster", "status", "--endpoints", f"127.0.0.1:{three.clients[name]}"])
    return result.exit_code, result.output


def revision(three: Three, name: str) -> str:
    return ask(three.clients[name], "/v3/maintenance/status", {})["header"]["revision"]


def test_a_hung_disk_shows_everywhere_and_its_leader_hands_over(three: Three) -> None:
    assert wait_until(three.leader, PATIENCE)
    first = three.leader() or NAMES[0]
    second, third = (name for name in NAMES if name != first)
    daemon = three.daemons[first]

    def is_well_without_a_change() -> bool:  # the balancers write their own keys at the start
        before = revision(three, first)
        return status(three, first)[0] == 0 and not health(three, first) and revision(three, first) == before

    assert wait_until(is_well_without_a_change, PATIENCE)
    slow = three.daemons[third]
    (slow.folder / "slow").touch()
    assert wait_until(lambda: slow.events("member.disk_slow"), PATIENCE)
    assert wait_until(lambda: b"disk_slow" in get(slow.admin_address, "/api/v1/status")[1], PATIENCE)
    assert wait_until(lambda: "is slow: its disk takes" in status(three, second)[1], PATIENCE)
    (slow.folder / "slow").unlink()

    (daemon.folder / "hangs").touch()
    assert wait_until(lambda: daemon.events("member.disk_hangs"), PATIENCE)
    assert wait_until(lambda: three.leader() in (second, third) and put(three.clients[second]), PATIENCE)
    assert health(three, first).startswith("DISK HANGS")
    assert wait_until(lambda: f"{first} (" in (found := status(three, second))[1] and found[0] == 1, PATIENCE)
    peers = ask(three.clients[second], "/v3/balancer/peers", {})["peers"]
    assert sum("its disk has not answered" in peer.get("problem", "") for peer in peers) == 1
    assert wait_until(lambda: b"disk_hangs" in get(daemon.admin_address, "/api/v1/status")[1], PATIENCE)
    assert metric(daemon, "balancer_cluster_disk_wait_seconds") >= 4
    code, refusal = upgrade(daemon)
    assert (code != 200, "has not answered for 4 s" in str(refusal)) == (True, True)

    three.daemons[third].kill()
    assert wait_until(lambda: health(three, second), PATIENCE)
    code, text = status(three, second)
    assert (code, "the cluster cannot write now" in text) == (1, True)

    (daemon.folder / "hangs").unlink()
    assert wait_until(lambda: not health(three, first) and not health(three, second), PATIENCE)
    assert wait_until(lambda: daemon.events("member.disk_recovered"), PATIENCE)
