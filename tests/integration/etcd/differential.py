"""The differential test sends the same requests to our gateway and to real etcds, and compares the answers.

To run one sequence and print its requests: `python -m tests.integration.etcd.differential KIND SEED [member|etcd]`.
With `etcd`, another etcd 3.5 replaces our gateway. This shows whether the sequence always has the same answers.
"""

import asyncio
import json
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.support.cluster.coordination_etcd import Etcd
from tests.support.etcd.etcd_differences import Differences
from tests.support.etcd.etcd_http import EtcdHttp
from tests.support.etcd.etcd_member import MemberEtcd
from tests.support.etcd.etcd_memory_service import MemoryEtcd
from tests.support.etcd.etcd_planned import PLANNED
from tests.support.etcd.etcd_planned_users import PLANNED_USERS
from tests.support.etcd.etcd_replay import Replay
from tests.support.etcd.etcd_sequences import Sequence
from tests.support.etcd.etcd_steps import Login, Step, shown
from tests.support.etcd.etcd_user_sequences import UserSequence
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd
from tests.support.etcd.etcd_waiting import LockSequence, WatchSequence

KINDS: dict[str, Callable[[int], Sequence]] = {
    "keys": Sequence,
    "watches": WatchSequence,
    "locks": LockSequence,
    "elections": lambda seed: LockSequence(seed, election=True),
    "users": UserSequence,
}
USERS_VERSION = "3.5"  # our users behave as in this version; users in 3.4 have other faults, and no status
STREAM_SECONDS = 15.0  # the most seconds until the streams agree
FAULTS_MAX = 5


def steps_of(kind: str, seed: int) -> list[Step]:
    """Return the steps of a sequence. A planned sequence is always the same, whatever the seed is."""
    planned = PLANNED | PLANNED_USERS
    return planned[kind] if kind in planned else KINDS[kind](seed).steps()


class Comparison:
    """Compares our gateway with versions of etcd. `faults` has the differences that the table does not permit."""

    def __init__(self, ours: str, theirs: Mapping[str, str]) -> None:
        self._urls = {"ours": ours, **theirs}
        self.differences = Differences()
        self.faults: list[str] = []

    async def compare(self, kind: str, seed: int, attempts: int = 5) -> None:
        """Send one sequence to all servers, and compare the answers. A starved etcd gets the sequence again."""
        steps = steps_of(kind, seed)
        names = self._urls.keys()
        if any(isinstance(step, Login) for step in steps):
            names = {"ours", USERS_VERSION} & names
        replays = {name: Replay(EtcdHttp(self._urls[name])) for name in names}
        try:
            await asyncio.gather(*(replay.run(steps) for replay in replays.values()))
            streams = await self._settled(replays)
        finally:
            await asyncio.gather(*(replay.close() for replay in replays.values()))
        answers = (outcome for name in names - {"ours"} for _, outcome in replays[name].outcomes)
        if attempts > 1 and any("etcdserver: request timed out" in each.text for each in answers):
            await self.compare(kind, seed, attempts - 1)
            return
        for version in names - {"ours"}:
            fault = self._fault(version, replays["ours"], replays[version], streams["ours"], streams[version])
            if fault:
                self.faults.append(f"{kind} {seed}, etcd {version}: {fault}")

    async def _settled(self, replays: Mapping[str, Replay]) -> dict[str, dict[str, Any]]:
        """Return the events of the streams as soon as they agree, or after STREAM_SECONDS."""
        loop = asyncio.get_running_loop()
        end = loop.time() + STREAM_SECONDS
        while True:
            told = {name: replay.streams() for name, replay in replays.items()}
            if self._agree(told) or loop.time() > end:
                return told
            await asyncio.sleep(0.01)

    def _agree(self, told: Mapping[str, dict[str, Any]]) -> bool:
        return all(
            self.differences.streams_permitted(version, streams, told[version][name], count=False)
            for version in told.keys() - {"ours"}
            for name, streams in told["ours"].items()
        )

    def _fault(self, version: str, ours: Replay, theirs: Replay, *streams: dict[str, Any]) -> str:
        """Return the first difference that is not permitted, or "". It may be the cause of all later differences."""
        for number, ((step, mine), (_, other)) in enumerate(zip(ours.outcomes, theirs.outcomes, strict=True)):
            if not self.differences.permitted(version, step, mine, other):
                return f"answer {number}, to {shown(step)}\n  ours:   {mine}\n  theirs: {other}"
        for name in streams[0]:
            if not self.differences.streams_permitted(version, streams[0][name], streams[1][name]):
                told = [json.dumps(one[name]) for one in streams]
                return f"{name}\n  ours:   {told[0]}\n  theirs: {told[1]}"
        return ""


async def _run(
    ours: MemoryEtcd | MemberEtcd, theirs: Mapping[str, str], sequences: Iterable[tuple[str, int]]
) -> Comparison:
    async with ours:
        return await _compared(ours.url, theirs, sequences)


async def _compared(ours: str, theirs: Mapping[str, str], sequences: Iterable[tuple[str, int]]) -> Comparison:
    comparison = Comparison(ours, theirs)
    for kind, seed in sequences:
        await comparison.compare(kind, seed)
        if len(comparison.faults) >= FAULTS_MAX:
            break
    return comparison


def run(folder: Path, sequences: Iterable[tuple[str, int]], *, member: bool = False) -> Comparison:
    """Start an etcd of each version in `folder`, and compare them with our gateway.

    Behind our gateway is only a state machine, or a whole member with its log if `member` is True.
    """
    with ExitStack() as stack:
        theirs = {}
        for version in VERSIONS:
            place = folder / version
            place.mkdir()
            theirs[version] = stack.enter_context(_etcd(place, version)).urls[0]
        ours = MemberEtcd(folder) if member else MemoryEtcd(like_etcd=True)
        return asyncio.run(_run(ours, theirs, sequences))


def run_twice(folder: Path, sequences: Iterable[tuple[str, int]]) -> Comparison:
    """Compare two etcds of the same version."""
    with ExitStack() as stack:
        urls = []
        for name in ("one", "other"):
            (folder / name).mkdir()
            urls.append(stack.enter_context(_etcd(folder / name, USERS_VERSION)).urls[0])
        return asyncio.run(_compared(urls[0], {USERS_VERSION: urls[1]}, sequences))


def _etcd(folder: Path, version: str) -> Etcd:
    # The default cost takes 50 ms for each password.
    return Etcd(folder, program=require_etcd(version), options=["--bcrypt-cost", "4"])


def main() -> int:
    """Run one sequence, and print its steps and the differences."""
    kind, seed = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 0
    for step in steps_of(kind, seed):
        print(shown(step))
    with tempfile.TemporaryDirectory() as folder:
        if "etcd" in sys.argv:
            comparison = run_twice(Path(folder), [(kind, seed)])
        else:
            comparison = run(Path(folder), [(kind, seed)], member="member" in sys.argv)
    print(*comparison.faults, sep="\n")
    return bool(comparison.faults)


if __name__ == "__main__":
    sys.exit(main())
