"""PostgreSQL and OpenSSH behind TCP listeners, during reloads and upgrades of the balancer."""

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.daemons.reloads import by_request
from tests.support.real_parts.postgres import Postgres, Session, client
from tests.support.real_parts.ssh_server import SshServer

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"), pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def database() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


def configuration(**ports: int) -> dict[str, Any]:
    """A configuration with a TCP listener and a pool for each of these ports."""
    return {
        "workers": 2,
        "listeners": {name: {"bind": "127.0.0.1:0", "tcp": name} for name in ports},
        "pools": {name: {"backends": [f"127.0.0.1:{port}"], "health_check": "tcp"} for name, port in ports.items()},
    }


@pytest.mark.ci
def test_open_transactions_and_login_sessions_survive_a_reload(tmp_path: Path, database: Postgres) -> None:
    with SshServer(tmp_path) as server, Daemon(configuration(db=database.port, ssh=server.port), tmp_path) as daemon:
        login = server.session(daemon.address("ssh"))
        assert login.answers("before")
        first, other = (Session(daemon.address("db")) for _ in range(2))
        assert first.ask("create table orders (name text); begin; insert into orders values ('one');") == []
        changed = configuration(db=database.port, ssh=server.port)
        for pool in changed["pools"].values():
            pool["tunnel_idle"] = "2h"
        daemon.write(changed)
        assert by_request(daemon).ok
        assert login.answers("after")
        assert first.ask("insert into orders values ('two'); commit;") == []
        assert other.ask("select name from orders order by 1;") == ["one", "two"]
        first.close()
        other.close()
        assert login.close() == 0


def test_an_open_login_session_survives_an_upgrade(tmp_path: Path) -> None:
    with SshServer(tmp_path) as server, Daemon(configuration(ssh=server.port), tmp_path) as daemon:
        login = server.session(daemon.address("ssh"))
        assert login.answers("before")
        upgrade = [sys.executable, "-m", "balancer", "upgrade", "--admin", daemon.admin]
        subprocess.run(upgrade, check=True, capture_output=True, timeout=PATIENCE)
        assert login.answers("after")
        assert len(daemon.supervisors()) == 2, "the old daemon stays for this login"
        assert login.close() == 0
        assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)


@pytest.mark.parametrize("rows", [2_000, pytest.param(200_000, marks=pytest.mark.full)])
def test_a_database_dump_and_many_clients_get_all_their_data(tmp_path: Path, database: Postgres, rows: int) -> None:
    with Daemon(configuration(db=database.port), tmp_path) as daemon:
        address = daemon.address("db")
        loader = Session(address)
        loader.ask(
            f"create table large as select n, repeat(md5(n::text), 5) as text from generate_series(1, {rows}) n;"
        )

        def dump(to: tuple[str, int]) -> list[bytes]:
            made = subprocess.run(client("pg_dump", to, "-t", "large"), check=True, capture_output=True).stdout
            return [line for line in made.splitlines() if b"restrict" not in line]  # those have a random key

        def count(_: int) -> list[str]:
            session = Session(address)
            try:
                return [line for _ in range(20) for line in session.ask("select count(*) from large;")]
            finally:
                session.close()

        with ThreadPoolExecutor(20) as threads:
            through = threads.submit(dump, address)
            counts = list(threads.map(count, range(20)))
        assert counts == [[str(rows)] * 20] * 20
        assert through.result() == dump(("127.0.0.1", database.port))
        loader.ask("drop table large;")
        loader.close()
