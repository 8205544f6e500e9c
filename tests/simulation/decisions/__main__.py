"""python -m tests.simulation.decisions FIRST [COUNT]: play sequences, and print the shortest one that fails."""

import asyncio
import sys
from collections import Counter

from tests.simulation.decisions.search import failures

first, count = int(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 1
seen: Counter[str] = Counter()


async def search() -> list[str]:
    return sorted([story async for story in failures(range(first, first + count), seen)], key=len)


stories = asyncio.run(search())
print(*stories[:1], f"{len(stories)} of {count} sequences fail", dict(seen), sep="\n")
sys.exit(bool(stories))
