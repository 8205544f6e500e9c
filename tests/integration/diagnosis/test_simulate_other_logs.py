"""The real nginx and HAProxy write a log with the lines that `balancer simulate` recommends, and it reads that log."""

import socket
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from balancer.diagnosis.simulation.access_log import Log, LogError
from balancer.diagnosis.simulation.input_file import read_input
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.ci


def recommended(folder: Path, line: str) -> str:
    """The first line of configuration in the error for a log that has only `line`."""
    (folder / "plain.log").write_text(line + "\n")
    with pytest.raises(LogError) as raised:
        read_input(str(folder / "plain.log"), None)
    return str(raised.value).splitlines()[1]


def listens(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


def shares(command: list[str | Path], port: int, log: Path) -> Counter[str]:
    """Send four requests through the program, and count them by the backends that its log names."""
    with log.open("a") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            assert wait_until(lambda: listens(port), PATIENCE)
            assert [get(("127.0.0.1", port), "/counted")[0] for _ in range(4)] == [200] * 4
            assert wait_until(lambda: log.read_text().count("/counted") == 4, PATIENCE)
        finally:
            process.terminate()
    read = read_input(str(log), None)
    assert isinstance(read, Log)
    assert read.shows_capacity
    return Counter(line.backend for line in read.lines)


@pytest.mark.real_part("nginx")
def test_the_recommended_log_of_nginx_is_read(tmp_path: Path) -> None:
    port, one, two = free_ports(3)
    log_format = recommended(tmp_path, '192.0.2.7 - - [26/Dec/2026:15:01:43 +0000] "GET / HTTP/1.1" 200 2 "-" "-"')
    (tmp_path / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {tmp_path}/pid; events {{}} http {{ access_log off; {log_format}\n"
        f"upstream app {{ server 127.0.0.1:{one}; server 127.0.0.1:{two}; }}\n"
        f"server {{ listen 127.0.0.1:{one}; listen 127.0.0.1:{two}; return 200; }}\n"
        f"server {{ listen 127.0.0.1:{port}; access_log {tmp_path}/log timed;\n"
        "location / { proxy_pass http://app; } } }"
    )
    command: list[str | Path] = [require_program("nginx"), "-c", tmp_path / "nginx.conf", "-e", tmp_path / "errors"]
    assert shares(command, port, tmp_path / "log") == {f"127.0.0.1:{one}": 2, f"127.0.0.1:{two}": 2}


@pytest.mark.real_part("haproxy")
def test_the_recommended_log_of_haproxy_is_read(tmp_path: Path) -> None:
    port, origin = free_ports(2)
    option = recommended(tmp_path, "Connect from 192.0.2.7:5000 to 10.0.0.9:80 (web/HTTP)")
    (tmp_path / "haproxy.cfg").write_text(
        f"defaults\n mode http\n{option}\n timeout client 60s\n timeout server 60s\n timeout connect 60s\n"
        f"listen app\n log stdout local0\n bind 127.0.0.1:{port}\n balance roundrobin\n"
        f" server a 127.0.0.1:{origin}\n server b 127.0.0.1:{origin}\n"
        f"frontend origin\n bind 127.0.0.1:{origin}\n http-request return status 200\n"
    )
    command: list[str | Path] = [require_program("haproxy"), "-f", tmp_path / "haproxy.cfg"]
    assert shares(command, port, tmp_path / "log") == {"a": 2, "b": 2}
