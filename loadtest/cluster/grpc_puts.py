"""Puts over gRPC: three of our members beside three of etcd.

h2load sends one put at a time over each connection to the leader. The clusters are loaded in turns. The CPU time is
that of all three members together.
"""

import re
import struct
import subprocess
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import click

from loadtest.cluster.trio import PATIENCE, Trio, ask, etcd, ours
from loadtest.harness.http2_load import CALL_FIELDS
from loadtest.harness.processes import RunError, cpu_seconds, environment
from loadtest.harness.statistics import in_turn, ratio

CONNECTIONS = (1, 64)
_PUT = b"\x0a\x03foo\x12\x24" + b"bar" * 12  # a PutRequest with the key and the value of `trio.PUT`
_ANSWERED = re.compile(r"(\d+) succeeded, 0 failed, 0 errored")


@dataclass(frozen=True, slots=True)
class Puts:
    """The result of a run."""

    per_second: float
    cpu_microseconds: float


def grpc_puts(trio: Trio, connections: int, seconds: int) -> Puts:
    """One run of h2load. Raises RunError if a put failed."""
    port = trio.leader().port
    revision, cpu = _revision(port), _cpu_seconds(trio)
    with tempfile.NamedTemporaryFile() as body:
        body.write(struct.pack("!BI", 0, len(_PUT)) + _PUT)
        body.flush()
        argv = ["h2load", "-t1", f"-c{connections}", f"-D{seconds}", f"-d{body.name}"]
        argv += [*(f"-H{name}: {value}" for name, value in CALL_FIELDS), f"http://127.0.0.1:{port}/etcdserverpb.KV/Put"]
        run = subprocess.run(argv, capture_output=True, text=True, check=False, env=environment())
    written = _revision(port) - revision
    answered = _ANSWERED.search(run.stdout)
    # h2load counts an error of gRPC as a success, because its HTTP status is 200.
    if answered is None or not 0 < int(answered[1]) <= written:
        raise RunError(f"{trio.name} wrote {written} puts, and h2load printed: {run.stdout}{run.stderr}")
    return Puts(int(answered[1]) / seconds, 1e6 * (_cpu_seconds(trio) - cpu) / written)


def _revision(port: int) -> int:
    answer = ask(port, "/v3/kv/range", {"key": "Zm9v"}, PATIENCE)
    if answer is None:
        raise RunError("the leader does not answer a read")
    return int(answer["header"]["revision"])


def _cpu_seconds(trio: Trio) -> float:
    return sum(cpu_seconds(member.victim(member.process.pid)) for member in trio.members if member.process)


def _line(title: str, our: list[float], their: list[float]) -> str:
    share = ratio(our, their)
    interval = f"{share.value:.2f} x (95 %: {share.low:.2f} to {share.high:.2f})"
    return f"  {title}: balancer {median(our):.0f}, etcd {median(their):.0f}: {interval}"


@click.command(help=__doc__)
@click.option("--rounds", default=6, type=click.IntRange(2), show_default=True, help="Runs for each number.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of one run.")
def main(rounds: int, seconds: int) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="grpc-puts-")))
        trios = [ours(folder), etcd(folder)]
        for trio in trios:
            stack.callback(trio.stop)
            trio.start()
            grpc_puts(trio, 16, seconds)  # the first connection loads protobuf
        for connections in CONNECTIONS:
            runs: dict[str, list[Puts]] = {trio.name: [] for trio in trios}
            for number in range(rounds):
                for trio in in_turn(trios, number):
                    runs[trio.name].append(grpc_puts(trio, connections, seconds))
            click.echo(f"connections: {connections}")
            click.echo(_line("puts/s", *([run.per_second for run in each] for each in runs.values())))
            click.echo(_line("CPU µs/put", *([run.cpu_microseconds for run in each] for each in runs.values())))
