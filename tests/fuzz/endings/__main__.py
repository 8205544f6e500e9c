"""`python -m tests.fuzz.endings`: tunnels end in random ways, and must lose nothing that has arrived."""

import argparse
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.fuzz.endings.campaign import PATIENCE, Campaign
from tests.fuzz.endings.draws import draw


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.endings", description=__doc__)
    parser.add_argument("--count", type=int, default=2000, help="draws for each kind of transport (2000)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--transport", choices=("layer", "uvloop"), help="only this kind")
    parser.add_argument("--replay", type=int, metavar="NUMBER", help="repeat this draw of the seed COUNT times")
    parser.add_argument("--patience", type=float, default=PATIENCE, help=f"seconds for a draw ({PATIENCE:g})")
    parser.add_argument("--balancer", metavar="PROGRAM", help="test another installation")
    arguments = parser.parse_args()
    numbers = range(arguments.count) if arguments.replay is None else [arguments.replay] * arguments.count
    program = [arguments.balancer] if arguments.balancer else []
    status = 0
    for kind in [arguments.transport] if arguments.transport else ["layer", "uvloop"]:
        start = time.monotonic()
        campaign = Campaign(layer=kind == "layer", patience=arguments.patience, program=program)
        with tempfile.TemporaryDirectory(prefix="balancer-endings-") as folder:
            findings = campaign.run((draw(arguments.seed, number) for number in numbers), Path(folder))
        seconds = time.monotonic() - start
        print(f"{kind}: {arguments.count} draws of seed {arguments.seed}, {len(findings)} findings, {seconds:.1f} s")
        kinds = Counter(f"{found.label}: {text.partition(':')[0]}" for found, text in findings if found)
        for label, number in sorted(kinds.items()):
            print(f"  {number:4} {label}")
        for found, text in findings[:10]:
            print(f"{text}\n  {found or ''}")
        status |= bool(findings)
    return status


if __name__ == "__main__":
    sys.exit(main())
