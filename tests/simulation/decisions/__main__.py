"""python -m tests.simulation.decisions FIRST [COUNT]: play sequences, and print the shortest one that fails."""

import sys
from collections import Counter

from tests.simulation.decisions.search import failures

first, count = int(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 1
seen: Counter[str] = Counter()
stories = sorted(failures(range(first, first + count), seen), key=len)
print(*stories[:1], *(f"{each.splitlines()[0]}: {each.splitlines()[-1]}" for each in stories[1:20]), sep="\n")
print(f"{len(stories)} of {count} sequences fail", dict(seen), sep="\n")
sys.exit(bool(stories))
