"""Which of several admin addresses a command uses."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from balancer.admin.api import json_response
from balancer.admin.shared_config import ANOTHER_PUSH, Push
from balancer.cli import shared_config
from balancer.cli.admin_access import Access
from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.running_daemon import RefusedError, RunningDaemon
from balancer.transport.api.http_server import Request, Response, error_response
from tests.support.daemons.admin_address import served


class Balancer:
    def __init__(self) -> None:
        self.url = ""
        self.answer = Response(200, b"{}")
        self.methods: list[str] = []

    async def __call__(self, request: Request) -> Response:
        self.methods.append(request.method)
        return self.answer


@contextmanager
def running() -> Iterator[Balancer]:
    balancer = Balancer()
    with served(balancer) as balancer.url:
        yield balancer


@pytest.fixture
def closed() -> Iterator[str]:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{sock.getsockname()[1]}"


def test_a_change_skips_balancers_that_have_done_nothing(closed: str, capsys: pytest.CaptureFixture[str]) -> None:
    with running() as cut_off, running() as good:
        cut_off.answer = error_response(503, "out_of_reach", "no majority")
        RunningDaemon(f"{closed}, {cut_off.url},{good.url}").ask("/", "POST")
    assert good.methods == ["POST"]
    assert f"note: using {good.url}, because" in capsys.readouterr().err


def test_a_frozen_balancer_is_skipped_at_its_handshake() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen, running() as good:
        RunningDaemon(f"https://127.0.0.1:{frozen.getsockname()[1]},{good.url}").ask("/", "POST", timeout=1)
    assert good.methods == ["POST"]


def test_a_change_that_may_have_arrived_is_not_repeated() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen, running() as good:
        daemon = RunningDaemon(f"127.0.0.1:{frozen.getsockname()[1]},{good.url}")
        with pytest.raises(NoDaemonError, match="may still carry out"):
            daemon.ask("/", "POST", timeout=1)
        daemon.ask("/", timeout=1)
    assert good.methods == ["GET"]


@pytest.mark.parametrize("status", [403, 409, 504])
def test_a_refusal_is_final(status: int) -> None:
    with running() as first, running() as second, pytest.raises(RefusedError, match=r"^no$"):
        first.answer = error_response(status, "refused", "no")
        RunningDaemon(f"{first.url},{second.url}").ask("/", "POST")
    assert second.methods == []


def test_a_command_stays_after_its_first_change() -> None:
    with running() as second:
        with running() as first:
            daemon = RunningDaemon(f"{first.url},{second.url}")
            daemon.ask("/", "POST")
        with pytest.raises(NoDaemonError):
            daemon.ask("/")
        assert second.methods == []
        daemon.fail_over("/")
        assert daemon.url == second.url


def test_the_error_names_each_address(closed: str) -> None:
    with running() as plain, pytest.raises(NoDaemonError, match=rf"{closed}: .*\nhttps:.* does not use TLS"):
        RunningDaemon(f"{closed},{plain.url.replace('http:', 'https:')}").ask("/")


@pytest.mark.parametrize(
    ("access", "schemes"),
    [
        (Access(), ["http", "http", "http"]),
        (Access(tls_files={"--ca": "ca.pem"}), ["https", "http", "http"]),
        (Access(tls_files={"--ca": "ca.pem"}, allows_plaintext=True), ["http", "http", "http"]),
    ],
)
def test_a_ca_makes_tls_the_default_beyond_loopback(access: Access, schemes: list[str]) -> None:
    urls = access.urls_in("192.0.2.1:9901,localhost:9901,http://192.0.2.2:9901")
    assert [url.partition(":")[0] for url in urls] == schemes


def test_a_push_is_repeated_when_the_lease_of_the_lost_balancer_has_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_config, "_REPEAT_EVERY", 0.0)
    results = iter([Push(id="b", result="refused", summary=ANOTHER_PUSH), Push(id="c", result="done")])

    async def survivor(request: Request) -> Response:
        return json_response(next(results) if request.method == "POST" else {})

    with ExitStack() as first_life, served(survivor) as second:
        first = first_life.enter_context(running())
        first.answer = json_response(Push(id="a"))
        daemon = RunningDaemon(f"{first.url},{second}")

        def begin() -> bytes:
            with first_life:
                return daemon.ask("/push", "POST").body

        assert shared_config.follow_push(daemon, begin, "balancer config history").id == "c"
