"""The load: wrk, or h2load for HTTP/2. Every count is verified against the origin's."""

import http.client
import json
import math
import socket
import subprocess
import time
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
from loadtest.harness.processes import RunError, core_busy_seconds, cpu_seconds, environment, on_core
from loadtest.harness.proxies import RunningProxy

CONNECTIONS = 64
LOAD_CORE = 1
PROXY_CORE = 0
UPLOAD = "/upload"
UPLOAD_BYTES = 1024 * 1024
_WRK_FILES = Path(__file__).with_name("wrk")
_LOG_SECONDS = 5.0  # the slowest of the three flushes its log every second
FORWARDED = ("X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port", "Via", "X-Request-Id")


@dataclass(frozen=True, slots=True)
class Request:
    """What wrk sends: `script` under wrk/ and its arguments. With `streams`, h2load sends GET requests over
    HTTP/2, so many at a time on each connection, and `per_second` times the seconds of a run. It also sends the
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


@dataclass(frozen=True, slots=True)
class Run:
    """One run of one proxy. `void` says why its figures do not count; None = they do."""

    cpu_us: float
    requests_per_second: float
    p50_ms: float
    p99_ms: float
    requests: int
    others_share: float  # of the proxy's core, spent on other processes meanwhile
    void: str | None = None


def wrk_for(seconds: float, connections: int) -> list[str]:
    """The beginning of wrk's command line. One thread: the load has one core, which it shares with the origin."""
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{math.ceil(seconds)}s"]
    # wrk knows only whole seconds, but it also prints its results after SIGINT.
    return ["timeout", "--foreground", "--preserve-status", "-sINT", str(seconds), *argv] if seconds % 1 else argv


def wrk_argv(
    request: Request, proxy: RunningProxy, seconds: float, mode: str, connections: int = CONNECTIONS
) -> list[str]:
    scheme, port = ("https", proxy.tls_port) if request.tls else ("http", proxy.plain_port)
    host = f"127.0.0.1:{port}"
    script = str(_WRK_FILES / request.script)
    options = ["--timeout", "10s", "--latency", "-s", script]
    arguments = [request.method, request.target, str(request.body_bytes), host, request.connection, mode]
    return [*wrk_for(seconds, connections), *options, f"{scheme}://{host}{request.target}", "--", *arguments]


def run(request: Request, proxy: RunningProxy, origin: Origin, seconds: float, mode: str = "") -> Run:
    """One run of wrk against `proxy`: what its processes spent, and whether every answer was right."""
    served, logged = origin.settled(), _lines(proxy.access_log)
    busy, cpu = core_busy_seconds(PROXY_CORE), cpu_seconds(proxy.pid)
    client, log = ("h2load", proxy.folder / "h2load.log") if request.by_h2load else ("wrk", None)
    argv = wrk_argv(request, proxy, seconds, mode) if log is None else _h2load_argv(request, proxy, seconds, log)
    environ = environment() | ({"OPENSSL_CONF": str(_WRK_FILES / "openssl.cnf")} if log is None else {})
    with on_core(LOAD_CORE):
        try:
            finished = subprocess.run(
                argv, capture_output=True, text=True, timeout=10 * seconds + 60, env=environ, check=False
            )
        except FileNotFoundError as missing:
            raise RunError(f"{client} is not installed: apt-get install wrk nghttp2-client") from missing
    cpu, busy = cpu_seconds(proxy.pid) - cpu, core_busy_seconds(PROXY_CORE) - busy
    served = origin.settled() - served
    result = wrk_result(finished.stdout) if log is None else h2load_result(finished.stdout, log)
    if finished.returncode != 0 or result is None:
        raise RunError(f"{client} failed against {proxy.name}: {finished.stderr.strip() or finished.stdout.strip()}")
    wall = result["microseconds"] / 1e6
    completed = result["requests"]
    void = _why_void(result, served, request) or (why_other_terms(finished.stdout) if request.handshakes else None)
    return Run(
        cpu_us=1e6 * cpu / max(1, completed),
        requests_per_second=completed / wall,
        p50_ms=result["p50_us"] / 1e3,
        p99_ms=result["p99_us"] / 1e3,
        requests=completed,
        others_share=max(0.0, busy - cpu) / wall,
        void=void or _why_log_void(proxy.access_log, logged + completed),
    )


def _h2load_argv(request: Request, proxy: RunningProxy, seconds: float, log: Path) -> list[str]:
    url = f"https://127.0.0.1:{proxy.tls_port}" if request.tls else f"http://127.0.0.1:{proxy.http2_port}"
    requests, call = round(seconds * request.per_second), None
    if request.handshakes:
        return handshakes_argv(url + request.target, requests, request.per_second, log)
    if request.target == CALL:
        url, call = f"http://127.0.0.1:{proxy.grpc_port}", proxy.folder / "message"
        call.write_bytes(MESSAGE)
    return h2load_argv(url + request.target, request.streams, CONNECTIONS, requests, log, call=call)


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
    each = 2 if request.target in (UPLOAD, CALL) else 1  # the origin counts an upload and its own inner request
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
