"""Replays seeds: `--seed N` prints every event of one, `--seeds A B` counts what happens in A to B - 1."""

import argparse
import gc
import sys
import time
from collections import Counter

from tests.simulation.cluster.world import HistoryFailedError
from tests.simulation.operations.world import play
from tests.support.cluster.engines import ENGINES


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.operations", description=__doc__)
    parser.add_argument("--seed", type=int)
    parser.add_argument("--seeds", type=int, nargs=2, default=(0, 100))
    parser.add_argument("--engine", choices=ENGINES, default="raft")
    parser.add_argument("--automatic", action="store_true", help="list only addresses, and give no commands")
    given = parser.parse_args()
    if given.seed is not None:
        print(play(given.seed, given.engine, print, automatic=given.automatic).trace)
        return 0
    counts: Counter[str] = Counter()
    failed = []
    gc.freeze()  # the collections between the histories need not visit the modules
    began = time.process_time()
    for seed in range(*given.seeds):
        try:
            counts += play(seed, given.engine, automatic=given.automatic).counts
        except HistoryFailedError as error:
            failed.append(seed)
            print(error, flush=True)
    seconds = time.process_time() - began
    for name, count in sorted(counts.items()):
        print(f"{count:10} {name}")
    print(f"{seconds / len(range(*given.seeds)):.2f} s of CPU per history; failed: {failed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
