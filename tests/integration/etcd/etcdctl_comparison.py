"""Gives the same `etcdctl` commands to a new member and a new etcd, and compares what they print.

To repeat sequences: `python -m tests.integration.etcd.etcdctl_comparison SEED... [etcd]`.
With `etcd`, another etcd replaces the member. This shows whether a sequence always prints the same.
"""

import asyncio
import re
import sys
import tempfile
from asyncio.subprocess import Process
from contextlib import AsyncExitStack
from pathlib import Path

from tests.support.cluster.coordination_etcd import Etcd
from tests.support.etcd.etcd_member import MemberEtcd
from tests.support.etcd.etcd_versions import require_etcd
from tests.support.etcd.etcdctl import PATIENCE, Etcdctl, Printed, printed
from tests.support.etcd.etcdctl_sequences import AwaitWatches, Command, KeySequence, Step, UserSequence, Watch

_KINDS = ((KeySequence, "3.4"), (KeySequence, "3.5"), (UserSequence, "3.5"))  # our users are those of 3.5
_VARYING = (
    (r'("(?:cluster_id|member_id|raft_term|ClusterID|MemberID|RaftTerm)" ?: ?)\d+', r"\1N"),
    (r"remaining\(\d+s\)", "remaining(N)"),
    (r"took = \S+", "took = N"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"lock/[0-9a-f]+", "lock/N"),
    # The key of a lock has the id of a lease that `etcdctl lock` has made. JSON has the key in base64.
    (r'("Key" : "lock/N"\n(?:.*\n){4}"Lease" : )\d+', r"\1N"),
    (r'"key":"bG9jay[^"]*"([^}]*"lease":)\d+', r'"key":"lock/N"\1N'),
)
"""Ids, terms and times."""
_SHOWN = 1500  # characters of an output in a fault


class Session:
    """Runs the steps of a sequence at one server."""

    def __init__(self, etcdctl: Etcdctl, stack: AsyncExitStack) -> None:
        self._etcdctl = etcdctl
        self._stack = stack
        self._leases: list[str] = []
        self._watches: list[Process] = []

    async def run(self, step: Step) -> list[Printed]:
        """Return what a command printed, or what each watch printed since the last mark."""
        match step:
            case Command(words, stdin):
                words = tuple(re.sub(r"\$(\d+)", lambda found: self._leases[int(found[1])], word) for word in words)
                results = [await self._etcdctl.run(*words, stdin=stdin)]
                self._leases += re.findall(r"^lease (\w+) granted with TTL\(\d+s\)$", results[0].text)
            case Watch(words):
                self._watches.append(await self._stack.enter_async_context(self._etcdctl.running(*words)))
                results = []
            case AwaitWatches(mark):
                results = [await _read_until(watch, mark) for watch in self._watches]
        return [Printed(result.status, self._normalized(result.text)) for result in results]

    def _normalized(self, text: str) -> str:
        for number, lease in enumerate(self._leases):
            text = text.replace(lease, f"${number}").replace(str(int(lease, 16)), f"${number}")
        for pattern, replacement in _VARYING:
            text = re.sub(pattern, replacement, text)
        if re.match(r"found \d+ leases", text):  # order-of-leases
            return "\n".join(sorted(re.sub(r"(?m)^[0-9a-f]{16}$", "N", text).splitlines()))
        # order-of-lease-keys
        return re.sub(r"(?<=attached keys\(\[)[^]]*", lambda found: " ".join(sorted(found[0].split())), text)


async def _read_until(watch: Process, mark: str) -> Printed:
    assert watch.stdout is not None
    assert watch.stderr is not None
    output = b""
    async with asyncio.timeout(PATIENCE):
        while not output.endswith(f"{mark}\n".encode()):
            piece = await watch.stdout.read(1 << 16)
            if not piece:
                return printed(await watch.wait(), output + await watch.stderr.read())
            output += piece
    return printed(None, output)


def sequence_of(seed: int) -> tuple[list[Step], str]:
    """The steps of a sequence, and the version of its etcd and etcdctl."""
    kind, version = _KINDS[seed % len(_KINDS)]
    return kind(seed).steps(), version


async def first_difference(seed: int, *, two_etcds: bool = False) -> str:
    """Run a sequence. Returns "" if both servers led to the same output."""
    steps, version = sequence_of(seed)
    async with AsyncExitStack() as stack:

        def folder() -> Path:
            return Path(stack.enter_context(tempfile.TemporaryDirectory()))

        async def etcd() -> str:
            # The default cost takes 50 ms for each password.
            server = Etcd(folder(), program=require_etcd(version), options=["--bcrypt-cost", "4"])
            return (await asyncio.to_thread(stack.enter_context, server)).urls[0]  # members may run in this loop

        urls = [
            await etcd(),
            await etcd() if two_etcds else (await stack.enter_async_context(MemberEtcd(folder()))).url,
        ]
        sessions = [Session(Etcdctl(version, [url]), stack) for url in urls]
        for number, step in enumerate(steps):
            theirs, ours = await asyncio.gather(*(session.run(step) for session in sessions))
            if ours != theirs:
                shown = [re.sub(r"(.{1,4}?)\1{50,}", r"\1...", str(one))[:_SHOWN] for one in (ours, theirs)]
                return f"seed {seed}, etcd {version}, step {number}: {step}\n  ours:   {shown[0]}\n  theirs: {shown[1]}"
    return ""


def main() -> int:
    """Run the sequences, and print the steps of those that differ."""
    failed = False
    for seed in map(int, filter(str.isdigit, sys.argv[1:])):
        if difference := asyncio.run(first_difference(seed, two_etcds="etcd" in sys.argv)):
            print(*sequence_of(seed)[0], difference, sep="\n", flush=True)
            failed = True
    return failed


if __name__ == "__main__":
    sys.exit(main())
