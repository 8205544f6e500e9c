"""Rate limits at the sizes that the balancer promises: thousands of clients, a million addresses, three balancers."""

import http.client
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.three_balancers import Three
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Talk

WORKERS = 4
LIMIT = 3
ADDRESSES = 1_000_000
IN_A_ROW = 200  # requests that a client sends before it reads the answers
_status = re.compile(rb"HTTP/1\.1 (\d{3}) ")

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]


def configuration(**more: Any) -> dict[str, Any]:
    return {
        "workers": WORKERS,
        "rate_limits": {"few": {"requests": f"{LIMIT}/h"}},
        "listeners": {
            "web": {
                "bind": "127.0.0.1:0",
                "trusted_proxies": "127.0.0.0/8",
                "limits": {"max_requests_per_connection": 10_000_000},
            }
        },
        "routes": [{"name": "all", "respond": {"status": 204}, "rate_limits": "few"}],
        **more,
    }


def address(number: int) -> str:
    return f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def statuses(daemon: Daemon, clients: Iterable[int]) -> list[int]:
    """Send one request for each client, all on one connection of a trusted proxy. Returns the statuses."""
    numbers = list(clients)
    found: list[int] = []
    with Talk(socket.create_connection(daemon.address("web"))) as talk:
        for start in range(0, len(numbers), IN_A_ROW):
            some = numbers[start : start + IN_A_ROW]
            talk.send(
                "".join(f"GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: {address(each)}\r\n\r\n" for each in some)
            )
            seen: list[bytes] = []
            while len(seen) < len(some) or not re.search(rb"(\r\n\r|Request ID: \w+)\n\Z", talk.buffer):
                assert talk.more()
                seen = _status.findall(talk.buffer)
            talk.buffer = b""
            found += map(int, seen)
    return found


def in_parallel(work: Callable[[int], list[int]], count: int) -> Sequence[list[int]]:
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


def test_each_of_10000_clients_exceeds_its_limit_by_at_most_one_request_per_worker(tmp_path: Path) -> None:
    clients, connections = 10_000, 2 * WORKERS
    with Daemon(configuration(), tmp_path) as daemon:
        answers = in_parallel(lambda _: statuses(daemon, range(clients)), connections)
    passed = Counter(sum(each[client] == 204 for each in answers) for client in range(clients))
    print(f"requests that passed, and clients: {sorted(passed.items())}")
    assert min(passed) >= LIMIT
    assert max(passed) < LIMIT + WORKERS


def test_a_million_addresses_harm_no_other_client(tmp_path: Path) -> None:
    known = range(2_000_000, 2_000_100)
    with Daemon(configuration(), tmp_path) as daemon:
        for _ in range(LIMIT):
            assert set(statuses(daemon, known)) == {204}
        resident = memory_of(daemon)
        share = ADDRESSES // WORKERS
        began = time.monotonic()
        over = threading.Event()
        asked: list[int] = []

        def ask_again() -> None:
            while not over.wait(0.5):
                asked.extend(statuses(daemon, known))

        asking = threading.Thread(target=ask_again)
        asking.start()
        answers = in_parallel(lambda part: statuses(daemon, range(part * share, (part + 1) * share)), WORKERS)
        over.set()
        asking.join()
        print(f"{ADDRESSES} addresses in {time.monotonic() - began:.0f} s")
        assert {status for each in answers for status in each} == {204}, "none is refused for lack of room"
        grown = memory_of(daemon) - resident
        print(f"the workers grew by {grown / 1e6:.0f} MB")
        assert grown < 64e6
        kept = Counter(asked)
        print(f"clients that had used up their limit and asked again: {kept}")
        assert kept[204] <= len(asked) // 100
        assert Counter(statuses(daemon, [3_000_000] * 10))[204] == LIMIT, "a new client is limited as before"


def memory_of(daemon: Daemon) -> int:
    """The memory of all workers in bytes. Shared pages count once."""
    total = 0
    for pid in daemon.workers().values():
        found = re.search(r"^Pss:\s+(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
        total += int(found[1]) * 1024 if found else 0
    return total


def test_three_balancers_together_exceed_a_rate_limit_by_at_most_ten_percent(tmp_path: Path) -> None:
    rate, seconds = 50, 20.0

    def extra(_: str) -> dict[str, Any]:
        limit = {"requests": f"{rate}/s", "share": "cluster"}
        return {"rate_limits": {"all": limit}, "listeners": {"web": {"rate_limits": "all"}}}

    with Three(tmp_path, extra=extra) as three:
        assert three.serving()
        passed: list[float] = []
        until = time.monotonic() + seconds

        def ask(daemon: Daemon) -> None:
            connection = http.client.HTTPConnection(*daemon.address("web"))
            while time.monotonic() < until:
                connection.request("GET", "/")
                response = connection.getresponse()
                response.read()
                if response.status == 200:
                    passed.append(time.monotonic())
                else:
                    time.sleep(0.002)

        threads = [threading.Thread(target=ask, args=(daemon,)) for daemon in three.daemons.values()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    allowed = rate * seconds + rate
    print(f"{len(passed)} requests passed, {allowed:.0f} are allowed")
    assert 0.9 * allowed <= len(passed) <= 1.1 * allowed
