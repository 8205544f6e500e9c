"""What finding a route costs. The gates: with 10,000 hosts at most 1.5 times what it costs with ten, and with 18,000
paths of one host at most twice what it costs with 20.

CPU time of this thread, the best of several rounds.
"""

import sys
import time

import click

from balancer.config.model import Match
from balancer.routing.table import RoutingTable

HOSTS = (10, 10_000)
GATE = 1.5
PATHS = (20, 18_000)
PATHS_GATE = 2.0
FINDS, ROUNDS = 20_000, 7


class Request:
    """A request whose path is in its normal form already."""

    method = b"GET"
    query = b""

    def __init__(self, host: bytes, path: bytes = b"/v1/items/7") -> None:
        self.host = host
        self.path = path

    def field(self, name: bytes) -> list[bytes]:
        """No fields."""
        return []


def microseconds(table: RoutingTable[int], request: Request) -> float:
    """Per look-up, the best round."""
    best = float("inf")
    for _ in range(ROUNDS):
        start = time.thread_time()
        for _ in range(FINDS):
            table.find(request, "192.0.2.1")
        best = min(best, time.thread_time() - start)
    return best / FINDS * 1e6


def table_of(hosts: int) -> RoutingTable[int]:
    """Half exact names with two routes each, half wildcards, and a few routes for every host."""
    routes = [(Match(hosts=(f"h{number}.example.com",), path_prefix="/v1"), number) for number in range(hosts // 2)]
    routes += [(Match(hosts=(f"h{number}.example.com",)), number) for number in range(hosts // 2)]
    routes += [(Match(hosts=(f"*.w{number}.example.com",), path_prefix="/v1"), number) for number in range(hosts // 2)]
    routes += [(Match(path_prefix=f"/static{number}"), number) for number in range(3)]
    return RoutingTable([*routes, (Match(), -1)])


@click.command(help=__doc__)
@click.option("--no-gate", is_flag=True, help="Exit with 0 even if the gate is missed.")
def main(no_gate: bool) -> None:
    missed = False
    everything = microseconds(RoutingTable([(Match(), 0)]), Request(b"h1.example.com"))
    print(f"one route for everything: {everything:.2f} us")
    tables = {hosts: table_of(hosts) for hosts in HOSTS}
    cases = {"exact host": b"h3.example.com", "wildcard": b"a.b.w3.example.com", "other host": b"nobody.test"}
    for name, host in cases.items():
        few, many = (microseconds(tables[hosts], Request(host)) for hosts in HOSTS)
        print(f"{name:12} {few:6.2f} us with {HOSTS[0]} hosts, {many:6.2f} us with {HOSTS[1]}")
        missed |= many > GATE * few
    for key, more in (("path_prefix", ""), ("path_regex", "/.*")):
        costs = [
            microseconds(
                RoutingTable((Match(**{key: f"/p{number}{more}"}), number) for number in range(paths)),
                Request(b"a.test", b"/p%d/x" % (paths - 1)),
            )
            for paths in PATHS
        ]
        print(f"{key:12} {costs[0]:6.2f} us with {PATHS[0]} paths, {costs[1]:6.2f} us with {PATHS[1]}")
        missed |= costs[1] > PATHS_GATE * costs[0]
    if missed and not no_gate:
        print("missed: the cost grows too much with the number of hosts or paths")
        sys.exit(1)
