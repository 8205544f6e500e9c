"""Puts per second of an encrypted cluster beside those of one without TLS.

Both clusters have three balancers and run the whole time. wrk loads the leaders in turns, with 16 and 64 connections.
In the encrypted cluster, the members and wrk use TLS. The gate is 0.8 x the puts without TLS.
"""

import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

import click
import yaml

from loadtest.cluster.trio import PUT, Trio, load, ours
from loadtest.harness.processes import environment

GATE = 0.8
CONNECTIONS = (16, 64)


def encrypted(folder: Path) -> Trio:
    """Three balancers with certificates. They also accept HTTP, with which `Trio` looks for the leader."""
    trio = ours(folder)
    certificates = folder / "certificates"
    first = trio.members[0].folder / "balancer.yaml"
    command = [sys.executable, "-m", "balancer", "cluster", "certificates", str(first), "--folder", str(certificates)]
    subprocess.run(command, check=True, capture_output=True, env=environment())
    for member in trio.members:
        file = member.folder / "balancer.yaml"
        config = yaml.safe_load(file.read_text())
        embedded = config["coordination"]["embedded"]
        files = {"ca": "ca.pem", "cert": f"{embedded['name']}.pem", "key": f"{embedded['name']}.key"}
        embedded["tls"] = {name: str(certificates / path) for name, path in files.items()}
        embedded["tls"] |= {"client_auth": "optional", "required": False}
        file.write_text(yaml.safe_dump(config))
    return trio


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True)
@click.option("--seconds", default=15.0, show_default=True, help="Length of a run. In short ones, handshakes count.")
def main(rounds: int, seconds: float) -> None:
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
        trios = {"http": ours(Path(one)), "https": encrypted(Path(other))}
        try:
            for trio in trios.values():
                trio.start()
            unmet = False
            for connections in CONNECTIONS:
                puts: dict[str, list[float]] = {scheme: [] for scheme in trios}
                for _ in range(rounds):
                    for scheme, trio in trios.items():
                        port = trio.leader().port
                        puts[scheme].append(load(port, "/v3/kv/put", PUT, connections, seconds, scheme=scheme)[0])
                ratio = median(secure / plain for plain, secure in zip(puts["http"], puts["https"], strict=True))
                unmet = unmet or ratio < GATE
                plain, secure = (median(puts[scheme]) for scheme in ("http", "https"))
                click.echo(f"{connections:4} connections: {plain:7.0f} puts/s, with TLS {secure:7.0f}: {ratio:.2f} x")
        finally:
            for trio in trios.values():
                trio.stop()
    sys.exit(unmet)
