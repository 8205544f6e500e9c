"""`python -m tests.fuzz.versions COMMIT`: do clients and backends get the same from this commit and the working tree?

Two real daemons get the same requests and responses. Heads, bodies, trailers, the ends of messages, the reuse of
connections and the access log must be equal, apart from dates, ids, times and the borders of chunks.
"""

import argparse
import sys
import time

from tests.fuzz.versions.comparison import DIFFERENCES_MAX, WORKING_TREE, Pair, running
from tests.fuzz.versions.transcript import ComparisonError


def main() -> int:
    """Run what the command line says. Returns the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz.versions", description=__doc__)
    parser.add_argument("old", help="a commit, or the path of a checkout")
    parser.add_argument("new", nargs="?", default=WORKING_TREE, help="likewise (the working tree)")
    parser.add_argument("--requests", type=int, default=10_000, help="requests (10000)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--differences", type=int, default=DIFFERENCES_MAX, help="end after so many sessions differ")
    parser.add_argument("--compiled", action="store_true", help="compile both data paths, which takes minutes")
    parser.add_argument("--replay", metavar="SEED:NUMBER", help="play one session alone, and print all of it")
    arguments = parser.parse_args()
    start = time.monotonic()
    try:
        with running(arguments.old, arguments.new, compiled=arguments.compiled) as pair:
            if arguments.replay:
                return _replay(pair, *map(int, arguments.replay.split(":")))
            result = pair.compare(arguments.seed, arguments.requests, arguments.differences)
    except ComparisonError as error:
        print(error)
        return 1
    if result.differences:
        print(*result.differences, sep="\n\n")
    else:
        print(*(f"  {label}: {count}" for label, count in sorted(result.counts.items()) if count), sep="\n")
    verdict = f"{len(result.differences)} sessions differ" if result.differences else "no difference"
    print(f"{verdict}, {result.counts['requests']} requests of seed {arguments.seed}, {time.monotonic() - start:.0f} s")
    return 1 if result.differences else 0


def _replay(pair: Pair, seed: int, number: int) -> int:
    ((old, new),) = pair.play(seed, range(number, number + 1))
    for place, text in sorted(old.seen.items()):
        print(f"{place}: {text!r}")
    print(*old.differences(new) if old.seen != new.seen else ["no difference"], sep="\n")
    return int(old.seen != new.seen)


if __name__ == "__main__":
    sys.exit(main())
