"""The load: wrk, or h2load for HTTP/2. Every count is verified against the origin's."""

import http.client
import json
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from loadtest.harness.certificate import trusting
from loadtest.harness.http2_client import Http2Client
from loadtest.harness.http2_load import (
    CALL_FIELDS,
    FIELDS,
    h2load_argv,
    h2load_result,
    handshakes_argv,
    why_other_terms,
)
from loadtest.harness.origin import CALL, FILES, MESSAGE, Origin
from loadtest.harness.paused_clients import (
    SLICE_SECONDS,
    WRK_SECONDS,
    WRK_TIMEOUT,
    Client,
    Outcome,
    Schedule,
    run_clients,
)
from loadtest.harness.processes import RunError, core_busy_seconds, cpu_seconds, environment, on_core
from loadtest.harness.proxies import RunningProxy

CONNECTIONS = 64
LOAD_CORE = 1
PROXY_CORE = 0
UPLOAD = "/upload"
UPLOAD_BYTES = 1024 * 1024
_WRK_FILES = Path(__file__).with_name("wrk")
_LOG_SECONDS = 5.0  # the slowest of the three flushes its log every second
# What is in flight at a pause meets a client that does not read. That must be a small part of a slice.
_STREAMS_SLICE_SECONDS, _LARGE_SLICE_SECONDS = 0.3, 1.0
_SPARE = 1.15  # h2load gives each connection an equal share, and fast ones should not use theirs up within the rounds
FORWARDED = ("X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port", "Via", "X-Request-Id")


@dataclass(frozen=True, slots=True)
class Request:
    """What wrk sends: `script` under wrk/ and its arguments. With `streams`, h2load sends GET requests over
    HTTP/2, so many at a time on each connection, and `per_second` times the seconds of a round. It also sends the
    requests that need `handshakes`.
    """

    target: str
    method: str = "GET"
    body_bytes: int = 0
    connection: str = "keep-alive"
    tls: bool = False
    script: str = "request.lua"
    streams: int = 0
    per_second: int = 5000

    @property
    def handshakes(self) -> bool:
        """Whether each request has a full handshake of TLS."""
        return self.tls and self.connection == "close"

    @property
    def by_h2load(self) -> bool:
        return self.streams > 0 or self.handshakes

    @property
    def slice_seconds(self) -> float:
        if self.target in (UPLOAD, "/1m"):
            return _LARGE_SLICE_SECONDS
        return _STREAMS_SLICE_SECONDS if self.streams > 1 else SLICE_SECONDS

    @property
    def at_origin(self) -> int:
        """What the origin counts for one request. For a body, it makes an inner request."""
        return 2 if self.target in (UPLOAD, CALL) else 1


@dataclass(frozen=True, slots=True)
class Run:
    """One round of one proxy. `void` says why its figures do not count; None = they do."""

    cpu_us: float
    requests_per_second: float
    requests: int
    others_share: float  # of the proxy's core, spent on other processes during all rounds
    void: str | None = None


def wrk_for(seconds: int, connections: int) -> list[str]:
    """The beginning of wrk's command line. One thread: the load has one core, which it shares with the origin."""
    return ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s"]


def wrk_argv(
    request: Request, proxy: RunningProxy, seconds: int, mode: str, connections: int = CONNECTIONS
) -> list[str]:
    scheme, port = ("https", proxy.tls_port) if request.tls else ("http", proxy.plain_port)
    host = f"127.0.0.1:{port}"
    script = str(_WRK_FILES / request.script)
    options = [*WRK_TIMEOUT, "-s", script]
    arguments = [request.method, request.target, str(request.body_bytes), host, request.connection, mode]
    return [*wrk_for(seconds, connections), *options, f"{scheme}://{host}{request.target}", "--", *arguments]


