"""How long other requests wait while very many keys are deleted: the gate is 50 ms.

A cluster of three members on this machine gets N short keys. Other clients put, read and renew leases at all members,
one request after the other. First the cluster does nothing else for S seconds. Then one request deletes all N keys, and
after S/2 seconds the next one compacts the history up to this deletion. The result is the longest wait of the other
clients in each part, and whether the cluster kept its leader.

Other programs on the machine delay the requests as well. So the gate is for the difference to the first part.
"""

import base64
import json
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from loadtest.cluster.trio import ask
from tests.support.cluster.coordination_own import Own

GATE_MS = 50.0
PER_TXN = 128
PAUSE = 0.01  # seconds between the requests of a client
PATIENCE = 600.0
LEASE = 7


def text(key: bytes) -> str:
    """A key in JSON."""
    return base64.b64encode(key).decode()


def fill(ports: list[int], keys: int, *, lease: int) -> None:
    """Put this number of keys, in a mixed order."""

    def put(first: int) -> None:
        numbers = range(first, min(first + PER_TXN, keys))
        names = [b"%06x" % (number * 7_368_787 % keys) for number in numbers]
        puts = [{"request_put": {"key": text(name), "lease": lease}} for name in names]
        if ask(ports[first // PER_TXN % len(ports)], "/v3/kv/txn", {"success": puts}, PATIENCE) is None:
            raise SystemExit("the cluster refuses the keys")

    with ThreadPoolExecutor(8) as clients:
        list(clients.map(put, range(0, keys, PER_TXN)))


@contextmanager
def others(ports: list[int]) -> Iterator[dict[str, list[float]]]:
    """Let clients put, read and renew while the block runs. Yield the time of each request in milliseconds."""
    took: dict[str, list[float]] = {"put": [], "get": [], "renew": []}
    over = threading.Event()
    bodies: dict[str, tuple[str, dict[str, Any]]] = {
        "put": ("/v3/kv/put", {"key": text(b"~other"), "value": text(b"value")}),
        "get": ("/v3/kv/range", {"key": text(b"~other")}),
        "renew": ("/v3/lease/keepalive", {"ID": LEASE + 1}),
    }

    def ask_on(port: int, what: str) -> None:
        while not over.wait(PAUSE):
            began = time.monotonic()
            ask(port, *bodies[what], PATIENCE)
            took[what].append((time.monotonic() - began) * 1000)

    threads = [threading.Thread(target=ask_on, args=(port, what)) for port in ports for what in bodies]
    for thread in threads:
        thread.start()
    try:
        yield took
    finally:
        over.set()
        for thread in threads:
            thread.join()


def shown(took: dict[str, list[float]]) -> dict[str, dict[str, float]]:
    """The longest wait and the 99th percentile of each kind of request."""
    return {
        what: {
            "requests": len(each),
            "p99": round(sorted(each)[len(each) * 99 // 100], 1),
            "longest": round(max(each), 1),
        }
        for what, each in took.items()
    }


def term(port: int) -> int:
    """The term of the leader."""
    return int((ask(port, "/v3/maintenance/status", {}, PATIENCE) or {}).get("raftTerm", 0))


def measure(ports: list[int], keys: int, seconds: float, *, by_lease: bool) -> dict[str, Any]:
    """Fill the cluster, then measure without and with the deletion. Return the results."""
    for lease in (LEASE, LEASE + 1):
        ask(ports[0], "/v3/lease/grant", {"ID": lease, "TTL": 100_000}, PATIENCE)
    began = time.monotonic()
    fill(ports, keys, lease=LEASE if by_lease else 0)
    found: dict[str, Any] = {"keys": keys, "filled in s": round(time.monotonic() - began, 1)}
    with others(ports) as took:
        time.sleep(seconds)
    found["without the deletion"] = shown(took)
    before = term(ports[0])
    with others(ports) as took:
        time.sleep(0.2)
        began = time.monotonic()
        if by_lease:
            answer = ask(ports[0], "/v3/lease/revoke", {"ID": LEASE}, PATIENCE)
        else:
            answer = ask(ports[0], "/v3/kv/deleterange", {"key": text(b"\0"), "range_end": text(b"~")}, PATIENCE)
        found["answered in ms"] = round((time.monotonic() - began) * 1000, 1)
        found["deleted"] = (answer or {}).get("deleted")
        time.sleep(seconds / 2)
    found["with the deletion"] = shown(took)
    with others(ports) as took:
        time.sleep(0.2)
        ask(ports[0], "/v3/kv/compaction", {"revision": (answer or {}).get("header", {}).get("revision")}, PATIENCE)
        time.sleep(seconds / 2)
    found["with the compaction"] = shown(took)
    found["same leader"] = before == term(ports[0])
    return found


@click.command(help=__doc__)
@click.option("--keys", default=1_000_000, type=click.IntRange(1), show_default=True, help="N, the keys to delete.")
@click.option(
    "--seconds",
    default=20.0,
    type=click.FloatRange(0, min_open=True),
    show_default=True,
    help="S, the length of a part.",
)
@click.option("--by-lease", is_flag=True, help="Delete the keys by revoking their lease.")
def main(keys: int, seconds: float, by_lease: bool) -> None:
    with tempfile.TemporaryDirectory() as folder, Own(Path(folder), 3) as own:
        ports = [int(url.rpartition(":")[2]) for url in own.urls]
        found = measure(ports, keys, seconds, by_lease=by_lease)
    print(json.dumps(found, indent=2))
    parts = ("without the deletion", "with the deletion", "with the compaction")
    alone, *busy = (max(each["longest"] for each in found[part].values()) for part in parts)
    met = max(busy) - alone <= GATE_MS and found["same leader"]
    delays = " and ".join(f"{longest - alone:.0f} ms {part}" for longest, part in zip(busy, parts[1:], strict=True))
    print(f"other requests wait longer by {delays}; gate {'met' if met else 'UNMET'}")
    sys.exit(0 if met else 1)
