"""Applies a log with today's code or that of the baseline: the package on PYTHONPATH decides.

It reads the data of the entries as lines of hexadecimal numbers, and prints the digest of the snapshot six
times, the last time at the end.
"""

import hashlib
import sys

from balancer.cluster.store.snapshot import View
from balancer.cluster.store.state_machine import StateMachine


def main() -> None:
    """Read the log, apply it, and print the digests."""
    machine = StateMachine()
    lines = sys.stdin.read().split()
    for index, line in enumerate(lines, 1):
        machine.apply(index, 1, bytes.fromhex(line))
        if index * 6 % len(lines) < 6:
            print(index, hashlib.sha256(b"".join(View(machine).slices())).hexdigest())


if __name__ == "__main__":
    main()
