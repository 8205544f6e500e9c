"""Staged troubles: the first message of `status`, `top` and the dashboard names the place, the cause and the remedy.

Each stage causes a trouble at a real daemon. It yields the daemon, and the phrases that the first message must contain.
More troubles are in test_problems.py, which stages them all at one daemon.
"""

import http.client
import itertools
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.three_balancers import Three
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.situations import Application
from tests.support.monitoring.dashboard import first_message
from tests.support.network.certificates import issued
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports
from tests.support.real_parts.browser_page import Page

PATIENCE = 90.0
CHECK = {"path": "/health", "interval": "100ms", "healthy_after": 1, "unhealthy_after": 1}

type Staged = Iterator[tuple[Daemon, Sequence[str]]]
type Stage = Callable[[Path], Staged]


def shop(folder: Path, backends: Sequence[object], pool: dict[str, Any] | None = None, **more: Any) -> Daemon:
    """Start a daemon whose listener `front` sends all requests to the pool `shop`."""
    file = {
        "workers": 1,
        "listeners": {"front": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "shop"}],
        "pools": {"shop": {"backends": [*backends], **(pool or {})}},
    }
    return Daemon(file | more, folder)


def load(daemon: Daemon, clients: int = 3, **settings: Any) -> SteadyLoad:
    return SteadyLoad(daemon.address("front"), clients=clients, **({"pause": 0.05} | settings))


def unused_address() -> str:
    return f"127.0.0.1:{free_ports(1)[0]}"


# ---- the stages


def dead_with_health_check(folder: Path) -> Staged:
    dead = unused_address()
    with Application() as good, shop(folder, [good.address, dead], {"health_check": CHECK | {"timeout": "30s"}}) as it:
        yield it, ["pool shop", dead, "connection refused", "Start the application"]


def dead_without_health_check(folder: Path) -> Staged:
    dead = unused_address()
    with Application() as good, shop(folder, [good.address, dead]) as daemon, load(daemon):
        yield daemon, ["pool shop", dead, "connection refused", "Start the application"]


def only_backend_dead(folder: Path) -> Staged:
    with shop(folder, [unused_address()]) as daemon, load(daemon):
        yield daemon, ["pool shop", "all of its backends fail", "connection refused", "Start the application"]


def one_slow(folder: Path) -> Staged:
    with ExitStack() as stack:
        backends = [stack.enter_context(Application(delay)).address for delay in (0.0, 0.0, 0.6)]
        with shop(folder, backends) as daemon, load(daemon, 4):
            yield daemon, ["pool shop", backends[2], "slow", "other backends", "drain it"]


def slower_than_before(folder: Path) -> Staged:
    with Application() as backend, shop(folder, [backend.address]) as daemon, load(daemon, 4) as clients:
        clients.go_on(300)  # at least 3.75 s, in which the daemon learns the usual time
        backend.delay = 1.0
        yield daemon, ["pool shop", "backends are slow", "usually after", "add backends"]


def flapping(folder: Path) -> Staged:
    with Application() as good, Application() as shaky:
        with shop(folder, [good.address, shaky.address], {"health_check": CHECK | {"timeout": "30s"}}) as daemon:
            for status in (503, 200) * 3:
                shaky.statuses = itertools.cycle([status])
                state = b'"state":"unhealthy"'
                assert wait_until(
                    lambda: (state in get(daemon.admin_address, "/api/v1/pools")[1]) == (status == 503),  # noqa: B023
                    PATIENCE,
                )
            yield daemon, ["pool shop", shaky.address, "flapping", "3 times", "is up now", "status 503", "drain it"]


def full_with_queue(folder: Path) -> Staged:
    with Application(0.1) as backend, shop(folder, [{"address": backend.address, "max_connections": 1}]) as daemon:
        with load(daemon, 4):
            yield (
                daemon,
                ["pool shop", "full", "their `max_connections`", "waited in the queue", "Add backends"],
            )


def unresolved(folder: Path) -> Staged:
    with DnsServer() as names, shop(folder, ["srv:_http._tcp.gone.test"], dns={"servers": [names.address]}) as daemon:
        yield daemon, ["pool shop", "gone.test", "unresolved", "Correct the host name"]


def refused_reload(folder: Path) -> Staged:
    with Application() as backend, shop(folder, [backend.address]) as daemon:
        daemon.config_path.write_text(daemon.config_path.read_text().replace("backends:", "backents:"))
        assert not by_request(daemon).ok
        yield daemon, ["configuration", "the file was refused", "backents", "Correct the file"]


def certificate_near_its_end(folder: Path) -> Staged:
    pair = issued("shop.test", days=12)
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    with Application() as backend:
        with shop(folder, [backend.address], listeners={"front": {"bind": "127.0.0.1:0", "tls": tls}}) as daemon:
            yield daemon, ["listener front", "shop.test expires on", "in 11 days", "renew it"]


def no_majority(folder: Path) -> Staged:
    with Three(folder, extra=lambda _: {"workers": 1}) as three:
        assert three.serving()
        three.daemons["n2"].kill()
        three.daemons["n3"].kill()
        yield three.daemons["n1"], ["cluster", "no majority", "n2, n3", "Start the missing members"]


def many_retries(folder: Path) -> Staged:
    statuses = [200] * 6 + [503]
    with Application(statuses=statuses) as one, Application(statuses=statuses) as other:
        with shop(folder, [one.address, other.address]) as daemon, load(daemon):
            yield daemon, ["pool shop", "many retries", "status 503", "log of the application"]


