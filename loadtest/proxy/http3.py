"""The CPU time per request over HTTP/3, beside Caddy and nginx: the part `http3` of the benchmarks."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from loadtest.harness.load import CONNECTIONS, LOAD_CORE, expect_fields
from loadtest.harness.origin import FILES, Tally
from loadtest.harness.processes import RunError, environment, free_port, on_core, running, said
from loadtest.harness.proxies import EARLIER, NGINX_BUFFERS, OURS, Site, announced_ports
from loadtest.harness.slices import Contestant, take_turns
from loadtest.harness.templates import fill

if TYPE_CHECKING:
    from loadtest.harness.http3_load import Http3Load

_READY_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Workload:
    """Each connection has `streams` requests in flight, and each of the `slices` of a round `each` times as many."""

    target: str
    streams: int
    each: int
    slices: int
    connections: int = CONNECTIONS


# libcurl acknowledges nothing between its slices, so proxies repeat their last packets. Long slices dilute that.
WORKLOADS = {"get64": Workload("/64", 10, 4, 2), "single": Workload("/64", 1, 32, 2), "get1m": Workload("/1m", 1, 1, 3)}


@dataclass(frozen=True, slots=True)
class Proxy:
    name: str
    pid: int
    port: int


@contextmanager
def running_proxy(name: str, site: Site, *, large: bool = False) -> Iterator[Proxy]:
    """With `large`, nginx is tuned for large bodies."""
    folder, port = site.folder / f"http3-{name}", free_port()
    folder.mkdir(exist_ok=True)
    buffers = f"{NGINX_BUFFERS} http3_stream_buffer_size 256k;" if large else ""
    values = site.values() | {"TLS": port, "RUNTIME": folder / "runtime", "BUFFERS": buffers}
    file, arguments = {
        OURS: ("balancer.yaml", ["run"]),
        EARLIER: ("balancer.yaml", ["run"]),
        "caddy": ("caddy.conf", ["run", "--adapter", "caddyfile", "--config"]),
        "nginx": ("nginx.conf", ["-p", str(folder), "-e", "stderr", "-c"]),
    }[name]
    argv = [*site.command(name), *arguments, str(fill(f"peers/http3_{file}", folder / file, values))]
    environ = environment() | dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(folder))  # Caddy writes there
    with running(argv, core=site.core, folder=folder, stdout=subprocess.PIPE, env=environ) as process:
        if name in (OURS, EARLIER):
            port = announced_ports(process, folder, listeners=1)["secure"]
        else:
            _wait_bound(port, process, folder)
        yield Proxy(name, process.pid, port)


def _wait_bound(port: int, process: subprocess.Popen[bytes], folder: Path) -> None:
    """Caddy accepts TCP connections before it has its UDP port."""
    deadline = time.monotonic() + _READY_SECONDS
    while f":{port:04X} 00000000:0000" not in Path("/proc/net/udp").read_text(encoding="ascii"):
        if process.poll() is not None or time.monotonic() > deadline:
            raise RunError(f"{process.args!r} does not listen on UDP port {port}: {said(folder)}")
        time.sleep(0.02)


def _load(proxy: Proxy, target: str, connections: int = 1, streams: int = 1) -> closing[Http3Load]:
    from loadtest.harness.http3_load import Http3Load  # only this part needs pycurl

    return closing(Http3Load(f"https://127.0.0.1:{proxy.port}{target}", connections, streams))


def _get(proxy: Proxy, load: Http3Load, each: int, due: bytes | None) -> bytes:
    try:
        return load.get(each, due)
    except RunError as why:
        raise RunError(f"{proxy.name}: {why}") from why


def _play(proxy: Proxy, load: Http3Load, workload: Workload, tally: Tally, _number: int) -> int:
    _get(proxy, load, workload.each, b"d" * FILES[workload.target])
    if load.opened != workload.connections:
        raise RunError(f"{proxy.name}: the client needed {load.opened} connections instead of {workload.connections}")
    requests = workload.connections * workload.streams * workload.each
    tally.expect(proxy.name, requests)
    return requests


def measure(workload: Workload, names: Sequence[str], rounds: int, site: Site) -> dict[str, list[float]]:
    """Proxy -> its microseconds per request, by round. Raises RunError."""
    with ExitStack() as stack:
        proxies = [stack.enter_context(running_proxy(name, site, large=workload.target == "/1m")) for name in names]
        stack.enter_context(on_core(None if site.core is None else LOAD_CORE))
        for proxy in proxies:
            with _load(proxy, "/fields") as load:
                expect_fields(proxy.name, _get(proxy, load, 1, None))
        tally, contestants = Tally(site.origin), []
        for proxy in proxies:
            load = stack.enter_context(_load(proxy, workload.target, workload.connections, workload.streams))
            contestants.append(Contestant(proxy.pid, partial(_play, proxy, load, workload, tally)))
        found = take_turns(contestants, rounds=rounds, slices=workload.slices, warm_up=workload.slices)
        tally.expect_no_more()
    return {name: [cost.microseconds for cost in costs] for name, costs in zip(names, found, strict=True)}
