"""What the restart of a cluster member costs until its first answered write.

The configuration file has `coordination` alone, and the cluster has one member. The CPU time is that of all processes
of the daemon together. The first start reads and checks the whole configuration, so it is shown, but has no limit.
"""

import json
import signal
import statistics
import sys
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from loadtest.harness.processes import RunError, cpu_seconds_by_process, free_port, running, said

LIMIT, AIM = 0.8, 0.4  # seconds of CPU time for a restart
_PATIENCE = 60.0
_BETWEEN = 0.01  # seconds between two attempts to write
_CONFIGURATION = """\
coordination:
  embedded: {{name: n1, members: {{n1: "127.0.0.1:{peer}"}}, client: "127.0.0.1:{client}", data_dir: data}}
admin: {{bind: "127.0.0.1:{admin}"}}
runtime_dir: run
"""


@dataclass(frozen=True, slots=True)
class Start:
    """CPU seconds by process, from the oldest one, and the seconds that passed until the first answered write."""

    cpu: tuple[float, ...]
    seconds: float


def start(folder: Path, client: int) -> Start:
    """Start a daemon, write a key, and kill the daemon."""
    began = time.monotonic()
    command = [sys.executable, "-m", "balancer", "run", "member.yaml"]
    with running(command, core=None, folder=folder, stdout=folder / "stdout") as process:
        while not _writes(client):
            if process.poll() is not None or time.monotonic() > began + _PATIENCE:
                raise RunError(f"the member answers no write: {said(folder)}")
            time.sleep(_BETWEEN)
        measured = Start(tuple(cpu_seconds_by_process(process.pid).values()), time.monotonic() - began)
        process.send_signal(signal.SIGTERM)
        process.wait(_PATIENCE)
    return measured


def _writes(port: int) -> bool:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v3/kv/put", b'{"key": "aw==", "value": "YQ=="}')
    try:
        with urllib.request.urlopen(request, timeout=5.0) as answer:
            return "header" in json.load(answer)
    except urllib.error.URLError, TimeoutError, ConnectionError:
        return False


def _shown(what: str, one: Start) -> str:
    parts = " + ".join(f"{seconds:.2f}" for seconds in one.cpu)
    return f"{what}: {sum(one.cpu):.2f} s of CPU time ({parts}), {one.seconds:.2f} s until the first answered write"


@click.command(help=__doc__)
@click.option("--rounds", default=7, type=click.IntRange(1), show_default=True, help="Restarts. Their median counts.")
@click.option("--gates", is_flag=True, help=f"Exit with 1 if a restart needs more than {LIMIT} s.")
def main(rounds: int, gates: bool) -> None:
    with TemporaryDirectory() as name:
        folder, client = Path(name), free_port()
        text = _CONFIGURATION.format(peer=free_port(), client=client, admin=free_port())
        (folder / "member.yaml").write_text(text, encoding="ascii")
        print(_shown("first start", start(folder, client)))
        costs = []
        for _ in range(rounds):
            one = start(folder, client)
            print(_shown("restart", one), flush=True)
            costs.append(sum(one.cpu))
    middle = statistics.median(costs)
    met = middle <= LIMIT
    print(f"median of the restarts: {middle:.2f} s, limit {LIMIT} s: {'met' if met else 'UNMET'}; aim {AIM} s")
    sys.exit(int(gates and not met))
