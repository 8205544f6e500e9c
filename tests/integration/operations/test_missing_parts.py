"""A start serves all that it can, names what is missing, and uses it when it comes. `check` stays strict."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.queries import HELLO, PATIENCE, configuration, get, problems_of
from tests.support.daemons.reloads import by_request
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports

LATE = "10.9.0.1"  # only in a network namespace of the test


def test_missing_files_cost_only_their_parts_and_heal(tmp_path: Path) -> None:
    file = configuration(workers=1, log={"access": "logs/access.log"})
    file["listeners"]["local"] = {"bind": f"unix:{tmp_path}/sockets/web"}
    file["routes"][:0] = [
        {"name": "media", "match": {"path": "/a.txt"}, "files": "media"},
        {"name": "closed", "match": {"path": "/closed"}, "respond": {"status": 503}, "error_pages": "page.html"},
    ]
    with Daemon(file, tmp_path) as daemon:
        web = daemon.address("web")
        assert get(web, "/hello") == (200, HELLO)
        assert get(web, "/a.txt")[0] == 404
        assert b"<h1>503</h1>" in get(web, "/closed")[1]
        assert (tmp_path / "sockets" / "web").is_socket()
        named = " ".join(problems_of(daemon, "part_missing"))
        assert all(str(tmp_path / name) in named for name in ("media", "page.html", "logs/access.log")), named
        assert not by_request(daemon).ok
        assert CliRunner().invoke(main, ["check", str(daemon.config_path)]).exit_code == 1
        (tmp_path / "page.html").write_text("back soon")
        assert wait_until(lambda: get(web, "/closed") == (503, b"back soon"), PATIENCE), "also without the log"
        (tmp_path / "logs").mkdir()
        assert by_request(daemon).ok, "the missing folder is in use already"
        daemon.write(file | {"routes": [{"name": "typo", "files": "medai"}]})
        assert not by_request(daemon).ok
        (tmp_path / "media").mkdir()
        (tmp_path / "media" / "a.txt").write_text("a")
        assert wait_until(lambda: not problems_of(daemon, "part_missing", "not_saved"), PATIENCE)
        assert wait_until(lambda: get(web, "/a.txt") == (200, b"a"), PATIENCE)
        log = tmp_path / "logs" / "access.log"
        assert wait_until(lambda: log.exists() and "/a.txt" in log.read_text(), PATIENCE)


@pytest.mark.parametrize(
    "route",
    [{"files": "gone"}, {"respond": {}, "basic_auth": "gone"}, {"respond": {}, "deny": [{"file": "gone"}]}],
    ids=["nothing could serve", "passwords", "list"],
)
def test_some_missing_files_end_the_start(tmp_path: Path, route: dict[str, Any]) -> None:
    with pytest.raises(DaemonFailedError, match=r"(?s)ended with 1 .*gone"):
        Daemon(configuration(routes=[{"name": "only", **route}]), tmp_path)


def test_a_member_waits_for_its_files_while_the_site_serves(tmp_path: Path) -> None:
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    member = {"name": "one", "members": {"one": peer}, "client": client, "data_dir": "data"}
    member |= {"peer_secret_file": "keys/secret", "tls": {key: f"keys/{key}" for key in ("ca", "cert", "key")}}
    with Daemon(configuration(workers=1, coordination={"embedded": member}), tmp_path) as daemon:
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert wait_until(lambda: daemon.events("member.failed"), PATIENCE)
        assert not daemon.events("member.became_ready")
        pair, keys = issued("127.0.0.1"), tmp_path / "keys"
        keys.mkdir()
        for name, path in {"ca": authority().cert_path, "cert": pair.cert_path, "key": pair.key_path}.items():
            (keys / name).write_bytes(path.read_bytes())
        (keys / "secret").write_text(os.urandom(20).hex())
        assert wait_until(lambda: daemon.events("member.became_ready"), PATIENCE), daemon.stderr


def test_the_site_serves_without_the_files_for_its_etcd(tmp_path: Path) -> None:
    etcd = {"endpoints": ["https://127.0.0.1:1"], "user": "a", "password_file": "gone", "tls": {"ca": "gone.pem"}}
    with Daemon(configuration(workers=1, coordination={"etcd": etcd}), tmp_path) as daemon:
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert wait_until(lambda: "gone" in get(daemon.admin_address, "/api/v1/status")[1].decode(), PATIENCE)


@pytest.mark.real_part("ip", "curl")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make a network namespace")
def test_listeners_and_the_member_wait_for_an_address(tmp_path: Path) -> None:
    def inside(*command: str) -> str:
        entering = ["nsenter", "--net", f"--target={daemon.process.pid}"]
        return subprocess.run([*entering, *command], capture_output=True, text=True, check=True).stdout

    def status() -> str:
        return inside("curl", "-s", f"{daemon.admin}/api/v1/status")

    (tmp_path / "secret").write_text(os.urandom(20).hex())
    member = {"name": "one", "members": {"one": f"{LATE}:2380"}, "data_dir": "data", "peer_secret_file": "secret"}
    file = configuration(workers=1, coordination={"embedded": member})
    file["listeners"]["private"] = {"bind": [f"{LATE}:8080", "[fd00::9]:8080"]}
    launcher = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    with Daemon(file, tmp_path, launcher=launcher) as daemon:
        assert inside("curl", "-s", f"{daemon.listening['web'][0]}/hello") == HELLO.decode()
        assert f"does not have the address {LATE}" in status()
        assert wait_until(lambda: f"cannot bind {LATE}:2380" in status(), PATIENCE)
        daemon.write(file | {"workers": 2})
        inside(sys.executable, "-m", "balancer", "reload", "--admin", daemon.admin)
        inside("ip", "address", "add", LATE, "dev", "lo")
        assert inside("curl", "-s", f"http://{LATE}:8080/hello") == HELLO.decode()
        assert wait_until(lambda: daemon.events("member.became_ready") and LATE not in status(), PATIENCE)
