"""Visitors on ordinary links get every response of the usual site, also beside clients that read nothing."""

import resource
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import cycle, islice, product
from typing import NamedTuple

import pytest

from tests.support.clients.silent_clients import SilentClient, UnreadSocket, ZeroWindow, ZeroWindowHttp3, silent_clients
from tests.support.clients.visitors import MBIT, VERSIONS, Visitor, visit
from tests.support.daemons.queries import metric, peak_memory, reset_peak_memory
from tests.support.daemons.scripted import PATIENCE, eventually
from tests.support.daemons.usual_site import SHOP, SOURCES, UsualSite, usual_site
from tests.support.running.tiers import sampled

MIB = 1024 * 1024
WORKER_BYTES = 128 * MIB
CONNECTION_BYTES = 512 * 1024

SILENT = {ZeroWindow: 480, UnreadSocket: 480, ZeroWindowHttp3: 40}
FEWER_SILENT = {ZeroWindow: 240, UnreadSocket: 240, ZeroWindowHttp3: 12}  # these still fill the budgets
SILENT_REQUESTS = 100  # of each client
# Files up to 1 MiB are read at once, and larger ones in parts. Neither size fits into the buffers of a socket.
SILENT_SIZES = (1_000_000, 1_000_000, 1_000_000, 3_000_000)


class Crowd(NamedTuple):
    name: str
    visitors: int
    rate: float
    photo_sizes: Sequence[int]


CROWDS = (Crowd("mobile", 100, 1.6 * MBIT, [150_000] * 10), Crowd("home", 20, 8 * MBIT, [600_000] * 12))
VERSIONS_AND_SOURCES = list(product(VERSIONS, SOURCES))
# QUIC is slow in Python, so in this mix only every ninth visitor has it.
LITTLE_HTTP3 = VERSIONS_AND_SOURCES + 3 * [pair for pair in VERSIONS_AND_SOURCES if pair[0] != "http3"]
SMALL_CROWDS = [crowd._replace(visitors=len(VERSIONS_AND_SOURCES)) for crowd in CROWDS]


@pytest.fixture
def site() -> Iterator[UsualSite]:
    """A new worker for each test, because memory that an earlier test has freed would hide growth."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # for the clients, and for the backends that inherit it
    with usual_site() as site:
        yield site
        assert "Traceback" not in site.daemon.stderr
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def visitors_of(site: UsualSite, crowds: Sequence[Crowd], mix: Sequence[tuple[str, str]]) -> list[Visitor]:
    """The visitors take the pairs of version and source from `mix` in turn."""
    visitors = []
    for crowd in crowds:
        photos = site.publish_photos(crowd.name, crowd.photo_sizes)
        for version, source in islice(cycle(mix), crowd.visitors):
            files = {f"/{source}/{name}": content for name, content in photos.items()}
            visitors.append(Visitor(version, crowd.rate, files))
    return visitors


def silent_clients_of(site: UsualSite, counts: Mapping[type, int]) -> list[Callable[[], SilentClient]]:
    photos = site.publish_photos("unread", SILENT_SIZES)
    names = list(islice(cycle(photos), SILENT_REQUESTS))
    return [
        partial(kind, site.port, SHOP, [f"/{source}/{name}" for name in names])
        for kind, count in counts.items()
        for source in islice(cycle(SOURCES), count)
    ]


def assert_all_served(site: UsualSite, visitors: Sequence[Visitor]) -> None:
    requests = sum(len(visitor.files) for visitor in visitors)
    losses = visit(site.port, SHOP, visitors)
    assert not losses, f"lost {len(losses)} of {requests}"
    assert eventually(lambda: len(site.log()) >= requests)
    assert Counter(line["reason"] for line in site.log()) == {"ok": requests}
    assert site.daemon.events("listener.flood_stopped") == []


@pytest.mark.parametrize(
    "mix", [LITTLE_HTTP3, pytest.param(VERSIONS_AND_SOURCES, marks=pytest.mark.full)], ids=["small", "full"]
)
def test_visitors_lose_nothing(site: UsualSite, mix: Sequence[tuple[str, str]]) -> None:
    assert_all_served(site, visitors_of(site, CROWDS, mix))
    assert any(line.get("cache") == "hit" for line in site.log())


@pytest.mark.full(small="test_visitors_lose_nothing")
@pytest.mark.parametrize("crowd", CROWDS, ids=lambda crowd: crowd.name)
@pytest.mark.parametrize(("version", "source"), sampled(VERSIONS_AND_SOURCES, 4))
def test_visitors_of_one_kind_lose_nothing(site: UsualSite, crowd: Crowd, version: str, source: str) -> None:
    assert_all_served(site, visitors_of(site, [crowd], [(version, source)]))


@pytest.mark.parametrize("kind", [ZeroWindow, UnreadSocket])
def test_clients_that_read_nothing_share_a_file_in_memory(site: UsualSite, kind: type) -> None:
    """Only the compiled package can fail here: it copies for a slice that Python would answer with the same object."""
    clients, size = 40, 1_000_000  # these fit into the budget of unread responses, so nothing is throttled
    (name,) = site.publish_photos("shared", [size])
    factories = [partial(kind, site.port, SHOP, [f"/files/{name}"])] * clients
    (worker,) = site.daemon.workers().values()
    reset_peak_memory(worker)
    before = peak_memory(worker)

    with silent_clients(factories):
        assert eventually(lambda: metric(site.daemon, "balancer_bytes_total") >= clients * size)
        assert peak_memory(worker) - before <= clients * CONNECTION_BYTES


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("silent", "crowds"),
    [(FEWER_SILENT, SMALL_CROWDS), pytest.param(SILENT, CROWDS, marks=pytest.mark.full)],
    ids=["small", "full"],
)
def test_clients_that_read_nothing_take_bounded_memory_and_harm_no_visitor(
    site: UsualSite, silent: Mapping[type, int], crowds: Sequence[Crowd]
) -> None:
    visitors = visitors_of(site, crowds, VERSIONS_AND_SOURCES)
    factories = silent_clients_of(site, silent)
    bound = WORKER_BYTES + CONNECTION_BYTES * (len(factories) + len(visitors))
    (worker,) = site.daemon.workers().values()
    reset_peak_memory(worker)
    before = peak_memory(worker)

    with silent_clients(factories) as waiting:
        losses = visit(site.port, SHOP, visitors)
        # When the first clients are ended, so is the throttling. Held requests then begin, with a timeout of their own.
        eventually(lambda: not waiting, 5 * PATIENCE)
        not_ended = Counter(type(client).__name__ for client in waiting.copy())
    assert eventually(lambda: metric(site.daemon, "balancer_backend_in_flight") == 0)
    growth = peak_memory(worker) - before
    site.daemon.stop()  # completes the access log
    reasons = Counter(line["reason"] for line in site.log() if "/unread-" in line["target"])

    print(f"growth: {growth // MIB} of {bound // MIB} MiB; lost: {len(losses)}; {not_ended=}; {reasons=}")
    assert not losses
    assert growth <= bound
    assert not not_ended
    assert reasons
    assert "ok" not in reasons
