"""One daemon with rate limits, logins, automatic certificates, containers, sticky sessions and TCP listeners.

Each part has its own tests. These show that reloads, upgrades and stops still work when all parts are in use, and that
the failure of a part concerns no other part.
"""

import base64
import http.client
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import bcrypt
import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.containers.container_api import ContainerApi
from tests.support.daemons.daemon import Daemon, children_of, wait_until
from tests.support.daemons.queries import PATIENCE, descriptors_of
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"), pytest.mark.timeout(300)]

LOGIN = {"Authorization": "Basic " + base64.b64encode(b"alice:secret").decode()}


@pytest.fixture
def api(tmp_path: Path, origins: list[int]) -> Iterator[ContainerApi]:
    found = ContainerApi(tmp_path / "docker.sock")
    found.run("shop", "traefik.http.routers.shop.rule=Host(`shop.example`)", port=origins[0])
    yield found
    found.close()


@pytest.fixture
def users(tmp_path: Path) -> Path:
    """A file with the user of LOGIN."""
    path = tmp_path / "users"
    path.write_text(f"alice:{bcrypt.hashpw(b'secret', bcrypt.gensalt(4)).decode()}\n")
    return path


def configuration(folder: Path, api: ContainerApi, origins: list[int]) -> dict[str, Any]:
    """A configuration with all parts. The authority for its certificates cannot be reached."""
    backends = [f"127.0.0.1:{port}" for port in origins]
    acme = {
        "agree_to_terms": True,
        "authority": "https://127.0.0.1:1/dir",
        "hosts": "site.test",
        "storage": str(folder / "certificates"),
    }
    return {
        "workers": 2,
        "containers": {"api": f"unix:{api.path}"},
        "rate_limits": {
            "usual": "100000/s",
            "waits": {"requests": "10000/s", "wait": "1s"},
            "new": {"connections": "10000/s"},
        },
        "listeners": {
            "web": {"bind": "127.0.0.1:0", "rate_limits": ["usual", "new"], "proxy_protocol": "10.0.0.0/8"},
            "https": {"bind": "127.0.0.1:0", "tls": {"acme": acme}},
            "stream": {"bind": "127.0.0.1:0", "tcp": "stream"},
        },
        "routes": [
            {"name": "waits", "match": {"path": "/waits"}, "respond": {}, "rate_limits": "waits"},
            {"name": "users", "match": {"path": "/users"}, "pool": "web", "basic_auth": str(folder / "users")},
            {"name": "service", "match": {"path": "/service"}, "pool": "sticky", "forward_auth": {"pool": "login"}},
            {"name": "everything", "pool": "web"},
        ],
        "pools": {
            "web": {"backends": backends},
            "sticky": {"backends": backends, "sticky": "cookie"},
            "login": {"backends": backends[:1]},
            "stream": {"backends": backends[1:], "health_check": "tcp"},
        },
    }


def statuses(daemon: Daemon) -> list[int]:
    """The statuses that clients of each part get."""
    found = []
    for listener, target, fields in (
        ("web", "/waits", {}),
        ("web", "/users", {}),
        ("web", "/users", LOGIN),
        ("web", "/service", {}),
        ("web", "/", {"Host": "shop.example"}),
        ("stream", "/", {}),
    ):
        with closing(http.client.HTTPConnection(*daemon.address(listener), timeout=PATIENCE)) as connection:
            connection.request("GET", target, headers=fields)
            found.append(connection.getresponse().status)
    return found


EXPECTED = [200, 401, 200, 200, 200, 200]


@pytest.mark.ci
def test_failures_of_other_parts_do_not_affect_traffic_and_upgrades(
    tmp_path: Path, api: ContainerApi, origins: list[int], users: Path
) -> None:
    with Daemon(configuration(tmp_path, api, origins), tmp_path) as daemon:
        assert statuses(daemon) == EXPECTED
        unchanged = by_request(daemon)
        assert (unchanged.ok, unchanged.text) == (True, "")
        assert wait_until(lambda: daemon.events("certificate.order_failed"), PATIENCE)
        api.close()
        with SteadyLoad(daemon.address("web"), clients=3, target="/service") as load:
            load.go_on(20)
            assert upgrade(daemon)[0] == 200, daemon.stderr
            load.go_on(20)
        assert load.failures == []
        users.unlink()
        refused = by_request(daemon)
        assert not refused.ok
        assert "users does not exist" in refused.text
        workers = daemon.workers()
        os.kill(workers[0], signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("worker.became_ready")) == 5, PATIENCE)
        assert statuses(daemon) == EXPECTED, "the new worker has the passwords, although their file is gone"
        assert daemon.stop() == 0
        assert "Traceback" not in daemon.stderr


@pytest.mark.full
def test_fifty_reloads_leak_no_resources(tmp_path: Path, api: ContainerApi, origins: list[int], users: Path) -> None:
    file = configuration(tmp_path, api, origins)

    def reload(number: int) -> None:
        file["pools"]["sticky"]["slow_start"] = f"{number}s"
        file["rate_limits"]["usual"] = f"{100_000 + number}/s"
        daemon.write(file)
        assert by_request(daemon).ok

    def held() -> list[int]:
        """The number of open file descriptors, and of the processes that have them."""
        processes = [daemon.pid, *daemon.workers().values()]
        return [len(children_of(daemon.pid)), *map(descriptors_of, processes)]

    with Daemon(file, tmp_path) as daemon, SteadyLoad(daemon.address("web"), clients=3, target="/service") as load:
        for number in range(1, 6):
            reload(number)
        before = held()
        for number in range(6, 56):
            reload(number)
        load.go_on(20)
        few = 12  # connections of the load and of health checks come and go
        assert wait_until(lambda: all(now <= was + few for now, was in zip(held(), before, strict=True)), PATIENCE)
        assert load.failures == []
        assert statuses(daemon) == EXPECTED
