"""The steps of docs/how-to/sharing-an-etcd.md from the embedded cluster to a real etcd, and back."""

import subprocess
import sys
import textwrap
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import PATIENCE, ask, configuration, put, value_at
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.upgrades import upgrade
from tests.support.network.ports import free_ports

MANUAL = Path(__file__).parents[3] / "docs/how-to/sharing-an-etcd.md"
LEASED = "bGVhc2Vk"


def copy_keys(source: int, target: int) -> None:
    section = MANUAL.read_text().partition("## Moving to an etcd")[2]
    program = textwrap.dedent(section.partition("```python\n")[2].partition("```")[0])
    urls = [f"http://127.0.0.1:{port}" for port in (source, target)]
    subprocess.run([sys.executable, "-c", program, *urls], check=True)


def output_of(*words: str) -> str:
    done = CliRunner().invoke(main, words)
    assert done.exit_code == 0, done.output
    return done.output


@pytest.mark.ci
def test_keys_and_drains_move_to_an_etcd_and_back(tmp_path: Path) -> None:
    peer, client, backend = free_ports(3)
    pools = {"web": {"backends": [f"127.0.0.1:{backend}"]}}
    traffic = {"workers": 1, "routes": [{"name": "all", "pool": "web"}], "pools": pools}
    embedded = configuration("n1", {"n1": peer}, client, tmp_path / "data") | traffic
    with Etcd(tmp_path) as etcd, Daemon(embedded, tmp_path) as daemon:
        port = urlsplit(etcd.urls[0]).port or 0
        assert wait_until(lambda: put(client, "/wA="), PATIENCE), daemon.stderr
        assert ask(client, "/v3/lease/grant", {"TTL": 600, "ID": 1})
        assert ask(client, "/v3/kv/put", {"key": LEASED, "lease": 1})
        output_of("drain", "web", f"127.0.0.1:{backend}", "--cluster", "--admin", daemon.admin)

        copy_keys(client, port)
        daemon.write(embedded | {"coordination": {"etcd": {"endpoints": etcd.urls}}})
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert value_at(port) == "/wA="
        assert "kvs" not in (ask(port, "/v3/kv/range", {"key": LEASED}) or {"kvs": "no answer"})
        assert wait_until(lambda: daemon.events("cluster.change_copied"), PATIENCE), daemon.stderr

        daemon.write(configuration("n1", {"n1": peer}, client, tmp_path / "new") | traffic)
        assert upgrade(daemon)[0] == 200, daemon.stderr
        assert wait_until(lambda: len(daemon.events("cluster.change_copied")) == 2, PATIENCE), daemon.stderr
        changes = output_of("cluster", "--endpoints", f"127.0.0.1:{client}", "kv", "get", "--prefix", "/balancer/ch")
        assert '"drained":true' in changes
        copy_keys(port, client)
        assert value_at(client) == "/wA="
        assert all(each["drained"] for each in daemon.events("cluster.change_taken"))
