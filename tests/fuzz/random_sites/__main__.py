"""`python -m tests.fuzz.random_sites OLD [NEW]`: do two programs give the same heads and log lines at random sites?"""

import argparse
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.fuzz.random_sites.comparison import RandomSite
from tests.fuzz.random_sites.corrections import CORRECTIONS, take_steps

_SHOWN = 4  # of the first differences, and of the last ones, which are those of the log


def main() -> int:
    """Run what the command line says. Returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.random_sites", description=__doc__)
    parser.add_argument("old", type=shlex.split, help="a command, such as VENV/bin/balancer")
    parser.add_argument("new", type=shlex.split, nargs="?", default=(), help="likewise (this checkout)")
    parser.add_argument("--seed", type=int, default=1, help="of the first site (1)")
    parser.add_argument("--sites", type=int, default=2, help="sites (2)")
    parser.add_argument("--requests", type=int, default=3000, help="requests for each site (3000)")
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="gets the file and the cases of a site that differs"
    )
    parser.add_argument("--corrections", action="store_true", help="allow what is corrected since the baseline")
    arguments = parser.parse_args()
    for seed in range(arguments.seed, arguments.seed + arguments.sites):
        with TemporaryDirectory(prefix="sites-") as folder, ExitStack() as stack:
            site = RandomSite(seed, arguments.requests, Path(folder), stack)
            corrections, steps = (CORRECTIONS, take_steps) if arguments.corrections else ({}, None)
            result = site.compare(arguments.old, arguments.new, corrections, steps)
            file = Path(folder, "balancer.yaml").read_text()
        found = result.differences
        counts = ", ".join(f"{label}: {count}" for label, count in sorted(result.counts.items()))
        print(f"seed {seed}: {len(found)} differences; {counts}", flush=True)
        if found:
            print(*found[:_SHOWN], *found[_SHOWN:][-_SHOWN:], sep="\n")
            if arguments.keep:
                arguments.keep.mkdir(exist_ok=True)
                (arguments.keep / "balancer.yaml").write_text(file)
                (arguments.keep / "differences").write_text("\n".join(found))
                (arguments.keep / "cases").write_text("\n".join(map(str, enumerate(site.cases))))
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
