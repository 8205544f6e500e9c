"""A check that sends and expects, before a real Redis primary with a password, and its replica."""

import json
import signal
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

PASSWORD = "open-sesame"


def ask(port: int, command: str) -> bytes:
    try:
        with socket.create_connection(("127.0.0.1", port), 2) as connection, connection.makefile("rb") as answers:
            connection.sendall(f"AUTH {PASSWORD}\r\n{command}\r\nQUIT\r\n".encode())
            return answers.read()
    except OSError:
        return b""


def start_redis(stack: ExitStack, port: int, folder: Path) -> subprocess.Popen[bytes]:
    options = ["--bind", "127.0.0.1", "--port", str(port), "--dbfilename", f"{port}.rdb"]
    options += ["--requirepass", PASSWORD, "--masterauth", PASSWORD]
    server = subprocess.Popen([require_program("redis-server"), *options], cwd=folder, stdout=subprocess.DEVNULL)
    stack.enter_context(server)
    stack.callback(server.kill)
    assert wait_until(lambda: b"+PONG" in ask(port, "PING"), PATIENCE)
    return server


def test_writes_follow_the_primary_and_a_frozen_server_goes_out(tmp_path: Path) -> None:
    ports = free_ports(2)
    check = {"type": "tcp", "role": "primary", "interval": "1s", "fast_interval": "100ms", "timeout": "1s"}
    check |= {"send": f"AUTH {PASSWORD}\r\nINFO replication\r\nQUIT\r\n", "expect_text": "role:master"}
    file = {
        "listeners": {"redis": {"bind": "127.0.0.1:0", "tcp": "redis"}},
        "pools": {"redis": {"backends": [f"127.0.0.1:{port}" for port in ports], "health_check": check}},
    }
    with ExitStack() as stack:
        servers = [start_redis(stack, port, tmp_path) for port in ports]
        daemon = stack.enter_context(Daemon(file, tmp_path))
        front = daemon.address("redis")[1]

        def status() -> bytes:
            with urlopen("http://{}:{}/api/v1/pools".format(*daemon.admin_address), timeout=PATIENCE) as answer:
                return answer.read()

        def serving() -> list[int]:
            [pool] = json.loads(status())["pools"]
            return [port for port, each in zip(ports, pool["backends"], strict=True) if each["state"] == "up"]

        for primary, replica in (ports, ports[::-1]):
            ask(primary, "REPLICAOF NO ONE")
            ask(replica, f"REPLICAOF 127.0.0.1 {primary}")
            assert wait_until(lambda wanted=primary: serving() == [wanted], PATIENCE), status()
            assert [ask(front, "SET a 1") for _ in range(12)] == [b"+OK\r\n" * 3] * 12
        servers[1].send_signal(signal.SIGSTOP)
        assert wait_until(lambda: not serving(), PATIENCE)
        assert PASSWORD not in status().decode() + daemon.stderr
