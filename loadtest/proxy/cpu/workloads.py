"""The canonical workloads, in the order in which they run."""

from dataclasses import dataclass

from loadtest.harness.http2_load import KEY_EXCHANGE
from loadtest.harness.load import UPLOAD, UPLOAD_BYTES, Request
from loadtest.harness.origin import CALL


@dataclass(frozen=True, slots=True)
class Workload:
    """A named load. `modes` are measured side by side in every round; the first is the one that others relate to.

    A mode reaches wrk's script; one that is a variant of the proxies (proxies.VARIANTS) also starts them so.
    `request` None = idle clients.
    """

    name: str
    what: str
    request: Request | None
    modes: tuple[str, ...] = ("",)
    peers_also: tuple[str, ...] = ()  # further modes of nginx and HAProxy
    ours_also: tuple[str, ...] = ()  # further modes of the balancer
    ours_only: bool = False


_ALL = (
    Workload("get64", "GET of 64 B, 10 header fields, the same each time", Request("/64")),
    Workload(
        "get64_varying",
        "GET of 64 B, 10 header fields, three of them new each time, beside the same without change",
        Request("/64", script="numbered.lua"),
        ("identical", "varying"),
    ),
    Workload("get10k", "GET of 10 KiB", Request("/10k")),
    Workload("get1m", "GET of 1 MiB", Request("/1m"), peers_also=("buffers",)),
    Workload(
        "put1m",
        "PUT of 1 MiB",
        Request(UPLOAD, method="PUT", body_bytes=UPLOAD_BYTES),
        peers_also=("buffers",),
    ),
    Workload("connect", "GET of 64 B, a new connection for each", Request("/64", connection="close")),
    Workload("tls", "GET of 64 B over TLS 1.3, kept alive", Request("/64", tls=True)),
    Workload(
        "handshake",
        f"GET of 64 B over TLS 1.3, a new connection and a full handshake with {KEY_EXCHANGE} for each",
        Request("/64", connection="close", tls=True, per_second=1000),
    ),
    Workload("get64_log", "GET of 64 B without and with an access log to a file", Request("/64"), ("off", "log")),
    Workload(
        "get64_guarded",
        "GET of 64 B without and with health checks, ejection, retries and their budget",
        Request("/64"),
        ("bare", "guarded"),
        ours_only=True,
    ),
    Workload("http2", "GET of 64 B over HTTP/2, 10 streams on each connection", Request("/64", streams=10)),
    Workload("http2_single", "GET of 64 B over HTTP/2, one stream on each connection", Request("/64", streams=1)),
    Workload("http2_tls", "GET of 64 B over HTTP/2 and TLS 1.3, 10 streams", Request("/64", tls=True, streams=10)),
    Workload(
        "http2_get1m",
        "GET of 1 MiB over HTTP/2, one stream on each connection",
        Request("/1m", streams=1, per_second=400),
    ),
    Workload(
        "grpc",
        "Unary call of gRPC with 64 B each way and a deadline, 10 streams",
        Request(CALL, streams=10),
        ours_also=("shared",),
    ),
    Workload("idle", "1,000 idle keep-alive clients after one request each", None),
    Workload("tls_idle", "1,000 idle keep-alive clients over TLS 1.3 after one request each", None),
    Workload("http2_idle", "1,000 idle clients of HTTP/2, 7 s after one request each", None),
    Workload("grpc_idle", "1,000 idle streams of gRPC on 10 connections", None, ours_also=("shared",)),
)
WORKLOADS: dict[str, Workload] = {workload.name: workload for workload in _ALL}
IDLE_WORKLOADS = tuple(workload.name for workload in _ALL if workload.request is None)
HEADLINES = ("get64", "tls", "connect")  # they get more time than others, because the proxies are close in them