class Load:
    """The requests for one proxy. No other proxy may use its origin, which counts the requests of each slice."""

    def __init__(self, request: Request, proxy: RunningProxy, origin: Origin, mode: str = "") -> None:
        self.proxy = proxy
        self._request = request
        self._origin = origin
        self._mode = mode
        self._served = origin.settled()
        self._logged = _lines(proxy.access_log)

    def client(self, schedule: Schedule) -> Client:
        request, environ, quota = self._request, environment(), 0
        if request.by_h2load:
            quota = round(request.per_second * schedule.seconds / schedule.slices)
            argv = _h2load_argv(request, self.proxy, round(_SPARE * quota * schedule.all_slices))
        else:
            argv = wrk_argv(request, self.proxy, WRK_SECONDS, self._mode)
            environ["OPENSSL_CONF"] = str(_WRK_FILES / "openssl.cnf")
        return Client(
            argv=argv,
            server=self.proxy.pid,
            env=environ,
            count=lambda: (self._origin.served() - self._served) // request.at_origin,
            quota=quota,
            keeps_connections=request.connection != "close",
        )

    def runs(self, outcome: Outcome, others_share: float) -> list[Run]:
        """One for each round. The client reports no time with an error, so all are void or none. Raises RunError."""
        request = self._request
        result = h2load_result(outcome.printed) if request.by_h2load else wrk_result(outcome.printed)
        if result is None:
            raise RunError(f"the client failed against {self.proxy.name}: {outcome.printed.strip()}")
        void = _why_void(result, self._origin.settled() - self._served, request) or outcome.void
        if request.handshakes:
            void = void or why_other_terms(outcome.printed)
        void = void or _why_log_void(self.proxy.access_log, self._logged + result["requests"])
        return [
            Run(cost.microseconds, cost.requests / cost.seconds, cost.requests, others_share, void)
            for cost in outcome.costs
        ]


def run(loads: Sequence[Load], schedule: Schedule) -> list[list[Run]]:
    """For each load and round: what the proxy spent, and whether every answer was right. Raises RunError."""

    def spent_by_others() -> float:
        return core_busy_seconds(PROXY_CORE) - sum(cpu_seconds(load.proxy.pid) for load in loads)

    before, began = spent_by_others(), time.monotonic()
    with on_core(LOAD_CORE):
        outcomes = run_clients([load.client(schedule) for load in loads], schedule)
    others_share = max(0.0, spent_by_others() - before) / (time.monotonic() - began)
    return [load.runs(outcome, others_share) for load, outcome in zip(loads, outcomes, strict=True)]


def _h2load_argv(request: Request, proxy: RunningProxy, requests: int) -> list[str]:
    url = f"https://127.0.0.1:{proxy.tls_port}" if request.tls else f"http://127.0.0.1:{proxy.http2_port}"
    call = None
    if request.handshakes:
        return handshakes_argv(url + request.target, requests, request.per_second)
    if request.target == CALL:
        url, call = f"http://127.0.0.1:{proxy.grpc_port}", proxy.folder / "message"
        call.write_bytes(MESSAGE)
    return h2load_argv(url + request.target, request.streams, CONNECTIONS, requests, call=call)


def wrk_result(printed: str) -> dict[str, int] | None:
    """What `done` in wrk/request.lua printed, or None if wrk did not come so far."""
    lines = [line for line in printed.splitlines() if line.startswith("RESULT ")]
    result: dict[str, int] | None = json.loads(lines[0].removeprefix("RESULT ")) if lines else None
    return result


def wrk_errors(result: dict[str, int]) -> dict[str, int]:
    """The kinds of errors that have occurred, with their counts."""
    return {name: result[name] for name in ("connect", "read", "write", "timeout", "status") if result[name]}


def _why_void(result: dict[str, int], served: int, request: Request) -> str | None:
    """Why a run's figures do not count: an error, an answer that is too short, or counts that do not meet."""
    errors = wrk_errors(result)
    completed = result["requests"]
    if errors:
        return "errors: " + ", ".join(f"{name} {count}" for name, count in errors.items())
    if completed == 0:
        return "no request completed"
    if result["bytes"] < completed * (FILES | {CALL: len(MESSAGE)}).get(request.target, 0):
        return f"{result['bytes']} bytes are too few for {completed} answers"
    each = request.at_origin
    in_flight = 0 if request.by_h2load else CONNECTIONS
    if not completed * each <= served <= (completed + in_flight) * each:
        return f"the client completed {completed} requests, the origin got {served} (x{each} due)"
    return None