def flood(folder: Path) -> Staged:
    with shop(folder, [unused_address()], routes=[{"name": "all", "respond": {"body": "ok"}}]) as daemon:
        with closing(http.client.HTTPConnection(*daemon.address("front"), source_address=("127.0.0.2", 0))) as other:
            other.request("GET", "/")
            assert other.getresponse().status == 200
        with load(daemon, 8, pause=0.01):
            yield daemon, ["listener front", "client 127.0.0.1 floods", "`rate_limits`"]


def hanging(folder: Path) -> Staged:
    with Application() as backend, shop(folder, [backend.address], shutdown_grace="100ms") as daemon:
        with load(daemon) as clients:
            clients.go_on(100)  # without a usual time, the waiting requests could be long polls
        backend.delay = PATIENCE
        with ExitStack() as stack:
            for _ in range(6):
                stack.enter_context(closing(http.client.HTTPConnection(*daemon.address("front")))).request("GET", "/")
            yield daemon, ["pool shop", backend.address, "hangs", "restart it"]


def all_drained(folder: Path) -> Staged:
    with Application() as backend, shop(folder, [backend.address]) as daemon:
        assert run(daemon, "drain", "shop", backend.address)
        yield daemon, ["pool shop", "drained", "`balancer undrain`"]


def crashed_worker(folder: Path) -> Staged:
    with Application() as backend, shop(folder, [backend.address]) as daemon:
        os.kill(daemon.workers()[0], signal.SIGKILL)
        yield daemon, ["worker 0 crashed or was killed (signal SIGKILL)", "lack of memory"]


def lost_member(folder: Path) -> Staged:
    with Three(folder, extra=lambda _: {"workers": 1}) as three:
        assert three.serving()
        three.daemons["n3"].kill()
        yield three.daemons["n1"], ["cluster", "has lost n3", "still has a majority", "Start it"]


# ---- the readers


def run(daemon: Daemon, *words: str) -> str:
    return CliRunner().invoke(main, [*words, "--admin", daemon.admin], env={"COLUMNS": "80"}).output


def first_of(lines: Sequence[str]) -> str:
    """Return the first line, with the indented lines that follow it."""
    return "\n".join([*lines[:1], *itertools.takewhile(lambda line: line.startswith(" "), lines[1:])])


def in_status(daemon: Daemon) -> str:
    return first_of([line[2:] for line in run(daemon, "status").partition("needs attention\n")[2].splitlines()])


def in_top(daemon: Daemon) -> str:
    return first_of(run(daemon, "top", "--once").splitlines()[1:])


def expect(read: Callable[[], str], phrases: Sequence[str]) -> None:
    """Wait until the message has all phrases. Line breaks do not count."""
    deadline = time.monotonic() + PATIENCE
    while True:
        message = read()
        missing = [each for each in phrases if "".join(each.split()) not in "".join(message.split())]
        if not missing:
            return
        assert time.monotonic() < deadline, f"{missing} not in: {message}"
        time.sleep(0.3)


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page(tmp_path_factory.mktemp("browser")) as made:
        yield made


@pytest.mark.ci
@pytest.mark.real_part("chromium")
@pytest.mark.parametrize(
    "stage",
    [
        *(dead_with_health_check, dead_without_health_check, one_slow, flapping, full_with_queue, unresolved),
        *(refused_reload, certificate_near_its_end, no_majority, many_retries, flood),
    ],
)
def test_status_top_and_dashboard_begin_with_what_is_broken_and_why_and_the_remedy(
    stage: Stage, page: Page, tmp_path: Path
) -> None:
    with contextmanager(stage)(tmp_path) as (daemon, phrases):
        expect(lambda: in_status(daemon), phrases)
        expect(lambda: in_top(daemon), phrases)
        expect(lambda: first_message(page, daemon.admin), phrases)


_QUICK = (all_drained, crashed_worker)
_LONG = (slower_than_before, hanging, lost_member)


@pytest.mark.parametrize(
    "stage",
    [
        only_backend_dead,
        *(pytest.param(stage, marks=pytest.mark.ci) for stage in _QUICK),
        *(pytest.param(stage, marks=pytest.mark.full) for stage in _LONG),
    ],
)
def test_further_problems_name_the_affected_part_the_cause_and_the_remedy(stage: Stage, tmp_path: Path) -> None:
    with contextmanager(stage)(tmp_path) as (daemon, phrases):
        expect(lambda: in_status(daemon), phrases)


@pytest.mark.ci
def test_drains_during_a_deployment_and_scanners_are_not_reported_as_problems(tmp_path: Path) -> None:
    routes = [{"name": "all", "match": {"path": "/"}, "pool": "shop"}]
    with Application() as one, Application() as other:
        pool = {"health_check": CHECK | {"timeout": "30s"}, "outlier_detection": {}}
        with shop(tmp_path, [one.address, other.address], pool, routes=routes) as daemon, load(daemon) as clients:
            assert {get(daemon.address("front"), "/.env")[0] for _ in range(40)} == {404}
            assert wait_until(lambda: len(daemon.events("backend.became_healthy")) == 2, PATIENCE)
            for number in range(1, 4):
                run(daemon, "drain", "--wait", "shop", one.address)
                for status, event, count in ((503, "became_unhealthy", number), (200, "became_healthy", number + 2)):
                    one.statuses = itertools.cycle([status])
                    assert wait_until(lambda: len(daemon.events(f"backend.{event}")) == count, PATIENCE)  # noqa: B023
                    assert run(daemon, "status", "--problems") == ""
                run(daemon, "undrain", "shop", one.address)
                clients.go_on(10)
            assert run(daemon, "status", "--problems") == ""
