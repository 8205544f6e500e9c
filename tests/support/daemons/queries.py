"""What tests of whole daemons ask: a configuration to begin with, answers, metrics, and which process holds what."""

import http.client
import json
import os
import re
import subprocess
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

from tests.support.daemons.daemon import AdminAddress, Daemon
from tests.support.daemons.fresh_counts import with_fresh_counts

PATIENCE = 60.0
HELLO = b"hello\n"


def configuration(*, workers: int = 2, ports: list[int] | None = None, **more: Any) -> dict[str, Any]:
    """A listener `web` that answers /hello itself and sends everything else to the origins on `ports`."""
    return {
        "workers": workers,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [
            {"name": "hello", "match": {"path": "/hello"}, "respond": {"body": HELLO.decode()}},
            {"name": "everything", "pool": "origins"},
        ],
        "pools": {
            "origins": {
                "strategy": "least_connections",
                "backends": [f"127.0.0.1:{port}" for port in ports or [9]],
            }
        },
        **more,
    }


def get(address: tuple[str, int], target: str, timeout: float = PATIENCE) -> tuple[int, bytes]:
    """Status and body of a GET on a connection of its own."""
    connection = http.client.HTTPConnection(*address, timeout=timeout)
    with closing(connection):
        headers = (
            address.daemon.admin_headers if isinstance(address, AdminAddress) and target.startswith("/api/") else {}
        )
        connection.request("GET", target, headers=headers)
        response = connection.getresponse()
        return response.status, response.read()


def metric(daemon: Daemon, pattern: str) -> float:
    """The sum of all samples whose name and labels match."""
    _, text = with_fresh_counts(lambda: get(daemon.admin_address, "/metrics"))
    found = re.findall(rf"^{pattern}(?:{{[^}}]*}})? (\S+)$", text.decode(), re.MULTILINE)
    return sum(float(value) for value in found)


def problems_of(daemon: Daemon, *kinds: str) -> list[str]:
    """The texts of the problems of these kinds, also where they are effects of another."""
    listed = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
    return [part["text"] for each in listed for part in (each, *each["effects"]) if part["kind"] in kinds]


def in_flight(daemon: Daemon) -> int:
    """Exchanges in flight at all backends, as the admin API tells."""
    _, text = with_fresh_counts(lambda: get(daemon.admin_address, "/api/v1/pools"))
    return sum(backend["in_flight"] for pool in json.loads(text)["pools"] for backend in pool["backends"])


def sockets_of(pid: int) -> int:
    """Sockets that a process has open."""
    return len(inodes_of(pid))


def descriptors_of(pid: int) -> int:
    """How many descriptors a process has open."""
    return len(os.listdir(f"/proc/{pid}/fd"))


def resident(pid: int) -> int:
    """Return the exact memory of a process (smaps_rollup). The kernel updates the counters behind VmRSS late."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Rss:"):
            return int(line.split()[1]) * 1024
    raise AssertionError("smaps_rollup has no line Rss")


def anonymous_memory(pid: int) -> int:
    """The memory of a process in bytes, or 0 if it has ended. A fork maps its code gradually, so no files count."""
    try:
        _, pages, of_files, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    except OSError, ValueError:
        return 0
    return (pages - of_files) * os.sysconf("SC_PAGE_SIZE")


def peak_memory(pid: int) -> int:
    """Return the highest number of bytes that a process has occupied."""
    (line,) = (line for line in Path(f"/proc/{pid}/status").read_text("ascii").splitlines() if "VmHWM" in line)
    return int(line.split()[1]) * 1024


def reset_peak_memory(pid: int) -> None:
    Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")


def inodes_of(pid: int) -> set[str]:
    """The inodes of a process's sockets."""
    found = set()
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        try:
            target = os.readlink(entry)
        except OSError:
            continue  # closed meanwhile
        if target.startswith("socket:["):
            found.add(target[8:-1])
    return found


def client_ports_of(pid: int, port: int) -> set[int]:
    """The clients' ports of the connections to `port` that a process serves."""
    inodes = inodes_of(pid)
    found = set()
    # Here each page of the table would wait for the other threads, and a paused worker is ended after a few seconds.
    table = subprocess.run(
        ["grep", "-F", f":{port:04X} ", "/proc/net/tcp"], capture_output=True, text=True, check=False
    )
    for line in table.stdout.splitlines():
        fields = line.split()
        if fields[9] in inodes and int(fields[1].partition(":")[2], 16) == port and fields[3] == "01":
            found.add(int(fields[2].partition(":")[2], 16))
    return found


def event_time(event: dict[str, Any]) -> float:
    """When a logged event happened, in wall seconds."""
    return datetime.fromisoformat(event["time"].replace("Z", "+00:00")).timestamp()