def _lines(log: Path | None) -> int:
    if log is None or not log.exists():
        return 0
    with log.open("rb") as opened:
        return sum(piece.count(b"\n") for piece in iter(lambda: opened.read(1 << 20), b""))


def _why_log_void(log: Path | None, due: int) -> str | None:
    """A proxy that leaves lines out is not measured with a log: every request has its line soon, or the run is void."""
    if log is None:
        return None
    deadline = time.monotonic() + _LOG_SECONDS
    while (lines := _lines(log)) < due:
        if time.monotonic() > deadline:
            return f"{due - lines} of {due} requests have no line in the access log"
        time.sleep(0.1)
    return None


def verify(proxy: RunningProxy) -> None:
    """Each kind of answer is checked whole once, over plain TCP and TLS, before anything is measured. HTTP/2 is checked
    for downloads and a call of gRPC.

    Raises RunError: what answers wrongly or does not add the six fields is not measured.
    """
    for connection in (
        http.client.HTTPConnection("127.0.0.1", proxy.plain_port, timeout=10),
        http.client.HTTPSConnection("127.0.0.1", proxy.tls_port, timeout=10, context=trusting()),
    ):
        try:
            for target, size in FILES.items():
                _expect(proxy, connection, "GET", target, None, b"d" * size)
            _expect(proxy, connection, "PUT", UPLOAD, b"u" * UPLOAD_BYTES, b"taken\n")
            expect_fields(proxy.name, _answer(proxy, connection, "GET", "/fields", None))
        finally:
            connection.close()
    for port, scheme in ((proxy.http2_port, "http"), (proxy.tls_port, "https")):
        with socket.create_connection(("127.0.0.1", port), timeout=10) as plain:
            connected = trusting("h2").wrap_socket(plain) if scheme == "https" else plain
            client = Http2Client(connected, ((":scheme", scheme), (":authority", f"127.0.0.1:{port}"), *FIELDS))
            for target, size in FILES.items():
                client.send(target)
                if client.receive() != b"d" * size:
                    raise RunError(f"{proxy.name}: {target} over HTTP/2 gave another content than the origin")
            client.send("/fields")
            expect_fields(proxy.name, client.receive())
    with socket.create_connection(("127.0.0.1", proxy.grpc_port), timeout=10) as plain:
        client = Http2Client(plain, ((":scheme", "http"), (":authority", "127.0.0.1"), *CALL_FIELDS))
        client.call(CALL, MESSAGE)
        if client.receive() != MESSAGE or client.trailers != [(b"grpc-status", b"0")]:
            raise RunError(f"{proxy.name}: a call of gRPC gave another message or status than the origin")


def expect_fields(proxy: str, content: bytes) -> None:
    missing = [name for name, value in zip(FORWARDED, content.decode("latin-1").splitlines(), strict=True) if not value]
    if missing:
        raise RunError(f"{proxy} does not add {', '.join(missing)}: the comparison would not be fair")


def _expect(
    proxy: RunningProxy,
    connection: http.client.HTTPConnection,
    method: str,
    target: str,
    body: bytes | None,
    due: bytes,
) -> None:
    got = _answer(proxy, connection, method, target, body)
    if got != due:
        raise RunError(f"{proxy.name}: {method} {target} gave {len(got)} bytes that are not the origin's {len(due)}")


def _answer(
    proxy: RunningProxy, connection: http.client.HTTPConnection, method: str, target: str, body: bytes | None
) -> bytes:
    try:
        connection.request(method, target, body)
        response = connection.getresponse()
        content = response.read()
    except (OSError, http.client.HTTPException) as failure:
        raise RunError(f"{proxy.name}: {method} {target} failed: {failure!r}") from failure
    if response.status != 200:
        raise RunError(f"{proxy.name}: {method} {target} answered {response.status} instead of 200")
    return content
