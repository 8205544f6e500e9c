"""Three members whose leader a test kills: ours, or those of a real etcd, which show that the test is correct."""

from pathlib import Path
from urllib.parse import urlsplit

from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.cluster.three_balancers import leads
from tests.support.daemons.daemon import wait_until
from tests.support.etcd.etcd_versions import require_etcd

PATIENCE = 100.0


def three_members(kind: str, folder: Path) -> Own | Etcd:
    """`kind` is "ours" or "etcd". The members run inside a `with` block."""
    return Own(folder, 3) if kind == "ours" else Etcd(folder, 3, program=require_etcd("3.5"))


def kill_leader(members: Own | Etcd) -> int:
    """Kill the leader, and return its number."""
    leaders: list[int] = []

    def found() -> list[int]:
        leaders.extend(number for number, url in enumerate(members.urls) if leads(urlsplit(url).port or 0))
        return leaders

    assert wait_until(found, PATIENCE), "no member leads"
    members.kill(leaders[0])
    return leaders[0]
