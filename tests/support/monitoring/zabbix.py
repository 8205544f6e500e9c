"""A Zabbix of its own for tests, from Debian's packages: `with zabbix(folder) as api: api.call("host.get", ...)`.

It consists of the server, a PostgreSQL, and the PHP front end, which has the API. The front end reads its settings only
from /etc/zabbix. So it runs in a mount namespace of its own, in which `folder` lies over this folder.

Invariant: the server contacts only its database and the hosts that the test creates.
"""

import gzip
import http.client
import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE
from tests.support.network.ports import free_ports
from tests.support.real_parts.postgres import USER, Postgres, client
from tests.support.real_parts.programs import require_program

_SQL = Path("/usr/share/zabbix-server-pgsql")
# The data of a new installation have a host with an agent, a rule that scans a network, and actions that send messages.
_DISABLE_DEFAULTS = b"""
UPDATE hosts SET status = 1 WHERE status = 0;
UPDATE drules SET status = 1;
UPDATE actions SET status = 1;
ANALYZE;
"""
_SERVER = """
LogType=console
PidFile={folder}/zabbix.pid
SocketDir={folder}
AllowRoot=1
DBHost=127.0.0.1
DBPort={database}
DBName=zabbix
DBUser={user}
ListenIP=127.0.0.1
ListenPort={port}
CacheUpdateFrequency=2
StartDiscoverers=0
StartPingers=0
StartProxyPollers=0
StartHTTPPollers=0
StartTrappers=0
StartPollers=2
StartDBSyncers=1
"""
_FRONT_END = """<?php
$DB = ['TYPE' => 'POSTGRESQL', 'SERVER' => '127.0.0.1', 'PORT' => '{database}', 'DATABASE' => 'zabbix', 'SCHEMA' => '',
       'USER' => '{user}', 'PASSWORD' => '', 'DOUBLE_IEEE754' => true];
$ZBX_SERVER = '127.0.0.1'; $ZBX_SERVER_PORT = '{port}';
"""


class Api:
    """The API of a front end, used by the administrator of a new installation."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._session: str | None = None
        self._session = self.call("user.login", username="Admin", password="zabbix")

    def call(self, method: str, **parameters: object) -> Any:
        """The result of a method. An error fails the test."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters, "auth": self._session}
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE)) as connection:
            connection.request("POST", "/api_jsonrpc.php", json.dumps(request), {"Content-Type": "application/json"})
            answer = json.loads(connection.getresponse().read())
        assert "error" not in answer, answer["error"]
        return answer["result"]


def _fill(database: Postgres) -> None:
    """Create the database of a new installation."""
    create = b"CREATE DATABASE zabbix ENCODING UTF8 TEMPLATE template0;\n\\connect zabbix\n"
    parts = [gzip.decompress((_SQL / f"{name}.sql.gz").read_bytes()) for name in ("schema", "images", "data")]
    psql = client("psql", ("127.0.0.1", database.port), "--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1")
    script = b"".join((create, *parts, _DISABLE_DEFAULTS))
    subprocess.run(psql, input=script, stdout=subprocess.DEVNULL, check=True, timeout=4 * PATIENCE)


@contextmanager
def _running(command: Sequence[str | Path], log: Path, ready: str) -> Iterator[None]:
    """Run a program. It is ready when it has written the text `ready`."""
    with log.open("wb") as out:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    try:
        assert wait_until(lambda: ready in log.read_text(), PATIENCE), log.read_text()
        yield
    finally:
        process.terminate()
        process.wait(PATIENCE)


@contextmanager
def zabbix(folder: Path) -> Iterator[Api]:
    """Start all three programs."""
    server, php = require_program("zabbix_server"), require_program("php8.2")
    scripts = require_program("zabbix").parent
    with ExitStack() as stack:
        database = stack.enter_context(Postgres())
        _fill(database)
        port, web = free_ports(2)
        values = {"folder": folder, "database": database.port, "user": USER, "port": port}
        (folder / "server.conf").write_text(_SERVER.format(**values))
        (folder / "zabbix.conf.php").write_text(_FRONT_END.format(**values))
        command: list[str | Path] = [server, "--foreground", "--config", folder / "server.conf"]
        stack.enter_context(_running(command, folder / "server.log", "started [poller"))
        launcher = ("unshare", "--mount", "sh", "-c", f'mount --bind "{folder}" /etc/zabbix && exec "$@"', "sh")
        command = [*launcher, php, "-S", f"127.0.0.1:{web}", "-t", scripts]
        stack.enter_context(_running(command, folder / "php.log", "started"))
        yield Api(web)
