"""Monitoring programs can read the four-letter words. Datadog reads `stat` by position, and Solr counts followers."""

import re
from pathlib import Path

from tests.integration.zookeeper.three_members import ThreeMembers
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.three_balancers import NAMES, PATIENCE
from tests.support.daemons.daemon import wait_until

SRVR = (
    r"Zookeeper version: 3\.8\.0-.*\n{}Latency min/avg/max: \d+/[\d.]+/\d+\nReceived: 3\nSent: [1-9]\d*\n"
    r"Connections: \d+\nOutstanding: 0\nZxid: 0x2\nMode: (leader|follower)\nNode count: 5\n"
)


def followers(address: str) -> list[str]:
    return re.findall(r"zk_synced_followers\t(.*)", zk.word(address, "mntr"))


def test_the_words_have_zookeepers_lines_and_follow_the_loss_of_members(tmp_path: Path) -> None:
    with ThreeMembers(tmp_path) as three:
        assert three.serving(), three.said()
        first, second, third = (three.addresses[name] for name in NAMES)
        with zk.Client(first) as client:
            assert client.call(zk.create("/a")).error == client.call(zk.PING).error == zk.Error.OK
            assert wait_until(lambda: re.fullmatch(SRVR.format(""), zk.word(first, "srvr")), PATIENCE)
            assert wait_until(lambda: re.fullmatch(SRVR.format("Clients:\n\n"), zk.word(first, "stat")), PATIENCE)
        assert wait_until(lambda: followers(first) + followers(second) + followers(third) == ["2"], PATIENCE)
        three.daemons["n3"].kill()
        assert wait_until(lambda: followers(first) + followers(second) == ["1"], PATIENCE)
        three.daemons["n2"].kill()
        assert wait_until(lambda: "not currently serving" in zk.word(first, "mntr"), PATIENCE)
        assert zk.word(first, "ruok\n") == "imok"
