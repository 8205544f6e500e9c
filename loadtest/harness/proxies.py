"""The proxies under measurement, each started from its configuration in loadtest/peers/."""

import re
import select
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from loadtest.harness.builds import CHECKOUT
from loadtest.harness.origin import Origin, nginx_user
from loadtest.harness.processes import RunError, free_port, running, said, wait_listening
from loadtest.harness.templates import fill

OURS = "balancer"
EARLIER = "earlier"  # another version of it
# An access log to a file. For the peers only: tuned for large bodies, and for bursts of new clients. Ours only: without
# and with all that watches backends, and with connections of HTTP/2 to backends that all clients share.
VARIANTS = ("log", "buffers", "bursts", "bare", "guarded", "shared")
_READY_SECONDS = 60.0  # starts are slow on a busy machine
NGINX_BUFFERS = (
    "proxy_buffer_size 64k; proxy_buffers 4 256k; proxy_busy_buffers_size 512k; proxy_max_temp_file_size 0;"
    " client_body_buffer_size 256k;"
)
_HAPROXY_OPTIONS = {"log": "log global\n  option httplog", "buffers": "option splice-request\n  option splice-response"}
_GUARDS = {
    "bare": "outlier_detection: off\n    retry: off",
    "guarded": "outlier_detection: {}\n    retry: {}\n    health_check: {type: tcp, interval: 1s, timeout: 900ms}",
}


@dataclass(frozen=True, slots=True)
class Site:
    """What every proxy of a run is given: the origin, a certificate, the core (None = any), and a folder for its files.

    `balancer`, `workers` and `strategy` are for this balancer only. `others` has the command of EARLIER, and of each
    peer that is not the one in PATH.
    """

    origin: Origin
    cert: Path
    key: Path
    folder: Path
    core: int | None
    balancer: tuple[str, ...] = CHECKOUT
    workers: int = 1
    strategy: str = "round_robin"
    others: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def command(self, name: str) -> tuple[str, ...]:
        return self.balancer if name == OURS else self.others.get(name, (name,))

    def values(self) -> dict[str, object]:
        """The names that all configurations share."""
        return self.origin.values() | {"CERT": self.cert, "KEY": self.key, "USER": nginx_user()}


@dataclass(frozen=True, slots=True)
class RunningProxy:
    """A started proxy: the pid whose whole family is measured, its ports, its folder, and the file that it logs to, if
    any. `http2_port` is for HTTP/2 without TLS, and `grpc_port` also speaks it to the origin.
    """

    name: str
    pid: int
    plain_port: int
    tls_port: int
    http2_port: int
    grpc_port: int
    folder: Path
    access_log: Path | None


@contextmanager
def _nginx(site: Site, folder: Path, variant: str) -> Iterator[RunningProxy]:
    plain, tls, http2, grpc = free_port(), free_port(), free_port(), free_port()
    access = f"access_log {folder}/access.log combined buffer=64k flush=1s;" if variant == "log" else "access_log off;"
    buffers = NGINX_BUFFERS if variant == "buffers" else ""
    ports = {"PLAIN": plain, "TLS": tls, "HTTP2": http2, "GRPC": grpc}
    accept = "on" if variant == "bursts" else "off"
    values = site.values() | ports | {"ACCESS": access, "BUFFERS": buffers, "ACCEPT": accept}
    config = fill("peers/bench_nginx.conf", folder / "nginx.conf", values)
    argv = [*site.command("nginx"), "-p", str(folder), "-e", "stderr", "-c", str(config)]
    with running(argv, core=site.core, folder=folder, stdout=folder / "nginx.out") as process:
        wait_listening(plain, process, folder)
        log = folder / "access.log" if variant == "log" else None
        yield RunningProxy("nginx", process.pid, plain, tls, http2, grpc, folder, log)


@contextmanager
def _haproxy(site: Site, folder: Path, variant: str) -> Iterator[RunningProxy]:
    plain, tls, http2, grpc = free_port(), free_port(), free_port(), free_port()
    pem = folder / "both.pem"
    pem.write_bytes(site.cert.read_bytes() + site.key.read_bytes())
    values = site.values() | {
        "PLAIN": plain,
        "TLS": tls,
        "HTTP2": http2,
        "GRPC": grpc,
        "PEM": pem,
        "BUFFERS": "tune.pipesize 262144" if variant == "buffers" else "",
        "LOG": "log stdout format raw local0" if variant == "log" else "",
        "OPTIONS": _HAPROXY_OPTIONS.get(variant, ""),
    }
    config = fill("peers/bench_haproxy.conf", folder / "haproxy.cfg", values)
    argv = [*site.command("haproxy"), "-db", "-f", str(config)]
    with running(argv, core=site.core, folder=folder, stdout=folder / "access.log") as process:
        wait_listening(plain, process, folder)
        log = folder / "access.log" if variant == "log" else None
        yield RunningProxy("haproxy", process.pid, plain, tls, http2, grpc, folder, log)


@contextmanager
def _balancer(site: Site, folder: Path, variant: str) -> Iterator[RunningProxy]:
    access = str(folder / "access.log") if variant == "log" else "off"
    values = site.values() | {
        "RUNTIME": folder / "runtime",
        "ACCESS": access,
        "GUARDS": _GUARDS.get(variant, ""),
        "SHARE": "http2: {share: true}" if variant == "shared" else "",
        "WORKERS": site.workers,
        "STRATEGY": site.strategy,
    }
    config = fill("peers/bench_balancer.yaml", folder / "balancer.yaml", values)
    argv = [*site.balancer, "run", str(config)]
    with running(argv, core=site.core, folder=folder, stdout=subprocess.PIPE) as process:
        ports = announced_ports(process, folder, listeners=4)
        log = folder / "access.log" if variant == "log" else None
        yield RunningProxy(
            OURS, process.pid, ports["plain"], ports["secure"], ports["http2"], ports["grpc"], folder, log
        )


def announced_ports(process: subprocess.Popen[bytes], folder: Path, listeners: int) -> dict[str, int]:
    """listener -> port, from the lines that `balancer run` prints when it is ready."""
    assert process.stdout is not None
    deadline = time.monotonic() + _READY_SECONDS
    ports: dict[str, int] = {}
    while len(ports) < listeners:
        ready, _, _ = select.select([process.stdout], [], [], max(0.0, deadline - time.monotonic()))
        line = process.stdout.readline().decode("utf-8") if ready else ""
        if not line:
            raise RunError(f"`balancer run` was not ready within {_READY_SECONDS:.0f} s: {said(folder)}")
        listening = re.match(r"listening (\S+) (?:https?|udp)://.*:(\d+)/?\s*$", line)
        if listening:
            ports[listening[1]] = int(listening[2])
    return ports


_STARTERS = {OURS: _balancer, "nginx": _nginx, "haproxy": _haproxy}
NAMES = tuple(_STARTERS)
PEERS = tuple(name for name in NAMES if name != OURS)


@contextmanager
def running_proxy(name: str, site: Site, variant: str = "") -> Iterator[RunningProxy]:
    """Starts the proxy `name` on the site's core in its own folder, as `variant` (one of VARIANTS) or as packaged."""
    folder = site.folder / f"{name}-{time.monotonic_ns()}"
    folder.mkdir()
    if name == EARLIER:
        site = replace(site, balancer=site.command(EARLIER))
    with _STARTERS[OURS if name == EARLIER else name](site, folder, variant) as proxy:
        yield replace(proxy, name=name)
