"""What looking up names again costs the supervisor: 2,000 names; the gate: at most 2 % of a core.

The names are asked for at a name server on loopback, which answers at once. It has port 53 in network and mount
namespaces of their own, so this needs root or a kernel that gives ordinary users namespaces. CPU is that of all threads
of this process, which does nothing else; on loopback the kernel does the name server's half in it, too.
"""

import asyncio
import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click
import uvloop

from balancer.admin.changes import ReloadResult
from balancer.config.model import Backend, Config, Pool
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.dead_names import DeadNames
from balancer.daemon.sources.names.name_refresh import NameRefresh
from balancer.daemon.sources.source import SourceContext
from balancer.telemetry.aggregate import Aggregate

GATE = 0.02
_INSIDE = "--inside"
_FILES = {"resolv.conf": "nameserver 127.0.0.1\n", "nsswitch.conf": "hosts: files dns\n"}


def serve(sock: socket.socket) -> None:
    """Answer every question for an IPv4 address with one, every other one with none."""
    while True:
        query, client = sock.recvfrom(2048)
        end = query.index(b"\0", 12) + 5
        found = query[end - 4 : end - 2] == b"\0\1"
        answer = b"\xc0\x0c\0\1\0\1\0\0\0\5\0\4\x0a\0\0\1" if found else b""
        head = query[:2] + b"\x81\x80\0\1" + (b"\0\1" if found else b"\0\0") + bytes(4)
        sock.sendto(head + query[12:end] + answer, client)


async def measure(count: int, seconds: float) -> tuple[float, float, float]:
    """Look-ups per second, the share of a core that they took, and the CPU seconds of the first look-up of all."""

    async def nothing(*pools: object) -> ReloadResult:
        return ReloadResult(True, 1)

    backends = tuple(Backend(name=f"n{number}", host=f"n{number}.app.test", port=80) for number in range(count))
    config = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=backends),))
    names = BackendNames()
    began = time.process_time()
    names.use(config, await names.resolve(config))
    first = time.process_time() - began
    answered = names.answered
    answers = 0

    def count_answer(*answer: object) -> None:
        nonlocal answers
        answers += 1
        answered(*answer)  # type: ignore[arg-type]

    names.answered = count_answer  # type: ignore[method-assign]
    context = SourceContext(nothing, nothing, asyncio.Event())
    running = asyncio.ensure_future(NameRefresh(names, DeadNames(lambda slot: True), Aggregate()).run(context))
    await asyncio.sleep(1.0)
    answers, cpu, began = 0, time.process_time(), time.monotonic()
    await asyncio.sleep(seconds)
    took = time.monotonic() - began
    share = (time.process_time() - cpu) / took
    running.cancel()
    return answers / took, share, first


def inside(count: int, seconds: float) -> int:
    """In the namespaces: 1 when the gate is missed."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 53))
        server = os.fork()
        if not server:
            serve(sock)
        try:
            rate, share, first = uvloop.run(measure(count, seconds))
        finally:
            os.kill(server, 9)
            os.waitpid(server, 0)
    print(
        f"{count} names: {rate:.1f} look-ups/s, {share:.2%} of a core; the first look-up of all: {first:.2f} s of CPU"
    )
    return int(share > GATE)


@click.command(help=__doc__)
@click.option("--names", default=2000, type=click.IntRange(1), show_default=True, help="Names to look up.")
@click.option(
    "--seconds", default=30.0, type=click.FloatRange(0, min_open=True), show_default=True, help="Length of the run."
)
@click.option("--no-gate", is_flag=True, help="Exit with 0 even if the gate is missed.")
@click.option(_INSIDE, "is_inside", is_flag=True, hidden=True)
def main(names: int, seconds: float, no_gate: bool, is_inside: bool) -> None:
    if is_inside:
        sys.exit(inside(names, seconds))
    with tempfile.TemporaryDirectory() as folder:
        for name, text in _FILES.items():
            Path(folder, name).write_text(text, encoding="ascii")
        mounts = " && ".join(f"mount --bind {folder}/{name} /etc/{name}" for name in _FILES)
        apart = ["unshare", "--net", "--mount", *([] if os.geteuid() == 0 else ["--map-root-user"])]
        again = [sys.executable, "-m", "loadtest", "names", _INSIDE, f"--names={names}", f"--seconds={seconds}"]
        code = subprocess.run([*apart, "sh", "-c", f'{mounts} && exec "$@"', "sh", *again], check=False).returncode
    sys.exit(0 if no_gate else code)
