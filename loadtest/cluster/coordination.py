"""Three of our members beside three of etcd 3.4, over the same JSON API.

Both clusters are up for the whole run and share the cores; fsync is on for both; one is loaded at a time, in turns.
Puts (32-byte values, one key) and linearizable reads go to the leader with 1, 16, 64 and 256 connections of wrk. A lock
is handed over between clients that all want it. Then leaders are killed (SIGKILL) and the time is taken to the next put
that another member accepts: one is tried every 25 ms, since a put that began without a leader may be held for seconds.
At last our cluster alone has puts and reads for ten minutes, as much as the machine can do.

Gates: 0.4 x etcd's puts/s at every concurrency, a median fail-over of 0.8 s, as many hand-overs per second, and no
other leader in those ten minutes.
"""

import asyncio
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import click

from balancer.client import Coordination
from loadtest.cluster.trio import CONNECTIONS, GET, PUT, Trio, ask, etcd, load, ours
from loadtest.harness.statistics import in_turn

CONTENDERS = 8
GATE_PUTS, GATE_FAIL_OVER, GATE_HAND_OVERS = 0.4, 0.8, 1.0


async def hand_overs(port: int, seconds: float) -> float:
    """How often a second a lock that all contenders want has another holder."""
    count = 0
    until = time.monotonic() + seconds

    async def contend(client: Coordination) -> None:
        nonlocal count
        while time.monotonic() < until:
            async with client.lock("bench", ttl=30):
                count += 1

    async with Coordination([f"http://127.0.0.1:{port}"], exactly_once=False) as client:
        await asyncio.gather(*(contend(client) for _ in range(CONTENDERS)))
    return count / seconds


def full_load(trio: Trio, seconds: float) -> int:
    """Puts and reads of 64 connections each at the leader. How often a member came to another term meanwhile."""
    port, terms, changes = trio.leader().port, {}, 0
    with ThreadPoolExecutor(2) as loads:
        running = [
            loads.submit(load, port, path, body, 64, seconds)
            for path, body in (("/v3/kv/put", PUT), ("/v3/kv/range", GET))
        ]
        while not all(each.done() for each in running):
            for member in trio.members:
                status = ask(member.port, "/v3/maintenance/status", {}, 10.0)
                term = status["raftTerm"] if status else "no answer"
                if terms.setdefault(member.port, term) != term:
                    click.echo(f"  {member.folder.name}: term {terms[member.port]} becomes {term}")
                    terms[member.port] = term
                    changes += 1
            time.sleep(0.5)
        for kind, each in zip(("puts", "reads"), running, strict=True):
            rate, p50, p99 = each.result()
            click.echo(f"  {rate:.0f} {kind}/s, p50 {p50}, p99 {p99}")
    return changes


def _row(what: str, ours_: Sequence[float], theirs: Sequence[float], note: str) -> float:
    one, other = median(ours_), median(theirs)
    share = one / other if other else 0.0
    click.echo(f"{what:32s} {one:10.1f} {other:10.1f} {share:8.2f}   {note}")
    return share


@click.command(help=__doc__)
@click.option("--rounds", default=3, show_default=True, help="Turns of each row.")
@click.option("--seconds", default=3.0, show_default=True, help="Length of one run.")
@click.option("--trials", default=10, show_default=True, help="Leaders killed of each.")
@click.option("--full-load", "steady", default=600.0, show_default=True, help="Seconds of it; 0: left out.")
@click.option("--gates", is_flag=True, help="Exit 1 when one is not met.")
def main(rounds: int, seconds: float, trials: int, steady: float, gates: bool) -> None:
    folder = Path(tempfile.mkdtemp(prefix="coordination-"))
    trios = [ours(folder), etcd(folder)]
    unmet: list[str] = []
    try:
        for trio in trios:
            trio.start()
        click.echo(f"{'':32s} {'balancer':>10s} {'etcd':>10s} {'ratio':>8s}")
        for path, body, kind in (("/v3/kv/put", PUT, "puts"), ("/v3/kv/range", GET, "reads")):
            for connections in CONNECTIONS:
                rates: dict[str, list[float]] = {trio.name: [] for trio in trios}
                last: dict[str, str] = {}
                for number in range(rounds):
                    for trio in in_turn(trios, number):
                        rate, p50, p99 = load(trio.leader().port, path, body, connections, seconds)
                        rates[trio.name].append(rate)
                        last[trio.name] = f"{trio.name} p50 {p50} p99 {p99}"
                share = _row(
                    f"{kind}/s, {connections} connections", rates["balancer"], rates["etcd"], "; ".join(last.values())
                )
                if kind == "puts" and share < GATE_PUTS:
                    unmet.append(f"puts with {connections} connections: {share:.2f}")
        held: dict[str, list[float]] = {trio.name: [] for trio in trios}
        for number in range(rounds):
            for trio in in_turn(trios, number):
                held[trio.name].append(asyncio.run(hand_overs(trio.leader().port, seconds)))
        if _row("lock hand-overs/s", held["balancer"], held["etcd"], f"{CONTENDERS} contenders") < GATE_HAND_OVERS:
            unmet.append("lock hand-overs")
        took = {trio.name: [trio.fail_over() for _ in range(trials)] for trio in trios}
        for name, times in took.items():
            click.echo(f"fail-over, {name}: median {median(times):.3f} s of {sorted(round(each, 3) for each in times)}")
        if median(took["balancer"]) > GATE_FAIL_OVER:
            unmet.append("fail-over")
        if steady:
            trios[1].stop()
            click.echo(f"full load for {steady:g} s")
            if changes := full_load(trios[0], steady):
                unmet.append(f"full load: {changes} changes of term without a fault")
    finally:
        for trio in trios:
            trio.stop()
        shutil.rmtree(folder, ignore_errors=True)
    click.echo("gates: " + ("met" if not unmet else "UNMET: " + "; ".join(unmet)))
    sys.exit(bool(unmet and gates))
