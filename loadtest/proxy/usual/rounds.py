"""The CPU time per request at the usual site, with proxies that take turns in slices.

Invariant: a figure counts only if the bytes of the clients, the count of the origin and the access log all agree with
the requests.
"""

import re
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from random import Random

from loadtest.benchmarks.records import Samples
from loadtest.harness.load import CONNECTIONS, LOAD_CORE
from loadtest.harness.origin import Tally
from loadtest.harness.processes import RunError, on_core
from loadtest.harness.proxies import NAMES, RunningProxy, Site
from loadtest.harness.slices import Contestant, Cost, take_turns
from loadtest.proxy.instructions.lockstep import connect
from loadtest.proxy.usual.clients import Client, Write, writes
from loadtest.proxy.usual.proxies import LOGO, running_proxy, verify
from loadtest.proxy.usual.site import FILE, FORWARDED_TARGETS, Browser, Visit
from tests.support.daemons.daemon import wait_until

PROTOCOLS = {"http1": 0, "http2": 10}  # -> streams
OTHER_PYTHON = "other_python"  # the contestant that is the balancer in another Python
LOW_RATE = 1000  # requests per second
_TARGETS = (*FORWARDED_TARGETS, FILE)
_LOW_SLICE = 2  # requests of each visitor; at LOW_RATE, they take as long as a whole pass otherwise
_LOG_SECONDS = 30.0
_SIZE_MARGIN = 0.1  # a page that a proxy reads in other pieces is compressed differently
_LOGGED = re.compile(r'^(\S+) - - \[.+?\] "GET (\S+) HTTP/\S+" 200 \d+ "https://(\S+)/shop" "Mozilla.+"$', re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Slice:
    """The writes of each visitor, and how many pages and files they all ask for."""

    writes: list[list[Write]]
    pages: int
    files: int


class Load:
    """The requests of a round. Each visitor goes through all kinds of targets, `passes` times.

    A load that `is_low` has LOW_RATE and only HTTP/1.1.
    """

    def __init__(self, visitors: int = CONNECTIONS, passes: int = 4, *, is_low: bool = False) -> None:
        self.is_low = is_low
        self.rows = {"low load": 0} if is_low else PROTOCOLS
        self.browsers = [Browser(number, _TARGETS) for number in range(visitors)]
        visits = {one.address: [one.visit() for _ in range(passes * len(_TARGETS))] for one in self.browsers}
        self.writes = {streams: [writes(own, streams) for own in visits.values()] for streams in self.rows.values()}
        self.logged = [(address, visit.target, visit.host) for address, own in visits.items() for visit in own]
        self._visits = list(visits.values())

    def slices(self, streams: int) -> list[Slice]:
        size = _LOW_SLICE if self.is_low else len(_TARGETS)
        in_write = streams or 1
        found = []
        for first in range(0, len(self._visits[0]), size):
            visits = [visit for own in self._visits for visit in own[first : first + size]]
            files = sum(map(_is_file, visits))
            planned = [own[first // in_write : (first + size) // in_write] for own in self.writes[streams]]
            found.append(Slice(planned, len(visits) - files, files))
        return found


def _is_file(visit: Visit) -> bool:
    return visit.target.startswith(FILE.format(""))


def measure(load: Load, rounds: int, site: Site, say: Callable[[str], None], *, compresses: bool) -> Samples:
    """A row of microseconds for each protocol, and as facts the bytes of each proxy's page. Raises RunError."""
    samples = Samples()
    names = dict.fromkeys([*NAMES, *site.others])
    with ExitStack() as stack:
        proxies = [stack.enter_context(running_proxy(name, site, compresses=compresses)) for name in names]
        samples.facts = {proxy.name: verify(proxy, compresses=compresses) for proxy in proxies}
        for protocol, streams in load.rows.items():
            row = f"{protocol} gzip" if compresses else protocol
            found = _row(load, streams, proxies, site, rounds=rounds, page_bytes=samples.facts)
            for proxy, costs in zip(proxies, found, strict=True):
                for number, cost in enumerate(costs, 1):
                    busy = cost.cpu_seconds / cost.seconds
                    say(f"  {row}, round {number}, {proxy.name}: {cost.microseconds:.0f} µs, {busy:.0%} busy")
                    samples.add(row, proxy.name, cost.microseconds)
        for proxy in proxies:
            _check_log(proxy, Counter(load.logged * (rounds + 1) * len(load.rows)))
    return samples


def _row(
    load: Load,
    streams: int,
    proxies: Sequence[RunningProxy],
    site: Site,
    *,
    rounds: int,
    page_bytes: Mapping[str, float],
) -> list[list[Cost]]:
    """The costs of each proxy. A further round is the warm-up."""
    slices, tally = load.slices(streams), Tally(site.origin)

    def play(proxy: str, clients: Sequence[Client], number: int) -> int:
        one = slices[number % len(slices)]
        content = play_slowly(clients, one.writes, number) if load.is_low else _play(clients, one.writes)
        tally.expect(proxy, one.pages)
        due = one.pages * page_bytes[proxy] + one.files * len(LOGO)
        if abs(content - due) > _SIZE_MARGIN * due:
            raise RunError(f"{proxy} sent {content} of {due} bytes")
        return one.pages + one.files

    with ExitStack() as stack, on_core(None if site.core is None else LOAD_CORE):
        contestants = []
        for proxy in proxies:
            clients = connect_visitors(stack, load, proxy, streams)
            contestants.append(Contestant(proxy.pid, partial(play, proxy.name, clients)))
        costs = take_turns(contestants, rounds=rounds, slices=len(slices), warm_up=len(slices))
    tally.expect_no_more()
    return costs


def connect_visitors(stack: ExitStack, load: Load, proxy: RunningProxy, streams: int) -> list[Client]:
    protocol = "h2" if streams else "http/1.1"
    clients = []
    for browser in load.browsers:
        connected = connect(proxy.tls_port, tls=True, protocol=protocol, source=browser.address, host=browser.host)
        clients.append(Client(stack.enter_context(connected), streams))
    return clients


def play_slowly(clients: Sequence[Client], planned: Sequence[Sequence[Write]], seed: int = 1) -> int:
    """One write is in flight, and the times are random. Returns the bytes of all content."""
    content, due, random = 0, time.monotonic(), Random(seed)
    for of_turn in zip(*planned, strict=True):
        for client, write in zip(clients, of_turn, strict=True):
            due += random.expovariate(LOW_RATE)
            time.sleep(max(due - time.monotonic(), 0))
            client.send_requests(write)
            content += client.receive()
    return content


def _play(clients: Sequence[Client], planned: Sequence[Sequence[Write]]) -> int:
    """Each client has one write in flight. Returns the bytes of all content."""
    content = 0
    for turn, of_turn in enumerate(zip(*planned, strict=True)):
        for client, write in zip(clients, of_turn, strict=True):
            if turn:
                content += client.receive()
            client.send_requests(write)
    return content + sum(client.receive() for client in clients)


def _check_log(proxy: RunningProxy, due: Counter[tuple[str, str, str]]) -> None:
    def logged() -> Counter[tuple[str, str, str]]:
        assert proxy.access_log is not None
        return Counter(_LOGGED.findall(proxy.access_log.read_text(encoding="ascii")))

    if not wait_until(lambda: logged() == due, _LOG_SECONDS):
        raise RunError(f"{proxy.name} logged no 200 for {(due - logged()).total()} of {due.total()} requests")
